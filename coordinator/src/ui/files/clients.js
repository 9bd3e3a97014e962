// Clients: the stable names of jobs' sinks.

import { accept, act, forget } from "./actions.js";
import { Refused, ask, path } from "./api.js";
import { h } from "./dom.js";
import { search } from "./filters.js";
import { actions, client, column, cut, empty, facts, notice, other, pager, standing, table, time, none } from "./components.js";
import { number } from "./format.js";

const ending = (counts) => (counts.COMMITTING ?? 0) + (counts.ABORTING ?? 0);
const count = (value) => (value ? number(value) : none());
const checkpoint = (last) => (last?.checkpointId === undefined || last.checkpointId === null ? none() : String(last.checkpointId));

export const clients = {
  title: "Clients",
  load: ({ query }, signal) =>
    ask("/v1/clients", { query: { prefix: query.prefix, pageSize: 100, pageToken: query.after }, signal }),
  view: (list, place) => [
    h("form", { class: "filters", role: "search", onsubmit: (event) => event.preventDefault() },
      search(place, "Name", "prefix")),
    cut(list.visible),
    list.items.length === 0
      ? empty(place.query.prefix ? "No clients match this prefix." : "No job has opened a client yet.")
      : table("Clients by name", COLUMNS, list.items.map(row)),
    pager(place, list.nextPageToken),
  ],
};

const COLUMNS = [
  column("Client"), column("Open", "number"), column("Prepared", "number"), column("Awaiting ack", "number"),
  column("Last commit"), column("Checkpoint", "number"), column("Epoch", "number"), column("Owner"), column("Position"),
];

const row = (item) => [item.clientName, [
  client(item.clientName),
  count(item.counts.OPEN),
  count(item.counts.PREPARED),
  count(ending(item.counts)),
  time(item.lastCommitted?.endTime),
  checkpoint(item.lastCommitted),
  String(item.epoch),
  item.forgotten ? standing("FORGOTTEN") : [other(item.owner), item.unaccepted && standing("RESTORED")],
  other(item.lastCommitted?.position),
]];

const SHOWN = 100;

/** One client: what is unfinished, and what is kept of what was decided. */
export const oneClient = {
  title: (place) => place.names[0],
  async load({ names: [name] }, signal) {
    const [list, txns, kept] = await Promise.all([
      ask("/v1/clients", { query: { prefix: name, pageSize: 1 }, signal }),
      ask("/v1/txns", { query: { client: name, pageSize: SHOWN }, signal }),
      ask(path`/v1/preserver/${name}`, { signal }),
    ]);
    // A name comes before all that it begins.
    const item = list.items.find((one) => one.clientName === name);
    if (!item) throw new Refused(404, { detail: `client ${name} not found`, code: "CLIENT_NOT_FOUND" });
    return { item, txns: txns.items, kept: kept.outcomes };
  },
  view: ({ item, txns, kept }) => [
    item.unaccepted && notice("late", "This client was restored from a backup and is blocked until an operator accepts it."),
    facts([
      ["Owner", item.forgotten ? standing("FORGOTTEN") : other(item.owner)],
      ["Epoch", String(item.epoch)],
      ["Last commit", time(item.lastCommitted?.endTime)],
      ["Position", other(item.lastCommitted?.position)],
      ["Checkpoint", checkpoint(item.lastCommitted)],
    ]),
    h("p", { class: "buttons" },
      item.unaccepted && act(accept(item.clientName)),
      !item.forgotten && !item.unaccepted && txns.length === 0 && act(forget(item.clientName))),
    h("h2", null, "Unfinished"),
    txns.length === 0
      ? empty("No unfinished transactions.")
      : table("Unfinished transactions", [column("Transaction"), column("State"), column("Checkpoint", "number"), column("Started")],
        txns.map((txn) => [txn.txnId, [id(txn.clientName, txn.txnId), standing(txn.state), checkpoint(txn), time(txn.beginTime)]])),
    h("h2", null, "Retained outcomes"),
    kept.length === 0
      ? empty("None.")
      : table("Outcomes, newest first", [column("Transaction"), column("Outcome"), column("Decided by"), column("Checkpoint", "number"), column("Ended")],
        kept.slice(0, SHOWN).map((one) =>
          [one.txnId, [id(item.clientName, one.txnId), standing(one.outcome), one.endReason, checkpoint(one), time(one.endTime)]])),
    kept.length > SHOWN && h("p", { class: "note" }, `The newest ${SHOWN} of ${number(kept.length)}.`),
  ],
};

const id = (name, txnId) => h("a", { class: "id", href: `#/clients/${encodeURIComponent(name)}/${txnId}` }, txnId);
