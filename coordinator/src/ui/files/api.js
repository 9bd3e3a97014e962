// The dashboard's client for the coordinator's HTTP API. Every request of a page or a dialog goes through `request`.
//
// The access token is kept in session storage, so it stays in this tab. It is sent only to this page's origin.

// The types below list the main fields of the responses that several pages share. `coordinator/openapi.json` has the
// full schemas under the same names, and also the schemas that other scripts name in their comments.

/**
 * @typedef {object} Txn A transaction.
 * @property {string} clientName The client that began it. A client is the stable name under which a job commits.
 * @property {string} txnId
 * @property {"OPEN" | "PREPARED" | "COMMITTING" | "COMMITTED" | "ABORTING" | "ABORTED"} state COMMITTING and ABORTING
 *   mean that the outcome is decided, but that a participant has not acknowledged it yet.
 * @property {{name: string, acked: boolean}[]} [participants] The external systems that must apply the outcome.
 * @property {{group: string}} [checkBack] The group that the coordinator polls for the outcome, as in RocketMQ.
 * @property {string} [payload] The bytes that the job stored with the transaction, in Base64.
 */

/**
 * @typedef {object} StuckItem An unfinished transaction, with the information that an operator needs to resolve it.
 * @property {Txn} txn
 * @property {?string} owner The process that opened the client last, as it described itself.
 * @property {?string} openedBy The credential and the address with which that owner opened the client.
 * @property {?number} clientSeenMs The time since the client's last request.
 * @property {number} sinceMs How long the transaction has been waiting.
 * @property {{kind: string, participants?: string[], decidingSink?: string}} waitsFor The event that it waits for.
 *   `decidingSink` names the sink whose own commit decides the outcome, if there is one.
 * @property {{choice: string, means: string}[]} choices The next steps, safest first. `means` describes the effect.
 */

/**
 * @typedef {object} ClientItem A client, as `/v1/clients` lists it.
 * @property {string} clientName
 * @property {number} epoch Increases when a new owner opens the client, which fences the previous owner.
 * @property {?string} owner The description that the current owner gave of itself.
 * @property {boolean} forgotten Whether an operator deleted the client, so that only a tombstone remains.
 * @property {boolean} [unaccepted] Whether the client was restored from a backup and waits for an operator's approval.
 * @property {?{txnId: string, checkpointId: ?number, position?: string, endTime: string}} lastCommitted
 * @property {Record<string, number>} counts The number of its transactions in each state.
 */

/**
 * @typedef {object} RequestOptions
 * @property {Record<string, any>} [query] Query parameters. Undefined and empty values are omitted.
 * @property {object} [body] The JSON body. A request with a body is a POST, and any other request is a GET.
 * @property {AbortSignal} [signal] Cancels the request.
 */

/** The path prefix under which a reverse proxy serves the coordinator. It is empty without a proxy. */
const PATH_PREFIX = new URL("..", import.meta.url).pathname.slice(0, -1);
/** The storage key includes the prefix, so that coordinators behind the same proxy do not share a token. */
const TOKEN_KEY = `ratified.token${PATH_PREFIX}`;
const REQUEST_TIMEOUT_MS = 15_000;
/** The Date header has whole seconds, so a smaller clock difference cannot be measured. */
const MIN_CLOCK_SKEW_MS = 2000;

/** How far the coordinator's clock is ahead of the browser's, according to the latest response. */
let clockSkewMs = 0;

/** The coordinator responded with an error status. */
export class ApiError extends Error {
  /**
   * @param {number} status The HTTP status.
   * @param {{detail?: string, code?: string, txn?: Txn}} problem The response body.
   */
  constructor(status, problem) {
    super(problem.detail ?? `the coordinator returned HTTP ${status}`);
    this.status = status;
    this.code = problem.code ?? "";
    /** The current state of the transaction that the error concerns, if there is one. */
    this.txn = problem.txn;
  }
}

/** No readable response arrived. The request may or may not have taken effect. */
export class NoResponseError extends Error {}

/**
 * Returns whether the user has entered a token in this tab.
 * @returns {boolean}
 */
export function hasToken() {
  return sessionStorage.getItem(TOKEN_KEY) !== null;
}

/**
 * Stores the token for all later requests from this tab.
 * @param {string} token
 */
export function setToken(token) {
  sessionStorage.setItem(TOKEN_KEY, token);
}

/** Deletes the stored token. */
export function clearToken() {
  sessionStorage.removeItem(TOKEN_KEY);
}

/**
 * Returns the current time by the coordinator's clock, in milliseconds since the Unix epoch.
 * @returns {number}
 */
export function serverNow() {
  return Date.now() + clockSkewMs;
}

/**
 * Builds a path from a template literal, and escapes each value so that it stays one segment.
 * @example encodePath`/v1/clients/${name}`
 * @param {TemplateStringsArray} literals
 * @param {...string} segments
 * @returns {string}
 */
export function encodePath(literals, ...segments) {
  return String.raw({ raw: literals }, ...segments.map(encodeURIComponent));
}

/**
 * Appends query parameters to a path, omitting those that are undefined or empty.
 * @param {string} path
 * @param {Record<string, any>} query
 * @returns {string}
 */
export function withQuery(path, query) {
  const parameters = Object.entries(query).filter(([, value]) => value !== undefined && value !== "");
  return parameters.length > 0 ? `${path}?${new URLSearchParams(parameters)}` : path;
}

/**
 * Sends a request to the coordinator and returns the parsed JSON response.
 * @param {string} path
 * @param {RequestOptions} [options]
 * @returns {Promise<any>}
 * @throws {ApiError | NoResponseError} A cancelled request throws the signal's reason instead.
 */
export async function request(path, { query = {}, body, signal } = {}) {
  const url = location.origin + PATH_PREFIX + withQuery(path, query);
  const init = fetchOptions(query, body, signal);
  let response;
  let json;
  try {
    response = await fetch(url, init);
    measureClockSkew(response);
    json = await response.json();
  } catch (error) {
    if (signal?.aborted) throw signal.reason;
    throw new NoResponseError("the coordinator is not responding", { cause: error });
  }
  if (!response.ok) throw new ApiError(response.status, json);
  return json;
}

/**
 * Sends a request for an optional part of a page. Returns null if the user lacks the permission for it.
 * @param {string} path
 * @param {RequestOptions} [options]
 * @returns {Promise<any>}
 */
export async function requestIfAllowed(path, options) {
  try {
    return await request(path, options);
  } catch (error) {
    if (error instanceof ApiError && error.code === "FORBIDDEN") return null;
    throw error;
  }
}

/**
 * Builds the method, headers, body and timeout of a request.
 * @param {Record<string, any>} query
 * @param {object} [body]
 * @param {AbortSignal} [signal]
 * @returns {RequestInit}
 */
function fetchOptions(query, body, signal) {
  // This header shows the coordinator that the request is same-origin, even if a proxy rewrites Host.
  const headers = { "X-Requested-With": "ratified-dashboard" };
  if (hasToken()) headers.Authorization = `Bearer ${sessionStorage.getItem(TOKEN_KEY)}`;

  // The coordinator holds a long poll for up to `waitMs`, which must not count towards the timeout.
  const timeout = AbortSignal.timeout(REQUEST_TIMEOUT_MS + Number(query.waitMs ?? 0));
  const init = {
    headers,
    cache: "no-store",
    redirect: "error",
    signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
  };
  if (body) {
    headers["Content-Type"] = "application/json";
    init.method = "POST";
    init.body = JSON.stringify(body);
  }
  return init;
}

/**
 * Updates `clockSkewMs` from a response's Date header. Without that header, the skew is zero.
 * @param {Response} response
 */
function measureClockSkew(response) {
  const differenceMs = Date.parse(response.headers.get("Date")) - Date.now();
  clockSkewMs = Math.abs(differenceMs) > MIN_CLOCK_SKEW_MS ? differenceMs : 0;
}
