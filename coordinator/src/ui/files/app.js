// The frame of all pages: where one is, who one is, and whether what is shown is still true.

import { Refused, ask, dropToken, hasToken, setToken } from "./api.js";
import { audit } from "./audit.js";
import { clients, oneClient } from "./clients.js";
import { cluster } from "./cluster.js";
import { h, show } from "./dom.js";
import { jobs, oneJob } from "./jobs.js";
import { follow, listen, refresh } from "./refresh.js";
import { overview } from "./overview.js";
import { participants } from "./participants.js";
import { notice } from "./components.js";
import { mayRead, me, setMe } from "./permissions.js";
import { stuck } from "./stuck.js";
import { age, plain } from "./format.js";
import { transaction } from "./transaction.js";

/** From this age on, what is shown may no longer be true. */
const STALE_MS = 6000;
const WHO_MS = 60_000;

const PAGES = [
  ["", overview, () => me().metrics],
  ["jobs", jobs, mayRead],
  ["stuck", stuck, mayRead],
  ["clients", clients, mayRead],
  ["participants", participants, mayRead],
  ["audit", audit, mayRead],
  ["cluster", cluster, () => true],
];

const element = (id) => document.getElementById(id);
const main = element("main");

let place = { names: [], query: {} };
let page = null;
let data;
let answered = 0;
let problem = null;
let asksWho = null;
let known = 0;

/** Where the address leads: a page, the names it is about, and what narrows it. */
function read() {
  const [way, query = ""] = (location.hash.startsWith("#/") ? location.hash.slice(2) : "").split("?");
  let [name, ...names] = way.split("/").map(decoded);
  const allowed = PAGES.filter(([, , isAllowed]) => isAllowed());
  if (name === "" && !me().metrics) name = allowed[0][0];
  const found = PAGES.find(([one]) => one === name);
  const detail = name === "clients" ? (names.length > 1 ? transaction : oneClient) : name === "jobs" && oneJob;
  const target = (names.length > 0 && detail) || found?.[1];
  const told = Object.fromEntries(new URLSearchParams(query));
  const to = (change) => {
    const all = Object.entries({ ...told, ...change }).filter(([, value]) => value !== undefined && value !== "");
    return `#/${way}${all.length ? `?${new URLSearchParams(all)}` : ""}`;
  };
  // Whoever types and leaves is not called back.
  const change = (by) => place.way === way && location.replace(to(by));
  return { target, place: { name, way, names, query: told, with: to, change } };
}

function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

function go() {
  const was = place.way;
  const found = read();
  page = found.target;
  place = found.place;
  if (place.way !== was) {
    data = undefined;
    answered = 0;
    problem = null;
    draw();
    if (was !== undefined) main.focus();
    scrollTo(0, 0);
  }
  refresh();
}

async function look(signal) {
  if (asksWho) return;
  const asked = page;
  try {
    if (Date.now() - known > WHO_MS) {
      const first = known === 0;
      setMe(await ask("/v1/whoami", { signal }));
      known = Date.now();
      if (first) {
        listen();
        return go();
      }
    }
    if (!page) return;
    const told = await page.load(place, signal);
    if (signal.aborted || asked !== page) return;
    [data, answered, problem] = [told, Date.now(), null];
  } catch (error) {
    if (signal.aborted) return;
    if (error instanceof Refused && error.status === 401) return signIn(error);
    problem = error;
  }
  draw();
}

function draw() {
  if (asksWho) return;
  const isLost = !page && known > 0;
  const title = isLost ? "Not found" : typeof page?.title === "function" ? page.title(place) : page?.title ?? "Ratified";
  document.title = `${title} · Ratified`;
  const here = (name) => (name === place.name ? "page" : undefined);
  show(element("nav"), PAGES.filter(([, , isAllowed]) => isAllowed()).map(([name, { title: text }]) =>
    h("a", { href: `#/${name}`, "aria-current": here(name), key: name }, text)));
  show(element("who"),
    me().name && h("span", null, me().name),
    hasToken() && h("button", { type: "button", onclick: leave }, "Sign out"));
  // What was refused is not what is shown: nothing of it stays.
  const isGone = problem instanceof Refused && problem.status < 500;
  const hadFocus = main.contains(document.activeElement);
  show(main,
    h("div", { class: "head", key: "head" }, h("h1", { id: "title" }, title), h("p", { id: "live" })),
    h("div", { key: place.way, class: "page", "data-way": place.way },
      problem && notice("bad", plain(problem.message), ". ",
        problem.code === "COORDINATOR_LOADING" && h("a", { href: "#/cluster" }, "View partition owners")),
      isLost && notice("bad", "Page not found."),
      data !== undefined && !isGone && page.view(data, place),
      data === undefined && page && !problem && h("p", { class: "empty" }, "…")));
  // What had the focus may be gone: the keyboard goes on from here, and not from the top.
  if (hadFocus && document.activeElement === document.body) main.focus({ preventScroll: true });
  tell();
}

/** Says whether what is shown is still true. */
function tell() {
  const live = element("live");
  if (!live || asksWho) return;
  const since = Date.now() - answered;
  const isStale = answered > 0 && since > STALE_MS;
  main.classList.toggle("stale", isStale);
  live.className = isStale ? "late" : answered ? "live" : "";
  const text = isStale ? `Stale: last updated ${age(since)} ago` : answered ? "Live" : "";
  if (live.textContent !== text) live.textContent = text;
  const said = isStale ? "This page is stale: the coordinator is not responding." : "";
  if (element("said").textContent !== said) element("said").textContent = said;
}

function leave() {
  dropToken();
  location.reload();
}

function signIn(refusal) {
  const wasWrong = hasToken();
  dropToken();
  asksWho = true;
  document.title = "Sign in · Ratified";
  show(element("nav"));
  show(element("who"));
  const enter = (event) => {
    event.preventDefault();
    const token = event.target.elements.token.value.replace(/^\s*Bearer\s/i, "").trim();
    // What a header cannot carry is no token.
    if (!/^[\x21-\x7e]+$/.test(token)) return element("token").focus();
    setToken(token);
    asksWho = null;
    known = 0;
    refresh();
  };
  show(main, h("form", { class: "sign-in", onsubmit: enter, key: "sign-in" },
    h("h1", { id: "title" }, "Sign in"),
    h("p", null, "This coordinator requires authentication. Enter your access token."),
    wasWrong && h("p", { class: "notice bad", role: "alert", id: "refused" }, plain(refusal.message), "."),
    h("label", { for: "token" }, "Token"),
    h("input", { id: "token", name: "token", type: "password", autocomplete: "off", spellcheck: "false", required: true }),
    h("button", { class: "main" }, "Sign in"),
    h("p", { class: "note" }, "The token is stored in this tab until you close it or sign out.")));
  element("token").value = "";
  element("token").focus();
}

element("skip").addEventListener("click", (event) => {
  event.preventDefault();
  main.focus();
});
addEventListener("hashchange", go);
setInterval(tell, 1000);
follow(look);
