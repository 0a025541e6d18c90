// The cursors of a stream or topic. The offsets of Kafka consumer groups are cursors too.

/** @import { Api } from "../api.js" */
/** @import { Child } from "../dom.js" */
/** @import { Route } from "../route.js" */
/** @import { Cursor, Stream, Topic } from "../types.js" */
import { tenantPath, unless } from "../api.js";
import { age, badge, link, muted, pager, state, table } from "../components.js";
import { h } from "../dom.js";
import { counted, duration, number, visible } from "../format.js";
import { partitionOf } from "../topics.js";

const PAGE_SIZE = 100;
/** Each partition that has cursors needs its own request. */
const CONCURRENT_REQUESTS = 4;

/** @typedef {{ name: string, partition: number, shown?: Cursor, current?: Cursor }} Row */

/**
 * @param {Api} api
 * @param {Route} route
 * @param {Topic} topic
 * @param {Stream[]} partitions The partitions to show.
 * @param {Topic | null} topicNow
 * @returns {Promise<Child>}
 */
export async function consumers(api, route, topic, partitions, topicNow) {
  const list = async (/** @type {Stream | undefined} */ stream, /** @type {number | null} */ as_of) => {
    /** @type {{ cursors: Cursor[] } | null} */
    const found = stream?.cursors
      ? await unless(api.get(tenantPath(route.tenant, "streams", stream.name, "cursors"), { as_of }), "unknown_stream")
      : null;
    return new Map(found?.cursors.map((cursor) => [cursor.cursor, cursor]));
  };
  /** @type {Row[]} */
  const rows = [];
  const load = async (/** @type {Stream} */ stream) => {
    const shown = await list(stream, route.at);
    const current =
      route.at === null
        ? shown
        : await list(
            topicNow?.streams.find(({ name }) => name === stream.name),
            null,
          );
    for (const name of new Set([...shown.keys(), ...current.keys()])) {
      rows.push({ name, partition: partitionOf(stream.name)[1], shown: shown.get(name), current: current.get(name) });
    }
  };
  for (let start = 0; start < partitions.length; start += CONCURRENT_REQUESTS) {
    await Promise.all(partitions.slice(start, start + CONCURRENT_REQUESTS).map(load));
  }
  if (!rows.length) return state("There are no consumers here", "A consumer or a Kafka group appears once it has committed a cursor.");
  rows.sort((one, other) => (other.shown?.lag_records ?? -1) - (one.shown?.lag_records ?? -1) || one.partition - other.partition);
  const groups = Map.groupBy(rows, ({ name }) => name);
  const isWholeTopic = partitions.length === topic.streams.length && partitionOf(route.name)[1] === 0;
  const withoutLag = (/** @type {string} */ name) =>
    isWholeTopic ? groupProgress(groups.get(name) ?? [], partitions) : muted("None in this partition");
  const of =
    (/** @type {(cursor: Cursor, partition: number) => Child} */ cell) =>
    (/** @type {Row} */ { shown, partition }) =>
      shown ? cell(shown, partition) : muted("–");
  const start = route.number("after") ?? 0;
  const page = table(
    rows.slice(start, start + PAGE_SIZE),
    [
      ["Cursor or group", ({ name }) => h("bdi", {}, visible(name)), "name"],
      partitions.length > 1 && ["Partition", ({ partition }) => String(partition)],
      route.at !== null && ["Since then", ({ shown, current }) => movement(shown, current)],
      [
        "Next offset",
        of(({ offset }, partition) =>
          link(route.to("stream", { name: route.name, partition, from: offset, order: "oldest" }), number(offset)),
        ),
        "number",
      ],
      [
        "Lag",
        of(({ cursor, lag_records, lag_seconds }) =>
          lag_records ? [counted(lag_records, "record"), muted(` · ${duration(lag_seconds)}`)] : withoutLag(cursor),
        ),
        "number",
      ],
      ["Last commit", of(({ committed }) => age(committed)), "number.optional"],
    ],
    { key: ({ name, partition }) => `${partition} ${name}` },
  );
  const groupList = link(route.to("groups", { topic: partitionOf(route.name)[0], at: null }), "the topic's consumer groups");
  return [
    h("div.footnote", {}, "For members, total lag and resets, see ", groupList, "."),
    page,
    pager(route, rows.length > start + PAGE_SIZE ? start + PAGE_SIZE : null),
  ];
}

/**
 * The text for a partition without lag. A group has caught up only if it has done so in every partition.
 * @param {Row[]} rows All rows of one group.
 * @param {Stream[]} partitions
 */
function groupProgress(rows, partitions) {
  const lag = rows.reduce((sum, { shown }) => sum + (shown?.lag_records ?? 0), 0);
  if (lag) return muted(`None here, ${number(lag)} in other partitions`);
  const committed = new Set(rows.filter(({ shown }) => shown).map(({ partition }) => partition));
  const unread = partitions.filter(({ name, first_readable, tail }) => tail > first_readable && !committed.has(partitionOf(name)[1]));
  return unread.length ? badge("warning", `No commit in ${counted(unread.length, "other partition")}`) : badge("ok", "Caught up");
}

/**
 * @param {Cursor | undefined} past
 * @param {Cursor | undefined} current
 */
function movement(past, current) {
  if (!past) return badge("neutral", "Created later");
  if (!current) return badge("danger", "Deleted");
  return past.offset === current.offset ? muted("Same offset") : badge("info", `Moved to ${number(current.offset)}`);
}
