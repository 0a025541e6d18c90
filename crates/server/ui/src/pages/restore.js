// Plans a stream restore, and starts it once the user has typed the stream's name.

/** @import { Page, Route } from "../route.js" */
/** @import { EventList, RestoreMode, RestorePlan, Topic } from "../types.js" */
import { Api, ApiError, orError, tenantPath } from "../api.js";
import { badge, card, facts, failure, heading, link, linkButton, muted, notice, state, textForm } from "../components.js";
import { byId, control, h, render } from "../dom.js";
import { ago, counted, exactTime, number, sentence, size, visible } from "../format.js";
import { describe, describeBoth, differences, partitionOf, setting, totals } from "../topics.js";
import { equivalentCommand } from "./restore_progress.js";

const SHOWN_CURSORS = 20;

/** @type {Record<RestoreMode, [title: string, effect: string]>} */
const MODES = {
  undelete: ["Undelete", "Brings the stream back with its offsets, consumers and settings."],
  untrim: ["Undo the trim", "Brings the trimmed records back, and keeps the records appended since."],
  replace: ["Roll back", "Returns the stream to that time, and discards the records appended since."],
  copy: ["Copy", "Creates a new stream, and changes nothing else."],
};

/** @type {Page} */
export async function restore(api, route) {
  const { name, at } = route;
  const title = heading(["Restore ", link(route.to("stream", { name }), name), route.tenant !== "default" && muted(` in ${route.tenant}`)]);
  const { shown, current } = await describeBoth(api, route);
  if (at === null || !shown) {
    return {
      body: [
        title,
        card("", state("Choose a time at which the stream existed", linkButton(route.to("stream", { name }), "Open the time slider"))),
      ],
    };
  }
  const modes = possibleModes(shown, current);
  // If the stream has changed since the link was made, a harmless restore must not turn into a rollback.
  const mode = modes.find((mode) => mode === (route.query.mode ?? "undelete"));
  const intro = [
    title,
    h(
      "nav.choices",
      { "aria-label": "Kind of restore" },
      modes.map((choice) =>
        link(route.with({ mode: choice }), [h("strong", {}, MODES[choice][0]), muted(MODES[choice][1])], {
          "aria-current": choice === mode && "true",
        }),
      ),
    ),
    trimNotice(shown, current, mode),
  ];
  if (!mode) {
    const why = route.query.mode && "The stream has changed, so the restore in this link is no longer possible.";
    return {
      body: [
        ...intro,
        card("", state("Choose the kind of restore", why, ["Since then: ", ...differences(shown.streams, current?.streams ?? [])])),
      ],
    };
  }
  const target = mode === "copy" ? (route.query.copy ?? `${name.replaceAll("~", ".")}-copy`) : name;
  const request = { mode, as_of: at, new_name: mode === "copy" ? target : undefined };
  const send = (/** @type {Api} */ through, /** @type {boolean} */ dry_run) =>
    orError(
      /** @type {Promise<RestorePlan>} */ (
        through.send("POST", tenantPath(route.tenant, "streams", name, "restore"), {}, { ...request, dry_run })
      ),
    );
  const plan = await send(api, true);
  const explain = (/** @type {RestorePlan} */ plan) => describePlan(route, plan, shown, current);
  const body = [
    ...intro,
    mode === "undelete" && !(plan instanceof ApiError) && (await omittedRecords(api, route, shown)),
    card(
      "Plan",
      mode === "copy" &&
        h(
          "div.toolbar",
          { oninput: () => void document.getElementById("confirmation")?.toggleAttribute("disabled", true) },
          muted("Name of the copy"),
          textForm({ "aria-label": "Name of the copy", value: target }, "Update the plan", (copy) => route.with({ copy }).go()),
        ),
      plan instanceof ApiError
        ? failure(plan)
        : [
            h("div", { id: "plan", "data-key": "plan" }, explain(plan)),
            confirmation(route, plan, explain, (isDryRun) => send(new Api(), isDryRun)),
          ],
    ),
    equivalentCommand(route.tenant, { mode, as_of: at, source: name, stream: target }),
  ];
  return {
    body,
    refreshMs: plan instanceof ApiError && ["unreachable", "unavailable", "rate_limited"].includes(plan.code) ? 3000 : undefined,
  };
}

/**
 * Offers the right time if the slider was dragged further back than the last append.
 * @param {Api} api
 * @param {Route} route
 * @param {Topic} shown
 */
async function omittedRecords(api, route, shown) {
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
      `This plan leaves out ${counted(omitted, "record")}.`,
      why,
      link(route.atTime(deletion.just_before), "Restore to just before the deletion"),
    )
  );
}

/**
 * @param {Topic} past
 * @param {Topic | null} current
 * @returns {RestoreMode[]}
 */
function possibleModes(past, current) {
  if (partitionOf(past.streams[0].name)[1] > 0) return ["copy"];
  if (!current) return ["undelete", "copy"];
  const wasTrimmed = past.streams[0].id === current.streams[0].id && totals(current.streams).first > totals(past.streams).first;
  return wasTrimmed ? ["untrim", "replace", "copy"] : ["replace", "copy"];
}

/**
 * The mode that undoes what has happened, unless the user has to choose.
 * @param {Topic} past
 * @param {Topic | null} current
 */
export function obviousMode(past, current) {
  const [mode] = possibleModes(past, current);
  if (current && current.streams[0].id !== past.streams[0].id) return null;
  return current && mode === "untrim" && totals(current.streams).tail > totals(past.streams).tail ? null : mode;
}

/**
 * Explains that an untrim can't reach back past another restore.
 * @param {Topic} past
 * @param {Topic | null} current
 * @param {RestoreMode | undefined} mode
 */
function trimNotice(past, current, mode) {
  const { first } = totals(past.streams);
  if (mode === "untrim" && first > 0)
    return notice(
      "warning",
      `Earlier trims had removed ${counted(first, "record")}.`,
      "To undo those too, choose an earlier time now. Afterwards, they can only be copied.",
    );
  const isBlocked = current && current.streams[0].id !== past.streams[0].id && totals(current.streams).first > first;
  return (
    isBlocked &&
    notice(
      "info",
      "The trim can't be undone in place, because the stream was restored or recreated since.",
      "A copy has the trimmed records.",
    )
  );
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
 * @param {Route} route
 * @param {RestorePlan} plan
 * @param {Topic} past
 * @param {Topic | null} current
 */
function describePlan(route, { restore, rescued, cursors, warnings }, past, current) {
  const [trimmed, untrimmed] = [trimmedIn(current, past), trimmedIn(past, current)];
  const { first_readable: first, tail, partitions, discarded_records: discarded, config } = restore;
  const where = partitions > 1 ? ` in ${partitions} partitions` : tail > first ? ` (offsets ${number(first)} to ${number(tail - 1)})` : "";
  const changes = cursors.slice(0, SHOWN_CURSORS).map(({ cursor, before, after }) => {
    const change =
      after === null
        ? "is deleted"
        : before === null || before === after
          ? `continues at ${number(after)}`
          : `moves from ${number(before)} to ${number(after)}`;
    return h("div", {}, h("bdi.mono", {}, visible(cursor)), ` ${change}`);
  });
  const settings = Object.keys(config)
    .filter((name) => config[name] !== null)
    .map((name) => `${name} = ${setting(config, name)}`);
  return facts([
    ["Stream", h("code", {}, `${route.tenant}/${restore.stream}`)],
    ["As of", [exactTime(restore.as_of), muted(` · ${ago(restore.as_of)}`)]],
    ["Restores", `${counted(tail - first, "record")}${where}, about ${size(restore.bytes)}`],
    ["Untrims", restore.mode === "untrim" && untrimmed > 0 && `${counted(untrimmed, "record")} of that time`],
    [
      "Trims",
      restore.mode === "replace" &&
        trimmed > 0 && [badge("danger", counted(trimmed, "record")), "at the start, as the stream was trimmed at that time."],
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
      partitions > 1 ? "Consumers of partition 0" : "Consumers",
      cursors.length
        ? [changes, cursors.length > SHOWN_CURSORS && `and ${number(cursors.length - SHOWN_CURSORS)} more`]
        : "No offset changes",
    ],
    [
      "Other partitions",
      partitions > 1 && restore.mode === "replace" && "Consumers that have read discarded records move back to the new end.",
    ],
    ["Settings", settings.join(", ") || "The cluster's defaults"],
    ["Also restores", rescued?.stream],
    ["Meanwhile", `Appends to ${restore.stream} are rejected until the records are copied.`],
    ["Warnings", warnings.length > 0 && warnings.map((warning) => h("p", {}, badge("warning", "Warning"), sentence(warning)))],
  ]);
}

/**
 * @param {Route} route
 * @param {RestorePlan} plan
 * @param {(plan: RestorePlan) => Node} explain
 * @param {(isDryRun: boolean) => Promise<RestorePlan | ApiError>} send
 */
function confirmation(route, { restore }, explain, send) {
  const progress = (/** @type {number | null} */ id) => route.to("progress", { name: restore.stream, id, at: null });
  // The plan is checked only once, because a running producer would change it every time.
  let needsCheck = restore.mode === "replace";
  const start = async (/** @type {Element} */ form) => {
    if (needsCheck) {
      const latest = await send(true);
      if (!form.isConnected) return { canRetry: false };
      if (latest instanceof ApiError)
        return { canRetry: true, message: notice("danger", "The restore was not started.", sentence(latest.message)) };
      needsCheck = false;
      if (latest.restore.discarded_records !== restore.discarded_records) {
        render(byId("plan"), explain(latest));
        return {
          canRetry: true,
          message: notice("warning", "The plan has changed.", "A producer may still be running. Check the plan, and confirm again."),
        };
      }
    }
    const started = await send(false);
    if (!(started instanceof ApiError)) {
      progress(started.restore.id).go();
      return { canRetry: false };
    }
    // A repeated rollback would discard the records that were appended after the first one.
    const canRetry = !started.mayHaveHadEffect;
    const title = canRetry ? "The restore was not started." : "The restore may have started.";
    return {
      canRetry,
      message: notice(
        "danger",
        title,
        sentence(started.message),
        " ",
        !canRetry && link(progress(null), "Check the stream's latest restore"),
      ),
    };
  };
  const onsubmit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    const [fields, outcome] = [byId("confirmation"), byId("outcome")];
    fields.toggleAttribute("disabled", true);
    render(outcome, muted("Starting the restore…"));
    const { canRetry, message } = await start(fields);
    fields.toggleAttribute("disabled", !canRetry);
    render(outcome, message);
  };
  // Each plan gets a new form, so that a name typed for one plan never confirms another.
  return h(
    "form.confirm",
    { onsubmit, "data-key": performance.now() },
    h("label", { for: "confirmed-name" }, "To confirm, type the stream's name: ", h("code", {}, restore.stream)),
    h(
      "fieldset.controls",
      { id: "confirmation" },
      h("input", {
        id: "confirmed-name",
        autocomplete: "off",
        autocapitalize: "off",
        spellcheck: "false",
        oninput: (event) => void byId("start").toggleAttribute("disabled", control(event).value.trim() !== restore.stream),
      }),
      h(restore.mode === "replace" ? "button.destructive" : "button.primary", { id: "start", disabled: true }, "Start the restore"),
      linkButton(route.to("stream", { name: route.name }), "Back"),
    ),
    h("div", { id: "outcome", role: "status" }),
  );
}
