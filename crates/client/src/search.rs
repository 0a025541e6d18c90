//! Searches across the partitions of a topic.

use std::ops::Range;

use bytes::Bytes;
use duramen_proto::{HELD_RECORDS_HEADER, HELD_SINCE_HEADER, v1};
use duramen_types::batch::Record;
use duramen_types::{HybridTime, Offset, StreamName};

use crate::retry::Effect;
use crate::stream_ids::numeric_header;
use crate::{Client, Error};

/// The options of [`Client::search`]. A record matches if it meets all conditions that are set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SearchOptions {
    pub key: Option<Bytes>,
    /// A header's name, and its value unless any will do.
    pub header: Option<(String, Option<Bytes>)>,
    /// A substring of the value.
    pub contains: Option<Bytes>,
    /// A regular expression that must match somewhere in the value.
    pub regex: Option<String>,
    /// The earliest log time.
    pub since: Option<HybridTime>,
    /// The log time at which the search ends. Records of that time are excluded.
    pub before: Option<HybridTime>,
    /// The first offsets, by partition. Each must be readable. Further partitions start at their first records.
    pub from_offsets: Vec<Offset>,
    pub as_of: Option<HybridTime>,
    /// The only partition to search.
    pub partition: Option<u32>,
    /// Whether keys and values are decoded, both for the conditions and in the results.
    pub decode: bool,
    /// Selects the values that lack the Schema Registry prefix, name an unknown schema, or don't match theirs. It implies `decode`.
    pub undecodable: bool,
    /// Searches only the records that compaction has kept, and the newer ones.
    pub compacted: bool,
    /// The maximum number of records in the page. With 0, the page only describes the search.
    pub limit: Option<u32>,
    /// The `next` of the previous page.
    pub page: Option<String>,
}

/// A record that a search has found.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FoundRecord {
    /// The log time of its append.
    pub time: HybridTime,
    pub partition: u32,
    pub offset: Offset,
    pub record: Record,
    /// A restore is known to have copied the record, so `time` is that of the restore.
    pub is_restored: bool,
    /// With `decode`: the key, if it is an integer, or its prefix or a header names a schema.
    pub decoded_key: Option<Decoded>,
    /// With `decode`: the value, if its prefix or a header names a schema.
    pub decoded_value: Option<Decoded>,
}

/// The readable form of a key or value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Decoded {
    /// `None` for an integer, and if a header names the schema by its GUID.
    pub schema_id: Option<u32>,
    /// The content as JSON text, or the node's explanation for people.
    pub json: Result<String, String>,
}

/// The matches from about a second of searching. There may be none although more pages follow.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SearchPage {
    /// Ordered by time, partition and offset.
    pub records: Vec<FoundRecord>,
    /// Continues the search on any node. It is `None` once everything was searched.
    pub next: Option<String>,
    pub searched_records: u64,
    pub total_records: u64,
    /// On the first page: the offsets that the search covers, by partition.
    pub offsets: Vec<Range<Offset>>,
    /// On the first page: a number that changes whenever the topic's offsets may have been reused.
    pub topic_version: u64,
    /// On the first page: whether the topic has trimmed records. They are not searched, but a rollback may bring them back.
    pub is_trimmed: bool,
    /// Why this page or an earlier one may lack matches: records could not be decoded.
    pub incomplete: Option<String>,
    /// The number of records that are not searched, because open transactions hold them back. Nodes before release 0.5.0 don't report it.
    pub held_records: Option<u64>,
    /// On the first page, if records are held back: none of them has an earlier log time.
    pub held_since: Option<HybridTime>,
}

impl Client {
    /// Returns one page of a search in all partitions of a topic. All pages see the topic as the first one did.
    pub async fn search(&self, topic: &StreamName, options: &SearchOptions) -> Result<SearchPage, Error> {
        let options = options.clone();
        let request = v1::SearchRequest {
            tenant: self.tenant().to_string(),
            stream: topic.to_string(),
            key: options.key,
            header: options.header.map(|(name, value)| v1::Header { name, value }),
            contains: options.contains,
            regex: options.regex,
            since: options.since.map(HybridTime::as_micros),
            before: options.before.map(HybridTime::as_micros),
            from_offsets: options.from_offsets.into_iter().map(Offset::get).collect(),
            as_of: options.as_of.map(HybridTime::as_micros),
            limit: options.limit,
            page_token: options.page,
            partition: options.partition,
            decode: options.decode,
            undecodable: options.undecodable,
            compacted: options.compacted,
        };
        let page = self.call("searching a topic", Effect::None, request, |mut log, request| async move {
            let response = log.search(request).await?;
            let held_records = numeric_header(response.metadata(), HELD_RECORDS_HEADER);
            let held_since = numeric_header(response.metadata(), HELD_SINCE_HEADER);
            Ok(response.map(|page| (page, held_records, held_since)))
        });
        let (page, held_records, held_since) = page.await?;
        let offsets = page.start_offsets.into_iter().zip(page.end_offsets);
        Ok(SearchPage {
            records: page.records.into_iter().map(found_record).collect(),
            next: page.next_page_token,
            searched_records: page.searched_records,
            total_records: page.total_records,
            offsets: offsets.map(|(start, end)| Offset::new(start)..Offset::new(end)).collect(),
            topic_version: page.topic_version,
            is_trimmed: page.trimmed,
            incomplete: page.incomplete,
            held_records,
            held_since: held_since.map(HybridTime::from_micros),
        })
    }
}

fn found_record(found: v1::FoundRecord) -> FoundRecord {
    let v1::Record { key, value, headers, timestamp } = found.record.unwrap_or_default();
    let headers = headers.into_iter().map(|header| (header.name, header.value)).collect();
    FoundRecord {
        time: HybridTime::from_micros(found.time),
        partition: found.partition,
        offset: Offset::new(found.offset),
        record: Record { key, value, headers, timestamp: timestamp.unwrap_or_default() },
        is_restored: found.restored,
        decoded_key: found.decoded_key.map(decoded),
        decoded_value: found.decoded_value.map(decoded),
    }
}

fn decoded(part: v1::Decoded) -> Decoded {
    Decoded { schema_id: part.schema_id, json: part.json.ok_or(part.error.unwrap_or_default()) }
}
