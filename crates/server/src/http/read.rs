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
use axum::response::{IntoResponse, Response};
use duramen_api::{Code, Error, ReadFrom, ReadRequest};
use duramen_node::ReadSession;
use duramen_node::access::Guard;
use duramen_types::batch::RecordRef;
use duramen_types::{CursorName, HybridTime, Offset};
use futures::{Stream, StreamExt as _};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::error::{ErrorBody, HttpError, Path, quote_truncated};
use super::json::{Encoding, RecordOut, parse_relative, parse_rfc3339};
use super::query::Query;
use super::streams::{parse_as_of, stream_ref};
use crate::edge::{Edge, RecordChunks};

/// The number of records in a page if the request doesn't set a limit.
const DEFAULT_PAGE_RECORDS: u64 = 100;
/// The maximum number of records in a page.
const MAX_PAGE_RECORDS: u64 = 10_000;
/// The size of a page's records if the request doesn't set a limit.
const DEFAULT_PAGE_BYTES: u64 = 1 << 20;
/// The maximum size of a page's records.
const MAX_PAGE_BYTES: u64 = 16 << 20;
/// The year 2001 in seconds since the Unix epoch. Few streams have this many records, so a larger offset may be a mistaken timestamp.
const MIN_TIMESTAMP_LIKE_OFFSET: u64 = 1_000_000_000;
/// How often an idle event stream sends a heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// What to read of a stream.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ReadQuery {
    /// Where to start: an offset, `earliest` (the default), `tail`, `cursor:NAME`, or a time: RFC 3339, relative to now such as
    /// `-15m`, or `timestamp:MS` in milliseconds since 1970, as records have them. A time means the first record whose
    /// timestamp is at or after it.
    from: Option<String>,
    /// At most this many records: 100 by default and 10,000 at most; with `follow` no limit by default.
    limit: Option<u64>,
    /// Stop before the records exceed this many bytes, decompressed; at least one is read. 1 MiB by default and 16 MiB at
    /// most; with `follow` it is the stored batches that count, and there is no limit by default.
    max_bytes: Option<u64>,
    /// The stream as it was at this instant, even if it was trimmed or deleted since: an RFC 3339 time, microseconds since
    /// 1970 as `time` in answers, or relative to now such as `-15m`. Not with `follow`.
    as_of: Option<String>,
    /// How bytes are written: `text` as strings where they are UTF-8, else as `{"base64": …}`; `base64` always so.
    #[serde(default)]
    #[param(inline)]
    encoding: Encoding,
    /// Answers with server-sent events that go on at the tail: first `position`, then one `record` each; on a failure
    /// `error`, in the shape of errors. An event's id is the next offset, and `Last-Event-ID` goes on from it. After 10 s without an
    /// event comes a comment, and the events end when the node stops. `Accept` is not looked at.
    #[serde(default)]
    follow: bool,
}

/// Some records of a stream.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RecordsJson {
    /// How bytes are written in this answer.
    encoding: Encoding,
    /// In offset order, without gaps.
    records: Vec<RecordOut>,
    /// Pass it as `from` to go on.
    next_offset: u64,
    /// The offset that the next appended record gets; with `as_of`, the one then.
    tail: u64,
    /// With `as_of`, the one then.
    first_readable: u64,
}

/// Where a followed read starts.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PositionOut {
    next_offset: u64,
    tail: u64,
    first_readable: u64,
}

/// Reads records, or follows the stream.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/streams/{stream}/records", tag = "records",
    params(
        ("tenant" = String, Path), ("stream" = String, Path), ReadQuery,
        ("Last-Event-ID" = Option<u64>, Header, description = "With `follow`: the offset to go on from, in place of `from`"),
    ),
    responses(
        (status = 200, description = "Records; with `follow`, server-sent events", content(
            (RecordsJson = "application/json"),
            (RecordOut = "text/event-stream"),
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
        return Err(HttpError::invalid("follow and as_of exclude each other: the past gets no new records"));
    }
    let last_event = headers.get("last-event-id").filter(|_| query.follow);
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
    let from = request.from.clone();
    let session = guard.read(request).await.map_err(|error| add_timestamp_hint(&from, error))?;
    if query.follow {
        let heartbeat = KeepAlive::new().interval(HEARTBEAT_INTERVAL).text("");
        return Ok(Sse::new(events(edge, guard, session, query.encoding))
            .keep_alive(heartbeat)
            .into_response());
    }
    let bytes = query.max_bytes.unwrap_or(DEFAULT_PAGE_BYTES).min(MAX_PAGE_BYTES);
    Ok(page::respond(edge, session, query.encoding, bytes).await?)
}

fn event(kind: &str, id: Option<u64>, data: &impl Serialize) -> Event {
    let event = Event::default().event(kind);
    let event = match id {
        Some(id) => event.id(id.to_string()),
        None => event,
    };
    event.json_data(data).expect("these types serialise: their keys are strings and their numbers finite")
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
        let position = PositionOut { next_offset, tail: tail.get(), first_readable: first.get() };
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
            event("error", None, &ErrorBody::of(&guard.disclose(error)))
        }))
    })
}

fn parse_last_event(id: &[u8]) -> Result<Offset, HttpError> {
    std::str::from_utf8(id).ok().and_then(|id| id.trim().parse().ok()).ok_or_else(|| {
        HttpError::invalid("Last-Event-ID is not an offset: send the id of the last event, or none")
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
                "from is {}: write an offset, earliest, tail, cursor:NAME, or a time: 2026-11-21T14:29:59Z, -15m, or \
                 timestamp:1795271399000 in milliseconds since 1970",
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
            ". If it is a time, write from=2026-11-21T14:29:59Z, or from=timestamp:1795271399000 in milliseconds since 1970",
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
