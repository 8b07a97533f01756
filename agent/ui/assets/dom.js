// Builds elements and merges them into the page. Strings always become text nodes.

/** @typedef {Record<string, string | number | boolean | undefined>} Attributes */

/** @param {string} namespace */
function builder(namespace) {
  /** @param {string} selector `TAG.CLASS..` @param {Attributes} attributes @param {Child[]} children */
  return (selector, attributes = {}, ...children) => {
    const [tag, ...classes] = selector.split(".");
    const element = /** @type {HTMLElement | SVGElement} */ (document.createElementNS(namespace, tag));
    for (const [name, value] of Object.entries(attributes)) {
      if (value !== false && value !== undefined) element.setAttribute(name, String(value));
    }
    element.classList.add(...classes);
    append(element, children);
    return element;
  };
}

export const h = builder("http://www.w3.org/1999/xhtml");
export const svg = builder("http://www.w3.org/2000/svg");

/** @param {Element} parent @param {Child} child */
function append(parent, child) {
  if (Array.isArray(child)) for (const item of child) append(parent, item);
  else if (child) parent.append(child);
}

/** Indexes children by `id`, `data-key` or tag, and by their order among equals. @param {Node} parent */
function keyed(parent) {
  const counts = new Map();
  const entries = [...parent.childNodes].map((node) => {
    const key = `${node.nodeName} ${node instanceof Element && (node.id || node.getAttribute("data-key"))}`;
    counts.set(key, (counts.get(key) ?? 0) + 1);
    return /** @type {const} */ ([`${key} ${counts.get(key)}`, node]);
  });
  return new Map(entries);
}

/**
 * Makes `live` equal to `next` in place, so that focus, selected text and scroll positions survive.
 * @param {Node} live @param {Node} next
 * @param {(Node | null)[]} pinned Nodes that would lose their state in a move; their siblings move instead.
 */
export function merge(live, next, pinned = [document.activeElement, getSelection()?.anchorNode ?? null]) {
  if (live.isEqualNode(next)) return;
  if (live instanceof HTMLElement || live instanceof SVGElement) mergeAttributes(live, /** @type {Element} */ (next));
  else live.nodeValue = next.nodeValue;
  const [present, wanted] = [keyed(live), keyed(next)];
  for (const [key, node] of present) if (!wanted.has(key)) node.remove();
  const fixed = pinned.flatMap((pin) => [...live.childNodes].filter((node) => node.contains(pin)))[0];
  let cursor = live.firstChild;
  for (const [key, fresh] of wanted) {
    const node = present.get(key) ?? fresh;
    if (node !== fresh) merge(node, fresh, pinned);
    if (node === cursor || node === fixed) cursor = node.nextSibling;
    else live.insertBefore(node, cursor);
  }
}

/** @param {HTMLElement | SVGElement} live @param {Element} next */
function mergeAttributes(live, next) {
  for (const name of live.getAttributeNames()) if (!next.hasAttribute(name)) live.removeAttribute(name);
  for (const { name, value } of next.attributes) {
    // The content security policy permits styles only through the CSSOM.
    if (name === "style") live.style.cssText = value;
    else if (live.getAttribute(name) !== value) live.setAttribute(name, value);
  }
  if (live instanceof HTMLInputElement && live.value !== live.defaultValue) live.value = live.defaultValue;
}
