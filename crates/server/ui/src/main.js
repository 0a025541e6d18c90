// Starts the console, and loads the page that the URL names.

/** @import { Page, View } from "./route.js" */
import { Api, ApiError } from "./api.js";
import { card, failure, heading, linkButton, state } from "./components.js";
import { byId, h, render } from "./dom.js";
import { visible } from "./format.js";
import { audit } from "./pages/audit.js";
import { backups } from "./pages/backups.js";
import { group } from "./pages/group.js";
import { groupReset } from "./pages/group_reset.js";
import { groups } from "./pages/groups.js";
import { overview } from "./pages/overview.js";
import { restore } from "./pages/restore.js";
import { restoreProgress } from "./pages/restore_progress.js";
import { signIn } from "./pages/sign_in.js";
import { stream } from "./pages/stream.js";
import { deletedStreams, streams } from "./pages/streams.js";
import { transactions } from "./pages/transactions.js";
import { Route } from "./route.js";
import { Scheduler } from "./scheduler.js";
import { Shell } from "./shell.js";
import { TimeSlider } from "./timeline.js";

/** The pause between two loads while the user drags the slider or types. */
const ADJUST_PAUSE_MS = 300;
const RETRY_MS = 3000;
const TEMPORARY_ERRORS = ["unreachable", "unavailable", "rate_limited", "future_time", "out_of_range"];

/** @type {Map<string, [title: string, page: Page]>} */
const PAGES = new Map([
  ["overview", ["Overview", overview]],
  ["streams", ["Streams", streams]],
  ["deleted", ["Deleted streams", deletedStreams]],
  ["stream", ["Stream", stream]],
  ["restore", ["Restore", restore]],
  ["progress", ["Restore", restoreProgress]],
  ["groups", ["Consumer groups", groups]],
  ["group", ["Group", group]],
  ["transactions", ["Open transactions", transactions]],
  ["reset", ["Reset", groupReset]],
  ["backups", ["Backups", backups]],
  ["audit", ["Audit log", audit]],
  ["sign-in", ["Sign in", async () => signIn(null)]],
]);

const content = byId("page");
let route = new Route(location.hash);
/** The route that the content belongs to. */
let shown = route;
let isAdjusting = false;
const shell = new Shell(route);
const slider = new TimeSlider();
const loader = new Scheduler(load);

/** @param {Route} of */
function title(of) {
  return `${PAGES.get(of.page)?.[0] ?? "Not found"} ${visible(of.name)}`.trim();
}

/**
 * Shows a route, which the URL has already or will get when it is loaded.
 * @param {Route} next
 */
function enter(next, isNewPage = next.page !== route.page || next.name !== route.name || next.tenant !== route.tenant) {
  // A relative time is fixed now, so that all links and the restore mean the same moment.
  route = next.at === null ? next : next.with({ at: next.at });
  document.title = `${route.at === null ? "" : "Past: "}${title(route)} · Duramen`;
  shell.show(route);
  slider.show(route);
  if (isNewPage) {
    shown = route;
    content.replaceChildren(
      heading(title(route)),
      card("", state(route.at === null ? "Loading…" : "Reading the past…", h("span.spinner"))),
    );
    content.focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  markOutdated(true);
  if (isNewPage || (route.at === null && !isAdjusting)) loader.restart();
  else loader.request(isAdjusting ? ADJUST_PAUSE_MS : 0);
}

/**
 * Content of another time than the slider's, or an outdated plan, is dimmed and can't be used to start a restore or a reset.
 * @param {boolean} isLoading
 */
function markOutdated(isLoading) {
  content.ariaBusy = String(isLoading);
  content.inert = shown.at !== route.at || (["restore", "reset"].includes(route.page) && shown !== route);
}

/** @param {AbortSignal} signal */
async function load(signal) {
  const loading = route;
  if (isAdjusting) history.replaceState(null, "", loading.href);
  const view = await viewOf(new Api(signal), loading);
  if (signal.aborted) return undefined;
  const wasBusy = content.ariaBusy === "true";
  render(content, view.body);
  shown = loading;
  markOutdated(loading !== route);
  if (wasBusy && document.activeElement === document.body) content.focus({ preventScroll: true });
  if (wasBusy) /** @type {HTMLElement | null} */ (content.querySelector("[autofocus]"))?.focus();
  return view.refreshMs;
}

/**
 * @param {Api} api
 * @param {Route} of
 * @returns {Promise<View>}
 */
async function viewOf(api, of) {
  const page = PAGES.get(of.page)?.[1];
  if (!page || (of.query.at && of.at === null)) {
    const what = page ? "The time in this address is not valid" : "There is no such page";
    return { body: [heading(title(of)), card("", state(what, linkButton(of.to("streams"), "Go to the streams")))] };
  }
  try {
    return await page(api, of);
  } catch (error) {
    if (!(error instanceof ApiError)) reportError(error);
    else if (error.code === "unauthenticated") return signIn(error);
    const isTemporary = error instanceof ApiError && TEMPORARY_ERRORS.includes(error.code);
    return { body: [heading(title(of)), card("", failure(error))], refreshMs: isTemporary ? RETRY_MS : undefined };
  }
}

Route.navigate = (next, step) => {
  // A series of adjustments makes one entry in the browser's history.
  if (step === "push" || !isAdjusting) history.pushState(null, "", next.href);
  isAdjusting = step === "adjust";
  enter(next);
};

await shell.start();
addEventListener("popstate", () => {
  isAdjusting = false;
  enter(new Route(location.hash));
});
enter(new Route(location.hash), true);
