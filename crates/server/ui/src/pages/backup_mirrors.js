// The state of the mirrors, which are the backup of their Kafka clusters.

/** @import { Api } from "../api.js" */
/** @import { Mirror } from "../types.js" */
import { ApiError, orError } from "../api.js";
import { age, badge, link } from "../components.js";
import { h } from "../dom.js";
import { SECOND, counted, now } from "../format.js";
import { Route } from "../route.js";
import { loadMirrors } from "./mirrors.js";

/** The alert for a mirror that is behind has the same limit. */
const MAX_SYNC_AGE = 300 * SECOND;
/** Each tenant takes a request in every refresh. */
const MAX_TENANTS = 20;

/** @typedef {Mirror & { tenant: string }} TenantMirror */

/**
 * The mirrors of the default tenant, and of the first other tenants that the token can see.
 * @param {Api} api
 * @returns {Promise<TenantMirror[]>}
 */
export async function loadAllMirrors(api) {
  const list = await orError(/** @type {Promise<{ tenants: { name: string }[] }>} */ (api.get("v1/tenants")));
  const others = list instanceof ApiError ? [] : list.tenants.map(({ name }) => name).filter((name) => name !== "duramen");
  const tenants = [...new Set([Route.defaultTenant, ...others])].slice(0, MAX_TENANTS);
  const load = async (/** @type {string} */ tenant) =>
    (await loadMirrors(api, { tenant, at: null })).map((mirror) => ({ ...mirror, tenant }));
  return (await Promise.all(tenants.map(load))).flat().filter(({ state }) => state !== "promoted");
}

/**
 * What is wrong with a mirror, with the most urgent problem first.
 * @param {Mirror} mirror
 */
function problemsOf({ state, sync_point, pending, behind, skipped }) {
  const problems = [];
  if (state !== "running") problems.push(`is ${state}`);
  else if (sync_point === null) problems.push("has no sync point yet");
  else if (now() - sync_point > MAX_SYNC_AGE) problems.push("is behind");
  if (pending.length) problems.push(`has ${counted(pending.length, "pending change")}`);
  const stalled = behind.filter((topic) => topic.state === "stalled");
  if (stalled.length) problems.push(`has ${counted(stalled.length, "stalled topic")}`);
  if (Object.keys(skipped).length) problems.push("skips topics or groups");
  return problems;
}

/**
 * The text of the backup's tile, if a mirror needs attention.
 * @param {Mirror[]} mirrors
 * @returns {{ tone: "warning", title: string, summary: string } | null}
 */
export function mirrorWarning(mirrors) {
  const mirror = mirrors.find((mirror) => problemsOf(mirror).length > 0);
  return mirror ? { tone: "warning", title: "Check the mirror", summary: `${mirror.name} ${problemsOf(mirror)[0]}` } : null;
}

/**
 * @param {Route} route
 * @param {TenantMirror[]} mirrors
 */
export function describeMirrors(route, mirrors) {
  return mirrors.map((mirror) => {
    const { name, tenant, sync_point, recovery_point } = mirror;
    const problems = problemsOf(mirror);
    return h(
      "div",
      {},
      problems.length ? badge("warning", "Needs attention") : badge("ok", "In sync"),
      `${name} ${problems.join(", and ") || "is running"}.`,
      sync_point !== null && [" Last sync point: ", age(sync_point), "."],
      sync_point !== null && (recovery_point === null ? " None is archived yet." : [" Recovery point: ", age(recovery_point), "."]),
      h("p", {}, link(route.to("streams", { tenant, at: null }), `Show the mirrors of tenant ${tenant}`)),
    );
  });
}
