// Pages through a stream's records in both directions, by the parameters `from` and `before`.

/** @import { Api } from "./api.js" */
/** @import { Route } from "./route.js" */
/** @import { LogRecord, RecordPage, Stream } from "./types.js" */
import { tenantPath } from "./api.js";
import { linkButton } from "./components.js";
import { h } from "./dom.js";

export const PAGE_RECORDS = 50;
const PAGE_BYTES = 4 << 20;
const IDLE_RELOAD_MS = 3000;

/**
 * The records with the offsets from `start` up to `end`, oldest first. `isHeld` means that an open transaction holds the next ones back.
 * @typedef {{ records: LogRecord[], start: number, end: number, isHeld?: boolean }} Slice
 */

/** Changes every few seconds. A live page must reload even without an append, because a commit makes older records visible. */
export function reloadPeriod() {
  return Math.floor(performance.now() / IDLE_RELOAD_MS);
}

/**
 * Reads the page that the route selects, or else the newest records.
 * @param {Api} api
 * @param {Route} route
 * @param {string} tenant
 * @param {Stream} stream
 * @returns {Promise<Slice>}
 */
export async function readPage(api, route, tenant, stream) {
  const clamp = (/** @type {number} */ offset) => Math.max(stream.first_readable, Math.min(stream.tail, offset));
  const read = async (/** @type {string | number} */ from, /** @type {number} */ limit) => {
    /** @type {RecordPage} */
    const page = await api.get(tenantPath(tenant, "streams", stream.name, "records"), {
      from,
      limit,
      max_bytes: PAGE_BYTES,
      as_of: route.at,
      decode: "true",
    });
    const start = typeof from === "number" ? from : (page.records[0]?.offset ?? page.next_offset);
    return { records: page.records, start, end: page.next_offset, isHeld: page.next_offset === page.tail && page.tail < stream.tail };
  };
  const from = route.number("from");
  if (route.query.from) return read(from === null ? route.query.from : clamp(from), PAGE_RECORDS);
  const end = clamp(route.number("before") ?? stream.tail);
  const stable = route.at === null ? (await read("tail", 1)).start : end;
  return { ...(await readBackwards(read, stream.first_readable, Math.min(stable, end))), isHeld: stable < end };
}

/**
 * A node reads only forwards, so this searches for the start of the page. It is later if records are large, and earlier if there are gaps.
 * @param {(from: number, limit: number) => Promise<Slice>} read
 * @param {number} first
 * @param {number} end
 */
async function readBackwards(read, first, end) {
  /** @type {Slice} */
  const page = { records: [], start: end, end };
  let wanted = PAGE_RECORDS;
  for (let width = wanted; page.start > first && page.records.length < wanted;) {
    const start = Math.max(first, page.start - width);
    const limit = Math.min(page.start - start, PAGE_RECORDS);
    const slice = await read(start, limit);
    if (slice.end >= page.start) {
      page.records.unshift(...slice.records.filter(({ offset }) => offset < page.start));
      page.start = start;
      width *= 2;
    } else {
      if (slice.records.length < limit) wanted = slice.records.length;
      width = width <= PAGE_RECORDS ? slice.records.length : Math.ceil((page.start - start) / 4);
    }
  }
  const records = page.records.slice(-PAGE_RECORDS);
  return records[0] && records.length < page.records.length ? { records, start: records[0].offset, end } : page;
}

/**
 * @param {Route} route
 * @param {Stream} stream
 * @param {Slice} slice
 */
export function pageButtons(route, stream, { start, end }) {
  const base = route.with({ from: null, before: null, record: null, live: null });
  const [hasOlder, hasNewer] = [start > stream.first_readable, end < stream.tail];
  return h(
    "div.joined.end",
    {},
    linkButton(base.with({ from: stream.first_readable, order: "oldest" }), "Oldest"),
    linkButton(hasOlder && base.with({ before: start }), "Older"),
    linkButton(hasNewer && base.with({ from: end }), "Newer"),
    linkButton(base.with({ order: null }), "Newest"),
  );
}

/**
 * The records in the order in which they are listed.
 * @param {Route} route
 * @param {Slice} slice
 */
export function ordered(route, { records }) {
  return route.query.order === "oldest" ? records : records.toReversed();
}
