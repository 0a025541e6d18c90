//! Reading records, as one page or as a stream of server-sent events.

mod page;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use async_stream::try_stream;
use axum::Extension;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{AppendHeaders, IntoResponse, Response};
use duramen_api::{Code, Error, ReadFrom, ReadRequest};
use duramen_node::ReadSession;
use duramen_node::access::Guard;

use duramen_types::batch::RecordRef;
use duramen_types::{CursorName, HybridTime, Offset, ReadView};
use futures::{Stream, StreamExt as _};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::enum_schemas::ViewJson;
use super::error::{ErrorBody, HttpError, Path, quote_truncated};
use super::json::{Encoding, RecordOut, parse_relative, parse_rfc3339};
use super::query::Query;
use super::streams::{parse_as_of, stream_ref};
use crate::edge::{Edge, RecordChunks};
use crate::request::{open_read, read_headers, read_origin, read_view};

/// The number of records in a page if the request doesn't set a limit.
pub(super) const DEFAULT_PAGE_RECORDS: u64 = 100;
/// The maximum number of records in a page.
pub(super) const MAX_PAGE_RECORDS: u64 = 10_000;
/// The size of a page's records if the request doesn't set a limit.
const DEFAULT_PAGE_BYTES: u64 = 1 << 20;
/// The maximum size of a page's records.
const MAX_PAGE_BYTES: u64 = 16 << 20;
/// The year 2001 in seconds since the Unix epoch. Few streams have this many records, so a larger offset may be a mistaken timestamp.
const MIN_TIMESTAMP_LIKE_OFFSET: u64 = 1_000_000_000;
/// How often an idle event stream sends a heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The query parameters of a read.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ReadQuery {
    /// The start position: an offset, `earliest` (the default), `tail`, `cursor:NAME`, or a time. A time is RFC 3339, relative to now
    /// (such as `-15m`), or `timestamp:MS` in milliseconds since 1970. It selects the first record whose timestamp is at or after it.
    from: Option<String>,
    /// The maximum number of records. The default is 100 and the maximum is 10,000. With `follow`, there is no limit by default.
    limit: Option<u64>,
    /// The maximum size of the decompressed records, in bytes. The first record is returned even if it is larger. The default is 1 MiB
    /// and the maximum is 16 MiB. With `follow`, the limit counts stored batches, and there is no limit by default.
    max_bytes: Option<u64>,
    /// Reads the stream as it was at this point in time, even if it has since been trimmed or deleted. Accepts RFC 3339, microseconds
    /// since 1970 (like `time` in responses), or a relative time such as `-15m`. Can't be combined with `follow`.
    as_of: Option<String>,
    /// The encoding of keys, values and header values. `text` returns a string if the bytes are valid UTF-8, and `{"base64": …}`
    /// otherwise. `base64` always returns `{"base64": …}`.
    #[serde(default)]
    #[param(inline)]
    encoding: Encoding,
    /// Tails the stream with server-sent events. The first event is `position`, followed by one `record` event per record. A failure
    /// produces an `error` event in the standard error format. An event's id is the next offset, so `Last-Event-ID` resumes the read. The
    /// node sends a comment after 10 s without an event, and closes the response when it shuts down. The `Accept` header is ignored.
    #[serde(default)]
    follow: bool,
    /// Adds `decoded_key` and `decoded_value` to the records. Can't be combined with `follow`.
    #[serde(default)]
    decode: bool,
    /// For a compacted stream, `compacted` omits the records that compaction has removed. The default is `uncompacted`.
    #[param(inline, value_type = Option<ViewJson>)]
    view: Option<ReadView>,
}

/// A page of records.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RecordsJson {
    /// The encoding of keys, values and header values in this response.
    encoding: Encoding,
    /// The records in offset order. Compaction, aborted transactions, reverts and mirrors leave gaps.
    records: Vec<RecordOut>,
    /// The value of `from` for the next page, with the same `as_of`. To continue at a later time or in the present, start at
    /// `first_undecided` if that is lower.
    next_offset: u64,
    /// With `as_of`: the first offset of the transactions that were undecided at that time. Their records are omitted, although they may
    /// have committed since. It is absent if there were none.
    #[serde(skip_serializing_if = "Option::is_none")]
    first_undecided: Option<u64>,
    /// The offset that the next appended record will get, or the first offset of an open transaction. With `as_of`, this is the tail at that time.
    tail: u64,
    /// The first readable offset. With `as_of`, this is the first readable offset at that time.
    first_readable: u64,
    /// For a read from a cursor that a trim has passed: the number of records that the consumer has missed. It is absent otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped_records: Option<u64>,
}

/// The start position of a tailing read.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PositionOut {
    next_offset: u64,
    tail: u64,
    first_readable: u64,
    /// For a read from a cursor that a trim has passed: the number of records that the consumer has missed. It is absent otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped_records: Option<u64>,
}

/// Reads a page of records, or tails the stream.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/streams/{stream}/records", tag = "records",
    params(
        ("tenant" = String, Path), ("stream" = String, Path), ReadQuery,
        ("Last-Event-ID" = Option<u64>, Header, description = "The offset at which a read with `follow` resumes. It overrides `from`"),
        ("duramen-stream-id" = Option<u64>, Header, description = "The same header from the response to your last read. If a restore has since made the offset invalid, the request fails with `unknown_stream`"),
        ("duramen-stream-epoch" = Option<u64>, Header, description = "The same header from the response to your last read. With it, a restore of the whole cluster is detected too"),
        ("duramen-view-time" = Option<u64>, Header, description = "The same header from the response to your last compacted read, so that all pages ignore later compaction passes"),
    ),
    responses(
        (status = 200, description = "A page of records, or server-sent events with `follow`", content(
            (RecordsJson = "application/json"),
            (RecordOut = "text/event-stream"),
        ), headers(
            ("duramen-stream-id" = u64, description = "The stream's id, to send with the next read and with cursor commits"),
            ("duramen-stream-epoch" = u64, description = "An opaque number, to send together with the stream's id"),
            ("duramen-skipped-records" = u64, description = "The same number as `skipped_records`, if there is one"),
            ("duramen-view-time" = u64, description = "For a compacted read, a log time to send with the next page"),
            ("duramen-gaps-end" = u64, description = "The offset before which the stream may have gaps, if there is one"),
            ("duramen-first-undecided" = u64, description = "The same number as `first_undecided`, if there is one"),
        )),
        (status = 404, description = "`unknown_stream`, `unknown_tenant` or `unknown_cursor`", body = ErrorBody),
        (status = 416, description = "`out_of_range` with `first_readable` and `tail`, or `not_covered`", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn read_records(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    Query(query): Query<ReadQuery>,
    headers: HeaderMap,
) -> Result<Response, HttpError> {
    if query.limit == Some(0) || query.max_bytes == Some(0) {
        return Err(HttpError::invalid("limit and max_bytes must be at least 1"));
    }
    if query.follow && query.as_of.is_some() {
        return Err(HttpError::invalid("follow can't be combined with as_of"));
    }
    if query.follow && query.decode {
        return Err(HttpError::invalid("follow can't be combined with decode"));
    }
    let last_event = if query.follow { headers.get("last-event-id") } else { None };
    let from = match last_event {
        Some(id) => ReadFrom::Offset(parse_last_event(id.as_bytes())?),
        None => parse_from(query.from.as_deref().unwrap_or("earliest"), edge.wall_time())?,
    };
    let page = |asked: Option<u64>, usual, most| match query.follow {
        true => asked,
        false => Some(asked.unwrap_or(usual).min(most)),
    };
    let request = ReadRequest {
        stream: stream_ref(&tenant, &stream)?,
        from,
        max_records: page(query.limit, DEFAULT_PAGE_RECORDS, MAX_PAGE_RECORDS),
        max_bytes: page(query.max_bytes, DEFAULT_PAGE_BYTES, MAX_PAGE_BYTES),
        follow: query.follow,
        as_of: parse_as_of(&edge, query.as_of.as_deref())?,
        // The middleware has already merged the client's hybrid time.
        seen: HybridTime::ZERO,
    };
    let decoding = query.decode.then(|| (guard.clone(), request.stream.clone()));
    let from = request.from.clone();
    let session = open_read(&guard, request, read_origin(&headers)?, read_view(&headers, query.view)?).await;
    let session = session.map_err(|error| add_timestamp_hint(&from, error))?;
    let headers = AppendHeaders(read_headers(&session));
    if query.follow {
        let heartbeat = KeepAlive::new().interval(HEARTBEAT_INTERVAL).text("");
        let events = Sse::new(events(edge, guard, session, query.encoding)).keep_alive(heartbeat);
        // Without this header, nginx holds the events back until its buffer is full.
        return Ok((headers, [("x-accel-buffering", "no")], events).into_response());
    }
    let bytes = query.max_bytes.unwrap_or(DEFAULT_PAGE_BYTES).min(MAX_PAGE_BYTES);
    Ok((headers, page::respond(edge, session, query.encoding, decoding, bytes).await?).into_response())
}

fn skipped_records(session: &ReadSession) -> Option<u64> {
    Some(session.skipped_records()).filter(|count| *count > 0)
}

fn event(kind: &str, id: Option<u64>, data: &impl Serialize) -> Event {
    let event = Event::default().event(kind);
    let event = match id {
        Some(id) => event.id(id.to_string()),
        None => event,
    };
    event.json_data(data).expect("these types have only string keys and finite numbers")
}

/// The events of a tailing read. The stream ends at a limit, after an error, when the client disconnects, or at shutdown.
fn events(
    edge: Arc<Edge>,
    guard: Guard,
    mut session: ReadSession,
    encoding: Encoding,
) -> impl Stream<Item = Result<Event, Infallible>> {
    let metrics = Arc::clone(&edge.metrics);
    let events = try_stream! {
        let _follower = edge.metrics.follower();
        let (first, tail) = session.extent().bounds()?;
        let next_offset = session.position().get();
        let position = PositionOut {
            next_offset,
            tail: tail.get(),
            first_readable: first.get(),
            skipped_records: skipped_records(&session),
        };
        yield event("position", Some(next_offset), &position);
        loop {
            let next = tokio::select! {
                () = edge.stopping.cancelled() => return,
                next = session.next() => next,
            };
            let Some(batch) = next else { return };
            let batch = batch?;
            let time = batch.time;
            let mut chunks = RecordChunks::of(batch)?;
            loop {
                let make = |record: &RecordRef<'_>| RecordOut::of(record, time, encoding);
                let records = chunks.next(&edge.decompressed, make)?;
                if records.is_empty() {
                    break;
                }
                for record in records {
                    yield event("record", Some(record.offset.saturating_add(1)), &record);
                }
            }
        }
    };
    events.map(move |event_or_error| {
        Ok(event_or_error.unwrap_or_else(|error: Error| {
            metrics.failed(&error);
            let is_gone = error.code == Code::UnknownStream;
            let event = event("error", None, &ErrorBody::of(&guard.disclose(error)));
            if is_gone { event.id(GONE_EVENT_ID) } else { event }
        }))
    })
}

/// The id of the event that reports a deleted or replaced stream. Browsers reconnect by themselves, and would skip any reused offsets.
const GONE_EVENT_ID: &str = "gone";

fn parse_last_event(id: &[u8]) -> Result<Offset, HttpError> {
    if id == GONE_EVENT_ID.as_bytes() {
        let message =
            "the stream was deleted or replaced during the last read; read again without Last-Event-ID";
        return Err(Error::new(Code::UnknownStream, message).into());
    }
    std::str::from_utf8(id).ok().and_then(|id| id.trim().parse().ok()).ok_or_else(|| {
        HttpError::invalid(
            "the header Last-Event-ID is not an offset; send the id of the last event that you received",
        )
    })
}

fn parse_from(text: &str, now: HybridTime) -> Result<ReadFrom, HttpError> {
    if let Some(name) = text.strip_prefix("cursor:") {
        return Ok(ReadFrom::Cursor(CursorName::parse(name)?));
    }
    let (time, explicit) = match text.strip_prefix("timestamp:") {
        Some(time) => (time, true),
        None => (text, false),
    };
    match (time, time.parse::<i64>(), time.parse::<u64>()) {
        ("earliest", ..) if !explicit => Ok(ReadFrom::Earliest),
        ("tail", ..) if !explicit => Ok(ReadFrom::Tail),
        (_, Ok(millis), _) if explicit => Ok(ReadFrom::Timestamp(millis)),
        (_, _, Ok(offset)) if !explicit => Ok(ReadFrom::Offset(Offset::new(offset))),
        _ => match parse_rfc3339(time).ok().or_else(|| parse_relative(time, now)) {
            Some(time) => Ok(ReadFrom::Timestamp(time.as_millisecond())),
            None => Err(HttpError::invalid(format!(
                "invalid value {} for from: use an offset, earliest, tail, cursor:NAME, or a time \
                 such as 2026-11-21T14:29:59Z, -15m or timestamp:1795271399000 (milliseconds since 1970)",
                quote_truncated(text)
            ))),
        },
    }
}

/// Adds a hint to the error if an out-of-range offset looks like a timestamp.
fn add_timestamp_hint(from: &ReadFrom, mut error: Error) -> Error {
    if let ReadFrom::Offset(offset) = from
        && error.code == Code::OutOfRange
        && offset.get() >= MIN_TIMESTAMP_LIKE_OFFSET
    {
        error.message.push_str(
            ". If you meant a time, use from=2026-11-21T14:29:59Z or from=timestamp:1795271399000 \
             (milliseconds since 1970)",
        );
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn from_parses_offsets_keywords_times_and_cursors() {
        for (text, expected) in [
            ("0", ReadFrom::Offset(Offset::ZERO)),
            ("18446744073709551615", ReadFrom::Offset(Offset::MAX)),
            ("earliest", ReadFrom::Earliest),
            ("tail", ReadFrom::Tail),
            ("timestamp:1700000000000", ReadFrom::Timestamp(1_700_000_000_000)),
            ("timestamp:-5", ReadFrom::Timestamp(-5)),
            ("2026-11-21T14:29:59Z", ReadFrom::Timestamp(1_795_271_399_000)),
            ("timestamp:2026-11-21T15:29:59+01:00", ReadFrom::Timestamp(1_795_271_399_000)),
            ("-15m", ReadFrom::Timestamp(1_795_270_499_000)),
            ("timestamp:-1h", ReadFrom::Timestamp(1_795_267_799_000)),
            ("now", ReadFrom::Timestamp(1_795_271_399_000)),
            ("cursor:a:b", ReadFrom::Cursor(CursorName::parse("a:b").unwrap())),
        ] {
            let now = HybridTime::from_micros(1_795_271_399_000_000);
            assert_eq!(
                parse_from(text, now).map_err(|failure| failure.error.message),
                Ok(expected),
                "{text}"
            );
        }
        for bad in ["", "-1", "yesterday", "timestamp:tail", "timestamp:earliest", "cursor:", "1.5"] {
            assert!(parse_from(bad, HybridTime::ZERO).is_err(), "{bad}");
        }
    }

    #[test]
    fn offset_that_looks_like_a_timestamp_gets_a_hint() {
        let hinted = |offset, code| {
            add_timestamp_hint(
                &ReadFrom::Offset(Offset::new(offset)),
                Error::new(code, "it is beyond the tail"),
            )
            .message
        };
        assert!(hinted(1_795_271_399_000_000, Code::OutOfRange).contains("from=timestamp:"));
        assert_eq!(hinted(12, Code::OutOfRange), "it is beyond the tail");
        assert_eq!(hinted(1_795_271_399_000_000, Code::UnknownStream), "it is beyond the tail");
    }

    #[test]
    fn last_event_id_parses_as_an_offset() {
        assert_eq!(parse_last_event(b"12").ok(), Some(Offset::new(12)));
        assert!(parse_last_event(b"x").is_err());
    }
}
