// One consumer group, with its members and offsets.

/** @import { Page, Route } from "../route.js" */
/** @import { GroupDescription, GroupMember } from "../types.js" */
import { Api, ApiError, orError, tenantPath, unless } from "../api.js";
import { age, card, heading, link, linkButton, muted, notice, pager, stat, state, table, tabs } from "../components.js";
import { h } from "../dom.js";
import { counted, number, sentence, visible } from "../format.js";
import { lagWarnings, stateBadge, totalLag } from "./groups.js";

const PAGE_SIZE = 100;

/**
 * @param {Api} api
 * @param {Route} route
 * @returns {Promise<GroupDescription | null>}
 */
export function describeGroup(api, { tenant, name }) {
  return unless(api.get(tenantPath(tenant, "group"), { name }), "unknown_cursor");
}

/**
 * The rows of the page that the route selects, and the buttons for other pages.
 * @template T
 * @param {Route} route
 * @param {T[]} rows
 * @returns {[T[], Node | null]}
 */
export function paged(route, rows) {
  const start = route.number("after") ?? 0;
  return [rows.slice(start, start + PAGE_SIZE), pager(route, rows.length > start + PAGE_SIZE ? start + PAGE_SIZE : null)];
}

/** @type {Page} */
export async function group(api, route) {
  const { name } = route;
  const found = await describeGroup(api, route);
  const title = [link(route.to("groups"), "Groups"), muted(" / "), h("bdi", {}, visible(name))];
  const undo = route.to("reset", { name, to: "as_of", time: route.number("undo"), topic: route.query.topic });
  if (!found) {
    const text = route.query.undo ? "The group was deleted" : "This group does not exist";
    return { body: [heading(title), card("", state(text, linkButton(undo, "Bring its offsets back…")))], refreshMs: 5000 };
  }
  const { group, assignor } = found;
  const since = route.number("since");
  const showsMembers = route.query.tab ? route.query.tab === "members" : group.member_count > 0;
  const sections = tabs("Group", [
    ["Members", route.with({ tab: "members", after: null }), showsMembers],
    ["Offsets", route.with({ tab: "offsets", after: null }), !showsMembers],
  ]);
  const body = [
    heading(
      title,
      h("button", { onclick: () => remove(route), disabled: group.member_count > 0 }, "Delete"),
      linkButton(route.to("reset", { name, to: since && "as_of", time: since && since - 1 }), "Reset the offsets…", "primary"),
    ),
    route.query.skipped &&
      notice("ok", "The offsets were reset.", `The group skips ${counted(route.number("skipped") ?? 0, "record")}. `, link(undo, "Undo…")),
    h(
      "div.stats",
      {},
      stat("State", stateBadge(group)),
      stat("Members", number(group.member_count), h("bdi", {}, visible([group.protocol_type, assignor].filter(Boolean).join(" · ")))),
      stat("Total lag", totalLag(group), lagWarnings(group)),
    ),
    card("", h("div.tab-bar", {}, sections), showsMembers ? members(route, found) : offsets(route, found)),
  ];
  return { body, refreshMs: 3000 };
}

/** @param {Route} route */
async function remove(route) {
  const { tenant, name } = route;
  if (!confirm(`Delete the group ${visible(name)} and its offsets?`)) return;
  /** @type {{ undo_as_of: number } | ApiError} */
  const result = await orError(new Api().send("DELETE", tenantPath(tenant, "group"), { name }));
  if (result instanceof ApiError) alert(sentence(result.message));
  else route.to("group", { name, undo: result.undo_as_of }).go();
}

/**
 * @param {Route} route
 * @param {GroupDescription} found
 */
function members(route, found) {
  if (!found.members.length) return state("The group has no members", "A consumer that assigns its own partitions is not a member.");
  const [rows, buttons] = paged(route, found.members);
  const list = table(
    rows,
    [
      ["Client id", ({ client_id }) => h("bdi", {}, visible(client_id)), "name"],
      ["Host", ({ host }) => host],
      ["Assignment", assignment, "wrap"],
      ["Member", ({ id, instance_id }) => muted([h("bdi", {}, visible(instance_id ?? id)), instance_id && " (static)"]), "wrap.optional"],
    ],
    { key: ({ id }) => id },
  );
  return [list, buttons];
}

/** @param {GroupMember} member */
function assignment(member) {
  const lines = Object.entries(member.assignment).map(([topic, numbers]) => {
    const starts = numbers.filter((value, index) => numbers[index - 1] !== value - 1);
    const ends = numbers.filter((value, index) => numbers[index + 1] !== value + 1);
    return h("div", {}, `${topic}: ${starts.map((start, run) => (start === ends[run] ? start : `${start}–${ends[run]}`)).join(", ")}`);
  });
  return lines.length ? lines : muted("None");
}

/**
 * @param {Route} route
 * @param {GroupDescription} found
 */
function offsets(route, found) {
  if (!found.partitions.length) return state("The group has no offsets in any existing topic");
  const clients = new Map(found.members.map(({ id, client_id }) => [id, client_id]));
  const [rows, buttons] = paged(route, found.partitions);
  const list = table(rows, [
    ["Topic", ({ topic }) => link(route.to("stream", { name: topic }), topic), "name"],
    ["Partition", ({ partition }) => String(partition), "number"],
    [
      "Next offset",
      ({ topic, partition, offset }) =>
        offset === null
          ? muted("None")
          : link(route.to("stream", { name: topic, partition, from: offset, order: "oldest" }), number(offset)),
      "number",
    ],
    ["End", ({ tail }) => number(tail), "number.optional"],
    ["Lag", ({ lag_records }) => (lag_records === null ? muted("–") : number(lag_records)), "number"],
    ["Last commit", ({ committed }) => (committed ? age(committed) : muted("–")), "number.optional"],
    clients.size > 0 && ["Client id", ({ member }) => h("bdi", {}, visible(clients.get(member ?? "") ?? "–")), "wrap.optional"],
  ]);
  return [list, buttons];
}
