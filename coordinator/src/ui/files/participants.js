// Who applies outcomes elsewhere, and who has stopped doing so.

import { act, reinstate, retire } from "./actions.js";
import { ask } from "./api.js";
import { h } from "./dom.js";
import { search } from "./filters.js";
import { actions, ago, column, cut, empty, none, other, pager, standing, table } from "./components.js";
import { age, number } from "./format.js";

export const participants = {
  title: "Participants",
  load: ({ query }, signal) =>
    ask("/v1/participants", { query: { prefix: query.prefix, pageSize: 100, pageToken: query.after }, signal }),
  view: (list, place) => [
    h("form", { class: "filters", role: "search", onsubmit: (event) => event.preventDefault() },
      search(place, "Name", "prefix")),
    cut(list.visible),
    list.items.length === 0
      ? empty(place.query.prefix ? "No participants match this prefix." : "No participants are registered.")
      : table("Participants by name", COLUMNS, list.items.map(row)),
    pager(place, list.nextPageToken),
  ],
};

const COLUMNS = [
  column("Participant"), column("State"), column("Transactions", "number"), column("Pending acks", "number"),
  column("Oldest", "number"), column("Last poll"), column("Reason", "words"), actions,
];

const row = (item) => [item.name, [
  item.name,
  standing(item.retired ? "RETIRED" : "ACTIVE"),
  number(item.transactions),
  number(item.pendingAcks),
  item.oldestPendingMs === null ? none() : age(item.oldestPendingMs),
  ago(item.lastPollMs),
  other(item.reason),
  act((item.retired ? reinstate : retire)(item.name)),
]];
