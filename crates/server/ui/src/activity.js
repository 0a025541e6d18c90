// The bars above the time slider, which show how many records were appended in each interval.

/** @import { Route } from "./route.js" */
/** @import { Activity } from "./types.js" */
import { Api, ApiError, orError, tenantPath } from "./api.js";
import { h } from "./dom.js";
import { SECOND, counted, dateTime, duration, now, number } from "./format.js";
import { Scheduler } from "./scheduler.js";

const MAX_BARS = 120;
/** The lengths of an interval, in seconds. */
const STEPS = [1, 5, 10, 30, 60, 300, 900, 3600, 2 * 3600, 6 * 3600];
const REFRESH_MS = 5000;
const CONTINUE_MS = 200;
const RETRY_MS = 30_000;
/** An interval that has ended this long ago gets no more records, so it is loaded only once. */
const SETTLED_AFTER = 10 * SECOND;

export class ActivityChart {
  /** @type {{ tenant: string, stream: string, step: number } | null} */
  #scope = null;
  /**
   * The starts of the shown intervals.
   * @type {number[]}
   */
  #times = [];
  /** @type {Map<number, { records: number, isEstimated: boolean, isSettled: boolean }>} */
  #counts = new Map();
  /** When the older intervals may be requested again after an error. */
  #retryAt = 0;
  #loader = new Scheduler((signal) => this.#load(new Api(signal)));
  #redraw;

  /** @param {() => void} redraw */
  constructor(redraw) {
    this.#redraw = redraw;
  }

  stop() {
    this.#scope = null;
  }

  /**
   * Returns the bars, and loads the missing ones.
   * @param {Route} route
   * @param {{ start: number, end: number }} range
   */
  bars(route, { start, end }) {
    const shortest = (end - start) / SECOND / MAX_BARS;
    const step = (STEPS.find((length) => length >= shortest) ?? Math.ceil(shortest / 86_400) * 86_400) * SECOND;
    const scope = { tenant: route.tenant, stream: route.name, step };
    const first = Math.floor(Math.max(0, start) / step);
    this.#times = Array.from({ length: Math.ceil(end / step) - first }, (_, index) => (first + index) * step);
    if (JSON.stringify(scope) !== JSON.stringify(this.#scope)) {
      this.#scope = scope;
      this.#counts.clear();
      this.#retryAt = 0;
      this.#loader.restart();
    }
    for (const time of this.#counts.keys()) if (time < first * step || time >= end) this.#counts.delete(time);
    const peak = this.#peak();
    const percent = (/** @type {number} */ time) => Math.max(0, Math.min(100, (100 * (time - start)) / (end - start)));
    const bars = this.#times.map((time) => {
      const count = this.#counts.get(time);
      const text = count ? `${count.isEstimated ? "About " : ""}${counted(count.records, "record")}` : "Not loaded";
      return h(`i.${count ? (count.records ? "busy" : "") : "unknown"}`, {
        title: `${text} in the ${duration(step / SECOND)} from ${dateTime(time)}`,
        style: `left: ${percent(time)}%; right: ${100 - percent(time + step)}%; --share: ${(count?.records ?? 0) / (peak || 1)}`,
        onclick: () => route.atTime(Math.max(time - 1, Math.ceil(start))).go(),
      });
    });
    return h("div.activity", { role: "img", "aria-label": this.legend() }, bars);
  }

  legend() {
    const failure = this.#retryAt ? ", not all loaded" : "";
    const step = duration((this.#scope?.step ?? 0) / SECOND);
    return this.#peak() ? `Appends (up to ${number(this.#peak())} in ${step}${failure})` : `Appends${failure}`;
  }

  #peak() {
    return Math.max(0, ...[...this.#counts.values()].map(({ records }) => records));
  }

  /** @param {Api} api */
  async #load(api) {
    const scope = this.#scope;
    if (!scope) return undefined;
    const open = this.#times.filter((time) => !this.#counts.get(time)?.isSettled);
    // The newest intervals are requested separately, so that a slow archive doesn't hide them.
    const lastSettled = this.#times.findLast((time) => this.#counts.get(time)?.isSettled) ?? -1;
    const runs = [open.filter((time) => time > lastSettled), open.filter((time) => time < lastSettled && now() > this.#retryAt)];
    let pauseMs = REFRESH_MS;
    for (const run of runs.filter((times) => times.length)) {
      const [since, settled] = [Math.min(...run), now() - SETTLED_AFTER];
      const query = { stream: scope.stream, since, before: Math.max(...run) + scope.step, step: scope.step / SECOND };
      const request = async () => /** @type {Activity} */ (await api.get(tenantPath(scope.tenant, "activity"), query));
      const found = await orError(request());
      if (scope !== this.#scope) return undefined;
      if (found instanceof ApiError) {
        this.#retryAt = now() + RETRY_MS * 1000;
        continue;
      }
      found.records.forEach((records, index) => {
        const time = found.since + index * scope.step;
        this.#counts.set(time, { records, isEstimated: found.estimated, isSettled: time + scope.step < settled });
      });
      if (found.since > since) pauseMs = CONTINUE_MS;
    }
    if (open.every((time) => this.#counts.has(time))) this.#retryAt = 0;
    this.#redraw();
    return pauseMs;
  }
}
