// Offers the kinds of restore that are possible, and plans the chosen one.

/** @import { Page, Route } from "../route.js" */
/** @import { EventList, RestoreMode, RestorePlan, Topic } from "../types.js" */
import { Api, ApiError, orError, tenantPath, unless } from "../api.js";
import { card, failure, heading, link, linkButton, muted, state, textForm } from "../components.js";
import { h } from "../dom.js";
import { describeBoth, differences, partitionOf, totals } from "../topics.js";
import { loadMirrors, mirrorOf, restoreIntoKafka } from "./mirrors.js";
import { confirmation } from "./restore_confirmation.js";
import { chosenOptions, optionControls } from "./restore_options.js";
import { describePlan, omittedRecords, trimNotice } from "./restore_plan.js";
import { equivalentCommand } from "./restore_progress.js";

/** @type {Record<RestoreMode, [title: string, effect: string]>} */
const MODES = {
  undelete: ["Undelete", "Brings the stream back with its offsets, consumers and settings, and keeps any new records."],
  untrim: ["Undo the trim", "Brings the trimmed records back, and keeps the records appended since."],
  replace: ["Roll back", "Returns the stream to that time, and reuses the later offsets. Stop its consumers first."],
  revert: ["Revert", "Discards the records appended since, and leaves a gap. Clients keep running."],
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
  const isMirrored = Boolean(mirrorOf(await loadMirrors(api, { tenant: route.tenant, at: null }), name));
  const mirror = mirrorOf(await loadMirrors(api, route), name);
  /** @type {RestoreMode[]} */
  const modes = isMirrored ? ["copy"] : possibleModes(shown, current, await isRecreated(api, route, shown, current));
  // If the stream has changed since the link was made, a harmless restore must not turn into a rollback.
  const mode = modes.find((mode) => mode === (route.query.mode ?? (current ? null : "undelete")));
  const intro = [
    title,
    mirror && restoreIntoKafka(mirror, route.tenant, name, at),
    h(
      "nav.choices",
      { "aria-label": "Kind of restore" },
      modes.map((choice) =>
        link(route.with({ mode: choice }), [h("strong", {}, MODES[choice][0]), muted(MODES[choice][1])], {
          "aria-current": choice === mode && "true",
        }),
      ),
    ),
    trimNotice(shown, mode),
  ];
  if (!mode) {
    const why = route.query.mode && !isMirrored && "The stream has changed, so the restore in this link is no longer possible.";
    return {
      body: [
        ...intro,
        card("", state("Choose the kind of restore", why, ["Since then: ", ...differences(shown.streams, current?.streams ?? [])])),
      ],
    };
  }
  const target = mode === "copy" ? (route.query.copy ?? `${name.replaceAll("~", ".")}-copy`) : name;
  const options = chosenOptions(route, mode, current);
  const request = { mode, as_of: at, new_name: mode === "copy" ? target : undefined, ...options };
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
      optionControls(route, mode, shown, options),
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
            confirmation(route, plan, explain, (isDryRun) => send(new Api(), isDryRun), options),
          ],
    ),
    equivalentCommand(route.tenant, { mode, as_of: at, source: name, stream: target }, options),
  ];
  return {
    body,
    refreshMs: plan instanceof ApiError && ["unreachable", "unavailable", "rate_limited"].includes(plan.code) ? 3000 : undefined,
  };
}

/**
 * Whether the current stream was created anew after the shown time, and not restored.
 * @param {Api} api
 * @param {Route} route
 * @param {Topic} past
 * @param {Topic | null} current
 */
async function isRecreated(api, route, past, current) {
  if (!current || current.streams[0].id === past.streams[0].id) return false;
  /** @type {EventList | null} */
  const list = await unless(api.get(tenantPath(route.tenant, "streams", route.name, "history"), { limit: 1000 }), "permission_denied");
  return list?.events.find(({ kind }) => kind === "created" || kind === "restored")?.kind === "created";
}

/**
 * @param {Topic} past
 * @param {Topic | null} current
 * @returns {RestoreMode[]}
 */
function possibleModes(past, current, wasRecreated = false) {
  if (partitionOf(past.streams[0].name)[1] > 0) return ["copy"];
  if (!current) return ["undelete", "copy"];
  if (wasRecreated) return ["undelete", "replace", "copy"];
  const wasTrimmed = totals(current.streams).first > totals(past.streams).first;
  return wasTrimmed ? ["untrim", "revert", "replace", "copy"] : ["revert", "replace", "copy"];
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
