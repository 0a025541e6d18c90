// The list of Kafka consumer groups.

/** @import { Page, Route } from "../route.js" */
/** @import { Group, GroupList } from "../types.js" */
import { tenantPath } from "../api.js";
import { badge, card, heading, link, linkButton, muted, notice, pager, state, table, textForm } from "../components.js";
import { h } from "../dom.js";
import { counted, exactTime, number, visible } from "../format.js";

const SHOWN_TOPICS = 5;

/** @type {Page} */
export async function groups(api, route) {
  const { topic, after } = route.query;
  const since = topic ? route.number("since") : null;
  /** @type {GroupList} */
  const list = await api.get(tenantPath(route.tenant, "groups"), { topic, since, page: after, limit: since && 1000 });
  list.groups.sort((one, other) => (other.consumed_records ?? 0) - (one.consumed_records ?? 0));
  const rows = table(
    list.groups,
    [
      ["Group", ({ name }) => link(route.to("group", { name, since }), h("bdi", {}, visible(name))), "name"],
      since !== null && ["Consumed since then", consumed],
      ["State", stateBadge],
      ["Members", ({ member_count }) => number(member_count), "number.optional"],
      !topic && ["Topics", (group) => topicLinks(route, group), "wrap.optional"],
      [topic ? "Lag in this topic" : "Total lag", (group) => [...lagWarnings(group), " ", totalLag(group)], "number.wrap"],
    ],
    { key: ({ name }) => name },
  );
  const cursors = topic && link(route.to("stream", { name: topic, tab: "consumers" }), "the topic's cursors");
  const body = [
    heading(
      topic ? ["Consumer groups of ", link(route.to("stream", { name: topic }), topic)] : "Consumer groups",
      topic
        ? linkButton(route.to("groups"), "All groups")
        : textForm({ "aria-label": "Topic", placeholder: "Name of a topic" }, "Filter", (topic) => route.to("groups", { topic }).go()),
      linkButton(route.to("transactions"), "Open transactions"),
    ),
    since !== null &&
      notice(
        "info",
        `Records appended since ${exactTime(since)}.`,
        "The counts come from committed offsets. A running member may have read more.",
      ),
    card(
      "",
      list.groups.length
        ? rows
        : state("There are no consumer groups", "A group appears once a Kafka consumer joins it or commits an offset."),
      pager(route, list.next_page),
      cursors && h("div.footnote", {}, "For native consumers, see ", cursors, "."),
    ),
  ];
  return { body, refreshMs: 5000 };
}

/** @param {Group} group */
function consumed({ consumed_records }) {
  return consumed_records ? badge("danger", counted(consumed_records, "record")) : muted(consumed_records === null ? "Unknown" : "None");
}

/** @param {Group} group */
export function stateBadge({ state }) {
  return state === "Stable" ? badge("ok", state) : state === "Empty" ? badge("neutral", state) : badge("warning", "Rebalancing");
}

/** @param {Group} group */
export function totalLag({ lag_records }) {
  return lag_records === null ? "–" : number(lag_records);
}

/**
 * The records that the lag leaves out.
 * @param {Group} group
 */
export function lagWarnings({ uncommitted_partitions, trimmed_records }) {
  return [
    uncommitted_partitions > 0 && badge("warning", `No offset in ${counted(uncommitted_partitions, "partition")}`),
    trimmed_records > 0 && badge("danger", `${counted(trimmed_records, "unread record")} trimmed`),
  ];
}

/**
 * @param {Route} route
 * @param {Group} group
 */
function topicLinks(route, { topics }) {
  const links = topics.slice(0, SHOWN_TOPICS).map((name, index) => [index > 0 && ", ", link(route.to("stream", { name }), name)]);
  return [...links, topics.length > SHOWN_TOPICS && muted(` and ${number(topics.length - SHOWN_TOPICS)} more`)];
}
