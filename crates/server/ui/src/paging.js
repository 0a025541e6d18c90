// Pages through a stream's records in both directions, by the parameters `from` and `before`.

/** @import { Api } from "./api.js" */
/** @import { Route } from "./route.js" */
/** @import { LogRecord, RecordPage, Stream } from "./types.js" */
import { tenantPath } from "./api.js";
import { linkButton } from "./components.js";
import { h } from "./dom.js";

export const PAGE_RECORDS = 50;
const PAGE_BYTES = 4 << 20;

/**
 * The records with the offsets from `start` up to `end`, oldest first.
 * @typedef {{ records: LogRecord[], start: number, end: number }} Slice
 */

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
    return { records: page.records, start: page.next_offset - page.records.length, end: page.next_offset };
  };
  const from = route.number("from");
  if (route.query.from) return read(from === null ? route.query.from : clamp(from), PAGE_RECORDS);
  const end = clamp(route.number("before") ?? stream.tail);
  // A node reads only forwards. If large records fill the page before it reaches `end`, it has to start later.
  for (let start = clamp(end - PAGE_RECORDS); start < end;) {
    const slice = await read(start, end - start);
    if (slice.end >= end) return slice;
    start = end - slice.records.length;
  }
  return { records: [], start: end, end };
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
