// The records of one partition. The live tail reloads the newest page every second, so a busy stream can't flood the browser.

/** @import { Api } from "../api.js" */
/** @import { Child } from "../dom.js" */
/** @import { Route } from "../route.js" */
/** @import { LogRecord, Stream } from "../types.js" */
import { facts, link, linkButton, muted, state, table, tabs, textForm, toolbar } from "../components.js";
import { h } from "../dom.js";
import { exactTime, number, parseTime, size, timestamp } from "../format.js";
import { ordered, pageButtons, readPage } from "../paging.js";
import { bytesOf, download, formatsOf, formatted, preview } from "../values.js";

const SHOWN_HEADERS = 100;

/**
 * The last page of the live tail, which is read again only if the stream has changed.
 * @type {{ version: string, slice: import("../paging.js").Slice } | null}
 */
let tailed = null;

/**
 * @param {Api} api
 * @param {Route} route
 * @param {Stream} stream
 * @returns {Promise<Child>}
 */
export async function records(api, route, stream) {
  const isLive = Boolean(route.query.live) && route.at === null;
  const version = JSON.stringify([route.href, stream]);
  const slice = tailed?.version === version ? tailed.slice : await readPage(api, route, route.tenant, stream);
  tailed = isLive ? { version, slice } : null;
  const newest = route.atTime(route.at).with({ order: null });
  const pinned = route.with({ live: null, before: route.query.from ? null : slice.end });
  const seek = (/** @type {string} */ text) => {
    const time = parseTime(text);
    const from = /^(\d{1,15}|\d{1,3}(,\d{3}){1,4})$/.test(text) ? text.replaceAll(",", "") : time && exactTime(time);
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
    { key: ({ offset }) => offset, details: (record) => isOpen(record) && details(route, stream, record) },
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
 */
function details(route, stream, { offset, time, key, value, headers }) {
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
      linkButton(route.atTime(time - 1).with({ order: null }), "View just before this append", "end"),
    ),
    formatted(value, format),
    facts([
      ["Key", formatted(key, format === "Hex" || typeof key !== "string" ? "Hex" : "Text")],
      ["Appended", exactTime(time)],
      [
        "Headers",
        headers.length > 0 && [headerLines, headers.length > SHOWN_HEADERS && muted(`and ${number(headers.length - SHOWN_HEADERS)} more`)],
      ],
    ]),
  );
}
