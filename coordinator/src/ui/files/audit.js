// What operators did, and why.

import { ask } from "./api.js";
import { h } from "./dom.js";
import { client, column, cut, empty, none, other, pager, standing, table, time, transaction } from "./components.js";
import { plain } from "./format.js";

export const audit = {
  title: "Audit",
  load: ({ query }, signal) =>
    ask("/v1/audit", { query: { newest: true, pageSize: 100, pageToken: query.after }, signal }),
  // What comes first was told last.
  view: (feed, place) => [
    cut(feed.visible),
    feed.items.length === 0
      ? empty(place.query.after || feed.nextPageToken ? "No actions on this page." : "No operator actions.")
      : table("Operator actions, newest first", COLUMNS, feed.items.map(row).reverse()),
    pager(place, feed.nextPageToken),
    h("p", { class: "note" }, h("code", null, "ratify audit --follow --output json"), " exports the audit log as JSON lines."),
  ],
};

const COLUMNS = [
  column("", "number"), column("Time"), column("Action"), column("Subject"), column("New state"), column("Operator", "names"), column("Reason", "words"),
];
COLUMNS[0].spoken = "Number";

const numbered = ({ partition, number }) => (partition === undefined ? String(number) : `${partition}:${number}`);

const row = (item) => [numbered(item), [
  numbered(item), time(item.time), plain(item.act), subject(item.subject), [standing(item.after), h("span", { class: "id" }, `was ${item.before}`)],
  who(item.by), other(item.reason),
]];

function subject({ clientName, txnId, participant, store }) {
  if (txnId) return transaction({ clientName, txnId });
  if (clientName) return client(clientName);
  return participant ?? (store ? "the whole store" : none());
}

/** By whom: the credential first, which the coordinator vouches for. */
function who({ name, actor, address }) {
  const names = [name, actor].filter(Boolean).map(plain).join(", ");
  return [names ? h("bdi", null, names) : none(), address && h("span", { class: "id" }, plain(address))];
}
