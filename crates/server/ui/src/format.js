// Numbers, sizes and times as text. Times are in microseconds since 1970, and are always shown in UTC.

export const SECOND = 1e6;
/** @type {[string, number][]} */
const UNITS = [
  ["day", 86_400],
  ["hour", 3600],
  ["minute", 60],
  ["second", 1],
];
const WHOLE_NUMBERS = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

let clockOffset = 0;

/** The cluster's time, because the browser's clock may be wrong. */
export function now() {
  return Date.now() * 1000 + clockOffset;
}

/** @param {number} clusterTime */
export function synchroniseClock(clusterTime) {
  clockOffset = clusterTime - Date.now() * 1000;
}

/** @param {number} value */
export function number(value) {
  return WHOLE_NUMBERS.format(value);
}

/**
 * @param {number} count
 * @param {string} noun
 */
export function counted(count, noun) {
  return `${number(count)} ${noun}${number(count) === "1" ? "" : "s"}`;
}

/** @param {number} bytes */
export function size(bytes) {
  const power = Math.min(5, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return power === 0 ? `${Math.round(bytes)} B` : `${(bytes / 1024 ** power).toFixed(1)} ${"KMGTP"[power - 1]}iB`;
}

/**
 * An approximate duration.
 * @param {number} seconds
 */
export function duration(seconds) {
  const [unit, length] = UNITS.find(([, length]) => seconds >= 2 * length || seconds === length) ?? ["second", 1];
  return counted(seconds / length, unit);
}

/** @param {number} time */
export function ago(time) {
  const seconds = (now() - time) / SECOND;
  return seconds < 1 ? "just now" : `${duration(seconds)} ago`;
}

/**
 * A record's timestamp, which a producer may have set to any number.
 * @param {number} millis
 */
export function timestamp(millis) {
  return Math.abs(millis) < 25e13 ? new Date(millis).toISOString().slice(0, -1).replace("T", " ") : String(millis);
}

/** @param {number} time */
export function dateTime(time) {
  return `${timestamp(time / 1000).slice(0, 19)} UTC`;
}

/**
 * RFC 3339 with microseconds.
 * @param {number} time
 */
export function exactTime(time) {
  const fraction = time % SECOND;
  return `${new Date((time - fraction) / 1000).toISOString().slice(0, 19)}.${String(fraction).padStart(6, "0")}Z`;
}

/**
 * Parses RFC 3339 (in UTC if it has no zone), a relative time such as `-15m`, or microseconds.
 * @param {string} text
 */
export function parseTime(text) {
  if (/^[1-8]\d{15}$/.test(text)) return Number(text);
  const [, amount, letter] = /^-(\d{1,4})([dhms])$/.exec(text) ?? [];
  const unit = UNITS.find(([name]) => name[0] === letter);
  if (unit) return now() - Number(amount) * unit[1] * SECOND;
  const [, day, clock = "00:00", fraction = "", zone = "Z"] =
    /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d)?))?(?:\.(\d+))? ?(?:Z|UTC|([+-]\d\d:\d\d))?$/i.exec(text) ?? [];
  const time = Date.parse(`${day}T${clock}${zone}`) * 1000 + Number(fraction.padEnd(6, "0").slice(0, 6));
  // `Date` would turn 30 February into a day in March.
  return day && time > 0 && Number.isSafeInteger(time) && new Date(day).toISOString().startsWith(day) ? time : null;
}

/**
 * Escapes the characters that are invisible, or that would reorder the text around them.
 * @param {string} text
 */
export function visible(text) {
  return text.replace(
    /(?![\n\t])[\p{Cc}\p{Bidi_Control}\u200b\ufeff]/gu,
    (found) => `\\u${found.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
}

/**
 * Turns a node's message into a sentence.
 * @param {string} text
 */
export function sentence(text) {
  return text.replace(/^[a-z](?=[a-z]* )/, (letter) => letter.toUpperCase()) + (text.endsWith(".") ? "" : ".");
}

/** @param {string[]} words */
export function shellWords(words) {
  return words.map((word) => (/^[\w.:=-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)).join(" ");
}
