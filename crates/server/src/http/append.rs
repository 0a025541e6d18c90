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

/// How records are appended. Some of it may come as a request header instead, which is named there.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(super) struct AppendQuery {
    /// What the answer waits for; by default what the stream says. Header `duramen-ack`.
    #[param(inline, value_type = Option<Ack>)]
    ack: Option<Acknowledgement>,
    /// Append only if the stream's tail is this offset, else 412. Header `duramen-match-offset`.
    match_offset: Option<u64>,
    /// The stream's fencing token, where it has one. Header `duramen-fencing-token`, which stays out of logs of URLs.
    fencing_token: Option<String>,
    /// An idempotent producer's stamp, `id:epoch:sequence`, like `17:0:42`. The id comes from `POST /v1/producers`: one of your own
    /// choice may be given to somebody else. `sequence` counts records. Header `duramen-producer`.
    producer: Option<String>,
    /// Takes the body as it is: of NDJSON each line is one value, of JSON the whole document is.
    raw: bool,
    /// The key of a raw body's record. Header `duramen-key`.
    key: Option<String>,
    /// The timestamp of raw records, in milliseconds since 1970; by default the time of arrival.
    timestamp: Option<i64>,
    /// Of raw NDJSON: the member of each line that is its record's key, a text without its quotes and anything else as it stands.
    key_field: Option<String>,
    /// Of raw NDJSON: the member of each line that is its record's timestamp, in milliseconds since 1970 or RFC 3339. Numbers that look
    /// like seconds are refused.
    timestamp_field: Option<String>,
}

/// The acknowledgement of an append.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct AppendedJson {
    /// The offset of the first record.
    first_offset: u64,
    /// The offset after the last record.
    next_offset: u64,
    /// The hybrid time of the append, microseconds since 1970.
    time: u64,
    /// The leader's term that wrote it.
    term: u64,
    /// True where a `local` append was answered before its commit: if the leader fails now, the records move to other offsets.
    provisional: bool,
    /// True where the stream had the records already, and this is their first answer again.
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

/// Appends records, all of them or none.
///
/// The content type says what the body is: `application/json` an object with `records`; `application/x-ndjson` one
/// record object a line; anything else is one record whose value is the body, byte by byte. `curl -d` and some libraries say that JSON is a
/// form (`application/x-www-form-urlencoded`): with `records` in it that is refused, as it would become one record.
#[utoipa::path(
    post, path = "/v1/tenants/{tenant}/streams/{stream}/records", tag = "records",
    params(("tenant" = String, Path), ("stream" = String, Path), AppendQuery),
    request_body(content((RecordsIn = "application/json"), (RecordIn = "application/x-ndjson"), (String = "application/octet-stream"))),
    responses(
        (status = 200, description = "Appended, as durable as asked for", body = AppendedJson),
        (status = 409, description = "`producer_fenced`, `out_of_order_sequence`, `unknown_producer`", body = ErrorBody),
        (status = 408, description = "`unavailable`: the body stopped coming", body = ErrorBody),
        (status = 412, description = "`offset_mismatch` with the actual `tail`, or `fenced`", body = ErrorBody),
        (status = 413, description = "`record_too_large` or `batch_too_large`", body = ErrorBody),
        (status = 429, description = "`resource_exhausted` or `rate_limited`: try again after `Retry-After`", body = ErrorBody),
        (status = 504, description = "`unknown_outcome`: it may have been appended", body = ErrorBody),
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
        .map_err(|_| HttpError::invalid(format!("the header {name} is not UTF-8")))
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
                "there is no header {}: an append takes {taken}",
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
                HttpError::invalid(format!("{ACK} is {name:?}: write local, quorum or archived"))
            })?),
            (ack, _) => ack,
        };
        let match_offset =
            match (query.match_offset, text(headers, MATCH_OFFSET)?) {
                (Some(offset), _) => Some(Offset::new(offset)),
                (None, Some(offset)) => Some(offset.parse().map_err(|_| {
                    HttpError::invalid(format!("{MATCH_OFFSET} is {offset:?}: write an offset"))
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
        HttpError::invalid(format!("the producer {text:?} is not id:epoch:sequence, like 17:0:42"))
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
