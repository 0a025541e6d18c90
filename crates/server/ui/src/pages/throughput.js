// Rates from the node's counters, with a chart of the time since the overview was opened.

import { stat } from "../components.js";
import { h } from "../dom.js";
import { counted, size } from "../format.js";

const MAX_SAMPLES = 40;
const MAX_GAP_SECONDS = 30;

/** @type {[label: string, metric: string, format: (rate: number) => string][]} */
const CHARTS = [
  ["Written to this node's WAL", "duramen_wal_written_bytes_total", size],
  ["Appended through this node", "duramen_append_records_total", (rate) => counted(rate, "record")],
  ["Read from this node", "duramen_read_records_total", (rate) => counted(rate, "record")],
];

export class Throughput {
  /** @type {{ node: number, seconds: number, totals: number[] } | null} */
  #previous = null;
  /** @type {number[][]} */
  #rates = [];

  /**
   * @param {number} node A load balancer may switch nodes, whose counters are unrelated.
   * @param {Record<string, number>} series
   */
  add(node, series) {
    const total = (/** @type {string} */ metric) =>
      Object.entries(series).reduce((sum, [name, value]) => sum + (name.split("{")[0] === metric ? value : 0), 0);
    const [previous, seconds, totals] = [this.#previous, performance.now() / 1000, CHARTS.map(([, metric]) => total(metric))];
    this.#previous = { node, seconds, totals };
    if (previous?.node !== node || seconds - previous.seconds > MAX_GAP_SECONDS) {
      this.#rates = [];
      return;
    }
    const rates = totals.map((value, chart) => Math.max(0, value - (previous.totals[chart] ?? 0)) / (seconds - previous.seconds));
    this.#rates = [...this.#rates, rates].slice(-MAX_SAMPLES);
  }

  view() {
    return h(
      "div.stats",
      {},
      CHARTS.map(([label, , format], chart) => {
        const rates = this.#rates.map((sample) => sample[chart] ?? 0);
        const latest = rates.at(-1);
        return stat(label, latest === undefined ? "Measuring…" : `${format(latest)}/s`, sparkline(rates));
      }),
    );
  }
}

/** @param {number[]} rates */
function sparkline(rates) {
  const highest = Math.max(1, ...rates);
  const heights = [rates[0] ?? 0, ...rates].map((rate) => 29 - (27 * rate) / highest);
  const line = `M${heights.map((y, index) => `${(100 * index) / Math.max(1, rates.length)} ${y}`).join("L")}H100`;
  return h(
    "svg.sparkline",
    { viewBox: "0 0 100 30", preserveAspectRatio: "none", "aria-hidden": "true" },
    h("path.area", { d: `${line}V30H0z` }),
    h("path", { d: line }),
  );
}
