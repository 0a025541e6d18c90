// The records of one partition. The live tail reloads the newest page every second, so a busy stream can't flood the browser.

/** @import { Api } from "../api.js" */
/** @import { Child } from "../dom.js" */
/** @import { Route } from "../route.js" */
/** @import { Slice } from "../paging.js" */
/** @import { EventList, LogRecord, Stream } from "../types.js" */
import { ApiError, orError, tenantPath, unless } from "../api.js";
import { facts, link, linkButton, muted, state, table, tabs, textForm, toolbar } from "../components.js";
import { h } from "../dom.js";
import { exactTime, number, parseTime, size, timestamp } from "../format.js";
import { ordered, pageButtons, readPage } from "../paging.js";
import { describe, partitionOf } from "../topics.js";
import { bytesOf, download, formatsOf, formatted, preview } from "../values.js";

const SHOWN_HEADERS = 100;

/**
 * The page that is shown. Refreshes of the same view keep it, so that records don't move while they are being read.
 * @type {{ route: Route, version: string, slice: Slice, origin: Route | null } | null}
 */
let kept = null;

/**
 * @param {Api} api
 * @param {Route} route
 * @param {Stream} stream
 * @returns {Promise<Child>}
 */
export async function records(api, route, stream) {
  const isLive = Boolean(route.query.live) && route.at === null;
  const version = JSON.stringify(isLive ? stream : [stream.id, stream.tail === stream.first_readable]);
  if (kept?.route !== route || kept.version !== version) {
    kept = { route, version, slice: await readPage(api, route, route.tenant, stream), origin: await originOf(api, route, stream) };
  }
  const { slice, origin } = kept;
  const newest = route.atTime(route.at).with({ order: null });
  const pinned = route.with({ live: null, before: route.query.from ? null : slice.end });
  const seek = (/** @type {string} */ text) => {
    const isMillis = /^\d{13}$/.test(text) && Number(text) > stream.tail;
    const time = parseTime(isMillis ? `${text}000` : text);
    const from = !isMillis && /^(\d{1,15}|\d{1,3}(,\d{3}){1,4})$/.test(text) ? text.replaceAll(",", "") : time && exactTime(time);
    return from ? newest.with({ from, order: "oldest" }).go() : "Enter an offset, or a time such as -15m or 2026-11-21 14:29:59.";
  };
  const isOpen = (/** @type {LogRecord} */ { offset }) => offset === route.number("record");
  const list = table(
    ordered(route, slice),
    [
      [
        route.query.order === "oldest" ? "Offset ↑" : "Offset ↓",
        (record) =>
          link(pinned.with({ record: isOpen(record) ? null : record.offset }), number(record.offset), {
            class: "expander",
            "aria-expanded": String(isOpen(record)),
          }),
      ],
      ["Timestamp (UTC)", (record) => timestamp(record.timestamp), "optional"],
      ["Key", ({ key }) => preview(key), "mono.key"],
      ["Value", ({ value }) => preview(value), "mono.value"],
      ["Size", ({ value }) => size(bytesOf(value).length), "number.optional"],
    ],
    { key: ({ offset }) => offset, details: (record) => isOpen(record) && details(route, stream, record, origin) },
  );
  const hasRecords = stream.tail > stream.first_readable;
  return [
    toolbar(
      textForm({ "aria-label": "Offset or timestamp", placeholder: "Offset or timestamp", value: route.query.from }, "Seek", seek),
      route.at === null && (isLive ? linkButton(pinned, "Pause", "live") : linkButton(newest.with({ live: 1 }), "Tail live")),
      hasRecords && muted(`Offsets ${number(stream.first_readable)} to ${number(stream.tail - 1)}`),
      pageButtons(route, stream, slice),
    ),
    slice.records.length
      ? list
      : state(
          hasRecords ? "There are no records at this position" : stream.tail ? "All records were trimmed" : "There are no records yet",
          isLive && "Waiting for new records…",
        ),
  ];
}

/**
 * @param {Route} route
 * @param {Stream} stream
 * @param {LogRecord} record
 * @param {Route | null} origin
 */
function details(route, stream, { offset, time, key, value, headers }, origin) {
  const formats = formatsOf(value);
  const format = formats.find((name) => name.toLowerCase() === route.query.format) ?? formats[0];
  const headerLines = headers
    .slice(0, SHOWN_HEADERS)
    .map((header) => h("div.mono", {}, preview(header.name), muted(": "), preview(header.value)));
  return h(
    "div.record",
    {},
    h(
      "div.controls",
      {},
      tabs(
        "Format",
        formats.map((name) => [name, route.with({ format: name.toLowerCase() }), name === format]),
        "segments",
      ),
      value !== null && h("button", { onclick: () => download(value, `${stream.name}-${offset}.bin`) }, "Download"),
      origin
        ? linkButton(origin, "View the original record", "end")
        : linkButton(route.atTime(time - 1).with({ order: null }), "View just before this append", "end"),
    ),
    formatted(value, format),
    facts([
      ["Key", formatted(key, format === "Hex" || typeof key !== "string" ? "Hex" : "Text")],
      [origin ? "Restored" : "Appended", exactTime(time)],
      [
        "Headers",
        headers.length > 0 && [headerLines, headers.length > SHOWN_HEADERS && muted(`and ${number(headers.length - SHOWN_HEADERS)} more`)],
      ],
    ]),
  );
}

/**
 * If a restore has copied the open record, returns the view of the original. Only the original has the time of the append.
 * @param {Api} api
 * @param {Route} route
 * @param {Stream} stream
 */
async function originOf(api, route, stream) {
  const offset = route.number("record");
  if (offset === null) return null;
  const list = await orError(
    /** @type {Promise<EventList>} */ (api.get(tenantPath(route.tenant, "streams", stream.name, "history"), { limit: 1000 })),
  );
  const restore =
    list instanceof ApiError
      ? null
      : list.events.find(({ kind, id, tail }) => kind === "restored" && id === stream.id && offset < tail)?.restore;
  if (!restore) return null;
  // An untrim also copies the records that were appended after its point in time.
  const then = restore.mode === "untrim" && (await unless(describe(api, route.tenant, restore.source, restore.as_of), "not_covered"));
  const at = then && offset >= then.streams[0].tail ? restore.started : restore.as_of;
  const [name, partition] = partitionOf(restore.source);
  return route.to("stream", { name, partition, at, before: offset + 1, record: offset });
}
