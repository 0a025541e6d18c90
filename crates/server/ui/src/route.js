// The URL's fragment holds the whole state of a view, as in `#/stream?name=orders&at=1798376264431875`.

/** @import { Api, Query } from "./api.js" */
/** @import { Child } from "./dom.js" */
import { encodeQuery } from "./api.js";
import { parseTime } from "./format.js";

/** @typedef {{ body: Child, refreshMs?: number }} View */
/** @typedef {(api: Api, route: Route) => Promise<View>} Page */

export class Route {
  /** The tenant of a URL that names none. */
  static defaultTenant = "default";
  /**
   * Set by the application. An `adjust` step is one of a quick series, such as a drag.
   * @type {(route: Route, step: "push" | "adjust") => void}
   */
  static navigate;

  /** @param {string} fragment */
  constructor(fragment) {
    const [, page, query] = /^#?\/?([^?]*)(.*)$/.exec(fragment) ?? [];
    this.page = page || "overview";
    /** @type {Partial<Record<string, string>>} */
    this.query = Object.fromEntries(new URLSearchParams(query));
    /** The point in time of the view, or `null` for the present. */
    this.at = parseTime(this.query.at ?? "");
    this.name = this.query.name ?? "";
  }

  get tenant() {
    return this.query.tenant ?? Route.defaultTenant;
  }

  get href() {
    return `#/${this.page}${encodeQuery(this.query)}`;
  }

  /**
   * A parameter that is a whole number.
   * @param {string} name
   */
  number(name) {
    return /^\d{1,16}$/.test(this.query[name] ?? "") ? Number(this.query[name]) : null;
  }

  /**
   * The same view with some parameters changed or removed.
   * @param {Query} changes
   */
  with(changes) {
    return new Route(this.page + encodeQuery({ ...this.query, ...changes }));
  }

  /**
   * The same view at another time, where the current offsets may not exist.
   * @param {number | null} at
   */
  atTime(at) {
    return this.with({ at, from: null, before: null, record: null, live: null });
  }

  /**
   * Another page of the same tenant and time.
   * @param {string} page
   * @param {Query} query
   */
  to(page, query = {}) {
    // A shared link must name its tenant, because another token may have another default.
    const { tenant } = this;
    return new Route(page + encodeQuery({ tenant, at: this.at, ...query }));
  }

  /** @param {"push" | "adjust"} step */
  go(step = "push") {
    Route.navigate(this, step);
  }
}
