/** @import { Placement } from "../types.js" */
import { badge, card, muted, table } from "../components.js";
import { h } from "../dom.js";
import { number, sentence } from "../format.js";

const PROGRESSING = ["running", "queued", "warming_up"];

/** @param {Placement} placement */
export function placementCards({ replicas, zone_limit, nodes, moves }) {
  const zones = zone_limit === null ? "regardless of their zones" : `with at most ${zone_limit} per zone`;
  const holders = table(nodes, [
    ["Node", ({ node, draining }) => [h("strong", {}, `${node} `), draining && badge("info", "Draining")]],
    ["Count", ({ shards }) => number(shards.length), "number"],
    ["Shards", ({ shards }) => shards.join(", ") || muted("none"), "wrap"],
  ]);
  const changes = table(moves, [
    ["Shard", ({ shard }) => h("strong", {}, String(shard))],
    ["From nodes", ({ from }) => from.join(", ")],
    ["To nodes", ({ to }) => to.join(", ")],
    ["State", ({ state }) => badge(PROGRESSING.includes(state) ? "info" : "warning", state.replace("_", " "))],
    ["Why it waits", ({ reason }) => (reason ? sentence(reason) : "–"), "wrap"],
  ]);
  return [
    card("Placement", holders, h("p.footnote", {}, `Each shard is on ${replicas} nodes, ${zones}.`)),
    moves.length > 0 && card("Shard moves", changes),
  ];
}
