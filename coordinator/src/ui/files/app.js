// The dashboard's entry point. It routes each URL to a page, and renders the navigation, the sign-in form and the
// "Live" or "Stale" indicator around that page.
//
// 1. The first `poll` fetches the user's permissions. If the coordinator responds with 401, the sign-in form appears.
// 2. `navigate` picks the page from the URL's fragment, such as `#/stuck?olderThanMs=0`, and again when that changes.
// 3. Each later `poll` calls the page's `load`, which fetches its data. `refresh.js` schedules the polls.
// 4. `renderApp` passes that data to the page's `view`, and updates the DOM with the result.

import { ApiError, clearToken, hasToken, request, setToken, withQuery } from "./api.js";
import { auditPage } from "./audit.js";
import { clientPage, clientsPage } from "./clients.js";
import { clusterPage } from "./cluster.js";
import { emptyMessage, notice } from "./components.js";
import { h, render } from "./dom.js";
import { escapeInvisible, formatDuration } from "./format.js";
import { jobPage, jobsPage } from "./jobs.js";
import { overviewPage } from "./overview.js";
import { participantsPage } from "./participants.js";
import { canReadAnyClient, currentUser, setCurrentUser } from "./permissions.js";
import { refreshNow, runPollLoop, watchEvents } from "./refresh.js";
import { stuckPage } from "./stuck.js";
import { transactionPage } from "./transaction.js";

/** @typedef {import("./dom.js").Content} Content */

/**
 * @typedef {object} Page
 * @property {string | ((route: Route) => string)} title
 * @property {(route: Route, signal: AbortSignal) => Promise<any>} load Fetches the page's data.
 * @property {(data: any, route: Route) => Content} view Describes the page for the data that `load` returned.
 */

/**
 * @typedef {object} Route A parsed URL fragment. The examples are for `#/clients/orders?after=x`.
 * @property {string} path The part before the query: `clients/orders`.
 * @property {string} section The first segment, which selects an entry of the navigation: `clients`.
 * @property {string[]} params The other segments, decoded: `["orders"]`.
 * @property {Record<string, string>} query The filters and the page token: `{after: "x"}`.
 * @property {(changes: object) => string} hrefWith Returns this URL with some query parameters changed.
 * @property {(changes: object) => void} updateQuery Navigates to that URL without adding a history entry.
 */

/** The page is marked as stale once its data is older than this. */
const STALE_AFTER_MS = 6000;
/** How often the user's permissions are fetched again. */
const PERMISSIONS_INTERVAL_MS = 60_000;

/** The entries of the navigation, in order. `name` is the first segment of the URL's fragment. */
const SECTIONS = [
  { name: "", page: overviewPage, isAllowed: () => currentUser().metrics },
  { name: "jobs", page: jobsPage, isAllowed: canReadAnyClient },
  { name: "stuck", page: stuckPage, isAllowed: canReadAnyClient },
  { name: "clients", page: clientsPage, isAllowed: canReadAnyClient },
  { name: "participants", page: participantsPage, isAllowed: canReadAnyClient },
  { name: "audit", page: auditPage, isAllowed: canReadAnyClient },
  { name: "cluster", page: clusterPage, isAllowed: () => true },
];

const main = document.getElementById("main");

/** The current `Route`. It has no path before the first navigation. */
let currentRoute = { params: [], query: {} };
/** The current `Page`. It is undefined before the first navigation, and if the URL matches no page. */
let currentPage;
/** The result of the current page's last successful `load`, or undefined if there was none. */
let pageData;
/** When `pageData` arrived, or 0 if there is none. */
let pageLoadedAt = 0;
/** The error of the last poll, or null if it succeeded. */
let loadError = null;
/** When the user's permissions arrived, or 0 if they have not been fetched with the current token. */
let permissionsLoadedAt = 0;
/** Whether the sign-in form is shown. Polls and rendering are suspended while it is. */
let isSigningIn = false;

// Routing

/** Switches to the route in the URL, and reloads the data. */
function navigate() {
  const previousPath = currentRoute.path;
  currentRoute = parseRoute();
  currentPage = findPage(currentRoute);

  // If only the query has changed, the old data stays on screen until the new data arrives.
  if (currentRoute.path !== previousPath) {
    pageData = undefined;
    pageLoadedAt = 0;
    loadError = null;
    renderApp();
    const isFirstNavigation = previousPath === undefined;
    if (!isFirstNavigation) main.focus();
    scrollTo(0, 0);
  }
  refreshNow();
}

/**
 * Parses the fragment of the current URL.
 * @returns {Route}
 */
function parseRoute() {
  const fragment = location.hash.startsWith("#/") ? location.hash.slice(2) : "";
  const [path, queryString = ""] = fragment.split("?");
  const [firstSegment, ...params] = path.split("/").map(decodeSegment);
  const query = Object.fromEntries(new URLSearchParams(queryString));

  // The home page is the overview or, without the permission for it, the first section that the user may see.
  const section = firstSegment === "" ? allowedSections()[0].name : firstSegment;

  const hrefWith = (changes) => withQuery(`#/${path}`, { ...query, ...changes });
  const updateQuery = (changes) => {
    // A search applies after a delay. It must not pull back a user who has left the page in the meantime.
    if (currentRoute.path === path) location.replace(hrefWith(changes));
  };
  return { path, section, params, query, hrefWith, updateQuery };
}

/**
 * Percent-decodes a path segment. A malformed segment is returned unchanged.
 * @param {string} segment
 * @returns {string}
 */
function decodeSegment(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/**
 * Returns the page for a route, or undefined if there is none.
 * @param {Route} route
 * @returns {Page | undefined}
 */
function findPage({ section, params }) {
  if (section === "clients" && params.length > 1) return transactionPage;
  if (section === "clients" && params.length === 1) return clientPage;
  if (section === "jobs" && params.length > 0) return jobPage;
  return SECTIONS.find(({ name }) => name === section)?.page;
}

/**
 * Returns the sections that the user may see. There is always at least one.
 * @returns {typeof SECTIONS}
 */
function allowedSections() {
  return SECTIONS.filter((section) => section.isAllowed());
}

// Loading

/**
 * Loads the current page's data, and renders the data or the error. Fetches the permissions first if they are due.
 * @param {AbortSignal} signal Aborted when a newer poll supersedes this one.
 * @returns {Promise<void>}
 */
async function poll(signal) {
  if (isSigningIn) return;
  const polledPage = currentPage;
  try {
    if (Date.now() - permissionsLoadedAt > PERMISSIONS_INTERVAL_MS) {
      const isFirstLoad = permissionsLoadedAt === 0;
      setCurrentUser(await request("/v1/whoami", { signal }));
      permissionsLoadedAt = Date.now();
      if (isFirstLoad) {
        // Routing had to wait, because the home page depends on the permissions. `navigate` starts the next poll.
        watchEvents();
        navigate();
        return;
      }
    }
    if (!currentPage) return;

    const data = await currentPage.load(currentRoute, signal);
    const isSuperseded = signal.aborted || polledPage !== currentPage;
    if (isSuperseded) return;
    pageData = data;
    pageLoadedAt = Date.now();
    loadError = null;
  } catch (error) {
    if (signal.aborted) return;
    if (error instanceof ApiError && error.status === 401) {
      showSignIn(error);
      return;
    }
    loadError = error;
  }
  renderApp();
}

// Rendering

/** Renders the navigation and the current page. */
function renderApp() {
  if (isSigningIn) return;
  const title = pageTitle();
  document.title = `${title} · Ratified`;
  renderSidebar();

  const hadFocus = main.contains(document.activeElement);
  render(main,
    h("div", { class: "head", key: "head" }, h("h1", { id: "title" }, title), h("p", { id: "live" })),
    h("div", { key: currentRoute.path, class: "page", "data-way": currentRoute.path }, pageContent()),
  );
  // If the focused element was removed, keyboard navigation continues from the content instead of the document's top.
  if (hadFocus && document.activeElement === document.body) main.focus({ preventScroll: true });
  updateFreshness();
}

/**
 * Returns whether the URL matches no page. That is known only once the permissions have arrived.
 * @returns {boolean}
 */
function isNotFound() {
  return !currentPage && permissionsLoadedAt > 0;
}

/**
 * Returns the heading of the current page.
 * @returns {string}
 */
function pageTitle() {
  if (isNotFound()) return "Not found";
  if (!currentPage) return "Ratified";
  const { title } = currentPage;
  return typeof title === "function" ? title(currentRoute) : title;
}

/** Renders the navigation links, the user's name and the sign-out button. */
function renderSidebar() {
  const links = allowedSections().map(({ name, page }) => {
    const ariaCurrent = name === currentRoute.section ? "page" : undefined;
    return h("a", { href: `#/${name}`, "aria-current": ariaCurrent, key: name }, page.title);
  });
  render(document.getElementById("nav"), links);

  // `#who` is the part of the sidebar that shows the signed-in user.
  const userName = currentUser().name;
  render(document.getElementById("who"),
    userName && h("span", null, userName),
    hasToken() && h("button", { type: "button", onclick: signOut }, "Sign out"),
  );
}

/**
 * Returns the current page's view, below the last poll's error if there is one.
 * @returns {Content}
 */
function pageContent() {
  // During an outage, the last data stays on screen. After a rejection such as 403 or 404, it must disappear.
  const isRejected = loadError instanceof ApiError && loadError.status < 500;
  const hasData = pageData !== undefined;
  const isLoading = currentPage && !hasData && !loadError;
  return [
    loadError && errorNotice(loadError),
    isNotFound() && notice("bad", "Page not found."),
    hasData && !isRejected && currentPage.view(pageData, currentRoute),
    isLoading && emptyMessage("…"),
  ];
}

/**
 * Returns the notice for a failed poll.
 * @param {Error & {code?: string}} error
 * @returns {Content}
 */
function errorNotice(error) {
  const clusterLink = error.code === "COORDINATOR_LOADING" && h("a", { href: "#/cluster" }, "View partition owners");
  return notice("bad", escapeInvisible(error.message), ". ", clusterLink);
}

/** Updates the "Live" or "Stale" indicator, and the status message for screen readers. */
function updateFreshness() {
  const indicator = document.getElementById("live");
  if (!indicator || isSigningIn) return;
  const hasData = pageLoadedAt > 0;
  const dataAgeMs = Date.now() - pageLoadedAt;
  const isStale = hasData && dataAgeMs > STALE_AFTER_MS;

  main.classList.toggle("stale", isStale);
  if (isStale) {
    indicator.className = "late";
    setTextIfChanged(indicator, `Stale: last updated ${formatDuration(dataAgeMs)} ago`);
  } else {
    indicator.className = hasData ? "live" : "";
    setTextIfChanged(indicator, hasData ? "Live" : "");
  }
  const announcement = isStale ? "This page is stale: the coordinator is not responding." : "";
  // `#said` is an invisible status element, whose text screen readers announce.
  setTextIfChanged(document.getElementById("said"), announcement);
}

/**
 * Sets an element's text only if it differs, so that screen readers do not announce it again.
 * @param {Element} element
 * @param {string} text
 */
function setTextIfChanged(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

// Signing in and out

/**
 * Discards the token and replaces the page with the sign-in form.
 * @param {ApiError} error The 401 response. Its message is shown only if the request had a token.
 */
function showSignIn(error) {
  const hadToken = hasToken();
  clearToken();
  isSigningIn = true;
  document.title = "Sign in · Ratified";
  render(document.getElementById("nav"));
  render(document.getElementById("who"));

  const form = h("form", { class: "sign-in", onsubmit: submitToken, key: "sign-in" },
    h("h1", { id: "title" }, "Sign in"),
    h("p", null, "This coordinator requires authentication. Enter your access token."),
    hadToken && h("p", { class: "notice bad", role: "alert", id: "refused" }, escapeInvisible(error.message), "."),
    h("label", { for: "token" }, "Token"),
    h("input", {
      id: "token",
      name: "token",
      type: "password",
      autocomplete: "off",
      spellcheck: "false",
      required: true,
    }),
    h("button", { class: "main" }, "Sign in"),
    h("p", { class: "note" }, "The token is stored in this tab until you close it or sign out."),
  );
  render(main, form);

  // After a failed attempt, the field is reused and still holds the rejected token.
  const tokenField = document.getElementById("token");
  tokenField.value = "";
  tokenField.focus();
}

/**
 * Stores the token from the sign-in form and resumes polling. The next poll shows whether the token is valid.
 * @param {SubmitEvent} event
 */
function submitToken(event) {
  event.preventDefault();
  const tokenField = event.target.elements.token;
  const token = tokenField.value.replace(/^\s*Bearer\s/i, "").trim();
  // The token goes into an HTTP header, so it can contain only visible ASCII characters.
  if (!/^[\x21-\x7e]+$/.test(token)) {
    tokenField.focus();
    return;
  }
  setToken(token);
  isSigningIn = false;
  permissionsLoadedAt = 0;
  refreshNow();
}

/** Discards the token, and reloads the document to discard all data that was fetched with it. */
function signOut() {
  clearToken();
  location.reload();
}

// Startup

// The "Skip to the content" link must not change the URL's fragment, which holds the route.
document.getElementById("skip").addEventListener("click", (event) => {
  event.preventDefault();
  main.focus();
});
addEventListener("hashchange", navigate);
// A page also becomes stale while a poll hangs, so the indicator has its own timer.
setInterval(updateFreshness, 1000);
runPollLoop(poll);
