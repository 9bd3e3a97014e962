// What is unfinished: who holds it, what it waits for, and what can be done.

import { choicesOf } from "./actions.js";
import { ask } from "./api.js";
import { h } from "./dom.js";
import { actions, ago, column, cut, empty, other, pager, standing, table, transaction } from "./components.js";
import { age, plain } from "./format.js";
import { search, select } from "./filters.js";

const AGES = [["0", "none"], ["60000", "1 minute"], ["600000", "10 minutes"], ["3600000", "1 hour"], ["86400000", "1 day"]];
const LISTED = 3;

export const stuck = {
  title: "Stuck",
  load: ({ query }, signal) =>
    ask("/v1/stuck", {
      query: { olderThanMs: query.olderThanMs ?? AGES[1][0], clientPrefix: query.prefix, pageSize: 100, pageToken: query.after },
      signal,
    }),
  view: (list, place) => [
    h("form", { class: "filters", role: "search", onsubmit: (event) => event.preventDefault() },
      search(place, "Client", "prefix"),
      select(place, "olderThanMs", "Minimum age", AGES, AGES[1][0])),
    cut(list.visible),
    list.items.length === 0
      ? empty("No stuck transactions match these filters.")
      : table("Stuck transactions, oldest first", COLUMNS, list.items.map(row)),
    pager(place, list.nextPageToken),
  ],
};

const COLUMNS = [
  column("Transaction"), column("State"), column("Waiting for", "words"), column("Owner", "names"), column("Last seen"), actions,
];

const needsNote = ({ kind, decidingSink }) => kind === "ACKS" || decidingSink !== undefined;

const row = (item) => [item.txn.clientName + item.txn.txnId, [
  transaction(item.txn),
  since(item),
  [waits(item), needsNote(item.waitsFor) && h("p", { class: "note" }, `Next: ${plain(item.choices[0].means)}.`)],
  [other(item.owner), item.openedBy && h("span", { class: "id" }, plain(item.openedBy))],
  ago(item.clientSeenMs),
  choicesOf(item),
]];

/** Its state, and for how long. */
export const since = (item) => [standing(item.txn.state), h("span", { class: "since" }, `age ${age(item.sinceMs)}`)];

/** What it waits for. */
export function waits({ txn, waitsFor: { kind, participants = [], decidingSink } }) {
  const rest = participants.length - LISTED;
  const names = participants.slice(0, LISTED).join(", ") + (rest > 0 ? ` and ${rest} more` : "");
  const commit = decidingSink === undefined ? "its job to commit" : `its job to settle it in ${plain(decidingSink)}`;
  const told = {
    JOB: "its job", JOB_COMMIT: commit, CHECK: `a check result from ${txn.checkBack?.group ?? "its group"}`,
    ACKS: `acknowledgement from ${names}`, ACCEPT: "an operator to accept the restore",
  };
  return told[kind] ?? plain(kind);
}
