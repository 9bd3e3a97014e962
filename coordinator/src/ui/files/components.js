// The building blocks that the pages share: values, links, tables, notices, the pager and the sparkline. Each returns
// virtual DOM nodes (see `dom.js`), which `app.css` styles by their class names. For example, `standing` is a state
// badge, `whole` prevents line breaks, and `unseen` hides text from everything but screen readers.

import { h } from "./dom.js";
import { escapeInvisible, formatDuration, formatTimestamp } from "./format.js";

/** @typedef {import("./app.js").Route} Route */
/** @typedef {import("./dom.js").Content} Content */
/** @typedef {import("./dom.js").VNode} VNode */

// Values

/**
 * Returns a badge for the state of a transaction, client, participant, job or partition.
 * @param {string} state The state as the API spells it, such as `PREPARED`.
 * @returns {VNode}
 */
export function stateBadge(state) {
  return h("span", { class: `standing ${state.toLowerCase()}` }, state.replace("_", " "));
}

/**
 * Returns the dash that stands for a missing value.
 * @returns {VNode}
 */
export function dash() {
  return h("span", { class: "none" }, "–");
}

/**
 * Returns text that a job or a user supplied, or a dash if there is none. The `bdi` element keeps right-to-left text
 * from reordering its surroundings.
 * @param {?string} [text]
 * @returns {VNode}
 */
export function untrustedText(text) {
  if (text === null || text === undefined) return dash();
  return h("bdi", null, escapeInvisible(text));
}

/**
 * Returns a date and time, or a dash if there is none.
 * @param {string} [time] An RFC 3339 timestamp.
 * @returns {VNode}
 */
export function timestamp(time) {
  if (!time) return dash();
  return h("time", { datetime: time }, formatTimestamp(time));
}

/**
 * Returns an age such as `5m 3s ago`, or a dash if there is none.
 * @param {?number} [ms]
 * @returns {VNode}
 */
export function timeAgo(ms) {
  if (ms === null || ms === undefined) return dash();
  return h("span", { class: "whole" }, `${formatDuration(ms)} ago`);
}

/**
 * Returns text that only screen readers present.
 * @param {string} text
 * @returns {VNode}
 */
function screenReaderText(text) {
  return h("span", { class: "unseen" }, text);
}

// Links and buttons

/**
 * Returns the URL of a job's page.
 * @param {string} jobName
 * @returns {string}
 */
export function jobHref(jobName) {
  return `#/jobs/${encodeURIComponent(jobName)}`;
}

/**
 * Returns the URL of a client's page.
 * @param {string} clientName
 * @returns {string}
 */
export function clientHref(clientName) {
  return `#/clients/${encodeURIComponent(clientName)}`;
}

/**
 * Returns the URL of a transaction's page.
 * @param {string} clientName
 * @param {string} txnId
 * @returns {string}
 */
export function transactionHref(clientName, txnId) {
  return `${clientHref(clientName)}/${txnId}`;
}

/**
 * Returns a link to a client's page.
 * @param {string} clientName
 * @returns {VNode}
 */
export function clientLink(clientName) {
  return h("a", { href: clientHref(clientName) }, clientName);
}

/**
 * Returns a link to a transaction's page, which shows the client's name above the transaction's id. Neither is
 * shortened, so the user can copy both.
 * @param {{clientName: string, txnId: string}} txn
 * @returns {Content}
 */
export function transactionLink({ clientName, txnId }) {
  return [h("a", { href: transactionHref(clientName, txnId) }, clientName), h("span", { class: "id" }, txnId)];
}

/**
 * Returns a button that opens a dialog.
 * @param {object} options
 * @param {string} options.label
 * @param {string} [options.screenReaderSuffix] Distinguishes buttons with the same label in different rows.
 * @param {string} options.className
 * @param {() => void} options.onClick
 * @returns {VNode}
 */
export function dialogButton({ label, screenReaderSuffix, className, onClick }) {
  return h("button", { type: "button", class: className, onclick: onClick },
    `${label}…`,
    screenReaderSuffix && screenReaderText(` ${screenReaderSuffix}`),
  );
}

// Tables and lists

/**
 * @typedef {object} Column
 * @property {string} heading
 * @property {string} className The CSS class of the column's cells, or empty. It is `number` for numbers, `names` for
 *   names, `words` for prose, and `acts` for action buttons.
 * @property {boolean} [isHeadingHidden] Whether only screen readers present the heading.
 */

/**
 * @typedef {object} Row
 * @property {string | number} key Identifies the row across refreshes. It must be unique within the table.
 * @property {Content[]} cells One entry for each column.
 * @property {string} [className]
 */

/**
 * Describes a table column.
 * @param {string} heading
 * @param {string} [className]
 * @returns {Column}
 */
export function column(heading, className = "") {
  return { heading, className };
}

/**
 * The column that holds the buttons for operator actions.
 * @type {Column}
 */
export const ACTIONS_COLUMN = { heading: "Actions", className: "acts", isHeadingHidden: true };

/**
 * Returns a table. Its container takes the focus, so that a wide table can be scrolled by keyboard.
 * @param {string} caption The table's name for screen readers.
 * @param {Column[]} columns
 * @param {Row[]} rows
 * @returns {VNode}
 */
export function table(caption, columns, rows) {
  const headerCell = ({ heading, className, isHeadingHidden }) =>
    h("th", { scope: "col", class: className }, isHeadingHidden ? screenReaderText(heading) : heading);
  const bodyCell = (content, index) => h("td", { class: columns[index].className }, content);
  const bodyRow = ({ key, cells, className }) => h("tr", { key, class: className }, cells.map(bodyCell));

  return h("div", { class: "scroll", tabindex: "0", role: "region", "aria-label": caption },
    h("table", null,
      h("caption", { class: "unseen" }, caption),
      h("thead", null, h("tr", null, columns.map(headerCell))),
      h("tbody", null, rows.map(bodyRow)),
    ),
  );
}

/**
 * Returns a list with one labelled value on each line. It omits the lines whose value is null or undefined.
 * @param {[label: string, value: Content][]} properties
 * @returns {VNode}
 */
export function propertyList(properties) {
  const present = properties.filter(([, value]) => value !== undefined && value !== null);
  const lines = present.map(([label, value]) => h("div", { key: label }, h("dt", null, label), h("dd", null, value)));
  return h("dl", { class: "facts" }, lines);
}

/**
 * Maps each page token to the token of the page before it, because the API only pages forwards. The first page has no
 * token, so the second page maps to undefined.
 * @type {Map<string, string | undefined>}
 */
const previousPageTokens = new Map();

/**
 * Returns the links to a list's first, previous and next page, or null if the list has only one page. The URL's
 * `after` parameter holds the current page's token.
 * @param {Route} route
 * @param {string} [nextToken] The next page's token, or undefined on the last page.
 * @returns {?VNode}
 */
export function pager(route, nextToken) {
  const currentToken = route.query.after;
  if (!currentToken && !nextToken) return null;
  if (nextToken) previousPageTokens.set(nextToken, currentToken);
  const previousToken = currentToken && previousPageTokens.get(currentToken);

  const link = (label, after) => h("a", { class: "button", href: route.hrefWith({ after }), key: label }, label);
  return h("nav", { class: "pager", "aria-label": "Pagination" },
    currentToken && link("First page", undefined),
    previousToken && link("Previous page", previousToken),
    nextToken && link("Next page", nextToken),
  );
}

// Messages

/**
 * Returns a coloured message box.
 * @param {"bad" | "late" | "hint" | "parked" | "paused"} className `bad` is for errors, and `late` for warnings.
 *   `parked` is for jobs that have stopped after an error, and `paused` for those that an operator has stopped.
 * @param {...Content} content
 * @returns {VNode}
 */
export function notice(className, ...content) {
  return h("p", { class: `notice ${className}` }, ...content);
}

/**
 * Returns an error notice if the coordinator is not ready, and a notice for each of its warnings.
 * @param {{ready: boolean, warnings: string[]}} overview The response of `/v1/overview`.
 * @returns {Content}
 */
export function healthNotices({ ready, warnings }) {
  return [
    !ready && notice("bad", h("strong", null, "Not ready. "), "Requests may fail, and this page may be out of date."),
    warnings.map((warning) => notice("late", h("strong", null, "Warning: "), escapeInvisible(warning))),
  ];
}

/**
 * Returns the message that takes the place of an empty list.
 * @param {string} text
 * @returns {VNode}
 */
export function emptyMessage(text) {
  return h("p", { class: "empty" }, text);
}

/**
 * Returns a note that the user's permissions may hide items of a list, or null if they hide none.
 * @param {string[]} [visible] The name patterns that the user may read. A complete list has no such field.
 * @returns {?VNode}
 */
export function permissionsNote(visible) {
  if (!visible) return null;
  return h("p", { class: "note above" }, `Your permissions cover only ${visible.join(", ")}.`);
}

// Sparkline

/** The coordinator takes a sample every ten seconds, so one point covers half a minute. */
const SAMPLES_PER_POINT = 3;
/** The number of points in an hour. A point is one unit wide. */
const SPARKLINE_POINTS = 120;
const SPARKLINE_HEIGHT = 36;

/**
 * Returns a small line chart of the last hour, with the newest sample at its right edge.
 * @param {number[]} samples Oldest first.
 * @param {string} label The chart's description for screen readers.
 * @returns {VNode}
 */
export function sparkline(samples, label) {
  const points = downsample(samples);
  const highest = Math.max(1, ...points);
  // With less than an hour of samples, the left part of the chart stays empty.
  const firstX = SPARKLINE_POINTS - points.length;
  const coordinates = points.map((value, index) => {
    // In SVG, y grows downwards. The margins keep the stroke inside the chart.
    const y = SPARKLINE_HEIGHT - 1 - (value / highest) * (SPARKLINE_HEIGHT - 3);
    return `${firstX + index} ${y.toFixed(1)}`;
  });
  const line = `M${coordinates.join("L")}`;
  const hasLine = points.length > 1;

  const attributes = {
    class: "spark",
    viewBox: `0 0 ${SPARKLINE_POINTS - 1} ${SPARKLINE_HEIGHT}`,
    preserveAspectRatio: "none",
    role: "img",
    "aria-label": label,
  };
  // The three paths are the baseline, the filled area below the line, and the line.
  return h("svg", attributes,
    h("path", { class: "ground", d: `M0 ${SPARKLINE_HEIGHT - 0.5}H${SPARKLINE_POINTS}` }),
    hasLine && h("path", { class: "area", d: `${line}V${SPARKLINE_HEIGHT}H${firstX}Z` }),
    hasLine && h("path", { class: "line", d: line }),
  );
}

/**
 * Returns the maximum of each group of `SAMPLES_PER_POINT` samples. Only the oldest group can be incomplete.
 * @param {number[]} samples Oldest first.
 * @returns {number[]}
 */
function downsample(samples) {
  const points = [];
  for (let end = samples.length; end > 0; end -= SAMPLES_PER_POINT) {
    const start = Math.max(0, end - SAMPLES_PER_POINT);
    points.unshift(Math.max(...samples.slice(start, end)));
  }
  return points;
}
