// The filter controls above a list. Each control keeps its value in the URL's query, so a filtered list can be shared
// as a link.

import { h } from "./dom.js";

/** @typedef {import("./app.js").Route} Route */
/** @typedef {import("./dom.js").VNode} VNode */

/** A search starts once the user has stopped typing for this long. */
const DEBOUNCE_MS = 250;

let debounceTimer;

/**
 * Returns the form that holds a page's filter controls. The controls apply themselves, so Enter submits nothing.
 * @param {...VNode} controls
 * @returns {VNode}
 */
export function filterForm(...controls) {
  return h("form", { class: "filters", role: "search", onsubmit: (event) => event.preventDefault() }, ...controls);
}

/**
 * Returns a labelled search field.
 * @param {Route} route
 * @param {{parameter: string, label: string, placeholder: string}} options `parameter` is the field's name in the URL.
 * @returns {VNode}
 */
export function searchFilter(route, { parameter, label, placeholder }) {
  const onInput = (event) => {
    clearTimeout(debounceTimer);
    const text = event.target.value.trim();
    debounceTimer = setTimeout(() => applyFilter(route, parameter, text), DEBOUNCE_MS);
  };
  const input = h("input", {
    type: "search",
    name: parameter,
    value: route.query[parameter] ?? "",
    placeholder,
    oninput: onInput,
    autocomplete: "off",
    spellcheck: "false",
  });
  return h("label", null, `${label} `, input);
}

/**
 * Returns a labelled drop-down list.
 * @param {Route} route
 * @param {object} options
 * @param {string} options.parameter The list's name in the URL.
 * @param {string} options.label
 * @param {{value: string, text: string}[]} options.choices
 * @param {string} options.defaultValue The value that is selected if the URL has none.
 * @returns {VNode}
 */
export function selectFilter(route, { parameter, label, choices, defaultValue }) {
  const selectedValue = route.query[parameter] ?? defaultValue;
  const options = choices.map(({ value, text }) => h("option", { value, selected: value === selectedValue }, text));
  const onChange = (event) => applyFilter(route, parameter, event.target.value);
  return h("label", null, `${label} `, h("select", { onchange: onChange }, options));
}

/**
 * Writes a filter's value to the URL. It also clears the page token `after`, to return to the list's first page.
 * @param {Route} route
 * @param {string} parameter
 * @param {string} value
 */
function applyFilter(route, parameter, value) {
  route.updateQuery({ [parameter]: value, after: undefined });
}
