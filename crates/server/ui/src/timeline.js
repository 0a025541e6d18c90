// The time slider, and the banner that marks a view of the past.

/** @import { RestorePoint, Timeline } from "./types.js" */
import { ActivityChart } from "./activity.js";
import { Api, ApiError, orError, tenantPath, unless } from "./api.js";
import { link, linkButton, muted, select, textForm } from "./components.js";
import { byId, control, h, render } from "./dom.js";
import { SECOND, ago, dateTime, duration, exactTime, now, parseTime, synchroniseClock } from "./format.js";
import { Route } from "./route.js";
import { Scheduler } from "./scheduler.js";

/** @typedef {{ kind: string, time: number, label: string, origin?: number }} Marker `origin` is the time that a rollback went back to. */

const PAGES = ["streams", "stream"];
const REFRESH_MS = 5000;
const STEPS = 500;
/** A drag snaps to a marker within this many steps, because one pixel spans far more time than the moment before a mistake. */
const SNAP_STEPS = 5;
const MARKER_PIXELS = 26;
/** The lengths of the slider, in seconds. */
const SPANS = [60, 300, 900, 3600, 6 * 3600, 86_400, 7 * 86_400, 30 * 86_400];
/** The kinds of markers. If markers overlap, the first kind is shown. */
const KINDS = new Map([
  ["deleted", "Deletion"],
  ["trimmed", "Trim"],
  ["point", "Restore point"],
  ["restored", "Restore"],
]);

export class TimeSlider {
  #route = new Route("");
  /** @type {Timeline | ApiError | null} */
  #timeline = null;
  /**
   * Oldest first.
   * @type {Marker[]}
   */
  #markers = [];
  /**
   * The length that the user has chosen.
   * @type {number | null}
   */
  #chosenSpan = null;
  #range = { start: 0, end: 0, endsNow: true };
  #usesPointer = false;
  #activity = new ActivityChart(() => this.#draw());
  #loader = new Scheduler((signal) => this.#load(signal));

  /** @param {Route} route */
  show(route) {
    const scope = (/** @type {Route} */ of) => `${of.page} ${of.tenant} ${of.name}`;
    if (scope(route) !== scope(this.#route)) {
      this.#markers = [];
      this.#loader.restart();
    }
    this.#route = route;
    this.#draw();
  }

  /** @param {AbortSignal} signal */
  async #load(signal) {
    if (!PAGES.includes(this.#route.page)) return undefined;
    const loaded = await orError(loadMarkers(new Api(signal), this.#route));
    if (signal.aborted) return undefined;
    const isFirst = this.#timeline === null;
    if (loaded instanceof ApiError) this.#timeline = loaded;
    else [this.#timeline, this.#markers] = loaded;
    if (isFirst) this.#fit();
    this.#draw();
    return loaded instanceof ApiError && loaded.code === "unauthenticated" ? undefined : REFRESH_MS;
  }

  #spans() {
    const timeline = this.#timeline;
    if (!timeline || timeline instanceof ApiError) return SPANS;
    const longest = Math.round((timeline.now - timeline.earliest) / SECOND);
    return [...SPANS.filter((span) => span < longest), longest];
  }

  /** Chooses a range that contains the selected time, or else the last few events. */
  #fit() {
    const [at, present, spans] = [this.#route.at, now(), this.#spans()];
    const recent = this.#markers.slice(-3).find(({ time }) => time > present - 86_400 * SECOND);
    const needed = present - Math.min(at ?? Infinity, recent?.origin ?? recent?.time ?? present - 3000 * SECOND);
    const span = (this.#chosenSpan ?? spans.find((span) => span * SECOND >= needed * 1.1) ?? Math.max(...spans)) * SECOND;
    const endsNow = at === null || at >= present - span;
    const end = endsNow ? present : at + span / 2;
    this.#range = { start: end - span, end, endsNow };
  }

  /** @param {number} time */
  #fraction(time) {
    return (time - this.#range.start) / (this.#range.end - this.#range.start);
  }

  /** @param {number} step */
  #move(step) {
    const { start, end, endsNow } = this.#range;
    const distance = (/** @type {Marker} */ marker) => Math.abs(this.#fraction(marker.time) * STEPS - step);
    const nearest = this.#shownMarkers().sort((one, other) => distance(one) - distance(other))[0];
    const time =
      this.#usesPointer && nearest && distance(nearest) <= SNAP_STEPS ? nearest.time : Math.round(start + ((end - start) * step) / STEPS);
    // The start of the recovery window keeps moving.
    const earliest = now() - Math.max(...this.#spans()) * SECOND * 0.999;
    this.#route.atTime(step === STEPS && endsNow ? null : Math.max(time, Math.round(earliest))).go("adjust");
  }

  /** The markers in the range. Overlapping markers are represented by the earliest one of the most serious kind. */
  #shownMarkers() {
    const width = MARKER_PIXELS / Math.max(200, byId("page").clientWidth - 110);
    const inRange = this.#markers.filter(({ time }) => time >= this.#range.start && time <= this.#range.end);
    /** @type {(Marker & { others: number })[]} */
    const shown = [];
    for (const marker of [...KINDS.keys()].flatMap((kind) => inRange.filter((marker) => marker.kind === kind))) {
      const overlapped = shown.find(({ time }) => Math.abs(this.#fraction(time) - this.#fraction(marker.time)) < width);
      if (overlapped) overlapped.others += 1;
      else shown.push({ ...marker, others: 0 });
    }
    return shown.sort((one, other) => one.time - other.time);
  }

  #draw() {
    const { at, page } = this.#route;
    const isDenied =
      this.#timeline instanceof ApiError && ["unauthenticated", "permission_denied", "unimplemented"].includes(this.#timeline.code);
    const isShown = PAGES.includes(page) && !isDenied;
    // The scale must not move under the user's pointer, so it stays fixed while it contains the selected time.
    if (at === null || at < this.#range.start || at > this.#range.end) this.#fit();
    if (!isShown) this.#activity.stop();
    document.body.classList.toggle("in-past", isShown && at !== null);
    render(byId("past"), isShown && this.#banner());
    render(
      byId("timeline"),
      isShown && h("section.card.timeline", { "aria-label": "Timeline" }, this.#controls(), this.#track(), this.#legend()),
    );
  }

  /** The present has a banner too, so that the slider doesn't jump when a drag begins. */
  #banner() {
    const { at } = this.#route;
    if (at === null) return h("div.banner", {}, h("strong", {}, "Now"), h("span", {}, "Drag the slider to see any earlier moment."));
    const marker = this.#markers.find(({ time }) => time === at);
    return h(
      "div.banner",
      {},
      h("strong", {}, "Viewing the past"),
      h("span", {}, [dateTime(at), marker?.label].filter(Boolean).join(" · ")),
      linkButton(this.#route.atTime(null), "Back to now"),
    );
  }

  #controls() {
    const [route, at] = [this.#route, this.#route.at ?? Infinity];
    const jump = (/** @type {Marker | undefined} */ marker, /** @type {string} */ text) =>
      linkButton(marker ? route.atTime(marker.time) : null, text);
    const enterTime = (/** @type {string} */ text) => {
      const time = parseTime(text);
      if (time === null && !["", "now"].includes(text)) return "Enter a time such as -15m or 2026-11-21 14:29:59, which is in UTC.";
      if (time !== null && time > now() + SECOND) return "That time is in the future. Times without a zone are in UTC.";
      return route.atTime(time).go();
    };
    const zoom = (/** @type {string} */ span) => {
      this.#chosenSpan = Number(span);
      this.#fit();
      this.#draw();
    };
    return h(
      "div.controls",
      {},
      h(
        "div.joined",
        {},
        jump(
          this.#markers.findLast(({ time }) => time < at),
          "‹ Previous event",
        ),
        jump(
          this.#markers.find(({ time }) => time > at),
          "Next event ›",
        ),
      ),
      textForm(
        { "aria-label": "Exact time", placeholder: "-15m, or a time in UTC", value: route.at && exactTime(route.at), class: "time" },
        "Go",
        enterTime,
      ),
      select(
        "Length of the timeline",
        this.#spans().map((span) => [String(span), duration(span)]),
        String((this.#range.end - this.#range.start) / SECOND),
        zoom,
      ),
    );
  }

  #track() {
    const [{ at }, { start, end, endsNow }] = [this.#route, this.#range];
    const position = at === null ? 1 : Math.min(1, this.#fraction(at));
    const markers = this.#shownMarkers().map(({ kind, time, label, others }) => {
      const title = `${label}, ${dateTime(time)}${others ? ` (and ${others} more nearby)` : ""}`;
      return link(this.#route.atTime(time), h(`i.symbol.${kind}`), {
        title,
        "aria-label": title,
        tabindex: -1,
        style: `left: ${this.#fraction(time) * 100}%`,
      });
    });
    return h(
      "div.track",
      {},
      h("div.markers", {}, this.#timeline && this.#activity.bars(this.#route, this.#range), markers),
      h("input", {
        type: "range",
        min: 0,
        max: STEPS,
        value: Math.round(position * STEPS),
        style: `--position: ${position}`,
        "aria-label": "Point in time",
        "aria-valuetext": at === null ? "Now" : `${dateTime(at)}, ${ago(at)}`,
        onpointerdown: () => void (this.#usesPointer = true),
        onkeydown: () => void (this.#usesPointer = false),
        oninput: (event) => this.#move(Number(control(event).value)),
      }),
      h(
        "div.ticks",
        {},
        roundTimes(start, end).map(([time, label]) => h("span", { style: `left: ${this.#fraction(time) * 100}%` }, label)),
        endsNow && "Now",
      ),
    );
  }

  #legend() {
    const timeline = this.#timeline;
    let note = "Times are in UTC.";
    if (timeline instanceof ApiError) note = "The events can't be loaded.";
    else if (timeline?.complete_since && timeline.complete_since > this.#range.start) {
      note = `Events and appends before ${dateTime(timeline.complete_since)} may be missing. See a stream's history.`;
    }
    return h(
      "div.legend",
      {},
      [...KINDS].map(([kind, name]) => h("span", {}, h(`i.symbol.${kind}`), name)),
      h("span", {}, h("i.symbol.appends"), this.#activity.legend()),
      muted(note),
    );
  }
}

/**
 * @param {Api} api
 * @param {Route} route
 * @returns {Promise<[Timeline, Marker[]]>}
 */
async function loadMarkers(api, route) {
  /** @type {Timeline} */
  const timeline = await api.get(tenantPath(route.tenant, "timeline"), { stream: route.name, limit: 1000 });
  synchroniseClock(timeline.now);
  /** @type {{ restore_points: RestorePoint[] } | null} */
  const points = await unless(api.get("v1/restore-points"), "permission_denied");
  // A topic's partitions are deleted and restored with it.
  const events = timeline.events.filter(({ stream, kind }) => kind === "trimmed" || stream === route.name || !stream.includes("~"));
  const markers = [
    ...events.map(({ stream, kind, just_before, restore }) => ({
      kind,
      origin: restore?.mode === "replace" ? restore.as_of : undefined,
      time: just_before,
      label: `Just before ${stream} was ${kind}`,
    })),
    ...(points?.restore_points ?? []).map(({ name, time }) => ({ kind: "point", time, label: `Restore point ${name}` })),
  ];
  return [timeline, markers.filter(({ time }) => time > timeline.earliest).sort((one, other) => one.time - other.time)];
}

/**
 * Up to five round times with their labels. They keep clear of the ends, where a label has no room.
 * @param {number} start
 * @param {number} end
 */
function roundTimes(start, end) {
  const span = end - start;
  const day = 86_400 * SECOND;
  const steps = [1, 5, 10, 30, 60, 300, 600, 1800, 3600, 10_800, 21_600, 43_200].map((seconds) => seconds * SECOND);
  const step = steps.find((length) => span <= 6 * length) ?? Math.ceil(span / 6 / day) * day;
  /** @type {[number, string][]} */
  const ticks = [];
  for (let time = Math.ceil((start + span / 20) / step) * step; time < end - span / 8; time += step) {
    ticks.push([time, time % day ? dateTime(time).slice(11, step < 60 * SECOND ? 19 : 16) : dateTime(time).slice(5, 10)]);
  }
  return ticks;
}
