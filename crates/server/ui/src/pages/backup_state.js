// The state of the backup, in plain words.

/** @import { Tone } from "../components.js" */
/** @import { ArchiveStatus, Recovery } from "../types.js" */
import { Api, ApiError, orError } from "../api.js";
import { badge, card, facts, failure, muted, state } from "../components.js";
import { h } from "../dom.js";
import { SECOND, ago, counted, dateTime, duration, now, sentence, size } from "../format.js";

const LATE_SECONDS = 60;
/** Verifications and drills normally run every week. */
const OVERDUE = 8 * 86_400 * SECOND;
/** An object store that hangs must not delay the rest of a page for longer than this. */
const WAIT_MS = 1500;

/**
 * A request that the next refresh of the page keeps waiting for, if it is slow.
 * @template T
 */
export class SlowRequest {
  #path;
  /** @type {Promise<unknown> | null} */
  #pending = null;
  /** @type {T | ApiError | null} */
  #result = null;
  #received = -Infinity;

  /** @param {string} path */
  constructor(path) {
    this.#path = path;
  }

  /** Returns the latest result, or `null` if there is no recent one. */
  async poll() {
    this.#pending ??= orError(/** @type {Promise<T>} */ (new Api().get(this.#path))).then((result) => {
      [this.#pending, this.#result, this.#received] = [null, result, performance.now()];
    });
    await Promise.race([this.#pending, new Promise((resolve) => setTimeout(resolve, WAIT_MS))]);
    return performance.now() - this.#received < 15_000 ? this.#result : null;
  }
}

/** @type {SlowRequest<ArchiveStatus>} */
const statusRequest = new SlowRequest("admin/archive/status");
/** @type {SlowRequest<Recovery>} */
const recoveryRequest = new SlowRequest("admin/archive/recovery");

/**
 * @param {boolean} hasMajority
 * @returns {Promise<{ tone: Tone, title: string, summary: string, card: Node }>}
 */
export async function backupState(hasMajority = true) {
  const [status, recovery] = await Promise.all([statusRequest.poll(), recoveryRequest.poll()]);
  if (status instanceof ApiError && status.code === "invalid_argument") {
    const summary = "This node has no archive";
    return {
      tone: "danger",
      title: "None",
      summary,
      card: card("Backup", state(summary, "Nothing can be restored if the disks are lost. Set archive.url to start backing up.")),
    };
  }
  if (!status || status instanceof ApiError) {
    return {
      tone: "neutral",
      title: "Unknown",
      summary: "No status yet",
      card: card("Backup", status ? failure(status) : state("Waiting for the archive…")),
    };
  }
  const known = recovery instanceof ApiError ? null : recovery;
  const [tone, title] = assess(status, known, hasMajority);
  const summary = status.lag_seconds > 0 ? `${duration(Math.ceil(status.lag_seconds))} behind` : "Up to date";
  const lag =
    status.lag_seconds > 0
      ? `The archive is ${summary}. ${size(status.lag_bytes)} is only on the nodes' disks.`
      : "Every committed record is in the archive.";
  const unknown = () => muted(recovery instanceof ApiError ? `Unknown. ${sentence(recovery.message)}` : "Waiting for the archive…");
  const details = facts([
    [
      "Archive",
      status.reachable
        ? lag
        : [
            badge("danger", "Failing"),
            status.lag_seconds > 0 && lag,
            status.troubles.slice(0, 3).map(({ message }) => h("p", {}, sentence(message))),
          ],
    ],
    ["Restorable", known ? range(known) : unknown()],
    ["Last verification", known ? verification(known) : unknown()],
    ["Last drill", known ? drill(known) : unknown()],
    ["Location", [h("code", {}, status.url), ", branch ", h("code", {}, status.branch)]],
  ]);
  return {
    tone,
    title,
    summary: status.reachable || status.lag_seconds > 0 ? summary : "The archive has errors",
    card: card("Backup", details),
  };
}

/**
 * @param {ArchiveStatus} status
 * @param {Recovery | null} recovery
 * @param {boolean} hasMajority
 * @returns {[Tone, string]}
 */
function assess(status, recovery, hasMajority) {
  if (!status.reachable) return ["danger", "Failing"];
  if (recovery?.findings) return ["danger", "Corrupt"];
  if (recovery?.drill_failure) return ["danger", "Drill failed"];
  if (!hasMajority) return ["warning", "Paused"];
  if (status.lag_seconds > LATE_SECONDS) return ["warning", "Behind"];
  if (recovery?.latest === null) return ["neutral", "Starting"];
  return recovery ? ["ok", "Healthy"] : ["neutral", "Unknown"];
}

/** @param {Recovery} recovery */
function range({ earliest, latest }) {
  return earliest && latest ? `Any moment from ${dateTime(earliest)} to ${dateTime(latest)}.` : "Nothing has been archived yet.";
}

/** @param {Recovery} recovery */
function verification({ verified, findings }) {
  const run = ["Run ", h("code", {}, "duramen-restore verify --full"), "."];
  if (findings) return [badge("danger", "Failed"), `It found ${counted(findings, "altered or missing object")}. `, run];
  return verified ? [passed(verified), `It found no corruption ${ago(verified)}.`] : [badge("warning", "Never"), run];
}

/** @param {Recovery} recovery */
function drill({ drilled, drill_failure }) {
  if (!drilled) return [badge("warning", "Never"), "Test a restore with ", h("code", {}, "duramen-restore drill"), "."];
  if (drill_failure) return [badge("danger", "Failed"), `A test restore failed ${ago(drilled)}. ${sentence(drill_failure)}`];
  return [passed(drilled), `A test restore succeeded ${ago(drilled)}.`];
}

/** @param {number} time */
function passed(time) {
  return now() - time > OVERDUE ? badge("warning", "Overdue") : badge("ok", "Passed");
}
