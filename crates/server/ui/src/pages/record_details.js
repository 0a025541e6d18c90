// An opened record.

/** @import { Api } from "../api.js" */
/** @import { Route } from "../route.js" */
/** @import { Decoded, EventList, LogRecord, Stream } from "../types.js" */
import { ApiError, orError, tenantPath, unless } from "../api.js";
import { facts, linkButton, muted, notice, tabs } from "../components.js";
import { h } from "../dom.js";
import { exactTime, number, sentence, timestamp, visible } from "../format.js";
import { describe, partitionOf } from "../topics.js";
import { download, formatsOf, formatted, preview } from "../values.js";

const SHOWN_HEADERS = 100;

/**
 * The last result of {@link originOf}. Refreshes must not read a stream's history again.
 * @type {{ id: string, origin: Route | null } | null}
 */
let known = null;

/**
 * @param {Route} route
 * @param {Stream} stream
 * @param {LogRecord} record
 * @param {Route | null} origin
 */
export function details(route, stream, { offset, time, timestamp: produced, key, value, headers, decoded_key, decoded_value }, origin) {
  const formats = decoded_value ? [...(decoded_value.json ? ["Decoded"] : []), "Hex", "Text"] : formatsOf(value);
  const format = formats.find((name) => name.toLowerCase() === route.query.format) ?? formats[0];
  const headerLines = headers
    .slice(0, SHOWN_HEADERS)
    .map((header) => h("div.mono", {}, preview(header.name), muted(": "), preview(header.value)));
  return h(
    "div.record",
    {},
    h(
      "div.controls",
      {},
      tabs(
        "Format",
        formats.map((name) => [name, route.with({ format: name.toLowerCase() }), name === format]),
        "segments",
      ),
      value !== null && h("button", { onclick: () => download(value, `${stream.name}-${offset}.bin`) }, "Download"),
      origin
        ? linkButton(origin, "View the original record", "end")
        : [
            linkButton(route.to("groups", { topic: partitionOf(route.name)[0], since: time, at: null }), "Who has consumed it?", "end"),
            linkButton(route.to("stream", { name: route.name, at: time - 1 }), "View just before this append"),
          ],
    ),
    decoded_value?.error && notice("warning", "The value was not decoded.", visible(sentence(decoded_value.error))),
    format === "Decoded" ? formatted(decoded_value?.json ?? null, "JSON") : formatted(value, format),
    facts([
      ["Value schema", schemaOf(decoded_value)],
      ["Key schema", decoded_key?.error ? `${schemaOf(decoded_key)}, not decoded: ${visible(decoded_key.error)}` : schemaOf(decoded_key)],
      [
        "Key",
        decoded_key?.json && format !== "Hex"
          ? formatted(decoded_key.json, "JSON")
          : formatted(key, format === "Hex" || typeof key !== "string" ? "Hex" : "Text"),
      ],
      [origin ? "Restored" : "Appended", exactTime(time)],
      ["Timestamp", timestamp(produced)],
      [
        "Headers",
        headers.length > 0 && [headerLines, headers.length > SHOWN_HEADERS && muted(`and ${number(headers.length - SHOWN_HEADERS)} more`)],
      ],
    ]),
  );
}

/** @param {Decoded | undefined} decoded */
function schemaOf(decoded) {
  if (!decoded || decoded.format?.startsWith("int")) return null;
  return `${decoded.schema_id ?? "Named by a header"}${decoded.format ? ` (${decoded.format})` : ""}`;
}

/**
 * If a restore has copied the open record, returns the view of the original. Only the original has the time of the append.
 * @param {Api} api
 * @param {Route} route
 * @param {Stream} stream
 * @param {number | null} offset
 */
export async function originOf(api, route, stream, offset) {
  if (offset === null) return null;
  const id = JSON.stringify([route.href, stream.id]);
  if (known?.id !== id) known = { id, origin: await findOrigin(api, route, stream, offset) };
  return known.origin;
}

/**
 * @param {Api} api
 * @param {Route} route
 * @param {Stream} stream
 * @param {number} offset
 */
async function findOrigin(api, route, stream, offset) {
  const list = await orError(
    /** @type {Promise<EventList>} */ (api.get(tenantPath(route.tenant, "streams", stream.name, "history"), { limit: 1000 })),
  );
  const restore =
    list instanceof ApiError
      ? null
      : list.events.find(({ kind, id, tail }) => kind === "restored" && id === stream.id && offset < tail)?.restore;
  // A revert keeps the log times.
  if (!restore || restore.revert) return null;
  // An untrim also copies the records that were appended after its point in time.
  const then = restore.mode === "untrim" && (await unless(describe(api, route.tenant, restore.source, restore.as_of), "not_covered"));
  const at = then && offset >= then.streams[0].tail ? restore.started : restore.as_of;
  const [name, partition] = partitionOf(restore.source);
  return route.to("stream", { name, partition, at, before: offset + 1, record: offset });
}
