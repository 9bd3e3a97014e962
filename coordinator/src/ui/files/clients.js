// The Clients page, and the page of one client.
//
// A client is the stable name under which a job commits, like Kafka's `transactional.id`. Its owner is the process
// that opened it last. Each new owner gets a higher epoch, which fences the previous owner.
//
// `forgotten` marks a client that an operator has deleted. `unaccepted` marks one that was restored from a backup and
// is blocked until an operator accepts it. A position is the place in the job's source that a commit reached.

import { acceptAction, actionButton, forgetAction } from "./actions.js";
import { ApiError, encodePath, request } from "./api.js";
import {
  clientLink, column, dash, emptyMessage, notice, pager, permissionsNote, propertyList, stateBadge, table, timestamp,
  transactionHref, untrustedText,
} from "./components.js";
import { h } from "./dom.js";
import { filterForm, searchFilter } from "./filters.js";
import { formatNumber } from "./format.js";

/** @typedef {import("./api.js").ClientItem} ClientItem */
/** @typedef {import("./api.js").Txn} Txn */
/** @typedef {import("./components.js").Row} Row */
/** @typedef {import("./dom.js").Content} Content */

/** The maximum number of rows in each of the two tables on a client's page. */
const MAX_TRANSACTION_ROWS = 100;

const CLIENT_COLUMNS = [
  column("Client"),
  column("Open", "number"),
  column("Prepared", "number"),
  column("Awaiting ack", "number"),
  column("Last commit"),
  column("Checkpoint", "number"),
  column("Epoch", "number"),
  column("Owner"),
  column("Position"),
];

const UNFINISHED_COLUMNS = [column("Transaction"), column("State"), column("Checkpoint", "number"), column("Started")];

const OUTCOME_COLUMNS = [
  column("Transaction"),
  column("Outcome"),
  column("Decided by"),
  column("Checkpoint", "number"),
  column("Ended"),
];

/**
 * The list of all clients, at `#/clients`.
 * @type {import("./app.js").Page}
 */
export const clientsPage = {
  title: "Clients",

  load(route, signal) {
    const query = { prefix: route.query.prefix, pageSize: 100, pageToken: route.query.after };
    return request("/v1/clients", { query, signal });
  },

  view(list, route) {
    return [
      filterForm(searchFilter(route, { parameter: "prefix", label: "Name", placeholder: "prefix" })),
      permissionsNote(list.visible),
      list.items.length === 0
        ? emptyMessage(route.query.prefix ? "No clients match this prefix." : "No job has opened a client yet.")
        : table("Clients by name", CLIENT_COLUMNS, list.items.map(clientRow)),
      pager(route, list.nextPageToken),
    ];
  },
};

/**
 * Returns the table row for a client.
 * @param {ClientItem} client
 * @returns {Row}
 */
function clientRow(client) {
  const { counts, lastCommitted } = client;
  const awaitingAcks = (counts.COMMITTING ?? 0) + (counts.ABORTING ?? 0);
  const owner = client.forgotten
    ? stateBadge("FORGOTTEN")
    : [untrustedText(client.owner), client.unaccepted && stateBadge("RESTORED")];
  return {
    key: client.clientName,
    cells: [
      clientLink(client.clientName),
      countOrDash(counts.OPEN),
      countOrDash(counts.PREPARED),
      countOrDash(awaitingAcks),
      timestamp(lastCommitted?.endTime),
      checkpointOrDash(lastCommitted?.checkpointId),
      String(client.epoch),
      owner,
      untrustedText(lastCommitted?.position),
    ],
  };
}

/**
 * The page at `#/clients/<client>`, with the client's unfinished transactions and its retained outcomes.
 * @type {import("./app.js").Page}
 */
export const clientPage = {
  title: (route) => route.params[0],

  async load(route, signal) {
    const [clientName] = route.params;
    const [clientList, unfinishedList, preserver] = await Promise.all([
      // A name sorts before all longer names that start with it, so if the client exists, it is the first match.
      request("/v1/clients", { query: { prefix: clientName, pageSize: 1 }, signal }),
      request("/v1/txns", { query: { client: clientName, pageSize: MAX_TRANSACTION_ROWS }, signal }),
      // The preserver is the coordinator's table of finished transactions' outcomes.
      request(encodePath`/v1/preserver/${clientName}`, { signal }),
    ]);
    const client = clientList.items.find((item) => item.clientName === clientName);
    if (!client) throw new ApiError(404, { detail: `client ${clientName} not found`, code: "CLIENT_NOT_FOUND" });
    return { client, unfinished: unfinishedList.items, outcomes: preserver.outcomes };
  },

  view({ client, unfinished, outcomes }) {
    const canBeForgotten = !client.forgotten && !client.unaccepted && unfinished.length === 0;
    return [
      client.unaccepted &&
        notice("late", "This client was restored from a backup and is blocked until an operator accepts it."),
      propertyList([
        ["Owner", client.forgotten ? stateBadge("FORGOTTEN") : untrustedText(client.owner)],
        ["Epoch", String(client.epoch)],
        ["Last commit", timestamp(client.lastCommitted?.endTime)],
        ["Position", untrustedText(client.lastCommitted?.position)],
        ["Checkpoint", checkpointOrDash(client.lastCommitted?.checkpointId)],
      ]),
      h("p", { class: "buttons" },
        client.unaccepted && actionButton(acceptAction(client.clientName)),
        canBeForgotten && actionButton(forgetAction(client.clientName)),
      ),
      h("h2", null, "Unfinished"),
      unfinishedTable(unfinished),
      h("h2", null, "Retained outcomes"),
      outcomesTable(client.clientName, outcomes),
    ];
  },
};

/**
 * Returns the table of a client's unfinished transactions.
 * @param {Txn[]} txns
 * @returns {Content}
 */
function unfinishedTable(txns) {
  if (txns.length === 0) return emptyMessage("No unfinished transactions.");
  const rows = txns.map((txn) => ({
    key: txn.txnId,
    cells: [
      txnIdLink(txn.clientName, txn.txnId),
      stateBadge(txn.state),
      checkpointOrDash(txn.checkpointId),
      timestamp(txn.beginTime),
    ],
  }));
  return table("Unfinished transactions", UNFINISHED_COLUMNS, rows);
}

/**
 * Returns the table of a client's newest retained outcomes.
 * @param {string} clientName
 * @param {object[]} outcomes Newest first. Each is a `PreservedOutcome` of `openapi.json`.
 * @returns {Content}
 */
function outcomesTable(clientName, outcomes) {
  if (outcomes.length === 0) return emptyMessage("None.");
  const newest = outcomes.slice(0, MAX_TRANSACTION_ROWS);
  const rows = newest.map(({ txnId, outcome, endReason, checkpointId, endTime }) => ({
    key: txnId,
    cells: [
      txnIdLink(clientName, txnId),
      stateBadge(outcome),
      endReason,
      checkpointOrDash(checkpointId),
      timestamp(endTime),
    ],
  }));
  const isTruncated = outcomes.length > MAX_TRANSACTION_ROWS;
  return [
    table("Outcomes, newest first", OUTCOME_COLUMNS, rows),
    isTruncated && h("p", { class: "note" }, `The newest ${MAX_TRANSACTION_ROWS} of ${formatNumber(outcomes.length)}.`),
  ];
}

/**
 * Returns a link to a transaction's page that shows only the transaction's id.
 * @param {string} clientName
 * @param {string} txnId
 * @returns {Content}
 */
function txnIdLink(clientName, txnId) {
  return h("a", { class: "id", href: transactionHref(clientName, txnId) }, txnId);
}

/**
 * Returns a count, or a dash if it is zero or missing.
 * @param {number} [count]
 * @returns {Content}
 */
function countOrDash(count) {
  return count ? formatNumber(count) : dash();
}

/**
 * Returns a checkpoint id, or a dash if there is none.
 * @param {?number} [checkpointId]
 * @returns {Content}
 */
function checkpointOrDash(checkpointId) {
  return checkpointId === undefined || checkpointId === null ? dash() : String(checkpointId);
}
