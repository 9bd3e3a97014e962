// Keeps the current page up to date. `app.js` starts two loops, which both pause while the tab is hidden:
//
// - `runPollLoop` reloads the page's data every two seconds.
// - `watchEvents` long-polls the coordinator's event feed, and wakes the poll loop early when a transaction changes.

import { ApiError, request } from "./api.js";

const POLL_INTERVAL_MS = 2000;
/** The pause between two reads of the event feed. It limits how often a busy coordinator triggers a reload. */
const EVENT_INTERVAL_MS = 1000;
/** How long the coordinator may hold a read of the event feed while there is no new event. */
const LONG_POLL_MS = 25_000;

/** Ends the poll loop's sleep. It has no effect while a poll is in progress. */
let wakePollLoop = () => {};
/** Cancels the poll that is in progress. */
let currentPoll = new AbortController();

/** Reloads the page's data immediately, cancelling any poll in progress. */
export function refreshNow() {
  currentPoll.abort();
  wakePollLoop();
}

/**
 * Calls `poll` repeatedly, one call at a time, and never returns.
 * @param {(signal: AbortSignal) => Promise<void>} poll Loads and renders the page. `refreshNow` aborts its signal.
 * @returns {Promise<never>}
 */
export async function runPollLoop(poll) {
  document.addEventListener("visibilitychange", refreshNow);
  for (;;) {
    await waitUntilVisible();
    currentPoll = new AbortController();
    const { signal } = currentPoll;
    await poll(signal).catch(console.error);
    // After `refreshNow` has cancelled a poll, the next one starts without a pause.
    if (!signal.aborted) await sleepUntilWoken(POLL_INTERVAL_MS);
  }
}

/**
 * Wakes the poll loop whenever a transaction changes. Returns only if the user may not read the event feed.
 * @returns {Promise<void>}
 */
export async function watchEvents() {
  let cursor;
  for (;;) {
    await waitUntilVisible();
    const longPoll = new AbortController();
    const cancelLongPoll = () => longPoll.abort();
    document.addEventListener("visibilitychange", cancelLongPoll, { once: true });
    try {
      // The first request only fetches the cursor at the end of the feed.
      const isFirst = cursor === undefined;
      const query = isFirst ? { pageSize: 1 } : { after: cursor, waitMs: LONG_POLL_MS, pageSize: 1000 };
      const feed = await request("/v1/events", { query, signal: longPoll.signal });
      if (!isFirst && feed.items.length > 0) wakePollLoop();
      cursor = feed.cursor;
      await sleep(EVENT_INTERVAL_MS);
    } catch (error) {
      const isDenied = error instanceof ApiError && [401, 403].includes(error.status);
      if (isDenied) return;
      if (!longPoll.signal.aborted) await sleep(POLL_INTERVAL_MS);
    } finally {
      document.removeEventListener("visibilitychange", cancelLongPoll);
    }
  }
}

/**
 * Waits for the given time.
 * @param {number} ms
 * @returns {Promise<void>}
 */
function sleep(ms) {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/**
 * Waits for the given time, or until `wakePollLoop` is called.
 * @param {number} ms
 * @returns {Promise<void>}
 */
function sleepUntilWoken(ms) {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms);
    wakePollLoop = () => {
      clearTimeout(timer);
      resolve();
    };
  });
}

/**
 * Waits until the tab is visible.
 * @returns {Promise<void>}
 */
function waitUntilVisible() {
  return new Promise((resolve) => {
    if (document.hidden) {
      document.addEventListener("visibilitychange", resolve, { once: true });
    } else {
      resolve();
    }
  });
}
