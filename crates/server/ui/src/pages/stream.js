// One stream or topic, with its tabs.

/** @import { Api } from "../api.js" */
/** @import { Page, Route } from "../route.js" */
/** @import { EventList, Stream, StreamEvent, Topic } from "../types.js" */
import { ApiError, orError, tenantPath, unless } from "../api.js";
import { age, badge, card, failure, heading, link, linkButton, muted, notice, pager, select, state, table, tabs } from "../components.js";
import { h } from "../dom.js";
import { counted, dateTime, number, size } from "../format.js";
import { describeBoth, differences, partitionOf, runningRestore, setting, totals } from "../topics.js";
import { consumers } from "./consumers.js";
import { loadMirrors, mirrorNotices, mirrorOf } from "./mirrors.js";
import { records } from "./records.js";
import { obviousMode } from "./restore.js";
import { isSearching, search } from "./search.js";
import { topicRecords } from "./topic_records.js";

/** The pause between two pages of a search. */
const SEARCH_PAUSE_MS = 20;

/** @type {Page} */
export async function stream(api, route) {
  const { name, at } = route;
  const [{ shown, current }, running] = await Promise.all([describeBoth(api, route), restoreNotice(api, route)]);
  const title = [link(route.to("streams"), "Streams"), muted(" / "), name];
  if (!shown) {
    const missing = state(
      at === null ? "This stream does not exist now" : "This stream did not exist at that time",
      "Move the slider, or choose a moment from its history.",
    );
    return {
      body: [heading(title), running, card("", missing), card("History", await history(api, route, name))],
      refreshMs: running || route.query.live ? 3000 : undefined,
    };
  }
  const partition = shown.streams.find((stream) => partitionOf(stream.name)[1] === route.number("partition")) ?? shown.streams[0];
  const canCombine = route.query.tab !== "history";
  // A link from release 0.3.0 has an offset of partition 0 in place of a position.
  const hasOffset = [route.query.from, route.query.before].some((text) => text && !/^\d+-\d+-\d+$/.test(text));
  const isWhole = shown.streams.length > 1 && !route.query.partition && !hasOffset;
  const contents = new Map([
    ["records", () => (isWhole ? topicRecords(api, route, shown) : records(api, route, partition))],
    ["search", () => search(api, route, shown)],
    ["consumers", () => consumers(api, route, shown, route.query.partition ? [partition] : shown.streams, current)],
    ["partitions", async () => [partitions(route, shown, current)]],
    ["settings", async () => [settings(route, shown, current)]],
    ["history", () => history(api, route, partition.name)],
  ]);
  if (shown.streams.length === 1) contents.delete("partitions");
  const tab = route.query.tab && contents.has(route.query.tab) ? route.query.tab : "records";
  const content = await orError(Promise.resolve(contents.get(tab)?.()));
  const sections = tabs(
    "Stream",
    [...contents.keys()].map((key) => [
      key.charAt(0).toUpperCase() + key.slice(1),
      route.to("stream", { name, tab: key, partition: key === "consumers" ? null : route.query.partition }),
      key === tab,
    ]),
  );
  const mirror = mirrorOf(await loadMirrors(api, route), name);
  const body = [
    heading(
      title,
      await summary(api, route, shown, Boolean(mirror)),
      at !== null && [
        h("span", {}, muted("Since then: "), differences(shown.streams, current?.streams ?? [])),
        linkButton(route.to("restore", { name, mode: mirror ? null : obviousMode(shown, current) }), "Restore to this time…", "primary"),
      ],
    ),
    running,
    mirror && mirrorNotices(mirror, name),
    card(
      "",
      h(
        "div.tab-bar",
        {},
        sections,
        !["search", "settings", "partitions"].includes(tab) &&
          partitionSelect(route, shown, isWhole && canCombine ? null : partition, canCombine),
      ),
      content instanceof ApiError ? failure(content) : content,
    ),
  ];
  if (tab === "search" && isSearching(route)) return { body, refreshMs: SEARCH_PAUSE_MS };
  // These would have to be read from the archive again.
  const isSteady = (tab === "history" || (tab === "consumers" && at !== null)) && !running && !(content instanceof ApiError);
  return { body, refreshMs: route.query.live && at === null ? 1000 : isSteady ? undefined : 5000 };
}

/**
 * @param {Api} api
 * @param {Route} route
 */
async function restoreNotice(api, route) {
  const restore = await runningRestore(api, route.tenant, route.name);
  return (
    restore &&
    notice(
      "info",
      "This stream is being restored.",
      link(route.to("progress", { name: route.name, id: restore.id, at: null }), "Show the progress"),
    )
  );
}

/**
 * @param {Api} api
 * @param {Route} route
 * @param {Topic} topic
 * @param {boolean} isMirrored
 */
async function summary(api, { tenant, name, at }, { streams, settings }, isMirrored) {
  const sums = totals(streams);
  /** @type {{ partitions: { reverted_offsets: number }[] } | ApiError} */
  const status = await orError(api.get(tenantPath(tenant, "topics", name, "compaction"), { as_of: at }));
  const hasFailed = status instanceof ApiError;
  for (const partition of hasFailed ? [] : status.partitions) sums.records = Math.max(0, sums.records - partition.reverted_offsets);
  const activity = sums.tail ? ["last append ", age(sums.lastAppend)] : ["created ", age(streams[0].created)];
  const mayHaveGaps = hasFailed || isMirrored || String(settings["cleanup.policy"]).includes("compact");
  const bound = sums.records && mayHaveGaps ? "up to " : "";
  return muted([`${bound}${counted(sums.records, "record")} · ${size(sums.bytes)} appended · `, activity]);
}

/**
 * @param {Route} route
 * @param {Topic} topic
 * @param {Stream | null} selected `null` stands for all partitions.
 * @param {boolean} canCombine
 */
function partitionSelect(route, { streams }, selected, canCombine) {
  const index = (/** @type {Stream} */ stream) => String(partitionOf(stream.name)[1]);
  const choose = (/** @type {string} */ partition) => route.to("stream", { name: route.name, tab: route.query.tab, partition }).go();
  /** @type {[string, string][]} */
  const options = streams.map((stream) => [index(stream), `Partition ${index(stream)}`]);
  if (canCombine) options.unshift(["", "All partitions"]);
  return streams.length > 1 && select("Partition", options, selected ? index(selected) : "", choose);
}

/**
 * @param {Route} route
 * @param {Topic} shown
 * @param {Topic | null} current
 */
function partitions(route, shown, current) {
  return table(shown.streams, [
    [
      "Partition",
      ({ name }) => link(route.to("stream", { name: route.name, partition: partitionOf(name)[1] }), `Partition ${partitionOf(name)[1]}`),
    ],
    route.at !== null && ["Since then", (past) => differences([past], current?.streams.filter(({ name }) => name === past.name) ?? [])],
    ["First offset", ({ first_readable }) => number(first_readable), "number"],
    ["Next offset", ({ tail }) => number(tail), "number"],
    ["Bytes appended", ({ appended_bytes }) => size(appended_bytes), "number"],
    ["Shard", ({ shard }) => String(shard), "number"],
  ]);
}

/**
 * @param {Route} route
 * @param {Topic} shown
 * @param {Topic | null} current
 */
function settings(route, shown, current) {
  const all = (/** @type {Topic} */ topic) => ({ ...topic.streams[0].effective_config, ...topic.settings });
  const [before, after] = [all(shown), all(current ?? shown)];
  return table(Object.keys({ ...before, ...after }), [
    ["Setting", (name) => name, "mono"],
    ["Value", (name) => setting(before, name), "wrap"],
    route.at !== null &&
      current !== null && ["Now", (name) => (before[name] === after[name] ? muted("Same") : badge("info", setting(after, name)))],
  ]);
}

/**
 * @param {Api} api
 * @param {Route} route
 * @param {string} name
 */
async function history(api, route, name) {
  /** @type {EventList | null} */
  const list = await unless(api.get(tenantPath(route.tenant, "streams", name, "history"), { page: route.query.after }), "unknown_stream");
  if (!list?.events.length) return [state("There are no events in the recovery window", "Appends and trims by retention are not listed.")];
  const view = (/** @type {StreamEvent} */ { kind, time, just_before }) =>
    link(
      route.to("stream", { name: route.name, partition: route.query.partition, at: kind === "created" ? time : just_before }),
      kind === "created" ? "View at that time" : "View just before",
    );
  const events = table(list.events, [
    ["Time", ({ time }) => [dateTime(time), " · ", muted(age(time))]],
    ["Event", ({ kind }) => badge(kind === "deleted" ? "danger" : kind === "trimmed" ? "warning" : "neutral", kind.replace("_", " "))],
    [
      "Offsets",
      ({ stream, trimmed_from, first_readable, tail }) =>
        trimmed_from === null
          ? number(tail - first_readable)
          : `${number(first_readable - trimmed_from)} removed${stream === name ? "" : ` from partition ${partitionOf(stream)[1]}`}`,
    ],
    ["Go to", view, "number"],
  ]);
  return [events, pager(route, list.next_page)];
}
