// The page of one transaction: its state, its participants (the external systems that must apply its outcome), its
// labels and its payload. For an unfinished transaction, the page also explains an operator's possible next steps.
//
// The coordinator suggests those steps as `choices`, and `means` describes the effect of each. Retiring a participant
// stops the wait for its acknowledgement. Accepting unblocks a client (a job's name) after a restore from a backup.

import { nextStepButtons } from "./actions.js";
import { encodePath, request, requestIfAllowed } from "./api.js";
import {
  clientLink, column, propertyList, stateBadge, table, timeAgo, timestamp, untrustedText,
} from "./components.js";
import { h } from "./dom.js";
import { escapeInvisible, formatDuration, pluralize } from "./format.js";
import { describeWait, ownerAndCredential } from "./stuck.js";

/** @typedef {import("./api.js").StuckItem} StuckItem */
/** @typedef {import("./api.js").Txn} Txn */
/** @typedef {import("./dom.js").Content} Content */

const FINISHED_STATES = ["COMMITTED", "ABORTED"];
const DECIDED_STATES = ["COMMITTING", "ABORTING", ...FINISHED_STATES];

const CHOICE_LABELS = {
  START_JOB: "Restart the job",
  COMMIT: "Commit",
  ABORT: "Abort",
  RETIRE: "Retire participants",
  ACCEPT: "Accept",
};

/** The operator actions that each unfinished state allows. */
const CHOICES_BY_STATE = {
  OPEN: ["ABORT"],
  PREPARED: ["COMMIT", "ABORT"],
  COMMITTING: ["RETIRE"],
  ABORTING: ["RETIRE"],
};

const MAX_PAYLOAD_CHARS = 2048;

/**
 * The page at `#/clients/<client>/<transaction id>`.
 * @type {import("./app.js").Page}
 */
export const transactionPage = {
  title: (route) => route.params[0],

  async load(route, signal) {
    const [clientName, txnId] = route.params;
    const txn = await request(encodePath`/v1/clients/${clientName}/txns/${txnId}`, { signal });
    if (FINISHED_STATES.includes(txn.state)) return { txn };

    // Only the list of stuck transactions has the owner and the next steps. `stuckItem` is undefined if the user may
    // not read that list, or if the transaction is not on its first page.
    const query = { clientPrefix: clientName, pageSize: 100 };
    const stuckList = await requestIfAllowed("/v1/stuck", { query, signal });
    const stuckItem = stuckList?.items.find((item) => item.txn.txnId === txnId && item.txn.clientName === clientName);
    return { txn, stuckItem };
  },

  view({ txn, stuckItem }) {
    return [
      h("p", { class: "about" }, stateBadge(txn.state), h("span", { class: "id" }, txn.txnId)),
      stuckItem ? nextStepsSection(stuckItem) : buttonsForState(txn),
      details(txn, stuckItem),
      txn.participants?.length > 0 && participantsSection(txn),
      labelsSection(txn.labels ?? {}),
      txn.payload && payloadSection(txn.payload),
    ];
  },
};

/**
 * Returns the section that explains each possible next step, with the buttons for those steps.
 * @param {StuckItem} item
 * @returns {Content}
 */
function nextStepsSection(item) {
  const steps = item.choices.map(({ choice, means }) =>
    h("div", { key: choice },
      h("dt", null, choiceLabel(choice, item.waitsFor.kind)),
      h("dd", null, `${escapeInvisible(means)}.`),
    ),
  );
  return h("section", { class: "choices", "aria-labelledby": "choices" },
    h("h2", { id: "choices" }, "Next steps, safest first"),
    h("dl", null, steps),
    h("p", { class: "buttons" }, nextStepButtons(item)),
  );
}

/**
 * Returns the heading of a next step.
 * @param {string} choice
 * @param {string} waitKind The kind of event that the transaction waits for.
 * @returns {string}
 */
function choiceLabel(choice, waitKind) {
  // A decided transaction waits for its participants, and no longer for its job.
  if (choice === "START_JOB" && waitKind === "ACKS") return "Start participants";
  return CHOICE_LABELS[choice] ?? escapeInvisible(choice);
}

/**
 * Returns the buttons that the transaction's state allows, for when the coordinator's list of next steps is not
 * available. The dialog's preview still explains each action before it runs.
 * @param {Txn} txn
 * @returns {Content}
 */
function buttonsForState(txn) {
  const choices = (CHOICES_BY_STATE[txn.state] ?? []).map((choice) => ({ choice }));
  const unacknowledged = (txn.participants ?? []).filter((participant) => !participant.acked);
  const waitsFor = { participants: unacknowledged.map((participant) => participant.name) };
  return h("p", { class: "buttons" }, nextStepButtons({ txn, choices, waitsFor }));
}

/**
 * Returns the transaction's properties, omitting those that it does not have.
 * @param {Txn} txn
 * @param {StuckItem} [stuckItem]
 * @returns {Content}
 */
function details(txn, stuckItem) {
  return propertyList([
    ["Client", clientLink(txn.clientName)],
    ["Waiting for", stuckItem && describeWait(stuckItem)],
    ["Age", stuckItem && formatDuration(stuckItem.sinceMs)],
    ["Owner", stuckItem && ownerAndCredential(stuckItem)],
    ["Last seen", stuckItem && timeAgo(stuckItem.clientSeenMs)],
    ["Decided by", txn.endReason],
    ["Checkpoint", txn.checkpointId === undefined ? undefined : String(txn.checkpointId)],
    ["Epoch", txn.epoch === undefined ? undefined : String(txn.epoch)],
    ["Started", txn.beginTime && timestamp(txn.beginTime)],
    ["Prepared", txn.prepareTime && timestamp(txn.prepareTime)],
    ["Ended", txn.endTime && timestamp(txn.endTime)],
    ["Times out in", txn.deadlineInMs === null ? undefined : formatDuration(txn.deadlineInMs)],
  ]);
}

/**
 * Returns the table of the transaction's participants.
 * @param {Txn} txn
 * @returns {Content}
 */
function participantsSection(txn) {
  const rows = txn.participants.map(({ name, acked }) => ({
    key: name,
    cells: [name, participantStatus(txn.state, acked)],
  }));
  return [h("h2", null, "Participants"), table("Participants", [column("Participant"), column("Status")], rows)];
}

/**
 * Returns a participant's status. Before the transaction is decided, there is no outcome to acknowledge.
 * @param {string} txnState
 * @param {boolean} hasAcknowledged
 * @returns {string}
 */
function participantStatus(txnState, hasAcknowledged) {
  if (!DECIDED_STATES.includes(txnState)) return "registered";
  return hasAcknowledged ? "acknowledged" : "pending";
}

/**
 * Returns the list of the transaction's labels, or null if it has none.
 * @param {Record<string, string>} labels
 * @returns {Content}
 */
function labelsSection(labels) {
  const properties = Object.entries(labels).map(([name, value]) => [escapeInvisible(name), untrustedText(value)]);
  if (properties.length === 0) return null;
  return [h("h2", null, "Labels"), propertyList(properties)];
}

/**
 * Returns the size of the payload that the job stored with the transaction, and its beginning if it is text.
 * @param {string} base64
 * @returns {Content}
 */
function payloadSection(base64) {
  const bytes = Uint8Array.from(atob(base64), (char) => char.charCodeAt(0));
  const section = [h("h2", null, "Payload"), h("p", { class: "note" }, pluralize(bytes.length, "byte"))];

  const text = decodeUtf8(bytes);
  if (text !== null) {
    const beginning = escapeInvisible(text.slice(0, MAX_PAYLOAD_CHARS));
    const isTruncated = text.length > MAX_PAYLOAD_CHARS;
    section.push(h("pre", { tabindex: "0" }, beginning, isTruncated && " …"));
  }
  return section;
}

/**
 * Decodes the bytes as UTF-8. Returns null if they are not valid UTF-8.
 * @param {Uint8Array} bytes
 * @returns {?string}
 */
function decodeUtf8(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    return null;
  }
}
