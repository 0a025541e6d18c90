// Plans a reset of a group's offsets, and runs it once the user has confirmed it.

/** @import { Page, Route } from "../route.js" */
/** @import { GroupReset } from "../types.js" */
import { Api, ApiError, orError, tenantPath } from "../api.js";
import { card, command, failure, heading, link, muted, notice, select, state, table, textForm, toolbar } from "../components.js";
import { byId, control, h, render } from "../dom.js";
import { counted, exactTime, number, parseTime, sentence, shellWords, visible } from "../format.js";
import { describeGroup, paged } from "./group.js";

/** @type {[to: string, title: string, effect: string, flag: string][]} */
const TARGETS = [
  ["as_of", "Earlier offsets", "Where the group was at a time.", "--as-of"],
  ["time", "Log time", "The records appended from a time on.", "--to-time"],
  ["timestamp", "Timestamp", "By the producers' timestamps.", "--to-timestamp"],
  ["start", "Start", "Reads everything again.", "--to-start"],
  ["end", "End", "Skips all unread records.", "--to-end"],
];

/** @type {Page} */
export async function groupReset(api, route) {
  const { name, tenant } = route;
  const { topic, to = "as_of" } = route.query;
  const flag = TARGETS.find(([value]) => value === to)?.[3];
  const needsTime = !["start", "end"].includes(to);
  const time = needsTime ? route.number("time") : null;
  const choices = TARGETS.map(([value, title, effect]) =>
    link(route.with({ to: value, after: null }), [h("strong", {}, title), muted(effect)], { "aria-current": value === to && "true" }),
  );
  const intro = [
    heading(["Reset ", link(route.to("group", { name }), h("bdi", {}, visible(name))), tenant !== "default" && muted(` in ${tenant}`)]),
    h("nav.choices", { "aria-label": "New position" }, choices),
  ];
  const controls = options(route, needsTime, (await describeGroup(api, route))?.group.topics ?? []);
  if (!flag || (needsTime && time === null)) return { body: [...intro, card("", controls, state("Enter a time to see the plan"))] };
  /** @type {(through: Api, dry_run: boolean) => Promise<GroupReset | ApiError>} */
  const send = (through, dry_run) =>
    orError(through.send("POST", tenantPath(tenant, "group", "reset"), { name }, { to, time, topics: topic ? [topic] : null, dry_run }));
  const plan = await send(api, true);
  if (plan instanceof ApiError) {
    const isTemporary = ["unreachable", "unavailable", "rate_limited"].includes(plan.code);
    return { body: [...intro, card("", controls, failure(plan))], refreshMs: isTemporary ? 3000 : undefined };
  }
  const words = [
    `--tenant=${tenant}`,
    time === null ? flag : `${flag}=${exactTime(time)}`,
    ...(topic ? [`--topic=${topic}`] : []),
    "--",
    name,
  ];
  const members = link(route.to("group", { name }), `Stop its ${counted(plan.member_count, "member")} first.`);
  const body = [
    ...intro,
    plan.member_count > 0 && notice("danger", "The group is active.", members),
    plan.warnings.length > 0 && notice("warning", "Check this first.", plan.warnings.map(sentence).join(" ")),
    h(
      "div",
      { "data-key": "plan" },
      card(
        "",
        controls,
        confirmation(route, plan, (isDryRun) => send(new Api(), isDryRun)),
        changes(route, plan),
      ),
    ),
    card("Equivalent command", command(`duramenctl group reset ${shellWords(words.map(visible))}`)),
  ];
  return { body, refreshMs: plan.member_count ? 3000 : undefined };
}

/**
 * @param {Route} route
 * @param {boolean} needsTime
 * @param {string[]} topics
 */
function options(route, needsTime, topics) {
  const { topic = "" } = route.query;
  const time = route.number("time");
  const enter = (/** @type {string} */ text) =>
    parseTime(text)
      ? route.with({ time: parseTime(text), after: null }).go()
      : "Enter a time such as -15m or 2026-11-21 14:29:59, which is in UTC.";
  return h(
    "div.toolbar",
    // The plan of the previous time must not be confirmed.
    { oninput: () => void document.getElementById("start")?.toggleAttribute("disabled", true) },
    needsTime &&
      textForm({ "aria-label": "Time", placeholder: "-15m, or a time in UTC", value: time && exactTime(time), size: 28 }, "Plan", enter),
    select(
      "Topic",
      [...new Set(["", ...topics, topic])].map((name) => [name, name || "All topics"]),
      topic,
      (topic) => route.with({ topic, after: null }).go(),
    ),
  );
}

/**
 * @param {Route} route
 * @param {GroupReset} plan
 * @param {(isDryRun: boolean) => Promise<GroupReset | ApiError>} send
 */
function confirmation(route, { replayed_records, skipped_records, member_count }, send) {
  // The plan is checked only once, because a running producer would change it every time.
  let needsCheck = true;
  const onclick = async (/** @type {Event} */ event) => {
    const [button, outcome] = [control(event), byId("outcome")];
    button.disabled = true;
    const latest = needsCheck ? await send(true) : null;
    if (button.onclick !== onclick || !button.isConnected) return undefined;
    if (latest && !(latest instanceof ApiError) && latest.skipped_records > skipped_records) {
      button.disabled = needsCheck = false;
      return render(
        outcome,
        notice(
          "warning",
          "The plan has changed.",
          `Confirm again to skip ${counted(latest.skipped_records, "record")}, and any further ones.`,
        ),
      );
    }
    const result = latest instanceof ApiError ? latest : await send(false);
    if (!(result instanceof ApiError))
      return route
        .to("group", { name: route.name, skipped: result.skipped_records, undo: result.undo_as_of, topic: route.query.topic })
        .go();
    button.disabled = false;
    const title = result.mayHaveHadEffect ? "Some offsets may have moved. Reset them again." : "The offsets were not reset.";
    return render(outcome, notice("danger", title, sentence(result.message)));
  };
  return toolbar(
    h("strong", {}, `The group will read ${counted(replayed_records, "record")} again and skip ${number(skipped_records)}.`),
    h(
      skipped_records ? "button.destructive.end" : "button.primary.end",
      { id: "start", onclick, disabled: member_count > 0 },
      "Reset the offsets",
    ),
    h("div.outcome", { id: "outcome", role: "status" }),
  );
}

/**
 * @param {Route} route
 * @param {GroupReset} plan
 */
function changes(route, { partitions }) {
  const changed = partitions.filter(({ before, after }) => before !== after);
  const [rows, buttons] = paged(route, changed);
  const list = table(rows, [
    ["Topic", ({ topic }) => topic, "name"],
    ["Partition", ({ partition }) => String(partition), "number"],
    ["Old offset", ({ before }) => (before === null ? muted("None") : number(before)), "number"],
    ["New offset", ({ after }) => number(after), "number"],
  ]);
  const unchanged = partitions.length - changed.length;
  return [
    changed.length > 0 && list,
    buttons,
    unchanged > 0 && h("div.footnote", {}, `The offset stays the same in ${counted(unchanged, "partition")}.`),
  ];
}
