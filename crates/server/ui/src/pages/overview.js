/** @import { Tone } from "../components.js" */
/** @import { Page } from "../route.js" */
/** @import { Cluster, Health, NodeStatus } from "../types.js" */
import { ApiError, unless } from "../api.js";
import { badge, card, heading, linkButton, muted, notice, stat, state, table } from "../components.js";
import { h } from "../dom.js";
import { counted, number, sentence, size } from "../format.js";
import { hasMajority } from "../shell.js";
import { SlowRequest, backupState } from "./backup_state.js";
import { placementCards } from "./placement.js";
import { Throughput } from "./throughput.js";

const BACKUP_CHECKS = ["archive_key", "verification", "drill"];

const throughput = new Throughput();
/** @type {SlowRequest<Health>} */
const healthRequest = new SlowRequest("health");

/** @type {Page} */
export async function overview(api, route) {
  /** @type {Cluster | null} */
  const cluster = await unless(api.get("cluster"), "permission_denied");
  if (!cluster) {
    const why = state(
      "Your token can't see the cluster",
      "The overview needs the permission observe.",
      linkButton(route.to("streams"), "Go to the streams", "primary"),
    );
    return { body: [heading("Overview"), card("", why)] };
  }
  /** @type {NodeStatus} */
  const status = await api.get("status");
  throughput.add(status.node, await api.get("stats"));
  const [backup, health] = await Promise.all([backupState(route, hasMajority(cluster)), healthRequest.poll()]);
  // The backup has its own tile and banner. The cluster's problems describe missing leaders too.
  const isRepeated = (/** @type {string} */ check) =>
    BACKUP_CHECKS.includes(check) || (check === "shards" && cluster.shards.some(({ leader }) => leader === null));
  const failing =
    health instanceof ApiError ? [] : (health?.checks.filter(({ name, condition }) => condition !== "ok" && !isRepeated(name)) ?? []);
  const problems = [...new Set([...cluster.problems.map(({ message }) => message), ...failing.map(({ detail }) => detail)])];
  const isDegraded = problems.length > 0 || (!(health instanceof ApiError) && health?.condition === "degraded");
  /** @type {[Tone, string]} */
  const [tone, title] = !hasMajority(cluster) ? ["danger", "No majority"] : isDegraded ? ["warning", "Degraded"] : ["ok", "Healthy"];
  const up = cluster.nodes.filter((node) => node.state === "up");
  const led = cluster.shards.filter(({ leader }) => hasMajority(cluster) && up.some(({ node }) => node === leader));
  const streams = cluster.placement ? cluster.placement.streams : status.shards.reduce((sum, shard) => sum + shard.streams, 0);
  const body = [
    heading("Overview", muted(`Node ${status.node} · ${status.version}`)),
    h(
      "div.stats",
      {},
      stat("Cluster", [h(`i.dot.${tone}`), title], `${up.length} of ${counted(cluster.nodes.length, "node")} up`),
      stat("Backup", [h(`i.dot.${backup.tone}`), backup.title], backup.summary),
      stat("Leaders", `${led.length} of ${cluster.shards.length}`, "shards have a leader"),
      stat("Streams and partitions", streams === null ? "Unknown" : number(streams), "including system streams"),
    ),
    problems.length > 0 &&
      notice(
        "warning",
        "Needs attention",
        h(
          "ul",
          {},
          problems.map((problem) => h("li", {}, sentence(problem))),
        ),
      ),
    backup.card,
    throughput.view(),
    card(
      "Nodes",
      nodes(cluster, led, status.node),
      cluster.warnings.map(({ message }) => h("p.footnote", {}, sentence(message))),
    ),
    cluster.placement && placementCards(cluster.placement),
  ];
  return { body, refreshMs: 3000 };
}

/**
 * @param {Cluster} cluster
 * @param {Cluster["shards"]} shards
 * @param {number} own
 */
function nodes(cluster, shards, own) {
  return table(cluster.nodes, [
    ["Node", ({ node }) => [h("strong", {}, String(node)), node === own && muted(" (this node)")]],
    [
      "State",
      ({ state, voter }) => [state === "up" ? badge("ok", "Up") : badge("danger", "Unreachable"), !voter && badge("info", "Joining")],
    ],
    ["Peer address", ({ address, zone }) => [address || "–", zone && muted(` ${zone}`)], "mono"],
    [
      "Leads shards",
      ({ node }) =>
        shards
          .filter(({ leader }) => leader === node)
          .map(({ shard }) => shard)
          .join(", ") || muted("none"),
      "wrap",
    ],
    ["Entries behind", ({ behind }) => number(behind), "number"],
    ["Free disk", ({ available_bytes }) => (available_bytes === null ? "–" : size(available_bytes)), "number"],
    ["Version", ({ version }) => version?.split(" ")[0] ?? "–"],
  ]);
}
