// What narrows a list. It is part of the address, so that it can be sent to somebody.

import { h } from "./dom.js";

const TYPING_MS = 250;
let typing;

/** A search field. `name` is its parameter in the address. */
export function search(place, label, hint, name = "prefix") {
  const type = (event) => {
    clearTimeout(typing);
    const text = event.target.value.trim();
    typing = setTimeout(() => place.change({ [name]: text, after: undefined }), TYPING_MS);
  };
  return h("label", null, `${label} `, h("input", {
    type: "search", name, value: place.query[name] ?? "", placeholder: hint, oninput: type, autocomplete: "off", spellcheck: "false",
  }));
}

export function select(place, name, label, options, usual) {
  const chosen = place.query[name] ?? usual;
  return h("label", null, `${label} `,
    h("select", { onchange: (event) => place.change({ [name]: event.target.value, after: undefined }) },
      options.map(([value, text]) => h("option", { value, selected: value === chosen }, text))));
}
