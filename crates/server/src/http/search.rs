//! The records of all partitions of a topic: searches, and the newest ones.

use std::sync::Arc;

use axum::extract::State;
use axum::{Extension, Json};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use duramen_api::{FoundRecord, SearchQuery, SearchRequest};
use duramen_node::access::Guard;
use duramen_types::HybridTime;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::error::{ErrorBody, HttpError, Path};
use super::json::{Encoding, RecordOut, parse_point_in_time};
use super::query::Query;
use super::read::{DEFAULT_PAGE_RECORDS, MAX_PAGE_RECORDS};
use super::streams::{parse_as_of, stream_ref};
use crate::edge::Edge;

/// The query parameters of a search.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct SearchParameters {
    /// The exact key, as text.
    key: Option<String>,
    /// The exact key, in base64.
    key_base64: Option<String>,
    /// A header that the record must have: `NAME=VALUE`, or `NAME` for any value.
    header: Option<String>,
    /// A substring of the value.
    contains: Option<String>,
    /// A regular expression that must match somewhere in the value. It can't have backreferences or look-around.
    regex: Option<String>,
    /// The earliest log time: RFC 3339, microseconds since 1970, or a relative time such as `-15m`.
    since: Option<String>,
    /// The log time at which the search ends. Records of that time are excluded.
    before: Option<String>,
    /// The earliest position, as `TIME-PARTITION-OFFSET`.
    from: Option<String>,
    /// Searches the topic as it was at this point in time.
    as_of: Option<String>,
    /// The only partition to search.
    partition: Option<u32>,
    /// Decodes keys and values, both for the conditions and in the results.
    #[serde(default)]
    decode: bool,
    /// Selects the values that lack the Schema Registry prefix, name an unknown schema, or don't match theirs. It implies `decode`.
    #[serde(default)]
    undecodable: bool,
    /// Searches only the records that compaction has kept, and the newer ones.
    #[serde(default)]
    compacted: bool,
    /// The maximum number of records in the page. The default is 100 and the maximum is 10,000.
    limit: Option<u64>,
    /// The `next_page` of the previous response. Repeat the conditions with it.
    page: Option<String>,
    /// The encoding of keys, values and header values in the response.
    #[serde(default)]
    #[param(inline)]
    encoding: Encoding,
}

impl SearchParameters {
    fn query(&self, now: HybridTime) -> Result<SearchQuery, HttpError> {
        let time = |name, text: &Option<String>| {
            text.as_deref().map(|text| parse_point_in_time(name, text, now)).transpose()
        };
        let mut query = SearchQuery::default();
        query.key = match (&self.key, &self.key_base64) {
            (key, None) => key.clone().map(Bytes::from),
            (None, Some(encoded)) => {
                let key = STANDARD
                    .decode(encoded)
                    .map_err(|_| HttpError::invalid("key_base64 is not base64; write + as %2B"))?;
                Some(key.into())
            }
            (Some(_), Some(_)) => return Err(HttpError::invalid("key can't be combined with key_base64")),
        };
        query.header = self.header.as_deref().map(|header| match header.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned().into())),
            None => (header.to_owned(), None),
        });
        query.contains = self.contains.clone().map(Bytes::from);
        query.regex.clone_from(&self.regex);
        query.since = time("since", &self.since)?;
        query.before = time("before", &self.before)?;
        query.as_of = time("as_of", &self.as_of)?;
        query.from = self.from.as_deref().map(str::parse).transpose()?;
        query.partition = self.partition;
        query.decode = self.decode;
        query.undecodable = self.undecodable;
        query.compacted = self.compacted;
        Ok(query)
    }
}

/// The query parameters for a topic's newest records.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct NewestParameters {
    /// Returns the records before this position, which is a record's `TIME-PARTITION-OFFSET`.
    before: Option<String>,
    /// Reads the topic as it was at this point in time.
    as_of: Option<String>,
    /// Adds `decoded_key` and `decoded_value` to the records.
    #[serde(default)]
    decode: bool,
    /// The maximum number of records. The default is 100 and the maximum is 10,000.
    limit: Option<u64>,
    /// The encoding of keys, values and header values.
    #[serde(default)]
    #[param(inline)]
    encoding: Encoding,
}

/// A record with its partition.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct FoundRecordJson {
    partition: u32,
    #[serde(flatten)]
    record: RecordOut,
    /// Whether a restore is known to have copied the record. Its `time` is then that of the restore.
    restored: bool,
}

/// A page of a search.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct SearchPageJson {
    /// The matches, ordered by `time`, `partition` and `offset`. There may be none although more pages follow.
    records: Vec<FoundRecordJson>,
    /// The value of `page` that continues the search, on any node. It is null once everything was searched.
    next_page: Option<String>,
    /// The progress, out of `total_records`.
    searched_records: u64,
    /// The number of records in the searched range.
    total_records: u64,
    /// Why this page or an earlier one may lack matches: records could not be decoded.
    incomplete: Option<String>,
    /// The number of records that are not searched, because open transactions hold them back. They may have earlier matches.
    held_records: u64,
    /// On the first page, if records are held back: none of them has an earlier log time.
    held_since: Option<u64>,
}

/// A topic's newest records.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct NewestRecordsJson {
    /// The records, ordered by `time`, `partition` and `offset`. Only held records are missing between them.
    records: Vec<FoundRecordJson>,
    has_older: bool,
    /// The number of records that are omitted, because open transactions hold them back.
    held_records: u64,
}

/// Searches all partitions of a topic.
///
/// A record matches if it meets all conditions. Each request searches for about a second, so ask again until `next_page` is null. To
/// cancel, stop asking. All pages see the topic as the first one did, and keep its times.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/topics/{stream}/search", tag = "topics",
    params(("tenant" = String, Path), ("stream" = String, Path), SearchParameters),
    responses(
        (status = 200, description = "The next matches, with the earliest one first", body = SearchPageJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn search(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    Query(parameters): Query<SearchParameters>,
) -> Result<Json<SearchPageJson>, HttpError> {
    let request = SearchRequest {
        topic: stream_ref(&tenant, &stream)?,
        query: parameters.query(edge.wall_time())?,
        limit: page_size(parameters.limit)?,
        page: parameters.page,
    };
    let page = guard.search(request).await?;
    Ok(Json(SearchPageJson {
        records: encode(page.records, parameters.encoding),
        next_page: page.next_page,
        searched_records: page.searched_records,
        total_records: page.total_records,
        incomplete: page.incomplete,
        held_records: page.held_records,
        held_since: page.held_since.map(HybridTime::as_micros),
    }))
}

/// Reads the newest records of all partitions of a topic.
///
/// To read forwards, use a search without conditions.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/topics/{stream}/newest", tag = "topics",
    params(("tenant" = String, Path), ("stream" = String, Path), NewestParameters),
    responses(
        (status = 200, description = "The newest records, up to about 3 MiB", body = NewestRecordsJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn read_newest(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    Query(parameters): Query<NewestParameters>,
) -> Result<Json<NewestRecordsJson>, HttpError> {
    let topic = stream_ref(&tenant, &stream)?;
    let as_of = parse_as_of(&edge, parameters.as_of.as_deref())?;
    let before = parameters.before.as_deref().map(str::parse).transpose()?;
    let mut newest = guard.newest_records(topic.clone(), as_of, before, page_size(parameters.limit)?).await?;
    if parameters.decode {
        let records = newest.records.iter().rev().map(|found| found.record.clone()).collect();
        let decoded = guard.decode_records(&topic, records).await?;
        let left_out = newest.records.len() - decoded.len();
        newest.records.drain(..left_out);
        newest.has_older |= left_out > 0;
        newest.records.iter_mut().rev().zip(decoded).for_each(|(found, decoded)| found.decoded = decoded);
    }
    Ok(Json(NewestRecordsJson {
        records: encode(newest.records, parameters.encoding),
        has_older: newest.has_older,
        held_records: newest.held_records,
    }))
}

fn page_size(limit: Option<u64>) -> Result<usize, HttpError> {
    match limit.unwrap_or(DEFAULT_PAGE_RECORDS) {
        0 => Err(HttpError::invalid("limit must be at least 1")),
        limit => Ok(limit.min(MAX_PAGE_RECORDS) as usize),
    }
}

fn encode(records: Vec<FoundRecord>, encoding: Encoding) -> Vec<FoundRecordJson> {
    let encode = |found: FoundRecord| FoundRecordJson {
        partition: found.position.partition,
        restored: found.is_restored,
        record: RecordOut::of_found(found, encoding),
    };
    records.into_iter().map(encode).collect()
}
