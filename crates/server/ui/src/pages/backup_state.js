// The state of the backup, in plain words.

/** @import { Tone } from "../components.js" */
/** @import { Route } from "../route.js" */
/** @import { ArchiveStatus, Encryption, Maintenance, Recovery, SecondArchive } from "../types.js" */
import { Api, ApiError, orError } from "../api.js";
import { badge, card, facts, failure, muted, state } from "../components.js";
import { h } from "../dom.js";
import { SECOND, ago, counted, dateTime, duration, now, sentence, size } from "../format.js";
import { describeMirrors, loadAllMirrors, mirrorWarning } from "./backup_mirrors.js";
import { backupProblems } from "./backup_problems.js";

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
  #load;
  /** @type {Promise<unknown> | null} */
  #pending = null;
  /** @type {T | ApiError | null} */
  #result = null;
  #received = -Infinity;

  /** @param {string | ((api: Api) => Promise<T>)} source A path, or a function that makes several requests. */
  constructor(source) {
    this.#load = typeof source === "string" ? (/** @type {Api} */ api) => /** @type {Promise<T>} */ (api.get(source)) : source;
  }

  /** Returns the latest result, or `null` if there is no recent one. */
  async poll() {
    this.#pending ??= orError(this.#load(new Api())).then((result) => {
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
/** @type {SlowRequest<Encryption>} */
const encryptionRequest = new SlowRequest("admin/archive/encryption");
const mirrorsRequest = new SlowRequest(loadAllMirrors);

/**
 * @template T
 * @param {T | ApiError | null} result
 */
function orNull(result) {
  return result instanceof ApiError ? null : result;
}

/**
 * A node without an archive rejects every request about it, and polling must not fill its metrics with those rejections.
 * @type {ApiError | null}
 */
let noArchive = null;

export async function pollBackup() {
  if (noArchive) return { status: noArchive, recovery: null, keys: null, problems: [] };
  const [status, recovery, encryption] = await Promise.all([statusRequest.poll(), recoveryRequest.poll(), encryptionRequest.poll()]);
  if (status instanceof ApiError && status.code === "invalid_argument") noArchive = status;
  const keys = orNull(encryption);
  return { status, recovery, keys, problems: backupProblems(orNull(status), orNull(recovery), keys) };
}

/**
 * @param {Route} route
 * @param {boolean} hasMajority
 * @returns {Promise<{ tone: Tone, title: string, summary: string, card: Node }>}
 */
export async function backupState(route, hasMajority = true) {
  const [{ status, recovery, keys, problems }, polledMirrors] = await Promise.all([pollBackup(), mirrorsRequest.poll()]);
  const mirrors = orNull(polledMirrors) ?? [];
  if (noArchive) {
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
  const known = orNull(recovery);
  const isDoubtful = problems.some(({ tone }) => tone === "danger");
  const [tone, title] = assess(status, polledMirrors && keys && known, hasMajority);
  const mirrorProblem = tone === "warning" ? null : mirrorWarning(mirrors);
  const summary = status.lag_seconds > 0 ? `${duration(Math.ceil(status.lag_seconds))} behind` : "Up to date";
  const lag =
    status.lag_seconds > 0
      ? `The archive is ${summary}. ${size(status.lag_bytes)} is only on the nodes' disks.`
      : isDoubtful
        ? "No record is waiting to be uploaded."
        : "Every committed record is in the archive.";
  const reason = recovery instanceof ApiError ? `Unknown. ${sentence(recovery.message)}` : "Waiting for the archive…";
  const unknown = () => muted(status.reachable ? reason : "Unknown while the archive is failing.");
  const errors = [...new Set(status.troubles.map(({ message }) => message))];
  const details = facts([
    [
      "Archive",
      status.reachable
        ? lag
        : [badge("danger", "Failing"), status.lag_seconds > 0 && lag, errors.slice(0, 3).map((message) => h("p", {}, sentence(message)))],
    ],
    ["Second archive", status.second_archives.length > 0 && status.second_archives.map(secondArchive)],
    ["Mirrors of Kafka", mirrors.length > 0 && describeMirrors(route, mirrors)],
    ["Restorable", known ? range(known, isDoubtful) : unknown()],
    ["Recovery time", known ? recoveryTime(known) : unknown()],
    ["Last verification", known ? verification(known) : unknown()],
    ["Last drill", known ? drill(known) : unknown()],
    ["Maintenance", status.maintenance.merging === null ? unknown() : maintenance(status.maintenance)],
    ["Encryption", keys && keys.encrypted !== null ? encryption(keys) : unknown()],
    ["Location", [h("code", {}, status.url), ", branch ", h("code", {}, status.branch)]],
  ]);
  return { tone, title, summary, ...(problems[0] ?? mirrorProblem), card: card("Backup", details) };
}

/**
 * @param {ArchiveStatus} status
 * @param {Recovery | null} recovery
 * @param {boolean} hasMajority
 * @returns {[Tone, string]}
 */
function assess(status, recovery, hasMajority) {
  if (!hasMajority) return ["warning", "Paused"];
  if (status.lag_seconds > LATE_SECONDS) return ["warning", "Behind"];
  if (status.second_archives.some(({ overdue, problem }) => overdue || problem)) return ["warning", "Second archive behind"];
  if (recovery?.latest === null) return ["neutral", "Starting"];
  return recovery ? ["ok", "Healthy"] : ["neutral", "Unknown"];
}

/**
 * @param {Recovery} recovery
 * @param {boolean} isDoubtful
 */
function range({ earliest, latest }, isDoubtful) {
  if (!earliest || !latest) return "Nothing has been archived yet.";
  const times = `from ${dateTime(earliest)} to ${dateTime(latest)}`;
  return isDoubtful ? [badge("danger", "In doubt"), `The history runs ${times}, but a restore may fail.`] : `Any moment ${times}.`;
}

/** @param {SecondArchive} copy */
function secondArchive({ name, reported, overdue, lag_seconds, problem }) {
  const text = `${name}: ${duration(lag_seconds)} behind, reported ${ago(reported)}.`;
  if (overdue) return h("p", {}, badge("danger", "No report"), `${text} Its copy service may have stopped.`);
  return problem ? h("p", {}, badge("danger", "Stalled"), `${text} ${sentence(problem)}`) : h("p", {}, text);
}

/** @param {Recovery} recovery */
function recoveryTime({ sampled, sample_failure, writable_after_ms }) {
  // A corrupt report counts as a failure, and has no time.
  const when = sampled ? ` ${ago(sampled)}` : "";
  if (sample_failure) return [badge("danger", "Failed"), `A sample drill failed${when}. ${sentence(sample_failure)}`];
  const command = h("code", {}, "duramen-restore drill --sample 1GiB");
  if (writable_after_ms === null) return [badge("neutral", "Not measured"), "Rehearse a cluster restore with ", command, "."];
  return `Writable after ${duration(Math.ceil(writable_after_ms / 1000))}, in a sample drill${when}.`;
}

/** @param {Maintenance} maintenance */
function maintenance({ merging, hosted, stalled, finished, objects, bytes, freed_objects, freed_bytes, error }) {
  if (!merging) {
    return [badge("neutral", "Not merged"), "Merge small objects with ", h("code", {}, "duramen-archiver expire --merge --delete"), "."];
  }
  const freed = `The last run, ${ago(finished ?? 0)}, freed ${size(freed_bytes ?? 0)} in ${counted(freed_objects ?? 0, "object")}.`;
  return [
    stalled || error ? badge("warning", stalled ? "Stalled" : "Failed") : badge("ok", hosted ? "Daily, on a node" : "By a job"),
    finished ? `${freed} It left ${counted(objects ?? 0, "object")} (${size(bytes ?? 0)}).` : "No run has completed yet.",
    error && h("p", {}, sentence(error)),
  ];
}

/** @param {Encryption} encryption */
function encryption({ encrypted, key_id, key_error, key_retired, has_spare }) {
  if (!encrypted) return [badge("neutral", "Not encrypted"), "Anyone who can read the archive's objects can read the records."];
  const save = ["Save a recovery file with ", h("code", {}, "duramenctl archive export-key"), "."];
  if (key_error) return [badge("danger", "Encrypted, key failing"), sentence(key_error), key_id && h("p", {}, save)];
  if (key_retired) return [badge("warning", "Encrypted, key retired"), "Restart this node with another key."];
  if (has_spare === false) return [badge("warning", "Encrypted, one key"), save];
  return [badge("ok", "Encrypted"), has_spare && "A spare key or a recovery file is on record."];
}

/** @param {Recovery} recovery */
function verification({ verified, findings }) {
  const run = ["Run ", h("code", {}, "duramen-restore verify --full"), "."];
  if (findings) return [badge("danger", "Failed"), `The archive has ${counted(findings, "altered or missing object")}. `, run];
  return verified ? [passed(verified), `It found no corruption ${ago(verified)}.`] : [badge("warning", "Never"), run];
}

/** @param {Recovery} recovery */
function drill({ drilled, drill_failure, drill_records }) {
  // A corrupt report counts as a failure, and has no time.
  const when = drilled ? ` ${ago(drilled)}` : "";
  if (drill_failure) return [badge("danger", "Failed"), `A test restore failed${when}. ${sentence(drill_failure)}`];
  if (!drilled) return [badge("warning", "Never"), "Test a restore with ", h("code", {}, "duramen-restore drill"), "."];
  if (drill_records) return [passed(drilled), `A test restore succeeded${when}, and compared ${counted(drill_records, "record")}.`];
  const command = h("code", {}, "duramen-restore drill --latest");
  return [badge("warning", "No records"), `A test restore ran${when}, but compared no record. Run `, command, "."];
}

/** @param {number} time */
function passed(time) {
  return now() - time > OVERDUE ? badge("warning", "Overdue") : badge("ok", "Passed");
}
