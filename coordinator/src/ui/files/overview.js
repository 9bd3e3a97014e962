// The Overview page: the coordinator's health, the parked and paused jobs, charts of the last hour, the oldest stuck
// transactions and the latest state changes.
//
// A parked job has stopped after an error, and a paused one was stopped by an operator. Both are found in the list of
// clients, the names under which jobs commit. A stuck transaction is one that has been unfinished for a while.

import { request, requestIfAllowed } from "./api.js";
import {
  column, emptyMessage, healthNotices, notice, sparkline, stateBadge, table, transactionLink,
} from "./components.js";
import { h } from "./dom.js";
import { escapeInvisible, formatDuration, formatNumber, formatTimeOfDay, pluralize } from "./format.js";
import { interruptedJobsSection } from "./interruptions.js";
import { MAX_CLIENTS, loadJobs } from "./job-search.js";
import { canReadAnyClient } from "./permissions.js";
import { stateAndAge } from "./stuck.js";

/** @typedef {import("./api.js").StuckItem} StuckItem */
/** @typedef {import("./dom.js").Content} Content */
/** @typedef {import("./job-search.js").JobListing} JobListing */

/**
 * @typedef {object} Overview The response of `/v1/overview`. `OverviewAnswer` in `openapi.json` has all its fields.
 * @property {boolean} ready Whether the coordinator can serve requests.
 * @property {string[]} warnings
 * @property {object} totals The current numbers of clients, transactions and retained outcomes.
 * @property {{openMs: number, preparedMs: number}} oldest The age of the oldest transaction in each state, or 0.
 * @property {Record<string, number>[]} points The samples of the last hour, oldest first.
 */

/** The coordinator takes a sample every ten seconds. */
const SAMPLES_PER_MINUTE = 6;
/** A transaction that has been prepared for this long is highlighted as overdue. */
const OVERDUE_AFTER_MS = 600_000;

/** @type {import("./app.js").Page} */
export const overviewPage = {
  title: "Overview",

  async load(_route, signal) {
    const overview = await request("/v1/overview", { signal });
    const loadAllJobs = () => loadJobs("", signal);
    const loadStuck = () => requestIfAllowed("/v1/stuck", { query: { olderThanMs: 60_000, pageSize: 6 }, signal });
    const loadEvents = () => requestIfAllowed("/v1/events", { query: { pageSize: 8 }, signal });
    const [jobListing, stuckList, eventFeed] = await Promise.all([
      canReadAnyClient() ? loadOrWarn(overview, loadAllJobs) : null,
      loadOrWarn(overview, loadStuck),
      loadOrWarn(overview, loadEvents),
    ]);
    return { overview, jobListing, stuckList, eventFeed };
  },

  view({ overview, jobListing, stuckList, eventFeed }) {
    return [
      healthNotices(overview),
      jobListing && interruptedJobsSection(jobListing.jobs),
      missingJobsNotices(jobListing),
      tiles(overview),
      totalsLine(overview),
      h("div", { class: "halves" },
        stuckList && oldestStuckSection(stuckList.items),
        eventFeed && latestChangesSection(eventFeed.items),
      ),
    ];
  },
};

/**
 * Loads one of the page's lists. Returns null if the coordinator is not ready or the request fails.
 *
 * A list needs every partition, so it fails during an outage. That failure is added to `overview.warnings` instead of
 * failing the page, which would hide the warnings that explain the outage.
 * @template T
 * @param {Overview} overview
 * @param {() => Promise<T>} loadList
 * @returns {Promise<?T>}
 */
async function loadOrWarn(overview, loadList) {
  if (!overview.ready) return null;
  try {
    return await loadList();
  } catch (error) {
    if (!overview.warnings.includes(error.message)) overview.warnings.push(error.message);
    return null;
  }
}

/**
 * Returns a notice for each reason why the page cannot see all jobs. Without one, a hidden job would seem healthy.
 * @param {?JobListing} listing Null if the clients were not listed.
 * @returns {Content}
 */
function missingJobsNotices(listing) {
  const hint = (reason) => notice("hint", `Parked and paused jobs may be missing: ${reason}.`);
  if (!listing) {
    return hint(canReadAnyClient() ? "the clients cannot be listed" : "your token may not read any client");
  }
  return [
    listing.visible && hint(`your permissions cover only ${listing.visible.join(", ")}`),
    listing.isTruncated && hint(`only the first ${formatNumber(MAX_CLIENTS)} clients are checked`),
  ];
}

/**
 * Returns the six tiles with the coordinator's key figures.
 * @param {Overview} overview
 * @returns {Content}
 */
function tiles({ totals, oldest, points }) {
  const countByState = totals.transactions;
  const isOverdue = oldest.preparedMs >= OVERDUE_AFTER_MS;
  return h("ul", { class: "tiles" },
    tile({
      name: "Oldest prepared",
      figure: oldest.preparedMs ? formatDuration(oldest.preparedMs) : "–",
      caption: isOverdue ? "overdue: see Stuck" : "waiting for its job",
      samples: points.map((point) => point.oldestPreparedMs),
      formatSample: formatDuration,
      isWarning: isOverdue,
    }),
    tile({
      name: "Prepared",
      figure: formatNumber(countByState.PREPARED),
      caption: "awaiting commit or abort",
      samples: points.map((point) => point.prepared),
    }),
    tile({
      name: "Decided, not yet applied",
      figure: formatNumber(countByState.COMMITTING + countByState.ABORTING),
      caption: `${pluralize(totals.pendingAcks, "acknowledgement")} pending`,
      samples: points.map((point) => point.ending),
    }),
    tile({
      name: "Open",
      figure: formatNumber(countByState.OPEN),
      caption: oldest.openMs ? `oldest ${formatDuration(oldest.openMs)}` : "no open transactions",
      samples: points.map((point) => point.open),
    }),
    rateTile("Committed", points.map((point) => point.committed)),
    rateTile("Aborted", points.map((point) => point.aborted)),
  );
}

/**
 * Returns a tile that shows a number of events per minute, as a moving sum.
 * @param {string} name
 * @param {number[]} counts The number of events in each sampling interval, oldest first.
 * @returns {Content}
 */
function rateTile(name, counts) {
  const perMinute = counts.map((_, index) => {
    const end = index + 1;
    const start = Math.max(0, end - SAMPLES_PER_MINUTE);
    return sum(counts.slice(start, end));
  });
  return tile({
    name,
    figure: formatNumber(perMinute.at(-1) ?? 0),
    caption: "in the last minute",
    // The first sums cover less than a minute, so the chart omits them.
    samples: perMinute.slice(SAMPLES_PER_MINUTE - 1),
  });
}

/**
 * Returns a tile with a current figure above a chart of its last hour.
 * @param {object} options
 * @param {string} options.name
 * @param {string} options.figure
 * @param {string} options.caption
 * @param {number[]} options.samples
 * @param {(sample: number) => string} [options.formatSample] Formats the highest sample for screen readers.
 * @param {boolean} [options.isWarning] Whether the tile has the warning colour.
 * @returns {Content}
 */
function tile({ name, figure, caption, samples, formatSample = formatNumber, isWarning = false }) {
  const highest = formatSample(Math.max(0, ...samples));
  return h("li", { key: name, class: isWarning ? "late" : undefined },
    h("span", { class: "name" }, name),
    h("span", { class: "figure" }, figure),
    h("span", { class: "about" }, caption),
    sparkline(samples, `${name} in the last hour: highest ${highest}`),
  );
}

/**
 * Returns the line below the tiles, with further totals, the coordinator's version and its uptime.
 * @param {Overview} overview
 * @returns {Content}
 */
function totalsLine({ totals, version, servingForMs }) {
  const parts = [
    pluralize(totals.clients, "client"),
    pluralize(sum(Object.values(totals.outcomes)), "retained outcome"),
    `${formatNumber(totals.queued)} queued`,
    `version ${escapeInvisible(version)}`,
    `up for ${formatDuration(servingForMs)}`,
  ];
  return h("p", { class: "note" }, parts.join("  ·  "));
}

/**
 * Returns the section with the oldest stuck transactions.
 * @param {StuckItem[]} items
 * @returns {Content}
 */
function oldestStuckSection(items) {
  const rows = items.map((item) => ({
    key: item.txn.clientName + item.txn.txnId,
    cells: [transactionLink(item.txn), stateAndAge(item)],
  }));
  return h("section", { key: "stuck" },
    h("h2", null, "Oldest stuck transactions"),
    rows.length === 0
      ? emptyMessage("No transactions stuck for a minute or longer.")
      : table("Oldest stuck transactions", [column("Transaction"), column("State")], rows),
    rows.length > 0 && h("p", { class: "note" }, h("a", { href: "#/stuck" }, "View all stuck transactions")),
  );
}

/**
 * Returns the section with the latest state changes of transactions, newest first.
 * @param {{clientName: string, txnId: string, to: string, time: string}[]} events Oldest first. `to` is the new state.
 * @returns {Content}
 */
function latestChangesSection(events) {
  const rows = events.toReversed().map((event) => ({
    key: event.clientName + event.txnId + event.to,
    cells: [transactionLink(event), stateBadge(event.to), formatTimeOfDay(event.time)],
  }));
  return h("section", { key: "changes" },
    h("h2", null, "Latest changes"),
    rows.length === 0
      ? emptyMessage("Nothing has changed since the coordinator started.")
      : table("Latest changes", [column("Transaction"), column("New state"), column("Time")], rows),
  );
}

/**
 * Adds up the numbers.
 * @param {number[]} numbers
 * @returns {number}
 */
function sum(numbers) {
  return numbers.reduce((total, number) => total + number, 0);
}
