// The Participants page.
//
// A participant is an external system that polls the coordinator for the outcomes of its transactions, applies them and
// acknowledges them. If one is gone for good, an operator retires it, so that transactions stop waiting for it.

import { actionButton, reinstateAction, retireAction } from "./actions.js";
import { request } from "./api.js";
import {
  ACTIONS_COLUMN, column, dash, emptyMessage, pager, permissionsNote, stateBadge, table, timeAgo, untrustedText,
} from "./components.js";
import { filterForm, searchFilter } from "./filters.js";
import { formatDuration, formatNumber } from "./format.js";

/** @typedef {import("./components.js").Row} Row */

const COLUMNS = [
  column("Participant"),
  column("State"),
  column("Transactions", "number"),
  column("Pending acks", "number"),
  column("Oldest", "number"),
  column("Last poll"),
  column("Reason", "words"),
  ACTIONS_COLUMN,
];

/** @type {import("./app.js").Page} */
export const participantsPage = {
  title: "Participants",

  load(route, signal) {
    const query = { prefix: route.query.prefix, pageSize: 100, pageToken: route.query.after };
    return request("/v1/participants", { query, signal });
  },

  view(list, route) {
    return [
      filterForm(searchFilter(route, { parameter: "prefix", label: "Name", placeholder: "prefix" })),
      permissionsNote(list.visible),
      list.items.length === 0
        ? emptyMessage(route.query.prefix ? "No participants match this prefix." : "No participants are registered.")
        : table("Participants by name", COLUMNS, list.items.map(participantRow)),
      pager(route, list.nextPageToken),
    ];
  },
};

/**
 * Returns the table row for a participant.
 * @param {object} participant A `ParticipantItem` of `openapi.json`.
 * @returns {Row}
 */
function participantRow(participant) {
  const { name, retired, oldestPendingMs } = participant;
  return {
    key: name,
    cells: [
      name,
      stateBadge(retired ? "RETIRED" : "ACTIVE"),
      formatNumber(participant.transactions),
      formatNumber(participant.pendingAcks),
      // The age of the oldest outcome that the participant has not acknowledged.
      oldestPendingMs === null ? dash() : formatDuration(oldestPendingMs),
      timeAgo(participant.lastPollMs),
      // The reason that an operator gave for retiring or reinstating it.
      untrustedText(participant.reason),
      actionButton(retired ? reinstateAction(name) : retireAction(name)),
    ],
  };
}
