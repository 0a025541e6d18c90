// Describes what a restore would do, and warns about what it would leave out.

/** @import { Api } from "../api.js" */
/** @import { Route } from "../route.js" */
/** @import { CursorChange, EventList, RestoreMode, RestorePlan, Topic } from "../types.js" */
import { tenantPath } from "../api.js";
import { badge, facts, link, muted, notice } from "../components.js";
import { h } from "../dom.js";
import { ago, counted, exactTime, number, sentence, size, visible } from "../format.js";
import { describe, setting, totals } from "../topics.js";

const SHOWN_CURSORS = 20;

/**
 * @param {Route} route
 * @param {RestorePlan} plan
 * @param {Topic} past
 * @param {Topic | null} current
 */
export function describePlan(route, plan, past, current) {
  const { restore, rescued, partition_cursors, kept_records, partitioner, warnings } = plan;
  const [trimmed, untrimmed] = [trimmedIn(current, past), trimmedIn(past, current)];
  const { first_readable: first, tail, partitions, discarded_records: discarded, config } = restore;
  const where = partitions > 1 ? ` in ${partitions} partitions` : tail > first ? ` (offsets ${number(first)} to ${number(tail - 1)})` : "";
  const cursors = [...new Set(partition_cursors.map(({ cursor }) => cursor))].sort();
  const changes = cursors.slice(0, SHOWN_CURSORS).map((name) => {
    const own = partition_cursors.filter(({ cursor }) => cursor === name);
    const change = restore.revert ? describeMovePastGap(own, partitions) : describeCursor(own, partitions);
    return h("div", {}, h("bdi.mono", {}, visible(name)), ` ${change}`);
  });
  const settings = Object.keys(config)
    .filter((name) => config[name] !== null)
    .map((name) => `${name} = ${setting(config, name)}`);
  const copied = plan.instant ? kept_records > 0 && "new records" : "records";
  const blocked = copied ? `until the ${copied} are copied` : "only for a moment, because no records are copied";
  return facts([
    ["Stream", h("code", {}, `${route.tenant}/${restore.stream}`)],
    ["As of", [exactTime(restore.as_of), muted(` · ${ago(restore.as_of)}`)]],
    ["Restores", `${counted(tail - first - plan.reverted_offsets, "record")}${where}, about ${size(restore.bytes)}`],
    ["Keeps", kept_records > 0 && `${counted(kept_records, "new record")}, included above`],
    ["Partitioner", partitions > 1 && partitioner],
    ["Untrims", restore.mode === "untrim" && untrimmed > 0 && `${counted(untrimmed, "offset")} of that time`],
    [
      "Trims",
      restore.mode === "replace" &&
        trimmed > 0 && [badge("danger", counted(trimmed, "offset")), "at the start, as the stream was trimmed at that time."],
    ],
    [
      "Discards",
      restore.mode === "replace"
        ? [
            badge(discarded ? "danger" : "neutral", counted(discarded, "record")),
            "and any that arrive before the restore starts. They stay readable in the past, within the recovery window.",
          ]
        : "Nothing",
    ],
    [
      "Consumers",
      cursors.length
        ? [changes, cursors.length > SHOWN_CURSORS && `and ${number(cursors.length - SHOWN_CURSORS)} more`]
        : "No offset changes",
    ],
    ["Settings", settings.join(", ") || "The cluster's defaults"],
    ["Also restores", rescued?.stream],
    ["Also rolls back", plan.linked_topics.join(", ")],
    ["Resets the groups", plan.linked_groups.length > 0 && plan.linked_groups.map((name) => h("div", {}, h("bdi", {}, visible(name))))],
    ["Meanwhile", `Appends to ${restore.stream} are rejected ${blocked}.`],
    ["Warnings", warnings.length > 0 && warnings.map((warning) => h("p", {}, badge("warning", "Warning"), sentence(warning)))],
  ]);
}

/**
 * A revert moves a cursor only from the gap to its end, so the distance is no number of skipped records.
 * @param {CursorChange[]} changes
 * @param {number} partitions
 */
function describeMovePastGap(changes, partitions) {
  if (changes.length === 1) return `${describeCursor(changes, partitions)}, past the gap`;
  return `moves past the gap in ${counted(changes.length, "partition")}, and misses no kept record`;
}

/**
 * Sums up the changes to one cursor in all partitions.
 * @param {CursorChange[]} changes
 * @param {number} partitions
 */
function describeCursor(changes, partitions) {
  const [first] = changes;
  if (first && changes.length === 1) {
    const { partition, before, after } = first;
    const where = partitions > 1 || partition > 0 ? ` in partition ${partition}` : "";
    if (after === null) return `is deleted${where}`;
    return before === null ? `continues at ${number(after)}${where}` : `moves from ${number(before)} to ${number(after)}${where}`;
  }
  /** @type {Map<string, [partitions: number, offsets: number]>} */
  const effects = new Map();
  for (const { before, after } of changes) {
    const effect = after === null ? "is deleted" : before === null ? "is restored" : after < before ? "moves back" : "moves forward";
    const [count, offsets] = effects.get(effect) ?? [0, 0];
    effects.set(effect, [count + 1, offsets + (before === null || after === null ? 0 : Math.abs(after - before))]);
  }
  return [...effects]
    .map(([effect, [count, offsets]]) => `${effect}${offsets ? ` by ${counted(offsets, "offset")}` : ""} in ${counted(count, "partition")}`)
    .join(", and ");
}

/**
 * Counts the records of `topic` that are below the trim points of `other`.
 * @param {Topic | null} topic
 * @param {Topic | null} other
 */
function trimmedIn(topic, other) {
  const starts = new Map(other?.streams.map(({ name, first_readable }) => [name, first_readable]));
  return (topic?.streams ?? []).reduce(
    (sum, { name, first_readable, tail }) => sum + Math.max(0, Math.min(tail, starts.get(name) ?? 0) - first_readable),
    0,
  );
}

/**
 * Offers the right time if the slider was dragged further back than the last append.
 * @param {Api} api
 * @param {Route} route
 * @param {Topic} shown
 */
export async function omittedRecords(api, route, shown) {
  /** @type {EventList} */
  const { events } = await api.get(tenantPath(route.tenant, "streams", route.name, "history"), { limit: 10 });
  const deletion = events.find(({ kind }) => kind === "deleted");
  const last = deletion && (await describe(api, route.tenant, route.name, deletion.just_before));
  if (!last) return notice("warning", "Records that were appended after this time are not restored.");
  const isSame = last.streams[0].id === shown.streams[0].id;
  const omitted = isSame ? totals(last.streams).tail - totals(shown.streams).tail : totals(last.streams).records;
  const why = isSame
    ? "They were appended between this time and the deletion. "
    : "The stream was recreated or restored before its last deletion. ";
  return (
    omitted > 0 &&
    notice(
      "warning",
      `This plan leaves out ${isSame ? "" : "up to "}${counted(omitted, "record")}.`,
      why,
      link(route.atTime(deletion.just_before), "Restore to just before the deletion"),
    )
  );
}

/**
 * Points out the trims that an untrim to this time leaves in place.
 * @param {Topic} past
 * @param {RestoreMode | undefined} mode
 */
export function trimNotice(past, mode) {
  const { first } = totals(past.streams);
  return (
    mode === "untrim" &&
    first > 0 &&
    notice("warning", `Earlier trims had removed ${counted(first, "record")}.`, "To undo those too, choose an earlier time.")
  );
}
