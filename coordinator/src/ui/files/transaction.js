// One transaction: where it stands, what it waits for, and what each choice does to its job.

import { choicesOf } from "./actions.js";
import { ask, askIfAllowed, path } from "./api.js";
import { h } from "./dom.js";
import { ago, client, column, facts, notice, other, standing, table, time } from "./components.js";
import { waits } from "./stuck.js";
import { age, many, number, plain } from "./format.js";

const DECIDED = ["COMMITTED", "ABORTED"];
const VERBS = { START_JOB: "Restart the job", COMMIT: "Commit", ABORT: "Abort", RETIRE: "Retire participants", ACCEPT: "Accept" };
const SHOWN_BYTES = 2048;

export const transaction = {
  title: (place) => place.names[0],
  async load({ names: [name, id] }, signal) {
    const txn = await ask(path`/v1/clients/${name}/txns/${id}`, { signal });
    if (DECIDED.includes(txn.state)) return { txn };
    const query = { clientPrefix: name, pageSize: 100 };
    const list = await askIfAllowed("/v1/stuck", { query, signal });
    return { txn, item: list?.items.find((one) => one.txn.txnId === id && one.txn.clientName === name) };
  },
  view: ({ txn, item }) => [
    h("p", { class: "about" }, standing(txn.state), h("span", { class: "id" }, txn.txnId)),
    item ? choices(item) : h("p", { class: "buttons" }, choicesOf(assumed(txn))),
    facts([
      ["Client", client(txn.clientName)],
      ["Waiting for", item && waits(item)],
      ["Age", item && age(item.sinceMs)],
      ["Owner", item && [other(item.owner), item.openedBy && h("span", { class: "id" }, plain(item.openedBy))]],
      ["Last seen", item && ago(item.clientSeenMs)],
      ["Decided by", txn.endReason],
      ["Checkpoint", txn.checkpointId === undefined ? undefined : String(txn.checkpointId)],
      ["Epoch", txn.epoch === undefined ? undefined : String(txn.epoch)],
      ["Started", txn.beginTime && time(txn.beginTime)],
      ["Prepared", txn.prepareTime && time(txn.prepareTime)],
      ["Ended", txn.endTime && time(txn.endTime)],
      ["Times out in", txn.deadlineInMs === null ? undefined : age(txn.deadlineInMs)],
    ]),
    txn.participants?.length > 0 && [
      h("h2", null, "Participants"),
      table("Participants", [column("Participant"), column("Status")],
        txn.participants.map((one) => [one.name, [one.name, applied(txn, one)]])),
    ],
    Object.keys(txn.labels ?? {}).length > 0 && [
      h("h2", null, "Labels"),
      facts(Object.entries(txn.labels).map(([name, value]) => [plain(name), other(value)])),
    ],
    txn.payload && payload(txn.payload),
  ],
};

const choices = (item) =>
  h("section", { class: "choices", "aria-labelledby": "choices" },
    h("h2", { id: "choices" }, "Next steps, safest first"),
    h("dl", null, item.choices.map(({ choice, means }) =>
      h("div", { key: choice }, h("dt", null, verb(choice, item.waitsFor.kind)), h("dd", null, `${plain(means)}.`)))),
    h("p", { class: "buttons" }, choicesOf(item)));

/** What can be done for all that is known of it, when nobody says what each choice does: the dialog will. */
function assumed(txn) {
  const choices = { OPEN: ["ABORT"], PREPARED: ["COMMIT", "ABORT"], COMMITTING: ["RETIRE"], ABORTING: ["RETIRE"] }[txn.state] ?? [];
  const missing = (txn.participants ?? []).filter((one) => !one.acked).map((one) => one.name);
  return { txn, choices: choices.map((choice) => ({ choice })), waitsFor: { participants: missing } };
}

const verb = (choice, kind) => (choice === "START_JOB" && kind === "ACKS" ? "Start participants" : VERBS[choice] ?? plain(choice));

function applied(txn, { acked }) {
  if (!["COMMITTING", "ABORTING", ...DECIDED].includes(txn.state)) return "registered";
  return acked ? "acknowledged" : "pending";
}

/** What the job keeps with it: text if it is text, else only how much. */
function payload(base64) {
  const bytes = Uint8Array.from(atob(base64), (c) => c.charCodeAt(0));
  let text = null;
  try {
    text = new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    // Not text.
  }
  return [
    h("h2", null, "Payload"),
    h("p", { class: "note" }, many(bytes.length, "byte")),
    text !== null && h("pre", { tabindex: "0" }, plain(text.slice(0, SHOWN_BYTES)), text.length > SHOWN_BYTES && " …"),
  ];
}
