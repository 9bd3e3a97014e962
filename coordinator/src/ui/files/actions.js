// The operator actions, and the buttons that start them. An operator can:
//
// - commit or abort a transaction;
// - forget (delete) a client, or accept it after a restore. A client is the stable name under which a job commits,
//   like Kafka's `transactional.id`;
// - retire or reinstate a participant, which is an external system that applies the outcomes of transactions.
//
// An `Action` only describes the request. `dialog.js` previews it, prompts for a reason and sends it.

import { encodePath } from "./api.js";
import { dialogButton } from "./components.js";
import { openActionDialog } from "./dialog.js";
import { canOperate } from "./permissions.js";

/** @typedef {import("./api.js").StuckItem} StuckItem */
/** @typedef {import("./api.js").Txn} Txn */
/** @typedef {import("./dom.js").Content} Content */

/**
 * @typedef {object} Action
 * @property {string} verb The label of its buttons, such as `Abort`.
 * @property {"main" | "danger"} buttonClass The class of the dialog's confirm button.
 * @property {string} targetName The client or participant that it affects.
 * @property {string} [txnId] The transaction that it resolves, if any.
 * @property {string} path The path of the POST request.
 * @property {object} body The request's body, apart from the reason and the operator's name.
 * @property {(preview: {before: string}) => object} [precondition] Returns further fields for the body, which make the
 *   request fail if the state has changed since the preview.
 * @property {string} [restartAdvice] The effect of restarting the job, if that is a safer alternative.
 * @property {(response: object) => string} resultingState Extracts the target's new state from the response.
 */

/** A transaction can wait for many participants. Only this many get a Retire button. */
const MAX_RETIRE_BUTTONS = 3;

/**
 * Returns the action that deletes the history of a client that has no unfinished transactions.
 * @param {string} clientName
 * @returns {Action}
 */
export function forgetAction(clientName) {
  return { verb: "Forget", buttonClass: "danger", ...clientRequest(clientName, "forget") };
}

/**
 * Returns the action that unblocks a client that was restored from a backup.
 * @param {string} clientName
 * @returns {Action}
 */
export function acceptAction(clientName) {
  return { verb: "Accept", buttonClass: "main", ...clientRequest(clientName, "accept") };
}

/**
 * Returns the action that retires a participant, so that transactions stop waiting for its acknowledgements.
 * @param {string} participantName
 * @returns {Action}
 */
export function retireAction(participantName) {
  return { verb: "Retire", buttonClass: "danger", ...participantRequest(participantName, "retire") };
}

/**
 * Returns the action that lets a retired participant take part in transactions again.
 * @param {string} participantName
 * @returns {Action}
 */
export function reinstateAction(participantName) {
  return { verb: "Reinstate", buttonClass: "main", ...participantRequest(participantName, "reinstate") };
}

/**
 * Returns the action that commits a prepared transaction.
 * @param {Txn} txn
 * @param {StuckItem["choices"]} choices
 * @returns {Action}
 */
function commitAction(txn, choices) {
  return { verb: "Commit", buttonClass: "main", ...resolveRequest(txn, "COMMIT", choices) };
}

/**
 * Returns the action that aborts an open or prepared transaction.
 * @param {Txn} txn
 * @param {StuckItem["choices"]} choices
 * @returns {Action}
 */
function abortAction(txn, choices) {
  return { verb: "Abort", buttonClass: "danger", ...resolveRequest(txn, "ABORT", choices) };
}

/**
 * Returns the fields that the actions on a transaction share.
 * @param {Txn} txn
 * @param {"COMMIT" | "ABORT"} outcome
 * @param {StuckItem["choices"]} choices The next steps that the coordinator suggests for the transaction.
 * @returns {Partial<Action>}
 */
function resolveRequest(txn, outcome, choices) {
  return {
    targetName: txn.clientName,
    txnId: txn.txnId,
    path: encodePath`/v1/clients/${txn.clientName}/txns/${txn.txnId}/resolve`,
    body: { outcome },
    // The operator's decision applies only to the state that the preview showed.
    precondition: (preview) => ({ ifState: preview.before }),
    // `means` is the coordinator's description of a step's effect.
    restartAdvice: choices.find(({ choice }) => choice === "START_JOB")?.means,
    resultingState: (response) => response.state,
  };
}

/**
 * Returns the fields that the actions on a client share.
 * @param {string} clientName
 * @param {"forget" | "accept"} operation
 * @returns {Partial<Action>}
 */
function clientRequest(clientName, operation) {
  return {
    targetName: clientName,
    path: encodePath`/v1/clients/${clientName}/${operation}`,
    body: {},
    resultingState: (response) => (response.forgotten ? "FORGOTTEN" : "ACCEPTED"),
  };
}

/**
 * Returns the fields that the actions on a participant share.
 * @param {string} participantName
 * @param {"retire" | "reinstate"} operation
 * @returns {Partial<Action>}
 */
function participantRequest(participantName, operation) {
  return {
    targetName: participantName,
    path: encodePath`/v1/participants/${participantName}/${operation}`,
    body: {},
    resultingState: (response) => (response.retired ? "RETIRED" : "ACTIVE"),
  };
}

/**
 * Returns the button that opens an action's dialog, or null if the user lacks the permission for the action.
 * @param {Action} action
 * @param {{showTarget?: boolean}} [options] With `showTarget`, the visible label names the action's target. Otherwise
 *   only screen readers present the target.
 * @returns {Content}
 */
export function actionButton(action, { showTarget = false } = {}) {
  const { verb, buttonClass, targetName, txnId } = action;
  if (!canOperate(targetName)) return null;
  const target = txnId ? `${targetName} ${txnId}` : targetName;
  return dialogButton({
    label: showTarget ? `${verb} ${targetName}` : verb,
    screenReaderSuffix: showTarget ? undefined : target,
    className: buttonClass === "danger" ? "danger" : "",
    onClick: () => openActionDialog(action),
  });
}

/**
 * Returns the buttons for the next steps of an unfinished transaction.
 * @param {Pick<StuckItem, "txn" | "choices" | "waitsFor">} item
 * @returns {Content}
 */
export function nextStepButtons({ txn, choices, waitsFor }) {
  return choices.map(({ choice }) => {
    switch (choice) {
      case "COMMIT":
        return actionButton(commitAction(txn, choices));
      case "ABORT":
        return actionButton(abortAction(txn, choices));
      case "ACCEPT":
        return actionButton(acceptAction(txn.clientName));
      case "RETIRE": {
        const names = waitsFor.participants.slice(0, MAX_RETIRE_BUTTONS);
        return names.map((name) => actionButton(retireAction(name), { showTarget: true }));
      }
      default:
        // START_JOB has no button, because the dashboard cannot start a job.
        return null;
    }
  });
}
