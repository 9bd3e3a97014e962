// What an operator can change. Each act names its call; the dialog tries it first, asks why, and shows what came of it.

import { path } from "./api.js";
import { offer } from "./dialog.js";
import { button } from "./components.js";
import { mayOperate } from "./permissions.js";

const resolve = (outcome, verb, kind) => (txn, choices = []) => ({
  verb,
  kind,
  subject: [txn.clientName, txn.txnId],
  where: path`/v1/clients/${txn.clientName}/txns/${txn.txnId}/resolve`,
  body: { outcome },
  // Only what was shown is decided.
  guard: (preview) => ({ ifState: preview.before }),
  better: choices.find((choice) => choice.choice === "START_JOB")?.means,
  became: (answer) => answer.state,
});

const onClient = (verb, call, kind) => (name) => ({
  verb, kind, subject: [name], where: path`/v1/clients/${name}/` + call, body: {},
  became: (answer) => (answer.forgotten ? "FORGOTTEN" : "ACCEPTED"),
});

const onParticipant = (verb, call, kind) => (name) => ({
  verb, kind, subject: [name], where: path`/v1/participants/${name}/` + call, body: {},
  became: (answer) => (answer.retired ? "RETIRED" : "ACTIVE"),
});

export const commit = resolve("COMMIT", "Commit", "main");
export const abort = resolve("ABORT", "Abort", "danger");
export const forget = onClient("Forget", "forget", "danger");
export const accept = onClient("Accept", "accept", "main");
export const retire = onParticipant("Retire", "retire", "danger");
export const reinstate = onParticipant("Reinstate", "reinstate", "main");

/** A button for the act, if the caller has the right to it. `isNamed`: it shows whom it is about, and not only says it. */
export function act(made, isNamed = false) {
  const { verb, kind, subject } = made;
  if (!mayOperate(subject[0])) return null;
  const [name, about] = isNamed ? [`${verb} ${subject[0]}`] : [verb, subject.join(" ")];
  return button(name, about, () => offer(made), kind === "danger" ? "danger" : "");
}

/** Buttons for what can be done about an unfinished transaction. */
export const choicesOf = ({ txn, choices, waitsFor }) =>
  choices.flatMap(({ choice }) => {
    if (choice === "COMMIT") return act(commit(txn, choices));
    if (choice === "ABORT") return act(abort(txn, choices));
    if (choice === "ACCEPT") return act(accept(txn.clientName));
    if (choice === "RETIRE") return waitsFor.participants.slice(0, 3).map((name) => act(retire(name), true));
    return null;
  });
