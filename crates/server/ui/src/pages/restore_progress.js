/** @import { Tone } from "../components.js" */
/** @import { Page } from "../route.js" */
/** @import { Restore, RestoreOptions } from "../types.js" */
import { Api, ApiError, orError, tenantPath } from "../api.js";
import { card, command, facts, heading, linkButton, notice, toolbar } from "../components.js";
import { h } from "../dom.js";
import { counted, dateTime, exactTime, number, sentence, shellWords } from "../format.js";

/** @type {Record<Restore["state"], [Tone, string, string]>} */
const STATES = {
  planned: ["info", "The restore has not started.", ""],
  running: ["info", "The restore is running.", "It continues if you close this page."],
  stalled: ["danger", "The restore has stalled.", "It resumes by itself once the cause is fixed."],
  finished: ["ok", "The restore has finished.", ""],
  cancelled: ["warning", "The restore was cancelled.", "The stream is as it was before."],
};

/** @type {Page} */
export async function restoreProgress(api, route) {
  const path = tenantPath(route.tenant, "streams", route.name, "restore");
  /** @type {Restore} */
  const restore = await api.get(path, { id: route.query.id });
  const isActive = ["running", "stalled"].includes(restore.state);
  const [copied, total] = [restore.position - restore.first_readable, restore.tail - restore.first_readable];
  const cancel = async () => {
    if (!confirm(`Cancel the restore of ${restore.stream}?`)) return;
    const result = await orError(new Api().send("DELETE", path, { id: restore.id }));
    if (result instanceof ApiError) alert(sentence(result.message));
  };
  const bar = h("progress", { value: restore.state === "finished" ? 1 : copied / Math.max(1, total), "aria-label": "Restored records" });
  const body = [
    heading(`Restore ${route.name}`),
    h("div", { role: "status" }, notice(...STATES[restore.state])),
    card(
      "Progress",
      facts([
        ["Restored", restore.state !== "cancelled" && [`${number(copied)} of ${counted(total, "offset")}`, bar]],
        ["As of", exactTime(restore.as_of)],
        ["Started", restore.started !== null && dateTime(restore.started)],
        ["Discarded", restore.state === "finished" && restore.discarded_records > 0 && counted(restore.discarded_records, "record")],
        ["New fencing token", restore.fencing_token],
        ["Next step", restore.state === "finished" && restore.mode !== "copy" && "Restart any clients that have stopped with an error."],
        ["Error", restore.error && sentence(restore.error)],
      ]),
      toolbar(
        isActive
          ? h("button", { onclick: cancel }, "Cancel the restore")
          : linkButton(route.to("stream", { name: route.name, at: null }), "Open the stream", "primary"),
        restore.state === "finished" &&
          restore.mode !== "copy" &&
          !route.name.includes("~") &&
          linkButton(
            route.to("groups", { topic: route.name, since: restore.mode === "replace" ? restore.as_of + 1 : null, at: null }),
            "Show its groups",
          ),
      ),
    ),
    equivalentCommand(route.tenant, restore.revert ? { ...restore, mode: "revert" } : restore, {
      keep_new: "keep_new" in route.query,
      partitioner: route.query.partitioner,
      restore_cursors: "restore_cursors" in route.query,
      linked: "linked" in route.query,
      split_transactions: "split_transactions" in route.query,
    }),
  ];
  return { body, refreshMs: isActive ? 1000 : undefined };
}

/**
 * @param {string} tenant
 * @param {Pick<Restore, "mode" | "as_of" | "source" | "stream">} restore
 * @param {RestoreOptions} chosen
 */
export function equivalentCommand(tenant, { mode, as_of, source, stream }, chosen) {
  const option = (/** @type {string} */ flag, /** @type {string} */ value) =>
    value.startsWith("-") ? [`${flag}=${value}`] : [flag, value];
  const how = { undelete: [], replace: ["--replace"], revert: ["--revert"], untrim: ["--untrim"], copy: option("--as", stream) }[mode];
  const options = [...option("--tenant", tenant), "--as-of", exactTime(as_of), ...how];
  if (chosen.keep_new) options.push("--keep-new");
  if (chosen.partitioner) options.push(...option("--partitioner", chosen.partitioner));
  if (chosen.restore_cursors) options.push("--restore-cursors");
  if (chosen.linked) options.push("--linked");
  if (chosen.split_transactions) options.push("--split-transactions");
  const words = source.startsWith("-") ? [...options, "--", source] : [source, ...options];
  return card("Equivalent command", command(`duramenctl stream restore ${shellWords(words)}`));
}
