// The records of all partitions in log-time order. The parameters `from` and `before` are positions.

/** @import { Api } from "../api.js" */
/** @import { Child } from "../dom.js" */
/** @import { Route } from "../route.js" */
/** @import { FoundRecord, SearchPage, Topic } from "../types.js" */
import { tenantPath } from "../api.js";
import { link, linkButton, muted, notice, state, table, textForm, toolbar } from "../components.js";
import { h } from "../dom.js";
import { counted, number, parseTime, size, timestamp } from "../format.js";
import { PAGE_RECORDS, reloadPeriod } from "../paging.js";
import { partitionOf, totals } from "../topics.js";
import { bytesOf, readablePreview } from "../values.js";
import { details, originOf } from "./record_details.js";

const FIRST_POSITION = "0-0-0";

/** @typedef {{ records: FoundRecord[], hasOlder: boolean, hasNewer: boolean, held: number }} Slice The oldest record is first. */

/**
 * The page that is shown. Refreshes of the same view keep it, so that records don't move while they are being read.
 * @type {{ route: Route, version: string, slice: Slice } | null}
 */
let kept = null;

/** @param {FoundRecord} record */
function positionOf({ time, partition, offset }, ahead = 0) {
  return `${time}-${partition}-${offset + ahead}`;
}

/**
 * @param {Api} api
 * @param {Route} route
 * @param {Topic} topic
 * @returns {Promise<Child>}
 */
export async function topicRecords(api, route, topic) {
  const isLive = Boolean(route.query.live) && route.at === null;
  const sums = totals(topic.streams);
  const version = JSON.stringify([topic.streams[0].id, isLive ? [sums, reloadPeriod()] : sums.records > 0]);
  if (kept?.route !== route || kept.version !== version) kept = { route, version, slice: await readSlice(api, route) };
  const { records, hasOlder, hasNewer, held } = kept.slice;
  const [first] = records;
  const last = records.at(-1);
  const start = first ? positionOf(first) : route.query.from;
  const end = last ? positionOf(last, 1) : route.query.before;
  const base = route.atTime(route.at);
  const pinned = route.with({ live: null, before: route.query.from ? null : end });
  const seek = (/** @type {string} */ text) => {
    const time = parseTime(text);
    return time ? base.with({ from: `${time}-0-0`, order: null }).go() : "Enter a time such as -15m or 2026-11-21 14:29:59.";
  };
  const buttons = h(
    "div.joined.end",
    {},
    linkButton(base.with({ from: FIRST_POSITION, order: null }), "Oldest"),
    linkButton(hasOlder && base.with({ before: start }), "Older"),
    linkButton((hasNewer || (last !== undefined && last.time < sums.lastAppend)) && base.with({ from: end }), "Newer"),
    linkButton(base.with({ order: "newest" }), "Newest"),
  );
  const absence = sums.records
    ? "There are no records at this position"
    : sums.tail
      ? "All records were trimmed"
      : "There are no records yet";
  return [
    toolbar(
      textForm({ "aria-label": "Log time", placeholder: "Log time, such as -15m" }, "Seek", seek),
      route.at === null &&
        (isLive ? linkButton(pinned, "Pause", "live") : linkButton(base.with({ order: "newest", live: 1 }), "Tail live")),
      hasOlder && first && muted("There are older records than these."),
      buttons,
    ),
    heldNotice(route, held, "They are not shown."),
    first
      ? await recordTable(api, pinned, topic, records, route.query.order !== "newest")
      : state(absence, isLive && "Waiting for new records…"),
  ];
}

/**
 * @param {Api} api
 * @param {Route} route
 * @returns {Promise<Slice>}
 */
async function readSlice(api, { tenant, name, at, query: { from, before } }) {
  const path = tenantPath(tenant, "topics", name);
  if (!from) {
    /** @type {{ records: FoundRecord[], has_older: boolean, held_records: number }} */
    const newest = await api.get(`${path}/newest`, { before, as_of: at, decode: "true", limit: PAGE_RECORDS });
    return { records: newest.records, hasOlder: newest.has_older, hasNewer: Boolean(before), held: newest.held_records };
  }
  for (let page = null; ;) {
    /** @type {SearchPage} */
    const found = await api.send("GET", `${path}/search`, { from, as_of: at, decode: "true", limit: PAGE_RECORDS, page });
    page = found.next_page;
    if (found.records.length || !page)
      return { records: found.records, hasOlder: from !== FIRST_POSITION, hasNewer: page !== null, held: found.held_records };
  }
}

/**
 * Says that open transactions hold records back, if they do.
 * @param {Route} route
 * @param {number} held
 * @param {string} consequence
 * @param {"info" | "warning"} tone
 */
export function heldNotice(route, held, consequence, tone = "info") {
  const title = `An open transaction holds back ${counted(held, "record")}.`;
  return held > 0 && notice(tone, title, consequence, " ", link(route.to("transactions"), "Show the open transactions"));
}

/**
 * Lists records of any partitions. The parameter `record` is the position of the open one.
 * @param {Api} api
 * @param {Route} route
 * @param {Topic} topic
 * @param {FoundRecord[]} records The oldest one is first.
 * @param {boolean} isAscending
 */
export async function recordTable(api, route, { streams }, records, isAscending) {
  const open = records.find((record) => positionOf(record) === route.query.record);
  const stream = streams.find(({ name }) => partitionOf(name)[1] === open?.partition) ?? streams[0];
  const origin = open ? await originOf(api, route, stream, open.offset) : null;
  const expander = (/** @type {FoundRecord} */ record) =>
    link(route.with({ record: record === open ? null : positionOf(record) }), timestamp(Math.floor(record.time / 1000)), {
      class: "expander",
      "aria-expanded": String(record === open),
    });
  const list = table(
    isAscending ? records : records.toReversed(),
    [
      [`Log time (UTC) ${isAscending ? "↑" : "↓"}`, expander],
      streams.length > 1 && ["Partition", ({ partition }) => String(partition), "number"],
      ["Offset", ({ offset }) => number(offset), "number"],
      ["Key", ({ key, decoded_key }) => readablePreview(key, decoded_key), "mono.key"],
      ["Value", ({ value, decoded_value }) => readablePreview(value, decoded_value), "mono.value"],
      ["Size", ({ value }) => size(bytesOf(value).length), "number.optional"],
    ],
    { key: positionOf, details: (record) => record === open && details(route, stream, record, origin) },
  );
  const note = "A restore has copied records on this page, so their times and their order are those of the copy.";
  return [records.some(({ restored }) => restored) && h("div.footnote", {}, note), list];
}
