// The Stuck page: the unfinished transactions above a minimum age, oldest first. Each row shows what the transaction
// waits for, which process owns its client, and the buttons with which an operator can resolve it.
//
// A client is the name under which a job commits. A participant is an external system that must acknowledge a
// transaction's outcome. `choices` are the next steps that the coordinator suggests, and `means` describes each.

import { nextStepButtons } from "./actions.js";
import { request } from "./api.js";
import {
  ACTIONS_COLUMN, column, emptyMessage, pager, permissionsNote, stateBadge, table, timeAgo, transactionLink,
  untrustedText,
} from "./components.js";
import { h } from "./dom.js";
import { filterForm, searchFilter, selectFilter } from "./filters.js";
import { escapeInvisible, formatDuration } from "./format.js";

/** @typedef {import("./api.js").StuckItem} StuckItem */
/** @typedef {import("./components.js").Row} Row */
/** @typedef {import("./dom.js").Content} Content */

/** The values are in milliseconds. They are strings, because they are compared with the URL's query. */
const MINIMUM_AGE_FILTER = {
  parameter: "olderThanMs",
  label: "Minimum age",
  choices: [
    { value: "0", text: "none" },
    { value: "60000", text: "1 minute" },
    { value: "600000", text: "10 minutes" },
    { value: "3600000", text: "1 hour" },
    { value: "86400000", text: "1 day" },
  ],
  defaultValue: "60000",
};

/** How many of the participants that a transaction waits for are listed by name. */
const MAX_NAMED_PARTICIPANTS = 3;

const COLUMNS = [
  column("Transaction"),
  column("State"),
  column("Waiting for", "words"),
  column("Owner", "names"),
  column("Last seen"),
  ACTIONS_COLUMN,
];

/** @type {import("./app.js").Page} */
export const stuckPage = {
  title: "Stuck",

  load(route, signal) {
    const query = {
      olderThanMs: route.query.olderThanMs ?? MINIMUM_AGE_FILTER.defaultValue,
      clientPrefix: route.query.prefix,
      pageSize: 100,
      pageToken: route.query.after,
    };
    return request("/v1/stuck", { query, signal });
  },

  view(list, route) {
    return [
      filterForm(
        searchFilter(route, { parameter: "prefix", label: "Client", placeholder: "prefix" }),
        selectFilter(route, MINIMUM_AGE_FILTER),
      ),
      permissionsNote(list.visible),
      list.items.length === 0
        ? emptyMessage("No stuck transactions match these filters.")
        : table("Stuck transactions, oldest first", COLUMNS, list.items.map(stuckRow)),
      pager(route, list.nextPageToken),
    ];
  },
};

/**
 * Returns the table row for a stuck transaction.
 * @param {StuckItem} item
 * @returns {Row}
 */
function stuckRow(item) {
  return {
    key: item.txn.clientName + item.txn.txnId,
    cells: [
      transactionLink(item.txn),
      stateAndAge(item),
      [describeWait(item), nextStepNote(item)],
      ownerAndCredential(item),
      timeAgo(item.clientSeenMs),
      nextStepButtons(item),
    ],
  };
}

/**
 * Returns a note with the safest next step, or null. The note appears where Commit and Abort are not the remedy:
 *
 * - The transaction is already decided, and waits for acknowledgements (`ACKS`).
 * - The commit in a sink (`decidingSink`) determines its outcome, which the coordinator only records.
 * @param {StuckItem} item
 * @returns {Content}
 */
function nextStepNote({ waitsFor, choices }) {
  const needsNote = waitsFor.kind === "ACKS" || waitsFor.decidingSink !== undefined;
  if (!needsNote) return null;
  return h("p", { class: "note" }, `Next: ${escapeInvisible(choices[0].means)}.`);
}

/**
 * Returns the transaction's state, and how long it has been waiting.
 * @param {StuckItem} item
 * @returns {Content}
 */
export function stateAndAge(item) {
  return [stateBadge(item.txn.state), h("span", { class: "since" }, `age ${formatDuration(item.sinceMs)}`)];
}

/**
 * Returns the client's owner, and the credential and address with which that owner opened the client.
 * @param {StuckItem} item
 * @returns {Content}
 */
export function ownerAndCredential({ owner, openedBy }) {
  return [untrustedText(owner), openedBy && h("span", { class: "id" }, escapeInvisible(openedBy))];
}

/**
 * Returns the words that complete "Waiting for" for a transaction.
 * @param {StuckItem} item
 * @returns {string}
 */
export function describeWait({ txn, waitsFor }) {
  switch (waitsFor.kind) {
    case "JOB":
      return "its job";
    case "JOB_COMMIT":
      if (waitsFor.decidingSink === undefined) return "its job to commit";
      return `its job to settle it in ${escapeInvisible(waitsFor.decidingSink)}`;
    // A check-back: the coordinator requests the outcome from a group of producers.
    case "CHECK":
      return `a check result from ${txn.checkBack?.group ?? "its group"}`;
    case "ACKS":
      return `acknowledgement from ${listParticipants(waitsFor.participants ?? [])}`;
    case "ACCEPT":
      return "an operator to accept the restore";
    default:
      // A newer coordinator in the cluster can report a kind that this page does not know.
      return escapeInvisible(waitsFor.kind);
  }
}

/**
 * Lists the first few names and counts the others, as in `a, b, c and 2 more`.
 * @param {string[]} names
 * @returns {string}
 */
function listParticipants(names) {
  const listed = names.slice(0, MAX_NAMED_PARTICIPANTS).join(", ");
  const omitted = names.length - MAX_NAMED_PARTICIPANTS;
  return omitted > 0 ? `${listed} and ${omitted} more` : listed;
}
