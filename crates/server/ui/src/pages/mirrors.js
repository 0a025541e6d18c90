// The mirrors of Kafka clusters, as parts of the pages for streams and backups.

/** @import { Api } from "../api.js" */
/** @import { Route } from "../route.js" */
/** @import { Mirror } from "../types.js" */
import { ApiError, orError, tenantPath } from "../api.js";
import { age, badge, card, command, link, notice, table } from "../components.js";
import { h } from "../dom.js";
import { counted, dateTime, exactTime, sentence, shellWords, visible } from "../format.js";

const SHOWN_CHANGES = 20;
const SAFE_OFFSETS = "Restores take all group offsets from before it fell behind.";

/**
 * The mirrors at the route's time. A token that covers only some streams sees none.
 * @param {Api} api
 * @param {Pick<Route, "tenant" | "at">} route
 */
export async function loadMirrors(api, { tenant, at }) {
  const load = async (/** @type {Route["at"]} */ time) => {
    /** @type {{ mirrors: Mirror[] } | ApiError} */
    const list = await orError(api.get(tenantPath(tenant, "mirrors"), { as_of: time }));
    return list instanceof ApiError ? [] : list.mirrors;
  };
  // Reading the past is expensive. Mirrors are never removed, so a tenant that has none now never had one.
  const current = await load(null);
  const mirrors = at !== null && current.length ? await load(at) : current;
  return mirrors.filter(({ state, topics }) => state !== "promoted" || topics.length);
}

/**
 * @param {Mirror[]} mirrors
 * @param {string} name
 */
export function mirrorOf(mirrors, name) {
  return mirrors.find(({ topics }) => topics.includes(name));
}

/** @param {Mirror} mirror */
function syncPoint({ sync_point }) {
  return sync_point === null ? "none" : [dateTime(sync_point), " · ", age(sync_point)];
}

/**
 * @param {Route} route
 * @param {Mirror[]} mirrors
 */
export function mirrorsCard(route, mirrors) {
  const problems = (/** @type {Mirror} */ { pending, behind, skipped, waiting_for, lost_offsets }) => {
    const topicLink = (/** @type {string} */ name) => link(route.to("stream", { name }), name);
    const lines = [
      ...pending.map(({ topic, kind }) => [topicLink(topic), " ", badge("danger", kind)]),
      ...behind.map(({ topic, state, since }) => [topicLink(topic), " ", badge("warning", state), " since ", dateTime(since)]),
      ...Object.entries(skipped).map(([what, reason]) => visible(`Skipped ${what}: ${reason}`)),
    ];
    return [
      waiting_for && h("div", {}, visible(sentence(waiting_for))),
      lost_offsets > 0 && h("div", {}, `Never copied: ${counted(lost_offsets, "offset")}`),
      lines.slice(0, SHOWN_CHANGES).map((line) => h("div", {}, line)),
      lines.length > SHOWN_CHANGES && `and ${lines.length - SHOWN_CHANGES} more`,
    ];
  };
  const rows = table(mirrors, [
    ["Mirror", ({ name }) => name, "name"],
    ["State", ({ state }) => badge(state === "running" ? "neutral" : "warning", state)],
    ["Sync point", syncPoint, "wrap"],
    ["ACLs", ({ acls, acl_error }) => (acl_error ? visible(`Not updated: ${acl_error}`) : String(acls ?? "")), "wrap"],
    ["Pending changes and delays", problems, "wrap"],
  ]);
  return mirrors.length > 0 && card("Mirrors of Kafka", rows);
}

/**
 * @param {Mirror} mirror
 * @param {string} name
 */
export function mirrorNotices(mirror, name) {
  const accept = () => h("code", {}, `duramenctl mirror accept ${mirror.name} ${name}`);
  return [
    notice("info", `This topic belongs to the mirror ${mirror.name}, and is read-only.`, "Sync point: ", syncPoint(mirror)),
    ...mirror.behind
      .filter(({ topic }) => topic === name)
      .map(({ state, reason }) => notice("warning", `This topic is ${state}.`, visible(sentence(reason)), " ", SAFE_OFFSETS)),
    ...mirror.pending
      .filter(({ topic }) => topic === name)
      .map(({ kind, detail }) => notice("warning", `Pending change: ${kind}`, visible(sentence(detail)), " To apply it, run ", accept())),
  ];
}

/**
 * @param {Mirror} mirror
 * @param {string} tenant
 * @param {string} name
 * @param {number} time
 */
export function restoreIntoKafka(mirror, tenant, name, time) {
  const options = [`--tenant=${tenant}`, "--as-of", exactTime(time), "--dry-run"];
  const words = name.startsWith("-") ? [...options, "--", "FILE", name] : ["FILE", name, ...options];
  return card(
    "Restore into Kafka",
    h("p.footnote", {}, `This topic is the copy of a Kafka topic. FILE is the configuration of the mirror ${mirror.name}.`),
    command(`duramenctl mirror restore ${shellWords(words)}`),
  );
}
