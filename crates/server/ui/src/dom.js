// Builds and updates the DOM. Strings always become text nodes or attribute values, and are never parsed as markup.

/** @typedef {Node | string | false | null | undefined} Leaf */
/** @typedef {Leaf | (Leaf | Leaf[])[]} Child */
/** @typedef {Record<string, string | number | boolean | null | undefined | ((event: Event) => unknown)>} Attributes */

const HANDLERS = /** @type {const} */ (["onclick", "oninput", "onchange", "onsubmit", "onpointerdown", "onkeydown"]);
const SVG_TAGS = new Set(["svg", "path"]);

/**
 * Creates an element. `selector` is a tag with optional classes, such as `p.muted`.
 *
 * {@link render} may move the handlers to an existing element, so a handler must find its element through the event.
 * @param {string} selector
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export function h(selector, attributes = {}, ...children) {
  const [tag = "div", ...classes] = selector.split(".");
  const element = SVG_TAGS.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  element.classList.add(...classes.filter(Boolean));
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") Object.assign(element, { [name]: value });
    else if (value === false || value === null || value === undefined) continue;
    // The content security policy forbids the attribute, but allows the property.
    else if (name === "style") element.style.cssText = String(value);
    else element.setAttribute(name, value === true ? "" : String(value));
  }
  for (const child of children.flat(2)) if (child) element.append(child);
  return element;
}

/**
 * Makes `children` the content of `parent`. Matching elements are updated in place, which keeps the focus, the selection and typed text.
 * Elements match if their tags and their attributes `data-key` are equal.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function render(parent, ...children) {
  updateChildren(parent, h("div", {}, ...children));
}

/**
 * @param {Element} current
 * @param {Element} wanted
 */
function updateChildren(current, wanted) {
  const key = (/** @type {Node} */ node) => node.nodeName + (node instanceof Element ? node.getAttribute("data-key") : "");
  const remaining = [...current.childNodes];
  for (const child of [...wanted.childNodes]) {
    const skipped = remaining.splice(0, remaining.findIndex((node) => key(node) === key(child)) + 1);
    const match = skipped.pop();
    for (const node of skipped) node.remove();
    if (!match) current.insertBefore(child, remaining[0] ?? null);
    else if (isStyled(match) && isStyled(child)) updateElement(match, child);
    else if (match.nodeValue !== child.nodeValue) match.nodeValue = child.nodeValue;
  }
  for (const node of remaining) node.remove();
}

/** @param {Node} node */
function isStyled(node) {
  return node instanceof HTMLElement || node instanceof SVGElement;
}

/**
 * @param {HTMLElement | SVGElement} current
 * @param {HTMLElement | SVGElement} wanted
 */
function updateElement(current, wanted) {
  const hasNewValue = current.getAttribute("value") !== wanted.getAttribute("value");
  const selected = wanted instanceof HTMLSelectElement ? wanted.value : "";
  for (const name of current.getAttributeNames()) if (!wanted.hasAttribute(name)) current.removeAttribute(name);
  for (const { name, value } of wanted.attributes) {
    if (name === "style") current.style.cssText = value;
    else if (current.getAttribute(name) !== value) current.setAttribute(name, value);
  }
  for (const handler of HANDLERS) Object.assign(current, { [handler]: wanted[handler] });
  updateChildren(current, wanted);
  if (current instanceof HTMLSelectElement && current.value !== selected) current.value = selected;
  if (current instanceof HTMLInputElement && (current.type === "range" || (hasNewValue && current !== document.activeElement))) {
    current.value = current.defaultValue;
  }
}

/** @param {string} id */
export function byId(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/**
 * The input or select element whose handler is running.
 * @param {Event} event
 */
export function control(event) {
  return /** @type {HTMLInputElement} */ (event.currentTarget);
}
