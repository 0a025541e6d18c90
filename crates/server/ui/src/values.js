// Shows keys, values and headers as JSON, text or hex.

/** @import { Bytes, Decoded } from "./types.js" */
import { parseJson } from "./api.js";
import { badge, muted } from "./components.js";
import { h } from "./dom.js";
import { size, visible } from "./format.js";

const PREVIEW_LENGTH = 200;
/** Laying out more than this would stall the page. */
const SHOWN_LENGTH = 32 << 10;
const MAX_INDENT = 20;

/** @param {Bytes} value */
export function bytesOf(value) {
  if (value === null || typeof value === "string") return new TextEncoder().encode(value ?? "");
  const binary = atob(value.base64);
  return new Uint8Array(binary.length).map((_, index) => binary.charCodeAt(index));
}

/** @param {Uint8Array} bytes */
function hex(bytes) {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");
}

/**
 * The start of a value, for one line.
 * @param {Bytes} value
 */
export function preview(value) {
  if (value === null || value === "") return h("em.muted", {}, value === null ? "null" : "empty");
  if (typeof value === "string" && !value.trim()) return h("em.muted", {}, "whitespace");
  if (typeof value === "string")
    return h("bdi", {}, visible(value.slice(0, PREVIEW_LENGTH)).replaceAll("\n", "↵"), value.length > PREVIEW_LENGTH && "…");
  const start = bytesOf({ base64: value.base64.slice(0, PREVIEW_LENGTH) });
  return h("span", {}, h("em.muted", {}, "hex "), hex(start), value.base64.length > PREVIEW_LENGTH && "…");
}

/**
 * Like {@link preview}, but shows the decoded text if there is one.
 * @param {Bytes} value
 * @param {Decoded | undefined} decoded
 */
export function readablePreview(value, decoded) {
  if (!decoded) return preview(value);
  if (decoded.json === null) return h("span", { title: visible(decoded.error ?? "") }, badge("warning", "Not decoded"), preview(value));
  return h("span", {}, h("em.muted", {}, `${decoded.format} `), preview(decoded.json));
}

/**
 * The formats in which a value can be shown, with the most useful one first.
 * @param {Bytes} value
 */
export function formatsOf(value) {
  if (typeof value !== "string") return ["Hex", "Text"];
  return parseJson(value) === undefined ? ["Text", "Hex"] : ["JSON", "Text", "Hex"];
}

/**
 * @param {Bytes} value
 * @param {string | undefined} format
 */
export function formatted(value, format) {
  if (value === null || value === "") return [h("pre", {}, preview(value))];
  const all = bytesOf(value);
  const bytes = all.subarray(0, SHOWN_LENGTH);
  const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
  const content = format === "Hex" ? hexDump(bytes) : format === "JSON" ? indented(text) : visible(text);
  const note = all.length > bytes.length && muted(`These are the first ${size(bytes.length)} of ${size(all.length)}.`);
  return [h(format === "Hex" ? "pre.hex" : "pre", { tabindex: 0, "data-key": format }, content), note];
}

/** @param {Uint8Array} bytes */
function hexDump(bytes) {
  const lines = [];
  for (let start = 0; start < bytes.length; start += 16) {
    const row = bytes.subarray(start, start + 16);
    lines.push(`${start.toString(16).padStart(6, "0")}  ${hex(row).padEnd(47)}  ${String.fromCharCode(...row).replace(/[^ -~]/g, ".")}`);
  }
  return lines.join("\n");
}

/**
 * Indents the tokens of JSON text, which may be cut off. `JSON.parse` would round large numbers and drop repeated members.
 * @param {string} text
 */
function indented(text) {
  const tokens = text.match(/"(?:[^"\\]|\\.)*"?|\{\}|\[\]|[{}[\],:]|[^\s"{}[\],:]+/gs) ?? [];
  let depth = 0;
  const newLine = (/** @type {number} */ change) => `\n${"  ".repeat(Math.min(MAX_INDENT, (depth += change)))}`;
  return tokens.map((token, index) => {
    if (token === "{" || token === "[") return token + newLine(1);
    if (token === "}" || token === "]") return newLine(-1) + token;
    if (token === ",") return token + newLine(0);
    if (token === ":") return ": ";
    return h(`span.json-${tokens[index + 1] === ":" ? "name" : token.startsWith('"') ? "string" : "literal"}`, {}, visible(token));
  });
}

/**
 * @param {Bytes} value
 * @param {string} name
 */
export function download(value, name) {
  const href = URL.createObjectURL(new Blob([bytesOf(value)], { type: "application/octet-stream" }));
  h("a", { href, download: name }).dispatchEvent(new MouseEvent("click"));
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
