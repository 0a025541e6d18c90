// The building blocks of the pages.

/** @import { Attributes, Child } from "./dom.js" */
/** @import { Route } from "./route.js" */
import { ApiError } from "./api.js";
import { control, h } from "./dom.js";
import { ago, exactTime, sentence } from "./format.js";

/** @typedef {"ok" | "warning" | "danger" | "info" | "neutral"} Tone */

/** @type {Partial<Record<string, [string, string]>>} */
const ERRORS = {
  unreachable: ["The node is not responding", "The console keeps trying. In a cluster, every other node serves the console too."],
  unavailable: ["Temporarily unavailable", "The console keeps trying. The overview shows the state of the cluster and the archive."],
  permission_denied: ["Your token doesn't allow this", ""],
  not_covered: ["This time can't be read", "It may still be restorable with duramen-restore."],
  future_time: ["This time can't be read yet", ""],
  unimplemented: ["Not available on this node", ""],
  rate_limited: ["The tenant's quota is exhausted", "The console keeps trying."],
};

/**
 * @param {Route} route
 * @param {Child} text
 * @param {Attributes} attributes
 */
export function link(route, text, attributes = {}) {
  return h("a", { href: route.href, ...attributes }, text);
}

/**
 * A link that looks like a button, and is disabled without a route.
 * @param {Route | false | null} route
 * @param {string} text
 */
export function linkButton(route, text, style = "") {
  return h(`a.button.${style}`, route ? { href: route.href } : { role: "link", "aria-disabled": "true", tabindex: -1 }, text);
}

/**
 * @param {Tone} tone
 * @param {string} text
 */
export function badge(tone, text) {
  return h(`span.badge.${tone}`, {}, text);
}

/** @param {Child} text */
export function muted(text) {
  return h("span.muted", {}, text);
}

/** @param {number} time */
export function age(time) {
  return h("time", { title: exactTime(time) }, ago(time));
}

/**
 * @param {Tone} tone
 * @param {string} title
 * @param {Child[]} text
 */
export function notice(tone, title, ...text) {
  return h(`div.notice.${tone}`, { role: tone === "danger" && "alert", "data-key": "notice" }, h("strong", {}, title), " ", ...text);
}

/**
 * @param {Child} title
 * @param {Child[]} actions
 */
export function heading(title, ...actions) {
  return h("div.heading", {}, h("h1", {}, title), ...actions);
}

/**
 * @param {string} title
 * @param {Child[]} content
 */
export function card(title, ...content) {
  return h("section.card", {}, title && h("h2", {}, title), ...content);
}

/**
 * @param {string} label
 * @param {Child} value
 * @param {Child[]} details
 */
export function stat(label, value, ...details) {
  return h("div.stat", {}, muted(label), h("strong", {}, value), h("div.muted", {}, ...details));
}

/** @param {[string, Child][]} entries Entries without content are left out. */
export function facts(entries) {
  return h(
    "dl.facts",
    {},
    entries.map(([name, value]) => value && h("div", {}, h("dt", {}, name), h("dd", {}, value))),
  );
}

/**
 * Links of which one is current.
 * @param {string} label
 * @param {[string, Route, boolean][]} items
 */
export function tabs(label, items, style = "tabs") {
  return h(
    `nav.${style}`,
    { "aria-label": label },
    items.map(([text, route, isCurrent]) => link(route, text, { "aria-current": isCurrent && "true" })),
  );
}

/**
 * @param {string} label
 * @param {[string, string][]} options Values and their texts.
 * @param {string} current
 * @param {(value: string) => void} choose
 */
export function select(label, options, current, choose) {
  return h(
    "select",
    { "aria-label": label, onchange: (event) => choose(control(event).value) },
    options.map(([value, text]) => h("option", { value, selected: value === current }, text)),
  );
}

/**
 * A form with one text field.
 * @param {Attributes} attributes
 * @param {string} button
 * @param {(text: string) => string | void} submit Returns a message if the text is invalid.
 */
export function textForm(attributes, button, submit) {
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    const input = /** @type {HTMLInputElement} */ (control(event).querySelector("input"));
    input.setCustomValidity(submit(input.value.trim()) ?? "");
    input.reportValidity();
  };
  const input = h("input", {
    ...attributes,
    autocomplete: "off",
    spellcheck: "false",
    oninput: (event) => control(event).setCustomValidity(""),
  });
  return h("form.joined", { onsubmit, novalidate: true }, input, h("button", {}, button));
}

/**
 * @template T
 * @param {T[]} rows
 * @param {(false | [title: string, cell: (row: T) => Child, classes?: string])[]} columns
 * @param {{ key?: (row: T) => string | number, details?: (row: T) => Child }} options `details` is shown below its row.
 */
export function table(rows, columns, { key, details } = {}) {
  const shown = columns.filter((column) => column !== false);
  const body = rows.map((row) => {
    const below = details?.(row);
    return [
      h(
        "tr",
        { "data-key": key?.(row) },
        shown.map(([, cell, classes = ""]) => h(`td.${classes}`, {}, cell(row))),
      ),
      below && h("tr.details", { "data-key": `details ${key?.(row)}` }, h("td", { colspan: shown.length }, below)),
    ];
  });
  const head = h(
    "tr",
    {},
    shown.map(([title, , classes = ""]) => h(`th.${classes}`, { scope: "col" }, title)),
  );
  return h("div.scroll", { tabindex: 0, "data-key": "table" }, h("table", {}, h("thead", {}, head), h("tbody", {}, body)));
}

/** @param {Child[]} content */
export function toolbar(...content) {
  return h("div.toolbar", {}, ...content);
}

/**
 * Pages through a list by the parameter `after`.
 * @param {Route} route
 * @param {string | number | null} next
 */
export function pager(route, next) {
  const isFirst = !route.query.after;
  if (isFirst && next === null) return null;
  return toolbar(
    linkButton(!isFirst && route.with({ after: null }), "First page"),
    linkButton(next !== null && route.with({ after: next }), "Next page"),
  );
}

/**
 * A shell command, with a button that copies it.
 * @param {string} text
 */
export function command(text) {
  const copy = async (/** @type {Event} */ event) => {
    const button = control(event);
    await navigator.clipboard.writeText(text);
    button.textContent = "Copied";
  };
  return h("div.command", {}, h("code", {}, text), isSecureContext && h("button", { type: "button", onclick: copy }, "Copy"));
}

/**
 * Says why there is nothing to show.
 * @param {string} title
 * @param {Child[]} details
 */
export function state(title, ...details) {
  return h(
    "div.state",
    {},
    h("strong", {}, title),
    details.map((detail) => detail && h("div", {}, detail)),
  );
}

/** @param {unknown} error */
export function failure(error) {
  const [title, advice] = (error instanceof ApiError && ERRORS[error.code]) || ["The request failed", ""];
  return h("div", { role: "alert" }, state(title, sentence(error instanceof Error ? error.message : String(error)), advice));
}
