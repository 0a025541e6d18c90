// The lists of streams and of deleted streams.

/** @import { Api } from "../api.js" */
/** @import { Child } from "../dom.js" */
/** @import { Page, Route } from "../route.js" */
/** @import { EventList, Stream, StreamList } from "../types.js" */
import { tenantPath } from "../api.js";
import { age, badge, card, command, heading, link, muted, pager, state, table, tabs } from "../components.js";
import { control, h } from "../dom.js";
import { dateTime, number, size } from "../format.js";
import { describe, differences, partitionOf, totals } from "../topics.js";
import { loadMirrors, mirrorOf, mirrorsCard } from "./mirrors.js";

const PAGE_SIZE = 100;

/** @typedef {{ name: string, shown: Stream[], current: Stream[] }} Row */

/** @type {Page} */
export async function streams(api, route) {
  const { rows, next } = await loadRows(api, route);
  const mirrors = await loadMirrors(api, route);
  const isPast = route.at !== null;
  const total =
    (/** @type {(sums: ReturnType<typeof totals>) => Child} */ cell) =>
    (/** @type {Row} */ { shown }) =>
      shown.length ? cell(totals(shown)) : muted("–");
  const list = table(
    rows,
    [
      [
        "Name",
        ({ name }) => [link(route.to("stream", { name }), name), mirrorOf(mirrors, name) && [" ", badge("info", "Mirrored")]],
        "name",
      ],
      isPast && ["Since then", ({ shown, current }) => differences(shown, current)],
      ["Offsets", total(({ records }) => number(records)), "number"],
      ["Bytes appended", total(({ bytes }) => size(bytes)), "number.optional"],
      ["Partitions", ({ shown }) => (shown.length ? number(shown.length) : muted("–")), "number.optional"],
      [
        "Consumers",
        (row) => total(({ consumers }) => `${row.shown.filter(({ cursors }) => cursors).length > 1 ? "≥ " : ""}${number(consumers)}`)(row),
        "number.optional",
      ],
      ["Last append", total(({ tail, lastAppend }) => (tail ? age(lastAppend) : muted("never"))), "number.optional"],
    ],
    { key: ({ name }) => name },
  );
  return { body: frame(route, rows.length ? list : noStreams(route), next, mirrorsCard(route, mirrors)), refreshMs: 5000 };
}

/** @param {Route} route */
function noStreams(route) {
  if (route.query.after) return state("There are no further streams on this page");
  if (route.query.prefix)
    return state(
      `No stream starts with “${route.query.prefix}”`,
      "The search is case-sensitive.",
      link(route.to("deleted", { prefix: route.query.prefix, at: null }), "Search the deleted streams"),
    );
  return state(
    "This tenant has no streams",
    "The first append creates one:",
    command(`echo hello | duramenctl append greetings --tenant ${route.tenant}`),
  );
}

/**
 * Lists one range of names at the route's time and now, with a row for each topic.
 * @param {Api} api
 * @param {Route} route
 */
async function loadRows(api, { tenant, at, query: { prefix, after } }) {
  const list = (/** @type {number | null} */ as_of) =>
    /** @type {Promise<StreamList>} */ (api.get(tenantPath(tenant, "streams"), { prefix, page: after, limit: PAGE_SIZE, as_of }));
  const current = await list(null);
  const shown = at === null ? current : await list(at);
  // Beyond the end of the shorter list, a name that it lacks would wrongly look deleted or new.
  const [last] = [shown, current].flatMap(({ next_page, streams }) => (next_page ? streams.slice(-1).map(({ name }) => name) : [])).sort();
  const names = [...new Set([...shown.streams, ...current.streams].map(({ name }) => name))].sort();
  /** @type {Row[]} */
  const rows = [];
  for (const name of names.filter((name) => partitionOf(name)[1] === 0 && (!last || name <= last))) {
    // The partitions `name~N` sort after all other names that start with `name`, so they may be on a later page.
    const partitions = async (/** @type {StreamList} */ page, /** @type {number | null} */ time) =>
      last?.startsWith(name)
        ? ((await describe(api, tenant, name, time))?.streams ?? [])
        : page.streams.filter((stream) => partitionOf(stream.name)[0] === name);
    const now = await partitions(current, null);
    rows.push({ name, current: now, shown: at === null ? now : await partitions(shown, at) });
  }
  // Of a topic's 1,024 possible partitions, number 999 sorts last.
  return { rows, next: last?.replace(/~\d+$/, "~999") ?? null };
}

/** @type {Page} */
export async function deletedStreams(api, route) {
  /** @type {EventList} */
  const { events, next_page, complete_since } = await api.get(tenantPath(route.tenant, "deleted-streams"), {
    prefix: route.query.prefix,
    page: route.query.after,
    limit: PAGE_SIZE,
  });
  const list = table(events, [
    ["Name", ({ stream, just_before }) => link(route.to("stream", { name: stream, at: just_before }), stream), "name"],
    ["Deleted", ({ time }) => [dateTime(time), " · ", muted(age(time))]],
    ["Offsets", ({ tail, first_readable }) => number(tail - first_readable), "number"],
  ]);
  const none = state(
    "No deleted stream was found",
    complete_since ? `The search covers the deletions since ${dateTime(complete_since)} that were not undone.` : "",
  );
  return { body: frame(route, events.length ? list : none, next_page) };
}

/**
 * @param {Route} route
 * @param {Child} list
 * @param {string | null} next
 * @param {ReturnType<typeof mirrorsCard>} [above]
 */
function frame(route, list, next, above) {
  const { prefix } = route.query;
  const search = h("input.search", {
    type: "search",
    "aria-label": "Search by the start of the name",
    placeholder: "Name starts with…",
    value: prefix,
    spellcheck: "false",
    maxlength: 249,
    oninput: (event) => route.with({ prefix: control(event).value.trim(), after: null }).go("adjust"),
  });
  const kinds = tabs(
    "Kind of streams",
    [
      ["All", route.to("streams", { prefix }), route.page === "streams"],
      ["Deleted", route.to("deleted", { prefix, at: null }), route.page === "deleted"],
    ],
    "segments",
  );
  return [heading("Streams and topics", search, kinds), above, card("", list, pager(route, next))];
}
