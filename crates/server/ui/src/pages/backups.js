/** @import { Page, Route } from "../route.js" */
/** @import { Branch, RestorePoint } from "../types.js" */
import { ApiError, orError } from "../api.js";
import { age, badge, card, command, failure, heading, link, muted, pager, state, table } from "../components.js";
import { h } from "../dom.js";
import { dateTime, sentence, visible } from "../format.js";
import { SlowRequest, backupState } from "./backup_state.js";

const PAGE_SIZE = 50;

/** @type {SlowRequest<Branch[]>} */
const branchRequest = new SlowRequest("admin/archive/branches");

/** @type {Page} */
export async function backups(api, route) {
  const pointRequest = /** @type {Promise<{ restore_points: RestorePoint[] }>} */ (api.get("v1/restore-points"));
  const [backup, branches, points] = await Promise.all([backupState(route), branchRequest.poll(), orError(pointRequest)]);
  if (points instanceof ApiError && points.code === "unauthenticated") throw points;
  const hasArchive = !(branches instanceof ApiError && branches.code === "invalid_argument");
  const body = [
    heading("Backups"),
    backup.card,
    hasArchive &&
      card("Branches", branches instanceof ApiError ? failure(branches) : branches ? tree(branches) : state("Waiting for the archive…")),
    card("Restore points", points instanceof ApiError ? failure(points) : restorePoints(route, points.restore_points)),
  ];
  return { body, refreshMs: 5000 };
}

/** @param {Branch[]} branches */
function tree(branches) {
  const names = new Set(branches.map(({ name }) => name));
  const children = Map.groupBy(
    branches.toSorted((one, other) => (one.created ?? 0) - (other.created ?? 0)),
    ({ parent }) => (parent && names.has(parent) ? parent : null),
  );
  /**
   * @param {string | null} parent
   * @returns {Node | false}
   */
  const below = (parent) =>
    children.has(parent) &&
    h(
      "ul.tree",
      {},
      children.get(parent)?.map((branch) => h("li", {}, describeBranch(branch), below(branch.name))),
    );
  return [
    below(null),
    h(
      "p.footnote",
      {},
      "A restore of the whole cluster, with ",
      h("code", {}, "duramen-restore branch"),
      ", starts a new branch and overwrites nothing.",
    ),
  ];
}

/** @param {Branch} branch */
function describeBranch({ name, current, parent, forked, created, creator, deleted, error }) {
  const origin = forked ? `Continues ${parent} as of ${dateTime(forked)}. ` : "";
  return h(
    current ? "div.branch.current" : "div.branch",
    {},
    h(
      "div",
      {},
      h("strong", {}, name),
      " ",
      current && badge("ok", "This cluster"),
      deleted !== null && badge("neutral", "Deleted"),
      error && badge("danger", "Unreadable"),
    ),
    muted(created === null ? sentence(error ?? "") : [origin, "Created ", age(created), creator && ` by ${visible(creator)}`, "."]),
  );
}

/**
 * @param {Route} route
 * @param {RestorePoint[]} points
 */
function restorePoints(route, points) {
  if (!points.length)
    return state(
      "There are no restore points",
      "You can restore to any moment without one. To name a moment before a risky change:",
      command("duramenctl restore-point create before-migration"),
    );
  const start = route.number("after") ?? 0;
  const list = table(points.toSorted((one, other) => other.time - one.time).slice(start, start + PAGE_SIZE), [
    ["Name", ({ name }) => name, "name"],
    ["Time", ({ time }) => [dateTime(time), " · ", muted(age(time))]],
    ["Kept until", ({ kept_until }) => (kept_until ? dateTime(kept_until) : muted("No expiry")), "optional"],
    ["Go to", ({ time }) => link(route.to("streams", { at: time }), "View the streams"), "number"],
  ]);
  return [list, pager(route, points.length > start + PAGE_SIZE ? start + PAGE_SIZE : null)];
}
