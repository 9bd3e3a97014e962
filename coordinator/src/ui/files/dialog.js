// Before anything is changed: what it would do, and why it is done. Afterwards: what is true now.

import { Refused, Unanswered, ask } from "./api.js";
import { h, show } from "./dom.js";
import { refresh } from "./refresh.js";
import { facts, notice, standing } from "./components.js";
import { me } from "./permissions.js";
import { plain } from "./format.js";

const ACTOR = "ratified.actor";
const MAX_BYTES = 256;
const NEXT_STEP = "start its participants, or retire those that are gone for good. Until then the transaction stays in Stuck";

const dialog = document.getElementById("dialog");
const close = () => dialog.close();

/** Opens the dialog of an act. */
export function offer(act) {
  draw(act, h("p", { class: "empty" }, "Loading preview…"), [h("button", { type: "button", onclick: close }, "Cancel")]);
  dialog.showModal();
  attempt(act);
}

function draw(act, content, buttons, onsubmit) {
  const submit = (event) => {
    event.preventDefault();
    onsubmit?.(event.target.elements);
  };
  show(dialog, h("form", { key: `${act.verb} ${act.subject}`, onsubmit: submit, novalidate: true },
    h("h2", { id: "dialog-title" }, `${act.verb} ${act.subject[0]}`),
    act.subject[1] && h("p", { class: "id" }, act.subject[1]),
    content,
    h("div", { class: "buttons" }, buttons)));
}

/** Tries it without effect, and asks. */
async function attempt(act) {
  try {
    const query = { dryRun: true };
    const { dryRun: preview } = await ask(act.where, { query, body: { ...act.body, reason: "dry run" } });
    if (preview.before === preview.after) return end(act, preview.after, preview);
    question(act, preview);
  } catch (error) {
    fail(act, error, null);
  }
}

function question(act, preview, problem = null) {
  const buttons = [
    h("button", { type: "button", onclick: close, key: "no" }, "Cancel"),
    h("button", { type: "submit", class: act.kind, key: "yes", id: "dialog-do" }, `${act.verb} ${act.subject[1] ? "this transaction" : act.subject[0]}`),
  ];
  draw(act, [
    act.better && notice("hint", h("strong", null, "Restart the job instead if you can: "), plain(act.better), "."),
    facts([
      ["Current state", standing(preview.before)],
      ["New state", standing(preview.after)],
      ["Effect", plain(preview.means)],
    ]),
    field("reason", "Reason", "Recorded in the audit log", ""),
    field("actor", me().name ? `Your name (signed in as ${me().name})` : "Your name", "", localStorage.getItem(ACTOR) ?? ""),
    h("p", { class: "notice bad", id: "dialog-problem", role: "alert", key: "problem", hidden: !problem }, problem ?? ""),
  ], buttons, (elements) => confirm(act, preview, elements));
  if (!problem) document.getElementById("dialog-reason").focus();
}

const field = (name, label, hint, value) =>
  h("div", { class: "field", key: name },
    h("label", { for: `dialog-${name}` }, label),
    h("input", {
      id: `dialog-${name}`, name, value, autocomplete: "off", onkeydown: onward,
      required: name === "reason", "aria-describedby": hint ? `dialog-${name}-hint` : undefined,
    }),
    hint && h("span", { class: "note", id: `dialog-${name}-hint` }, hint));

/** Enter in a field goes to the button that names the act, and does not do it yet. */
function onward(event) {
  if (event.key !== "Enter" || event.isComposing) return;
  event.preventDefault();
  document.getElementById("dialog-do").focus();
}

async function confirm(act, preview, { reason, actor }) {
  const said = { reason: reason.value.trim(), actor: actor.value.trim() };
  const wrong = !said.reason ? [reason, "Enter a reason for the audit log."] : tooLong(reason) ?? tooLong(actor);
  if (wrong) {
    question(act, preview, wrong[1]);
    return wrong[0].focus();
  }
  localStorage.setItem(ACTOR, said.actor);
  const go = document.getElementById("dialog-do");
  go.disabled = true;
  try {
    const body = { ...act.body, ...act.guard?.(preview), reason: said.reason, ...(said.actor && { actor: said.actor }) };
    const answer = await ask(act.where, { body });
    end(act, act.became(answer), preview);
  } catch (error) {
    fail(act, error, preview);
  } finally {
    go.disabled = false;
    refresh();
  }
}

function tooLong(input) {
  const bytes = new TextEncoder().encode(input.value.trim()).length;
  return bytes > MAX_BYTES ? [input, `The text is ${bytes} bytes long; the limit is ${MAX_BYTES}.`] : null;
}

function end(act, became, { before, after, means }) {
  const done = h("button", { type: "button", class: "main", onclick: close, key: "close", id: "dialog-close" }, "Close");
  draw(act, h("div", { role: "status", key: "end" }, facts([
    ["Current state", standing(became)],
    ["Effect", plain(means)],
    ["Next step", ["COMMITTING", "ABORTING"].includes(became) ? NEXT_STEP : null],
  ]), before !== after && h("p", { class: "note" }, "Recorded in the audit log.")), [done]);
  document.getElementById("dialog-close").focus();
}

function fail(act, error, preview) {
  if (error instanceof Unanswered && preview) {
    return question(act, preview, "No response. The action may have taken effect; it is safe to retry.");
  }
  const isChanged = error instanceof Refused && error.txn;
  draw(act, [
    h("div", { role: "alert", key: "refused" }, notice("bad", plain(error.message))),
    isChanged && facts([["Current state", standing(error.txn.state)]]),
  ], [
    h("button", { type: "button", onclick: close, key: "no", id: "dialog-close" }, "Close"),
    h("button", { type: "button", class: "main", key: "again", onclick: () => attempt(act) }, "Retry"),
  ]);
  document.getElementById("dialog-close").focus();
}

// It closes by itself at Escape; a click beside it means the same. The focus goes back to the button that opened it, or, if
// that is gone with what it was about, to the page.
dialog.addEventListener("click", (event) => event.target === dialog && close());
dialog.addEventListener("close", () => {
  const { activeElement } = document;
  if (activeElement === document.body || dialog.contains(activeElement)) document.getElementById("main").focus();
});
