// Keeps what is shown as it is now: asked every two seconds, and at once when a transaction has changed. Nothing is asked
// while nobody looks.

import { Refused, ask } from "./api.js";

const EVERY_MS = 2000;
const AT_MOST_EVERY_MS = 1000;
const FOLLOWED_MS = 25_000;

let wake = () => {};
let turn = new AbortController();

/** Asks anew: at once, and without waiting for what is being asked now. */
export function refresh() {
  turn.abort();
  wake();
}

const pause = (ms) =>
  new Promise((resolve) => {
    const timer = setTimeout(resolve, ms);
    wake = () => (clearTimeout(timer), resolve());
  });

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

const seen = () =>
  new Promise((resolve) => {
    if (!document.hidden) return resolve();
    document.addEventListener("visibilitychange", resolve, { once: true });
  });

/** Calls `look` with a signal, again and again. */
export async function follow(look) {
  document.addEventListener("visibilitychange", refresh);
  for (;;) {
    await seen();
    turn = new AbortController();
    const { signal } = turn;
    await look(signal).catch(console.error);
    if (!signal.aborted) await pause(EVERY_MS);
  }
}

/** Has the page look at once when something has changed, if the caller may be told of changes. */
export async function listen() {
  let after;
  for (;;) {
    await seen();
    const left = new AbortController();
    const leave = () => left.abort();
    document.addEventListener("visibilitychange", leave, { once: true });
    try {
      const query = after === undefined ? { pageSize: 1 } : { after, waitMs: FOLLOWED_MS, pageSize: 1000 };
      const feed = await ask("/v1/events", { query, signal: left.signal });
      if (after !== undefined && feed.items.length > 0) wake();
      after = feed.cursor;
      await sleep(AT_MOST_EVERY_MS);
    } catch (error) {
      if (error instanceof Refused && [401, 403].includes(error.status)) return;
      if (!left.signal.aborted) await sleep(EVERY_MS);
    } finally {
      document.removeEventListener("visibilitychange", leave);
    }
  }
}
