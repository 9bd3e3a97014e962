// Loads all jobs, and finds a transaction among them.

import { ask } from "./api.js";
import { groupByJob } from "./grouping.js";

export const MAX_CLIENTS = 20_000;
const PAGE_SIZE = 1000;
/** Each page after the first is reused for this long, which bounds the load on the coordinator. */
const REUSE_MS = 500;

const listings = new Map();

async function readPages(where, query, signal, limit = Infinity) {
  const all = { items: [], pages: 0 };
  let pageToken;
  do {
    const page = await ask(where, { query: { ...query, pageSize: PAGE_SIZE, pageToken }, signal });
    all.items.push(...page.items);
    all.visible = page.visible;
    all.pages += 1;
    pageToken = page.nextPageToken;
  } while (pageToken && all.items.length < limit);
  return { ...all, isCut: Boolean(pageToken) };
}

/** The jobs of the clients with this prefix. `isCut` means that there are more than `MAX_CLIENTS`. */
export async function loadJobs(prefix, signal) {
  for (const [key, { expires }] of listings) if (expires <= Date.now()) listings.delete(key);
  if (listings.has(prefix)) {
    // A page must not claim to be live while the coordinator is down.
    const listing = listings.get(prefix);
    await ask("/v1/clients", { query: { prefix, pageSize: 1 }, signal });
    return listing;
  }
  const { items, pages, visible, isCut } = await readPages("/v1/clients", { prefix }, signal, MAX_CLIENTS);
  const jobs = groupByJob(items.filter((client) => !client.forgotten));
  const listing = { jobs, visible, isCut, expires: Date.now() + (pages - 1) * REUSE_MS };
  listings.set(prefix, listing);
  return listing;
}

export const isTxnId = (text) => /^[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$/.test(text);

/** The unfinished and the retained transactions with this id. Different clients may use the same one. */
export async function findTransactions(txnId, signal) {
  const found = new Map();
  // In this order, a transaction that ends meanwhile is not missed.
  for (const state of [undefined, "COMMITTED", "ABORTED"]) {
    const { items } = await readPages("/v1/txns", { txnId, state }, signal, PAGE_SIZE);
    for (const txn of items) found.set(txn.clientName, txn);
  }
  return [...found.values()];
}
