// The open Kafka transactions, with the records that they hold back.

/** @import { Page, Route } from "../route.js" */
/** @import { Transaction } from "../types.js" */
import { Api, ApiError, orError, tenantPath } from "../api.js";
import { age, card, heading, link, muted, pager, state, table } from "../components.js";
import { h } from "../dom.js";
import { number, sentence, visible } from "../format.js";

/** @type {Page} */
export async function transactions(api, route) {
  /** @type {{ transactions: Transaction[], next_page: string | null }} */
  const list = await api.get(tenantPath(route.tenant, "transactions"), { page: route.query.after });
  const rows = table(
    list.transactions,
    [
      ["Transactional id", ({ transactional_id }) => h("bdi", {}, visible(transactional_id)), "name"],
      ["Started", ({ started }) => started !== null && age(started)],
      ["Timeout", ({ timeout_ms }) => `${number(Math.ceil(timeout_ms / 1000))} s`, "number.optional"],
      ["Topics", (found) => topicLinks(route, found), "wrap.optional"],
      ["Groups", ({ groups }) => h("bdi", {}, visible(groups.join(", "))), "wrap.optional"],
      ["Held records", ({ partitions }) => number(partitions.reduce((sum, { held_records }) => sum + held_records, 0)), "number"],
      [
        "Action",
        (found) => (found.state === "Ongoing" ? h("button", { onclick: () => abort(route, found) }, "Abort") : muted("It is ending")),
        "number",
      ],
    ],
    { key: ({ transactional_id }) => transactional_id },
  );
  const none = state("There are no open transactions", "A Kafka transaction appears here from its first write until it ends.");
  const body = [heading("Open transactions"), card("", list.transactions.length ? rows : none, pager(route, list.next_page))];
  return { body, refreshMs: 3000 };
}

/**
 * @param {Route} route
 * @param {Transaction} found
 */
function topicLinks(route, { partitions }) {
  const topics = [...new Set(partitions.map(({ topic }) => topic))];
  return topics.map((name, index) => [index > 0 && ", ", link(route.to("stream", { name }), name)]);
}

/**
 * @param {Route} route
 * @param {Transaction} found
 */
async function abort(route, { transactional_id: name }) {
  if (!confirm(`Abort the transaction of ${visible(name)}? Its records are discarded, and its producer is fenced.`)) return;
  const result = await orError(new Api().send("DELETE", tenantPath(route.tenant, "transaction"), { name }));
  if (result instanceof ApiError) alert(sentence(result.message));
}
