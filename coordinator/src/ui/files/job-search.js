// Loads the data for the Jobs and Overview pages: the list of jobs, and the transactions with a given id.
//
// The API has no list of jobs. This module reads the list of clients (the names under which jobs commit) page by page,
// and `grouping.js` groups them into jobs.

import { request } from "./api.js";
import { groupByJob } from "./grouping.js";

/** @typedef {import("./api.js").Txn} Txn */
/** @typedef {import("./grouping.js").Job} Job */

/**
 * @typedef {object} JobListing
 * @property {Job[]} jobs Ordered by name.
 * @property {string[]} [visible] The name patterns that the user may read, if permissions may have hidden clients.
 * @property {boolean} isTruncated Whether there are more than `MAX_CLIENTS` clients, so that jobs may be missing.
 */

/** A listing stops after this many clients. */
export const MAX_CLIENTS = 20_000;
const PAGE_SIZE = 1000;
/**
 * Longer listings are cached for longer, which bounds the load on a large coordinator. Each page after the first adds
 * this much time, so a listing of one page is not cached at all.
 */
const CACHE_MS_PER_PAGE = 500;

/** A version 7 UUID in lower case. */
const TXN_ID = /^[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$/;

/** @type {Map<string, {listing: JobListing, expiresAt: number}>} */
const cacheByPrefix = new Map();

/**
 * Returns the jobs of all clients whose name starts with `prefix`. Clients that an operator has deleted are omitted.
 * @param {string} prefix
 * @param {AbortSignal} signal
 * @returns {Promise<JobListing>}
 */
export async function loadJobs(prefix, signal) {
  evictExpiredListings();
  const cached = cacheByPrefix.get(prefix);
  if (cached) {
    // This small request fails if the coordinator is down. Without it, the page would still show "Live".
    await request("/v1/clients", { query: { prefix, pageSize: 1 }, signal });
    return cached.listing;
  }

  const { items, pageCount, visible, isTruncated } = await readPages("/v1/clients", { prefix }, signal, MAX_CLIENTS);
  const jobs = groupByJob(items.filter((client) => !client.forgotten));
  const listing = { jobs, visible, isTruncated };
  const expiresAt = Date.now() + (pageCount - 1) * CACHE_MS_PER_PAGE;
  cacheByPrefix.set(prefix, { listing, expiresAt });
  return listing;
}

/** Removes the expired listings from the cache. */
function evictExpiredListings() {
  for (const [prefix, { expiresAt }] of cacheByPrefix) {
    if (expiresAt <= Date.now()) cacheByPrefix.delete(prefix);
  }
}

/**
 * Returns whether the text is a complete transaction id in lower case.
 * @param {string} text
 * @returns {boolean}
 */
export function isTxnId(text) {
  return TXN_ID.test(text);
}

/**
 * Returns the unfinished and the retained transactions with this id. There can be several, because an id is unique
 * only within a client.
 * @param {string} txnId
 * @param {AbortSignal} signal
 * @returns {Promise<Txn[]>}
 */
export async function findTransactions(txnId, signal) {
  const txnsByClient = new Map();
  // Without a state, the API lists the unfinished transactions. Those are read first, so that a transaction that
  // finishes between two requests is not missed.
  for (const state of [undefined, "COMMITTED", "ABORTED"]) {
    const { items } = await readPages("/v1/txns", { txnId, state }, signal, PAGE_SIZE);
    for (const txn of items) {
      txnsByClient.set(txn.clientName, txn);
    }
  }
  return [...txnsByClient.values()];
}

/**
 * Reads the pages of a list until it ends, or until at least `maxItems` items have arrived.
 * @param {string} path
 * @param {Record<string, any>} query
 * @param {AbortSignal} signal
 * @param {number} maxItems
 * @returns {Promise<{items: any[], pageCount: number, visible?: string[], isTruncated: boolean}>}
 */
async function readPages(path, query, signal, maxItems) {
  const items = [];
  let pageCount = 0;
  let visible;
  let pageToken;
  do {
    const page = await request(path, { query: { ...query, pageSize: PAGE_SIZE, pageToken }, signal });
    items.push(...page.items);
    pageCount += 1;
    visible = page.visible;
    pageToken = page.nextPageToken;
  } while (pageToken && items.length < maxItems);
  return { items, pageCount, visible, isTruncated: Boolean(pageToken) };
}
