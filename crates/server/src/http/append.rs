//! Appending records.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName};
use axum::{Extension, Json};
use duramen_api::{AppendPayload, AppendRequest, Appended};
use duramen_node::access::Guard;
use duramen_proto::{COMMITTED_HEADER, SEEN_HEADER, TIME_HEADER};
use duramen_types::{Acknowledgement, Choice as _, FencingToken, HybridTime, Offset, Producer, ProducerId};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::body::{BodyFormat, RawOptions};
use super::enum_schemas::Ack;
use super::error::{ErrorBody, HttpError, Path, quote_truncated};
use super::json::{RecordIn, RecordsIn};
use super::query::Query;
use super::request_body::{BodyLimit, receive};
use super::streams::stream_ref;
use crate::edge::Edge;

const ACK: &str = "duramen-ack";
const MATCH_OFFSET: &str = "duramen-match-offset";
const FENCING_TOKEN: &str = "duramen-fencing-token";
const PRODUCER: &str = "duramen-producer";
const KEY: &str = "duramen-key";

/// The query parameters of an append. Some can also be sent as request headers.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(super) struct AppendQuery {
    /// The acknowledgement level. The default is the stream's level. Can also be sent as the header `duramen-ack`.
    #[param(inline, value_type = Option<Ack>)]
    ack: Option<Acknowledgement>,
    /// Makes the append conditional: it fails with 412 unless the stream's tail is at this offset. Can also be sent as the header
    /// `duramen-match-offset`.
    match_offset: Option<u64>,
    /// The stream's fencing token, which is required if the stream has one. Send it as the header `duramen-fencing-token` to keep it out
    /// of URL logs.
    fencing_token: Option<String>,
    /// Makes the append idempotent. The format is `id:epoch:sequence`, such as `17:0:42`, where `sequence` counts records. Get the id
    /// from `POST /v1/producers`, because an id that you invent may be allocated to another producer. Can also be sent as the header
    /// `duramen-producer`.
    producer: Option<String>,
    /// Stores the body without parsing it as records. Each line of NDJSON becomes one value, and a JSON document becomes a single value.
    raw: bool,
    /// The key of raw records. Can also be sent as the header `duramen-key`.
    key: Option<String>,
    /// The timestamp of raw records, in milliseconds since 1970. The default is the arrival time.
    timestamp: Option<i64>,
    /// For raw NDJSON, the field of each line to use as the record's key. A string is used without its quotes, and any other value is
    /// used as written.
    key_field: Option<String>,
    /// For raw NDJSON, the field of each line to use as the record's timestamp, in milliseconds since 1970 or RFC 3339. A number that
    /// looks like seconds is rejected.
    timestamp_field: Option<String>,
}

/// The acknowledgement of an append.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct AppendedJson {
    /// The offset of the first record.
    first_offset: u64,
    /// The offset after the last record.
    next_offset: u64,
    /// The hybrid time of the append, in microseconds since 1970.
    time: u64,
    /// The Raft term of the leader that acknowledged the append.
    term: u64,
    /// True if a `local` append was acknowledged before it was committed. If the leader fails now, the records move to other offsets.
    provisional: bool,
    /// True if the stream already had these records, so nothing was appended. The offsets are those of the original append.
    duplicate: bool,
}

impl From<Appended> for AppendedJson {
    fn from(appended: Appended) -> Self {
        Self {
            first_offset: appended.first.get(),
            next_offset: appended.next.get(),
            time: appended.time.as_micros(),
            term: appended.term.get(),
            provisional: appended.provisional,
            duplicate: appended.duplicate,
        }
    }
}

/// Appends records atomically.
///
/// The content type determines how the body is parsed. `application/json` is an object with a `records` array. `application/x-ndjson` has
/// one record object per line. With any other content type, the whole body becomes the value of one record.
///
/// `curl -d` and some libraries label JSON as a form (`application/x-www-form-urlencoded`). Such a body is rejected if it has a `records`
/// field, because it would otherwise be stored as a single record.
#[utoipa::path(
    post, path = "/v1/tenants/{tenant}/streams/{stream}/records", tag = "records",
    params(("tenant" = String, Path), ("stream" = String, Path), AppendQuery),
    request_body(content((RecordsIn = "application/json"), (RecordIn = "application/x-ndjson"), (String = "application/octet-stream"))),
    responses(
        (status = 200, description = "The records were appended and have reached the requested acknowledgement level", body = AppendedJson),
        (status = 409, description = "`producer_fenced`, `out_of_order_sequence`, `unknown_producer`", body = ErrorBody),
        (status = 408, description = "`unavailable`: the request body timed out", body = ErrorBody),
        (status = 412, description = "`offset_mismatch` with the actual `tail`, or `fenced`", body = ErrorBody),
        (status = 413, description = "`record_too_large` or `batch_too_large`", body = ErrorBody),
        (status = 429, description = "`resource_exhausted` or `rate_limited`: retry after the delay in `Retry-After`", body = ErrorBody),
        (status = 504, description = "`unknown_outcome`: the records may have been appended", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn append_records(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    Query(query): Query<AppendQuery>,
    request: Request,
) -> Result<Json<AppendedJson>, HttpError> {
    let stream = stream_ref(&tenant, &stream)?;
    guard.may_append(&stream)?;
    let (head, body) = request.into_parts();
    let options = AppendOptions::of(&query, &head.headers)?;
    let body = receive(&head, body, BodyLimit::for_appends(&edge)).await?;
    let mut encoder = guard.encoder(stream.clone());
    let key = query.key.as_deref().or(text(&head.headers, KEY)?);
    let raw_options = RawOptions {
        key,
        timestamp: query.timestamp,
        key_field: query.key_field.as_deref(),
        timestamp_field: query.timestamp_field.as_deref(),
    };
    let form = BodyFormat::of(&head.headers, query.raw, raw_options)?;
    form.for_each_record(body, |record| Ok(encoder.push(record)?))?;
    let request = AppendRequest {
        stream,
        payload: AppendPayload::Encoder(encoder),
        acknowledgement: options.acknowledgement,
        match_offset: options.match_offset,
        fencing_token: options.fencing_token,
        producer: options.producer,
        // The middleware has already merged the client's hybrid time.
        seen: HybridTime::ZERO,
    };
    Ok(Json(guard.append(request).await?.into()))
}

/// The append options that can be given in the query or in headers. The query takes precedence.
struct AppendOptions {
    acknowledgement: Option<Acknowledgement>,
    match_offset: Option<Offset>,
    fencing_token: Option<FencingToken>,
    producer: Option<Producer>,
}

fn text<'h>(headers: &'h HeaderMap, name: &str) -> Result<Option<&'h str>, HttpError> {
    let Some(value) = headers.get(name) else { return Ok(None) };
    // Header values are bytes; names and tokens are UTF-8.
    std::str::from_utf8(value.as_bytes())
        .map(Some)
        .map_err(|_| HttpError::invalid(format!("the header {name} is not valid UTF-8")))
}

/// Rejects an unknown `duramen-` header. Otherwise a misspelled condition or fencing token would be silently ignored.
fn check_header_names(headers: &HeaderMap) -> Result<(), HttpError> {
    const APPEND_HEADERS: [&str; 5] = [ACK, MATCH_OFFSET, FENCING_TOKEN, PRODUCER, KEY];
    // The header that any request may have, and the response headers, which some clients echo.
    const OTHER_HEADERS: [&str; 3] = [SEEN_HEADER, TIME_HEADER, COMMITTED_HEADER];
    let mut ours = headers.keys().map(HeaderName::as_str).filter(|name| name.starts_with("duramen-"));
    match ours.find(|name| !APPEND_HEADERS.contains(name) && !OTHER_HEADERS.contains(name)) {
        None => Ok(()),
        Some(name) => {
            let taken = APPEND_HEADERS.join(", ");
            Err(HttpError::invalid(format!(
                "unknown header {}; an append accepts {taken}",
                quote_truncated(name)
            )))
        }
    }
}

impl AppendOptions {
    fn of(query: &AppendQuery, headers: &HeaderMap) -> Result<Self, HttpError> {
        check_header_names(headers)?;
        let acknowledgement = match (query.ack, text(headers, ACK)?) {
            (None, Some(name)) => Some(Acknowledgement::parse(name).ok_or_else(|| {
                HttpError::invalid(format!(
                    "invalid value {name:?} for {ACK}: expected local, quorum or archived"
                ))
            })?),
            (ack, _) => ack,
        };
        let match_offset = match (query.match_offset, text(headers, MATCH_OFFSET)?) {
            (Some(offset), _) => Some(Offset::new(offset)),
            (None, Some(offset)) => Some(offset.parse().map_err(|_| {
                HttpError::invalid(format!("invalid value {offset:?} for {MATCH_OFFSET}: expected an offset"))
            })?),
            (None, None) => None,
        };
        let token = query.fencing_token.as_deref().or(text(headers, FENCING_TOKEN)?);
        let producer = query.producer.as_deref().or(text(headers, PRODUCER)?);
        Ok(Self {
            acknowledgement,
            match_offset,
            fencing_token: token.map(FencingToken::parse).transpose()?,
            producer: producer.map(parse_producer).transpose()?,
        })
    }
}

fn parse_producer(text: &str) -> Result<Producer, HttpError> {
    let mut parts = text.split(':');
    let producer = (|| {
        let id: ProducerId = parts.next()?.parse().ok()?;
        let epoch = parts.next()?.parse().ok()?;
        let sequence = parts.next()?.parse().ok()?;
        parts.next().is_none().then_some((id, epoch, sequence))
    })();
    let (id, epoch, sequence) = producer.ok_or_else(|| {
        HttpError::invalid(format!("invalid producer {text:?}: expected id:epoch:sequence, such as 17:0:42"))
    })?;
    Ok(Producer { id, epoch: crate::request::producer_epoch(epoch)?, sequence })
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect()
    }

    #[test]
    fn query_options_override_header_options() {
        let from_headers = headers(&[
            ("duramen-ack", "archived"),
            ("duramen-match-offset", "7"),
            ("duramen-fencing-token", "t"),
            ("duramen-producer", "1:2:3"),
        ]);
        let options = AppendOptions::of(&AppendQuery::default(), &from_headers).ok().unwrap();
        assert_eq!(options.acknowledgement, Some(Acknowledgement::Archived));
        assert_eq!(options.match_offset, Some(Offset::new(7)));
        assert_eq!(options.fencing_token, Some(FencingToken::parse("t").unwrap()));
        assert_eq!(options.producer, Some(Producer { id: ProducerId::new(1), epoch: 2, sequence: 3 }));
        let query = AppendQuery {
            ack: Some(Acknowledgement::Quorum),
            match_offset: Some(9),
            ..AppendQuery::default()
        };
        let options = AppendOptions::of(&query, &from_headers).ok().unwrap();
        assert_eq!(options.acknowledgement, Some(Acknowledgement::Quorum));
        assert_eq!(options.match_offset, Some(Offset::new(9)));
        for bad in [
            ("duramen-ack", "all"),
            ("duramen-match-offset", "-1"),
            ("duramen-match-ofset", "1"),
            ("duramen-producer", "1:2"),
            ("duramen-producer", "1:32768:0"),
        ] {
            assert!(AppendOptions::of(&AppendQuery::default(), &headers(&[bad])).is_err(), "{bad:?}");
        }
    }
}
