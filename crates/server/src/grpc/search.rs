//! The gRPC method `Search`.

use duramen_api::{Decoded, FoundRecord, Result, SearchQuery, SearchRequest};
use duramen_node::access::Guard;
use duramen_proto::{HELD_RECORDS_HEADER, HELD_SINCE_HEADER, v1};
use duramen_types::{HybridTime, Offset};

use super::calls::traced_stream;
use crate::request::NumericHeaders;

/// The released response has no fields for the held records, so they are in headers.
pub(super) async fn search(
    guard: Guard,
    message: v1::SearchRequest,
) -> Result<(v1::SearchResponse, NumericHeaders)> {
    let topic = traced_stream(&message.tenant, &message.stream)?;
    let mut query = SearchQuery::default();
    query.key = message.key;
    query.header = message.header.map(|header| (header.name, header.value));
    query.contains = message.contains;
    query.regex = message.regex;
    query.since = message.since.map(HybridTime::from_micros);
    query.before = message.before.map(HybridTime::from_micros);
    query.as_of = message.as_of.map(HybridTime::from_micros);
    query.from_offsets = message.from_offsets.into_iter().map(Offset::new).collect();
    query.partition = message.partition;
    query.decode = message.decode;
    query.undecodable = message.undecodable;
    query.compacted = message.compacted;
    let limit = message.limit.map_or(usize::MAX, |limit| limit as usize);
    let page = guard.search(SearchRequest { topic, query, limit, page: message.page_token }).await?;
    let mut headers = vec![(HELD_RECORDS_HEADER, page.held_records)];
    headers.extend(page.held_since.map(|time| (HELD_SINCE_HEADER, time.as_micros())));
    let response = v1::SearchResponse {
        records: page.records.into_iter().map(found_record).collect(),
        next_page_token: page.next_page,
        searched_records: page.searched_records,
        total_records: page.total_records,
        start_offsets: page.offsets.iter().map(|offsets| offsets.start.get()).collect(),
        end_offsets: page.offsets.iter().map(|offsets| offsets.end.get()).collect(),
        topic_version: page.topic_version,
        trimmed: page.is_trimmed,
        incomplete: page.incomplete,
    };
    Ok((response, headers))
}

fn found_record(FoundRecord { position, record, is_restored, decoded }: FoundRecord) -> v1::FoundRecord {
    let headers = record.headers.into_iter().map(|(name, value)| v1::Header { name, value }).collect();
    v1::FoundRecord {
        time: position.time.as_micros(),
        partition: position.partition,
        offset: position.offset.get(),
        record: Some(v1::Record {
            key: record.key,
            value: record.value,
            headers,
            timestamp: Some(record.timestamp),
        }),
        restored: is_restored,
        decoded_key: decoded.key.map(|key| decoded_part(*key)),
        decoded_value: decoded.value.map(|value| decoded_part(*value)),
    }
}

fn decoded_part(Decoded { format, schema_id, json, error, .. }: Decoded) -> v1::Decoded {
    v1::Decoded { format: format.map(str::to_owned), schema_id, json, error }
}
