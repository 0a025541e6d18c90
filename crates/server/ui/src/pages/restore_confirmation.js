// Starts a restore once the user has typed the stream's name.

/** @import { Route } from "../route.js" */
/** @import { RestoreOptions, RestorePlan } from "../types.js" */
import { ApiError } from "../api.js";
import { link, linkButton, muted, notice } from "../components.js";
import { byId, control, h, render } from "../dom.js";
import { sentence } from "../format.js";

/**
 * @param {Route} route
 * @param {RestorePlan} plan
 * @param {(plan: RestorePlan) => Node} explain
 * @param {(isDryRun: boolean) => Promise<RestorePlan | ApiError>} send
 * @param {RestoreOptions} options
 */
export function confirmation(route, { restore }, explain, send, options) {
  // The status of a restore lacks the options, which the progress page needs for its command.
  const chosen = Object.fromEntries(Object.entries(options).map(([name, value]) => [name, value ? String(value) : null]));
  const progress = (/** @type {number | null} */ id) => route.to("progress", { name: restore.stream, id, at: null, ...chosen });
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
