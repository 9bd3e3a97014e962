// What pages are made of.

import { h } from "./dom.js";
import { age, instant, plain } from "./format.js";

/** Where a transaction, client or participant stands, in the protocol's own word. */
export const standing = (word) => h("span", { class: `standing ${word.toLowerCase()}` }, word.replace("_", " "));

/** A text of others; its direction of writing ends with it. */
export const other = (text) => (text === null || text === undefined ? none() : h("bdi", null, plain(text)));

export const none = () => h("span", { class: "none" }, "–");

export const time = (at) => (at ? h("time", { datetime: at }, instant(at)) : none());

export const ago = (ms) => (ms === null || ms === undefined ? none() : h("span", { class: "whole" }, `${age(ms)} ago`));

export const unseen = (text) => h("span", { class: "unseen" }, text);

export const client = (name) => h("a", { href: `#/clients/${encodeURIComponent(name)}` }, name);

/** A transaction under its client's name: both can be copied whole. */
export const transaction = (txn) => [
  h("a", { href: `#/clients/${encodeURIComponent(txn.clientName)}/${txn.txnId}` }, txn.clientName),
  h("span", { class: "id" }, txn.txnId),
];

/** Rows below the names of their columns. `rows` is a list of `[key, cells]`, optionally with a class. */
export function table(caption, columns, rows) {
  const cell = (column, content) => h("td", { class: column.class }, content);
  return h("div", { class: "scroll", tabindex: "0", role: "region", "aria-label": caption },
    h("table", null,
      h("caption", { class: "unseen" }, caption),
      h("thead", null, h("tr", null, columns.map((column) =>
        h("th", { scope: "col", class: column.class }, column.name || unseen(column.spoken))))),
      h("tbody", null, rows.map(([key, cells, kind]) =>
        h("tr", { key, class: kind }, cells.map((content, at) => cell(columns[at], content)))))));
}

export const column = (name, kind = "") => ({ name, class: kind });
export const actions = { name: "", spoken: "Actions", class: "acts" };

/** Names and values, a line each; what is not there is left out. */
export const facts = (lines) =>
  h("dl", { class: "facts" }, lines
    .filter(([, value]) => value !== undefined && value !== null)
    .map(([name, value]) => h("div", { key: name }, h("dt", null, name), h("dd", null, value))));

export const notice = (kind, ...content) => h("p", { class: `notice ${kind}` }, ...content);

/** Readiness and warnings of an overview response. */
export const problems = ({ ready, warnings }) => [
  !ready && notice("bad", h("strong", null, "Not ready. "), "Requests may fail, and this page may be out of date."),
  warnings.map((warning) => notice("late", h("strong", null, "Warning: "), plain(warning))),
];

export const empty = (...content) => h("p", { class: "empty" }, ...content);

/** Says that a list is cut to what the caller may see. */
export const cut = (visible) =>
  visible && h("p", { class: "note above" }, `Your permissions cover only ${visible.join(", ")}.`);

/** A button that opens a dialog; spoken with what it is about. */
export const button = (name, about, onclick, kind = "") =>
  h("button", { type: "button", class: kind, onclick }, `${name}…`, about && unseen(` ${about}`));

const before = new Map();

/** The way to the next hundred, and back. */
export function pager(place, next) {
  const here = place.query.after;
  if (!here && !next) return null;
  if (next) before.set(next, here);
  const to = (name, after) => h("a", { class: "button", href: place.with({ after }), key: name }, name);
  return h("nav", { class: "pager", "aria-label": "Pagination" },
    here && to("First page", undefined),
    here && before.has(here) && before.get(here) && to("Previous page", before.get(here)),
    next && to("Next page", next));
}

const JOINED = 3;
const POINTS = 120;
const HEIGHT = 36;

/** The last hour as a line; its right end is now. Each point is the highest of half a minute. */
export function spark(all, label) {
  const values = [];
  for (let end = all.length; end > 0; end -= JOINED) values.unshift(Math.max(...all.slice(Math.max(0, end - JOINED), end)));
  const highest = Math.max(1, ...values);
  const first = POINTS - values.length;
  const point = (value, at) => `${first + at} ${(HEIGHT - 1 - (value / highest) * (HEIGHT - 3)).toFixed(1)}`;
  const line = values.map(point).join("L");
  const attributes = { class: "spark", viewBox: `0 0 ${POINTS - 1} ${HEIGHT}`, preserveAspectRatio: "none", role: "img" };
  return h("svg", { ...attributes, "aria-label": label },
    h("path", { class: "ground", d: `M0 ${HEIGHT - 0.5}H${POINTS}` }),
    values.length > 1 && h("path", { class: "area", d: `M${line}V${HEIGHT}H${first}Z` }),
    values.length > 1 && h("path", { class: "line", d: `M${line}` }));
}
