// The options of a restore beyond its mode and its time. They are kept in the page's address.

/** @import { Route } from "../route.js" */
/** @import { RestoreMode, RestoreOptions, Topic } from "../types.js" */
import { muted, select, toolbar } from "../components.js";

/** @type {[string, string][]} */
const CURSORS = [
  ["", "Keep the current offsets"],
  ["restore", "Restore the offsets of that time"],
];
/** @type {[string, string][]} */
const TRANSACTIONS = [
  ["", "Fail if they involve other topics or groups"],
  ["linked", "Roll back the linked topics and groups too"],
  ["split", "Take back only this topic's part"],
];
/** @type {[string, string][]} */
const PARTITIONERS = [
  ["", "Infer from the restored records"],
  ["java", "Java (Murmur2)"],
  ["librdkafka", "librdkafka (CRC-32)"],
  ["unchanged", "Keep the partition numbers"],
];

/**
 * @param {Route} route
 * @param {RestoreMode} mode
 * @param {Topic | null} current
 * @returns {RestoreOptions}
 */
export function chosenOptions(route, mode, current) {
  if (mode === "undelete" && current) return { keep_new: true, partitioner: route.query.partitioner || undefined };
  if (mode !== "replace" && mode !== "revert") return {};
  const { cursors, transactions } = route.query;
  return {
    restore_cursors: (mode === "replace" && cursors === "restore") || undefined,
    linked: transactions === "linked" || undefined,
    split_transactions: transactions === "split" || undefined,
  };
}

/**
 * @param {Route} route
 * @param {RestoreMode} mode
 * @param {Topic} past
 * @param {RestoreOptions} options
 */
export function optionControls(route, mode, past, options) {
  const choice = (/** @type {string} */ label, /** @type {[string, string][]} */ values, /** @type {string} */ name) =>
    toolbar(
      muted(label),
      select(label, values, route.query[name] ?? "", (value) => route.with({ [name]: value || null }).go()),
    );
  if (mode === "replace") return [choice("Consumer offsets", CURSORS, "cursors"), choice("Transactions", TRANSACTIONS, "transactions")];
  if (mode === "revert") return choice("Transactions", TRANSACTIONS, "transactions");
  return options.keep_new === true && past.streams.length > 1 && choice("Partitioner for the new records", PARTITIONERS, "partitioner");
}
