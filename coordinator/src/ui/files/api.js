// Calls of the protocol. The token stays in this tab, and goes to the origin of this page only.

/** The path prefix of a reverse proxy, or nothing. Coordinators behind one proxy do not share a token. */
const PREFIX = new URL("..", import.meta.url).pathname.slice(0, -1);
const TOKEN = `ratified.token${PREFIX}`;
const PATIENCE_MS = 15_000;

/** The coordinator said no. */
export class Refused extends Error {
  constructor(status, problem) {
    super(problem.detail ?? `the coordinator returned HTTP ${status}`);
    this.status = status;
    this.code = problem.code ?? "";
    this.txn = problem.txn;
  }
}

/** Nobody has answered: what was asked for may have been done. */
export class Unanswered extends Error {}

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;
export const setToken = (token) => sessionStorage.setItem(TOKEN, token);
export const dropToken = () => sessionStorage.removeItem(TOKEN);

/** The Date header has whole seconds, so a smaller difference of the clocks cannot be measured. */
const LEAST_SKEW_MS = 2000;
let skew = 0;

/** The time by the coordinator's clock. */
export const serverNow = () => Date.now() + skew;

/** A path with each name in it as one segment. */
export function path(texts, ...names) {
  return String.raw({ raw: texts }, ...names.map(encodeURIComponent));
}

/** The answer to a GET, or to a POST if there is a body. */
export async function ask(where, { query = {}, body, signal } = {}) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== "");
  const url = given.length ? `${where}?${new URLSearchParams(given)}` : where;
  // Shows that the request is same-origin when a proxy rewrites Host.
  const headers = { "X-Requested-With": "ratified-dashboard" };
  if (hasToken()) headers.Authorization = `Bearer ${sessionStorage.getItem(TOKEN)}`;
  if (body) headers["Content-Type"] = "application/json";
  const end = AbortSignal.timeout(PATIENCE_MS + Number(query.waitMs ?? 0));
  const asked = { headers, cache: "no-store", redirect: "error", signal: signal ? AbortSignal.any([signal, end]) : end };
  if (body) Object.assign(asked, { method: "POST", body: JSON.stringify(body) });
  let response, answer;
  try {
    response = await fetch(location.origin + PREFIX + url, asked);
    const difference = Date.parse(response.headers.get("Date")) - Date.now();
    skew = Math.abs(difference) > LEAST_SKEW_MS ? difference : 0;
    answer = await response.json();
  } catch (error) {
    if (signal?.aborted) throw signal.reason;
    throw new Unanswered("the coordinator is not responding", { cause: error });
  }
  if (!response.ok) throw new Refused(response.status, answer);
  return answer;
}

/** The answer; null if the caller lacks the right to it. For parts of a page that can be missing. */
export async function askIfAllowed(where, options) {
  try {
    return await ask(where, options);
  } catch (error) {
    if (error instanceof Refused && error.code === "FORBIDDEN") return null;
    throw error;
  }
}
