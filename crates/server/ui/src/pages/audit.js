// The audit log, which is a stream of JSON records.

/** @import { Page } from "../route.js" */
import { ApiError, orError, parseJson, unless } from "../api.js";
import { badge, card, failure, heading, link, muted, state, table, toolbar } from "../components.js";
import { h } from "../dom.js";
import { timestamp, visible } from "../format.js";
import { ordered, pageButtons, readPage } from "../paging.js";
import { describe } from "../topics.js";

const TENANT = "duramen";
const STREAM = "audit~0";
const DETAILS = ["cursor", "restore_point", "token", "to", "count", "detail"];

/** @type {Page} */
export async function audit(api, route) {
  const log = await orError(unless(describe(api, TENANT, STREAM, null), "unknown_tenant"));
  if (log instanceof ApiError && log.code !== "permission_denied") throw log;
  if (!log || log instanceof ApiError) {
    const none = state(
      "There is no audit log yet",
      "It starts with the first action after access.tokens is set to accept or require. Until then, actions are in the server log.",
    );
    return { body: [heading("Audit log"), card("", log ? failure(log) : none)] };
  }
  const slice = await readPage(api, route.with({ at: null }), TENANT, log.streams[0]);
  /** @type {Partial<Record<string, string>>[]} */
  const entries = ordered(route, slice).map(({ value }) => parseJson(String(value)) ?? {});
  const list = table(entries, [
    ["Time (UTC)", ({ time = "" }) => timestamp(Date.parse(time))],
    ["Token", ({ actor, from }) => h("span", { title: from }, actor ?? muted("none"))],
    ["Action", ({ act }) => act, "mono"],
    [
      "Target",
      ({ tenant, stream }) => (stream ? link(route.to("stream", { tenant, name: stream, tab: "history" }), `${tenant}/${stream}`) : tenant),
    ],
    ["Outcome", ({ outcome = "" }) => badge(outcome === "ok" ? "ok" : "danger", outcome)],
    [
      "Details",
      (entry) =>
        DETAILS.filter((name) => name in entry).map((name) =>
          h("div", {}, name !== "detail" && muted(`${name} `), h("bdi", {}, visible(String(entry[name])))),
        ),
      "wrap.wide",
    ],
  ]);
  const note = muted("Administrative actions in all tenants. Reads and appends are not audited.");
  return { body: [heading("Audit log"), card("", toolbar(note, pageButtons(route, log.streams[0], slice)), list)], refreshMs: 5000 };
}
