// The sidebar, and the alerts about the cluster and its backup that every page shows.

/** @import { Cluster, Token } from "./types.js" */
import { Api, ApiError, orError, token } from "./api.js";
import { link, notice, select } from "./components.js";
import { byId, h, render } from "./dom.js";
import { backupBanner } from "./pages/backup_problems.js";
import { pollBackup } from "./pages/backup_state.js";
import { Route } from "./route.js";
import { Scheduler } from "./scheduler.js";

const THEME_KEY = "duramen.theme";
const REFRESH_MS = 5000;

/**
 * The title, the pages and the icon of each section.
 * @type {[string, [string, ...string[]], string][]}
 */
const SECTIONS = [
  ["Overview", ["overview"], "M2 10h4l2.5-6 3 12 2.5-6h4"],
  ["Streams", ["streams", "deleted", "stream", "restore", "progress"], "M3 5h14M3 10h9M3 15h12"],
  ["Groups", ["groups", "group", "reset", "transactions"], "M3 10h10M8 4.5v11M8 4.5h5M8 15.5h5M16 4.5h1M16 10h1M16 15.5h1"],
  ["Backups", ["backups"], "M3 4h14v4H3zM4.5 8v8h11V8M8.5 11h3"],
  ["Audit log", ["audit"], "M5 3h10v14H5zM8 7h4M8 10h4M8 13h2"],
];

export class Shell {
  #route;
  /** @type {Token | null} */
  #user = null;
  /** @type {string[]} */
  #tenants = [];

  /** @param {Route} route */
  constructor(route) {
    this.#route = route;
    this.show(route);
  }

  /** Finds out who the user is, because a token may be restricted to one tenant. */
  async start() {
    const user = token.get() ? await orError(/** @type {Promise<Token>} */ (new Api().get("whoami"))) : null;
    this.#user = user instanceof ApiError ? null : user;
    Route.defaultTenant = this.#user?.tenant ?? "default";
    new Scheduler((signal) => this.#refresh(new Api(signal))).request();
  }

  /** @param {Api} api */
  async #refresh(api) {
    const cluster = await orError(/** @type {Promise<Cluster>} */ (api.get("cluster")));
    if (cluster instanceof ApiError && cluster.code === "unauthenticated") return undefined;
    const alert = cluster instanceof ApiError ? null : majorityAlert(cluster);
    const problems = cluster instanceof ApiError || alert ? [] : (await pollBackup()).problems;
    render(byId("alerts"), alert || backupBanner(problems, this.#route));
    if (!this.#tenants.length && !alert) {
      const list = await orError(/** @type {Promise<{ tenants: { name: string }[] }>} */ (api.get("v1/tenants")));
      // The reserved tenant has only the audit log.
      if (!(list instanceof ApiError)) this.#tenants = list.tenants.map(({ name }) => name).filter((name) => name !== "duramen");
      this.show(this.#route);
    }
    return REFRESH_MS;
  }

  /** @param {Route} route */
  show(route) {
    this.#route = route;
    const theme = (document.documentElement.dataset.theme = localStorage.getItem(THEME_KEY) ?? "system");
    const sections = SECTIONS.map(([title, pages, icon]) =>
      link(
        route.to(pages[0], pages[0] === "streams" ? {} : { at: null }),
        [h("svg", { viewBox: "0 0 20 20", "aria-hidden": "true" }, h("path", { d: icon })), title],
        { "aria-current": pages.includes(route.page) && "true" },
      ),
    );
    const tenants = [...new Set([...this.#tenants, route.tenant])];
    const chooseTheme = (/** @type {string} */ value) => {
      localStorage.setItem(THEME_KEY, value);
      this.show(route);
    };
    render(
      byId("sidebar"),
      h("button.skip", { onclick: () => byId("page").focus() }, "Skip to the content"),
      h("div.brand", {}, h("img", { src: "icon.svg", alt: "" }), "Duramen"),
      h("nav", { "aria-label": "Sections" }, sections),
      h(
        "div.settings",
        {},
        h(
          "label",
          {},
          h("span", {}, "Tenant"),
          select(
            "Tenant",
            tenants.map((name) => [name, name]),
            route.tenant,
            (tenant) => route.to("streams", { tenant }).go(),
          ),
        ),
        h(
          "label",
          {},
          h("span", {}, "Theme"),
          select(
            "Theme",
            [
              ["system", "System"],
              ["light", "Light"],
              ["dark", "Dark"],
            ],
            theme,
            chooseTheme,
          ),
        ),
        this.#user && h("span", {}, `${this.#user.name} (${this.#user.allow.join(", ")})`),
        token.get()
          ? h("button", { onclick: () => token.replace(null) }, "Sign out")
          : link(route.to("sign-in", { at: null }), "Sign in", { class: "button" }),
      ),
    );
  }
}

/** @param {Cluster} cluster */
export function hasMajority({ nodes, shards, placement }) {
  // With a replication factor, only some nodes vote in shard 0.
  const metaVoters = shards[0]?.replicas.filter(({ voter }) => voter).map(({ node }) => node);
  const voters = nodes.filter(({ node, voter }) => (placement ? metaVoters?.includes(node) : voter));
  return voters.filter((node) => node.state === "up").length * 2 > voters.length;
}

/** @param {Cluster} cluster */
function majorityAlert(cluster) {
  const missing = cluster.nodes.filter((node) => node.state !== "up").map((node) => `node ${node.node}`);
  const advice =
    "It can't serve appends, reads or restores until most nodes are back. If they are running, open the console of one of them.";
  return !hasMajority(cluster) && notice("danger", "No majority.", `This node can't reach ${missing.join(" or ")}. ${advice}`);
}
