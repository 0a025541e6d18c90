// The cursors of one partition. The offsets of Kafka consumer groups are cursors too.

/** @import { Api } from "../api.js" */
/** @import { Child } from "../dom.js" */
/** @import { Route } from "../route.js" */
/** @import { Cursor, Stream } from "../types.js" */
import { tenantPath, unless } from "../api.js";
import { age, badge, link, muted, pager, state, table } from "../components.js";
import { h } from "../dom.js";
import { counted, duration, number, visible } from "../format.js";

const PAGE_SIZE = 100;

/**
 * @param {Api} api
 * @param {Route} route
 * @param {Stream} stream
 * @param {boolean} existsNow
 * @returns {Promise<Child>}
 */
export async function consumers(api, route, stream, existsNow) {
  const list = async (/** @type {number | null} */ as_of) => {
    /** @type {{ cursors: Cursor[] } | null} */
    const found = await unless(api.get(tenantPath(route.tenant, "streams", stream.name, "cursors"), { as_of }), "unknown_stream");
    return new Map(found?.cursors.map((cursor) => [cursor.cursor, cursor]));
  };
  const shown = await list(route.at);
  const current = route.at === null ? shown : existsNow ? await list(null) : new Map();
  const lag = (/** @type {string} */ name) => shown.get(name)?.lag_records ?? -1;
  const names = [...new Set([...shown.keys(), ...current.keys()])].sort((one, other) => lag(other) - lag(one));
  if (!names.length) return state("There are no consumers", "A consumer or a Kafka group appears here once it has committed an offset.");
  const of = (/** @type {(cursor: Cursor) => Child} */ cell) => (/** @type {string} */ name) => {
    const cursor = shown.get(name);
    return cursor ? cell(cursor) : muted("–");
  };
  const start = route.number("after") ?? 0;
  const rows = table(
    names.slice(start, start + PAGE_SIZE),
    [
      ["Consumer", (name) => h("bdi", {}, visible(name)), "name"],
      route.at !== null && ["Since then", (name) => movement(shown.get(name), current.get(name))],
      [
        "Next offset",
        of(({ offset }) => link(route.with({ tab: null, after: null, from: offset, order: "oldest" }), number(offset))),
        "number",
      ],
      [
        "Lag",
        of(({ lag_records, lag_seconds }) =>
          lag_records ? [counted(lag_records, "record"), muted(` · ${duration(lag_seconds)}`)] : badge("ok", "Caught up"),
        ),
        "number",
      ],
      ["Last commit", of(({ committed }) => age(committed)), "number.optional"],
    ],
    { key: (name) => name },
  );
  return [rows, pager(route, names.length > start + PAGE_SIZE ? start + PAGE_SIZE : null)];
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
