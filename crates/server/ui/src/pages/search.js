// Searches all partitions. Each refresh of the view asks for one page, so the search stops when the view is left.

/** @import { Api } from "../api.js" */
/** @import { Child } from "../dom.js" */
/** @import { Route } from "../route.js" */
/** @import { SearchPage, Topic } from "../types.js" */
import { ApiError, orError, tenantPath } from "../api.js";
import { failure, linkButton, muted, notice, state, toolbar } from "../components.js";
import { control, h } from "../dom.js";
import { counted, exactTime, number, parseTime, sentence, visible } from "../format.js";
import { PAGE_RECORDS } from "../paging.js";
import { totals } from "../topics.js";
import { heldNotice, recordTable } from "./topic_records.js";

const TRIMMED_NOTE =
  "Trimmed records were not searched, but a rollback undoes later trims. Search again at the time that you want to restore.";
const CONDITIONS = new Map([
  ["contains", "Value contains"],
  ["regex", "Value matches regex"],
  ["key", "Key is"],
  ["header", "Has header (name=value)"],
  ["bytes", "Raw bytes contain"],
  ["undecodable", "Value fails its schema"],
]);

/**
 * The results so far. `found` is `null` before the first page.
 * @type {{ id: string, found: SearchPage | null, error: ApiError | null } | null}
 */
let current = null;
/** The choice in the form, which refreshes must not undo. */
let chosen = "contains";

/**
 * Whether the next refresh would continue the search.
 * @param {Route} route
 */
export function isSearching({ query }) {
  if (!query.text || query.stopped || !current || current.error) return false;
  return !current.found || (current.found.next_page !== null && current.found.records.length < PAGE_RECORDS);
}

/**
 * @param {Api} api
 * @param {Route} route
 * @param {Topic} topic
 * @returns {Promise<Child>}
 */
export async function search(api, route, topic) {
  const { by = "", text, since, until, from } = route.query;
  if (!text)
    return [form(route), state("Find the first bad record", "The search covers every partition, and lists the earliest match first.")];
  const condition = CONDITIONS.has(by) ? by : "contains";
  const path = tenantPath(route.tenant, "topics", route.name, "search");
  const query = {
    [by === "bytes" ? "contains" : condition]: text,
    since,
    before: until,
    from,
    as_of: route.at,
    decode: String(by !== "bytes"),
  };
  const id = JSON.stringify([path, query, topic.streams[0].id]);
  if (current?.id !== id) {
    current = { id, found: null, error: null };
    chosen = condition;
  }
  const results = current;
  results.error = null;
  if (isSearching(route)) {
    const earlier = results.found?.records ?? [];
    /** @type {SearchPage | ApiError} */
    const page = await orError(api.send("GET", path, { ...query, limit: PAGE_RECORDS - earlier.length, page: results.found?.next_page }));
    if (!(page instanceof ApiError))
      results.found = { ...page, incomplete: results.found?.incomplete ?? page.incomplete, records: [...earlier, ...page.records] };
    else if (api.isCancelled) throw page;
    else results.error = page;
  }
  const { found, error } = results;
  return [
    form(route),
    (found || !error) && progress(route, found),
    error && failure(error),
    found?.incomplete && notice("warning", "Matches may be missing.", visible(sentence(found.incomplete))),
    heldNotice(route, found?.held_records ?? 0, "They were not searched, and may have the first match.", "warning"),
    Boolean(found?.records.length) && totals(topic.streams).first > 0 && h("div.footnote", {}, TRIMMED_NOTE),
    found?.records.length
      ? await recordTable(api, route, topic, found.records, true)
      : found?.next_page === null &&
        state(
          found.incomplete || found.held_records ? "No readable record matches" : from ? "No later record matches" : "No record matches",
          text.includes('": ') && "An opened record is shown with added spaces. Search for its text in the list.",
        ),
  ];
}

/**
 * @param {Route} route
 * @param {SearchPage | null} found
 */
function progress(route, found) {
  const { records = [], searched_records: searched = 0, total_records: total = 0 } = found ?? {};
  const last = records[PAGE_RECORDS - 1];
  const hasMore = found?.next_page !== null;
  const whole = route.query.from ? "the remaining" : found?.held_records ? "the readable" : "all";
  const summary = `Found ${counted(records.length, "record")} after searching ${hasMore ? `${number(searched)} of` : whole} ${number(total)}`;
  return toolbar(
    h("span", { role: "status" }, muted(found ? summary : "The search has not started")),
    hasMore && !last && h("progress", { value: searched, max: total || 1, "aria-label": "Searched records" }),
    h(
      "div.joined.end",
      {},
      route.query.from && linkButton(route.with({ from: null, record: null, stopped: null }), "First matches"),
      hasMore &&
        last &&
        linkButton(route.with({ from: `${last.time}-${last.partition}-${last.offset + 1}`, record: null, stopped: null }), "Later matches"),
      hasMore && !last && linkButton(route.with({ stopped: route.query.stopped ? null : 1 }), route.query.stopped ? "Continue" : "Stop"),
    ),
  );
}

/** @param {Route} route */
function form(route) {
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    const [text, ...times] = control(event).querySelectorAll("input");
    const [since, until] = times.map((input) => {
      const time = parseTime(input.value.trim());
      input.setCustomValidity(time === null && input.value.trim() ? "Enter a time such as -15m or 2026-11-21 14:29:59." : "");
      return time;
    });
    if (!control(event).reportValidity()) return;
    current = null;
    route.to("stream", { name: route.name, tab: "search", by: chosen, text: text?.disabled ? "true" : text?.value, since, until }).go();
  };
  const onchange = (/** @type {Event} */ event) => {
    chosen = control(event).value;
    control(event).nextElementSibling?.toggleAttribute("disabled", chosen === "undecodable");
  };
  const time = (/** @type {string} */ label, /** @type {number | null} */ value) =>
    h("input", {
      "aria-label": label,
      placeholder: `${label} (log time)`,
      value: value === null ? "" : exactTime(value),
      oninput: (event) => control(event).setCustomValidity(""),
    });
  return h(
    "form.toolbar",
    { onsubmit, autocomplete: "off", spellcheck: "false" },
    h(
      "select",
      { "aria-label": "Condition", onchange },
      [...CONDITIONS].map(([value, label]) => h("option", { value, selected: value === chosen }, label)),
    ),
    h("input", {
      "aria-label": "Search for",
      placeholder: "Search for",
      required: true,
      disabled: chosen === "undecodable",
      value: route.query.by === "undecodable" ? "" : (route.query.text ?? ""),
    }),
    time("Since", route.number("since")),
    time("Before", route.number("until")),
    h("button.primary", {}, "Search"),
  );
}
