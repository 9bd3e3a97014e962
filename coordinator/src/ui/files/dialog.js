// The modal dialog that confirms and runs an operator action, such as aborting a transaction (see `actions.js`).
//
// 1. `loadPreview` sends the action as a dry run, which changes nothing.
// 2. `showForm` shows the effect that the action would have, and prompts for a reason for the audit log.
// 3. `submitAction` validates the form and sends the action.
// 4. `showResult` shows the new state, or `showError` shows the failure and offers a retry.
//
// The action's target is a transaction, a client (the name under which a job commits) or a participant (an external
// system that applies outcomes and acknowledges them). The API calls the operator's name `actor`.

import { ApiError, NoResponseError, request } from "./api.js";
import { emptyMessage, notice, propertyList, stateBadge } from "./components.js";
import { h, render } from "./dom.js";
import { escapeInvisible } from "./format.js";
import { currentUser } from "./permissions.js";
import { refreshNow } from "./refresh.js";

/** @typedef {import("./actions.js").Action} Action */
/** @typedef {import("./dom.js").Content} Content */

/**
 * @typedef {object} Preview The result of a dry run.
 * @property {string} before The target's current state.
 * @property {string} after The state that it would have after the action.
 * @property {string} means The coordinator's description of the effect on the job.
 */

/** The local storage key under which the operator's name is remembered for the next action. */
const ACTOR_KEY = "ratified.actor";
/** The coordinator's limit for the reason and for the operator's name, in UTF-8. */
const MAX_FIELD_BYTES = 256;
/** The advice for a transaction that is decided, but still waits for its participants' acknowledgements. */
const PENDING_ACKS_ADVICE =
  "start its participants, or retire those that are gone for good. Until then the transaction stays in Stuck";

const dialog = document.getElementById("dialog");

/**
 * Opens the dialog for an action, and starts to load its preview.
 * @param {Action} action
 */
export function openActionDialog(action) {
  const cancelButton = h("button", { type: "button", onclick: closeDialog }, "Cancel");
  renderDialog(action, emptyMessage("Loading preview…"), [cancelButton]);
  dialog.showModal();
  loadPreview(action);
}

/** Closes the dialog. A request that was already sent is not cancelled. */
function closeDialog() {
  dialog.close();
}

/**
 * Renders one step of the dialog, below a heading that names the action and its target.
 * @param {Action} action
 * @param {Content} content
 * @param {Content[]} buttons
 * @param {(fields: HTMLFormControlsCollection) => void} [onSubmit]
 */
function renderDialog(action, content, buttons, onSubmit) {
  const handleSubmit = (event) => {
    event.preventDefault();
    onSubmit?.(event.target.elements);
  };
  // The steps of one action share a form, which keeps the user's input. Another action gets a new form.
  const key = `${action.verb} ${action.targetName} ${action.txnId ?? ""}`;
  const form = h("form", { key, onsubmit: handleSubmit, novalidate: true },
    h("h2", { id: "dialog-title" }, `${action.verb} ${action.targetName}`),
    action.txnId && h("p", { class: "id" }, action.txnId),
    content,
    h("div", { class: "buttons" }, buttons),
  );
  render(dialog, form);
}

/**
 * Sends the action as a dry run, and shows the confirmation form.
 * @param {Action} action
 * @returns {Promise<void>}
 */
async function loadPreview(action) {
  try {
    const body = { ...action.body, reason: "dry run" };
    const response = await request(action.path, { query: { dryRun: true }, body });
    const preview = response.dryRun;
    if (preview.before === preview.after) {
      // The action would change nothing, so there is nothing to confirm.
      showResult(action, preview.after, preview);
    } else {
      showForm(action, preview);
    }
  } catch (error) {
    showError(action, error);
  }
}

/**
 * Shows the preview, the fields for the reason and the operator's name, and the confirm button.
 * @param {Action} action
 * @param {Preview} preview
 * @param {?string} [errorMessage] Why the previous submission failed, if there was one.
 */
function showForm(action, preview, errorMessage = null) {
  const userName = currentUser().name;
  const actorLabel = userName ? `Your name (signed in as ${userName})` : "Your name";
  const errorProps = { class: "notice bad", id: "dialog-problem", role: "alert", key: "error", hidden: !errorMessage };
  const content = [
    action.restartAdvice && restartHint(action.restartAdvice),
    propertyList([
      ["Current state", stateBadge(preview.before)],
      ["New state", stateBadge(preview.after)],
      ["Effect", escapeInvisible(preview.means)],
    ]),
    textField({ name: "reason", label: "Reason", value: "", hint: "Recorded in the audit log", required: true }),
    textField({ name: "actor", label: actorLabel, value: localStorage.getItem(ACTOR_KEY) ?? "", hint: "" }),
    h("p", errorProps, errorMessage ?? ""),
  ];

  const confirmLabel = `${action.verb} ${action.txnId ? "this transaction" : action.targetName}`;
  const buttons = [
    h("button", { type: "button", onclick: closeDialog, key: "cancel" }, "Cancel"),
    h("button", { type: "submit", class: action.buttonClass, key: "confirm", id: "dialog-do" }, confirmLabel),
  ];

  renderDialog(action, content, buttons, (fields) => submitAction(action, preview, fields));
  if (!errorMessage) document.getElementById("dialog-reason").focus();
}

/**
 * Returns the hint that restarting the job is safer than resolving its transaction by hand.
 * @param {string} advice
 * @returns {Content}
 */
function restartHint(advice) {
  return notice("hint", h("strong", null, "Restart the job instead if you can: "), escapeInvisible(advice), ".");
}

/**
 * Returns a labelled text field.
 * @param {{name: string, label: string, value: string, hint: string, required?: boolean}} options `hint` may be empty.
 * @returns {Content}
 */
function textField({ name, label, value, hint, required = false }) {
  const id = `dialog-${name}`;
  const hintId = `${id}-hint`;
  return h("div", { class: "field", key: name },
    h("label", { for: id }, label),
    h("input", {
      id,
      name,
      value,
      autocomplete: "off",
      onkeydown: focusConfirmOnEnter,
      required,
      "aria-describedby": hint ? hintId : undefined,
    }),
    hint && h("span", { class: "note", id: hintId }, hint),
  );
}

/**
 * Makes Enter in a field focus the confirm button instead of submitting the form. The user then sees the button that
 * names the action before a second Enter runs it.
 * @param {KeyboardEvent} event
 */
function focusConfirmOnEnter(event) {
  if (event.key !== "Enter" || event.isComposing) return;
  event.preventDefault();
  document.getElementById("dialog-do").focus();
}

/**
 * Validates the form, sends the action and shows its result.
 * @param {Action} action
 * @param {Preview} preview
 * @param {{reason: HTMLInputElement, actor: HTMLInputElement}} fields `actor` holds the operator's name.
 * @returns {Promise<void>}
 */
async function submitAction(action, preview, fields) {
  const invalid = findInvalidField(fields);
  if (invalid) {
    showForm(action, preview, invalid.message);
    invalid.field.focus();
    return;
  }

  const reason = fields.reason.value.trim();
  const actor = fields.actor.value.trim();
  localStorage.setItem(ACTOR_KEY, actor);
  const confirmButton = document.getElementById("dialog-do");
  confirmButton.disabled = true;
  try {
    const body = { ...action.body, ...action.precondition?.(preview), reason };
    if (actor) body.actor = actor;
    const response = await request(action.path, { body });
    showResult(action, action.resultingState(response), preview);
  } catch (error) {
    if (error instanceof NoResponseError) {
      // Operator actions are idempotent, so the user can submit the same form again.
      showForm(action, preview, "No response. The action may have taken effect; it is safe to retry.");
    } else {
      showError(action, error);
    }
  } finally {
    confirmButton.disabled = false;
    refreshNow();
  }
}

/**
 * Returns the first invalid field with its error message, or null if the form is valid.
 * @param {{reason: HTMLInputElement, actor: HTMLInputElement}} fields
 * @returns {?{field: HTMLInputElement, message: string}}
 */
function findInvalidField({ reason, actor }) {
  if (reason.value.trim() === "") return { field: reason, message: "Enter a reason for the audit log." };
  for (const field of [reason, actor]) {
    const bytes = new TextEncoder().encode(field.value.trim()).length;
    if (bytes > MAX_FIELD_BYTES) {
      return { field, message: `The text is ${bytes} bytes long; the limit is ${MAX_FIELD_BYTES}.` };
    }
  }
  return null;
}

/**
 * Shows the target's state after the action.
 * @param {Action} action
 * @param {string} state
 * @param {Preview} preview
 */
function showResult(action, state, preview) {
  const awaitsAcks = state === "COMMITTING" || state === "ABORTING";
  // The coordinator audits only the actions that change something.
  const isAudited = preview.before !== preview.after;
  const content = h("div", { role: "status", key: "result" },
    propertyList([
      ["Current state", stateBadge(state)],
      ["Effect", escapeInvisible(preview.means)],
      ["Next step", awaitsAcks ? PENDING_ACKS_ADVICE : null],
    ]),
    isAudited && h("p", { class: "note" }, "Recorded in the audit log."),
  );
  const buttons = [
    h("button", { type: "button", class: "main", onclick: closeDialog, key: "close", id: "dialog-close" }, "Close"),
  ];
  renderDialog(action, content, buttons);
  document.getElementById("dialog-close").focus();
}

/**
 * Shows why the dry run or the action failed. Retry starts again from a new preview, as the state may have changed.
 * @param {Action} action
 * @param {Error} error
 */
function showError(action, error) {
  const currentTxn = error instanceof ApiError ? error.txn : undefined;
  const content = [
    h("div", { role: "alert", key: "failure" }, notice("bad", escapeInvisible(error.message))),
    currentTxn && propertyList([["Current state", stateBadge(currentTxn.state)]]),
  ];
  const buttons = [
    h("button", { type: "button", onclick: closeDialog, key: "cancel", id: "dialog-close" }, "Close"),
    h("button", { type: "button", class: "main", key: "retry", onclick: () => loadPreview(action) }, "Retry"),
  ];
  renderDialog(action, content, buttons);
  document.getElementById("dialog-close").focus();
}

// The browser closes the dialog on Escape. A click on the backdrop, whose target is the dialog, closes it too.
dialog.addEventListener("click", (event) => {
  if (event.target === dialog) closeDialog();
});

// The browser returns the focus to the button that opened the dialog. If the action has removed that button's row,
// the focus moves to the page's content instead.
dialog.addEventListener("close", () => {
  const { activeElement } = document;
  const isFocusLost = activeElement === document.body || dialog.contains(activeElement);
  if (isFocusLost) document.getElementById("main").focus();
});
