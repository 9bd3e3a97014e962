// A minimal virtual DOM. A page describes its elements with `h`, and `render` updates the real DOM to match.
//
// `render` reuses existing nodes, so the focus, the selection and half-typed input survive each refresh. A string
// always becomes a text node and is never parsed as markup.

/**
 * @typedef {object} VNode The description of an element.
 * @property {string} tag
 * @property {string | number} [key] Identifies the element among its siblings.
 * @property {Record<string, any>} props Attributes, and event handlers such as `onclick`.
 * @property {Content[]} children
 */

/**
 * Anything that `render` accepts. It flattens arrays and skips null, undefined and false, so a view can write
 * `condition && h(...)` for an optional element.
 * @typedef {VNode | string | number | null | undefined | false | Content[]} Content
 */

const SVG_TAGS = new Set(["svg", "path"]);

/**
 * The tag, key and props with which each element was last rendered.
 * @type {WeakMap<Node, Omit<VNode, "children">>}
 */
const rendered = new WeakMap();

/**
 * Describes an element. With a `key` prop, the element keeps its DOM node when its siblings are added or removed.
 * @param {string} tag
 * @param {?Record<string, any>} props
 * @param {...Content} children
 * @returns {VNode}
 */
export function h(tag, props, ...children) {
  const { key, ...otherProps } = props ?? {};
  return { tag, key, props: otherProps, children };
}

/**
 * Replaces the children of `parent` with `content`, reusing existing nodes where it can.
 * @param {Element} parent
 * @param {...Content} content
 */
export function render(parent, ...content) {
  const children = content.flat(Infinity).filter((child) => !isAbsent(child));

  // Fast path: one child without a key replaces one node of the same type, as in most table cells.
  const firstNode = parent.firstChild;
  const hasOneNode = firstNode !== null && firstNode === parent.lastChild;
  if (hasOneNode && children.length === 1 && children[0].key === undefined && isSameType(firstNode, children[0])) {
    updateNode(firstNode, children[0]);
    return;
  }

  placeNodes(parent, reuseOrCreateNodes(parent, children));
}

/**
 * Returns whether a child or an attribute with this value is omitted.
 * @param {any} value
 * @returns {boolean}
 */
function isAbsent(value) {
  return value === null || value === undefined || value === false;
}

/**
 * Returns an up-to-date node for each child. A child with a key reuses the node with that key, and any other child
 * reuses the next node of its type.
 * @param {Element} parent
 * @param {(VNode | string | number)[]} children
 * @returns {Node[]}
 */
function reuseOrCreateNodes(parent, children) {
  const nodesByKey = new Map();
  const unkeyedNodes = [];
  for (const node of parent.childNodes) {
    const key = rendered.get(node)?.key;
    if (key === undefined) {
      unkeyedNodes.push(node);
    } else {
      nodesByKey.set(key, node);
    }
  }

  const nodes = [];
  for (const child of children) {
    const existing = child.key === undefined ? takeFirstOfType(unkeyedNodes, child) : nodesByKey.get(child.key);
    if (existing && isSameType(existing, child)) {
      updateNode(existing, child);
      nodes.push(existing);
    } else {
      nodes.push(createNode(child));
    }
  }
  return nodes;
}

/**
 * Makes `nodes` the children of `parent`. A node that is already in place is not moved, as it would lose the focus.
 * @param {Element} parent
 * @param {Node[]} nodes
 */
function placeNodes(parent, nodes) {
  const keep = new Set(nodes);
  for (const node of [...parent.childNodes]) {
    if (!keep.has(node)) node.remove();
  }
  for (const [index, node] of nodes.entries()) {
    const current = parent.childNodes[index] ?? null;
    if (current !== node) parent.insertBefore(node, current);
  }
}

/**
 * Returns whether `node` can be reused for `child`: both are text, or both are elements with the same tag.
 * @param {Node} node
 * @param {VNode | string | number} child
 * @returns {boolean}
 */
function isSameType(node, child) {
  if (typeof child !== "object") return node.nodeType === Node.TEXT_NODE;
  return rendered.get(node)?.tag === child.tag;
}

/**
 * Removes the first node that has the type of `child` from `nodes`, and returns it. Skipped nodes stay available for
 * later children, so a form keeps its node when a notice appears or disappears above it.
 * @param {Node[]} nodes
 * @param {VNode | string | number} child
 * @returns {Node | undefined}
 */
function takeFirstOfType(nodes, child) {
  const index = nodes.findIndex((node) => isSameType(node, child));
  if (index < 0) return undefined;
  const [node] = nodes.splice(index, 1);
  return node;
}

/**
 * Creates the node for a child, including its descendants.
 * @param {VNode | string | number} child
 * @returns {Node}
 */
function createNode(child) {
  if (typeof child !== "object") return document.createTextNode(child);
  const element = SVG_TAGS.has(child.tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", child.tag)
    : document.createElement(child.tag);
  rendered.set(element, { tag: child.tag, key: child.key, props: {} });
  updateNode(element, child);
  return element;
}

/**
 * Updates a node and its descendants to match `child`, writing only the text and the props that have changed.
 * @param {Node} node
 * @param {VNode | string | number} child
 */
function updateNode(node, child) {
  if (typeof child !== "object") {
    if (node.data !== String(child)) node.data = child;
    return;
  }
  const oldProps = rendered.get(node).props;
  const propNames = new Set([...Object.keys(oldProps), ...Object.keys(child.props)]);
  for (const name of propNames) {
    if (oldProps[name] !== child.props[name]) setProp(node, name, child.props[name]);
  }
  rendered.set(node, { tag: child.tag, key: child.key, props: child.props });
  render(node, child.children);
}

/**
 * Sets or removes an event handler, a form control's state or an attribute.
 * @param {Element} element
 * @param {string} name
 * @param {any} value
 */
function setProp(element, name, value) {
  if (name.startsWith("on")) {
    element[name] = value ?? null;
  } else if (name === "selected") {
    element.selected = Boolean(value);
  } else if (name === "value" && element.tagName === "INPUT") {
    // A refresh must not overwrite the text that the user is typing.
    if (element !== document.activeElement) element.value = value;
  } else if (isAbsent(value)) {
    element.removeAttribute(name);
  } else {
    element.setAttribute(name, value === true ? "" : value);
  }
}
