// The Audit page: the log of operator actions, such as aborting a transaction, with the operator and reason of each.
//
// In a record, `act` is the kind of action, `by` is the operator, and `before` and `after` are the subject's states.

import { request } from "./api.js";
import {
  clientLink, column, dash, emptyMessage, pager, permissionsNote, stateBadge, table, timestamp, transactionLink,
  untrustedText,
} from "./components.js";
import { h } from "./dom.js";
import { escapeInvisible } from "./format.js";

/** @typedef {import("./components.js").Row} Row */
/** @typedef {import("./dom.js").Content} Content */

// The second argument of `column` is a CSS class, which sets the column's width.
const COLUMNS = [
  { heading: "Number", className: "number", isHeadingHidden: true },
  column("Time"),
  column("Action"),
  column("Subject"),
  column("New state"),
  column("Operator", "names"),
  column("Reason", "words"),
];

/** @type {import("./app.js").Page} */
export const auditPage = {
  title: "Audit",

  load(route, signal) {
    // The URL's `after` parameter holds the page token.
    const query = { newest: true, pageSize: 100, pageToken: route.query.after };
    return request("/v1/audit", { query, signal });
  },

  view(feed, route) {
    // The first page has the newest records, but within a page the API returns the oldest first.
    const rows = feed.items.map(auditRow).reverse();
    const hasOtherPages = Boolean(route.query.after || feed.nextPageToken);
    return [
      permissionsNote(feed.visible),
      rows.length === 0
        ? emptyMessage(hasOtherPages ? "No actions on this page." : "No operator actions.")
        : table("Operator actions, newest first", COLUMNS, rows),
      pager(route, feed.nextPageToken),
      h("p", { class: "note" },
        h("code", null, "ratify audit --follow --output json"),
        " exports the audit log as JSON lines.",
      ),
    ];
  },
};

/**
 * Returns the table row for an audit record.
 * @param {object} record An `AuditItem` of `openapi.json`.
 * @returns {Row}
 */
function auditRow(record) {
  // In a cluster, each partition numbers its own records.
  const recordId = record.partition === undefined ? String(record.number) : `${record.partition}:${record.number}`;
  return {
    key: recordId,
    cells: [
      recordId,
      timestamp(record.time),
      escapeInvisible(record.act),
      subjectCell(record.subject),
      [stateBadge(record.after), h("span", { class: "id" }, `was ${record.before}`)],
      operatorCell(record.by),
      untrustedText(record.reason),
    ],
  };
}

/**
 * Returns the target of an action: a transaction, a client, a participant or the whole store.
 * @param {{clientName?: string, txnId?: string, participant?: string, store?: string}} subject
 * @returns {Content}
 */
function subjectCell({ clientName, txnId, participant, store }) {
  if (txnId) return transactionLink({ clientName, txnId });
  if (clientName) return clientLink(clientName);
  if (participant) return participant;
  return store ? "the whole store" : dash();
}

/**
 * Returns the operator's names and network address. The credential's name comes first, because the coordinator has
 * verified it. `actor` is the unverified name that the operator typed.
 * @param {{name: ?string, actor: ?string, address: ?string}} operator
 * @returns {Content}
 */
function operatorCell({ name, actor, address }) {
  const names = [name, actor].filter(Boolean).join(", ");
  return [names ? untrustedText(names) : dash(), address && h("span", { class: "id" }, escapeInvisible(address))];
}
