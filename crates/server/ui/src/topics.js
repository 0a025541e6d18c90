// Topics, and what has changed in them since an earlier time. An ordinary stream is a topic with one partition.

/** @import { Api } from "./api.js" */
/** @import { Route } from "./route.js" */
/** @import { Restore, Settings, Stream, Topic } from "./types.js" */
import { ApiError, orError, tenantPath } from "./api.js";
import { badge, muted } from "./components.js";
import { duration, number, size } from "./format.js";

/**
 * Splits a stream's name into its topic and its partition.
 * @param {string} name
 * @returns {[string, number]}
 */
export function partitionOf(name) {
  const [, topic = name, partition = 0] = /^(.*)~(\d+)$/.exec(name) ?? [];
  return [topic, Number(partition)];
}

/**
 * Returns `null` if there was no such stream.
 * @param {Api} api
 * @param {string} tenant
 * @param {string} name
 * @param {number | null} at
 * @returns {Promise<Topic | null>}
 */
export async function describe(api, tenant, name, at) {
  try {
    if (!name.includes("~")) return await api.get(tenantPath(tenant, "topics", name), { as_of: at });
    return { settings: {}, streams: [await api.get(tenantPath(tenant, "streams", name), { as_of: at })] };
  } catch (error) {
    const code = error instanceof ApiError && error.code;
    // A name is unavailable while a restore is creating its stream.
    const restore = code === "unavailable" && at === null ? await runningRestore(api, tenant, name) : undefined;
    if (code === "unknown_stream" || restore?.mode === "undelete" || restore?.mode === "copy") return null;
    throw error;
  }
}

/**
 * The restore that is writing to this stream, if one is known.
 * @param {Api} api
 * @param {string} tenant
 * @param {string} name
 */
export async function runningRestore(api, tenant, name) {
  const list = await orError(/** @type {Promise<{ restores: Restore[] }>} */ (api.get(tenantPath(tenant, "restores"), { limit: 1000 })));
  return list instanceof ApiError ? undefined : list.restores.find(({ stream }) => stream === name);
}

/**
 * Describes the route's topic at the route's time, and now.
 * @param {Api} api
 * @param {Route} route
 */
export async function describeBoth(api, { tenant, name, at }) {
  const current = await describe(api, tenant, name, null);
  return { current, shown: at === null ? current : await describe(api, tenant, name, at) };
}

/** @param {Stream[]} partitions */
export function totals(partitions) {
  const sum = (/** @type {(stream: Stream) => number} */ value) => partitions.reduce((total, stream) => total + value(stream), 0);
  return {
    first: sum((stream) => stream.first_readable),
    tail: sum((stream) => stream.tail),
    records: sum((stream) => stream.tail - stream.first_readable),
    bytes: sum((stream) => stream.appended_bytes),
    consumers: Math.max(...partitions.map((stream) => stream.cursors)),
    lastAppend: Math.max(...partitions.map((stream) => stream.last_append)),
  };
}

/**
 * Badges that say what has happened since.
 * @param {Stream[]} past
 * @param {Stream[]} current
 */
export function differences(past, current) {
  if (!past[0]) return [badge("neutral", "Created later")];
  if (!current[0]) return [badge("danger", "Deleted")];
  if (past[0].id !== current[0].id) return [badge("warning", "Restored or recreated")];
  const [before, after] = [totals(past), totals(current)];
  const found = [
    after.first > before.first && badge("warning", `${number(after.first - before.first)} trimmed`),
    after.tail > before.tail && badge("info", `${number(after.tail - before.tail)} appended`),
    current.length > past.length && badge("info", "Partitions added"),
    JSON.stringify(past[0].effective_config) !== JSON.stringify(current[0].effective_config) && badge("info", "Settings changed"),
  ];
  return found.some(Boolean) ? found : [muted("Same records")];
}

/**
 * A setting's value as text.
 * @param {Settings} settings
 * @param {string} name
 */
export function setting(settings, name) {
  const value = settings[name] ?? null;
  if (typeof value !== "number") return value ?? (name.startsWith("retention_") ? "unlimited" : "default");
  return `${number(value)} (${name.endsWith("_bytes") ? size(value) : duration(value)})`;
}
