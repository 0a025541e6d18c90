// The records of one partition. The live tail reloads the newest page every second, so a busy stream can't flood the browser.

/** @import { Api } from "../api.js" */
/** @import { Child } from "../dom.js" */
/** @import { Route } from "../route.js" */
/** @import { Slice } from "../paging.js" */
/** @import { LogRecord, Stream } from "../types.js" */
import { link, linkButton, muted, notice, state, table, textForm, toolbar } from "../components.js";
import { exactTime, number, parseTime, size, timestamp } from "../format.js";
import { ordered, pageButtons, readPage, reloadPeriod } from "../paging.js";
import { bytesOf, readablePreview } from "../values.js";
import { details, originOf } from "./record_details.js";

/**
 * The page that is shown. Refreshes of the same view keep it, so that records don't move while they are being read.
 * @type {{ route: Route, version: string, slice: Slice } | null}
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
  const version = JSON.stringify(isLive ? [stream, reloadPeriod()] : [stream.id, stream.tail === stream.first_readable]);
  if (kept?.route !== route || kept.version !== version) {
    kept = { route, version, slice: await readPage(api, route, route.tenant, stream) };
  }
  const { slice } = kept;
  const origin = await originOf(api, route, stream, route.number("record"));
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
      ["Key", ({ key, decoded_key }) => readablePreview(key, decoded_key), "mono.key"],
      ["Value", ({ value, decoded_value }) => readablePreview(value, decoded_value), "mono.value"],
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
    slice.isHeld === true &&
      notice("info", "An open transaction holds the newer records back.", link(route.to("transactions"), "Show the open transactions")),
    slice.records.length
      ? list
      : state(
          hasRecords ? "There are no records at this position" : stream.tail ? "All records were trimmed" : "There are no records yet",
          isLive && "Waiting for new records…",
        ),
  ];
}
