//! Searches, which return the records of all partitions of a topic in log-time order.

use std::ops::Range;

use bytes::Bytes;
use duramen_types::batch::Record;
use duramen_types::{HybridTime, Offset};
use serde::Serialize;
use utoipa::ToSchema;

use crate::{Code, Error, StreamRef};

/// A record's place in its topic. Positions sort by log time, partition and offset, and are written `TIME-PARTITION-OFFSET`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicPosition {
    pub time: HybridTime,
    pub partition: u32,
    pub offset: Offset,
}

impl std::fmt::Display for TopicPosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}-{}", self.time.as_micros(), self.partition, self.offset)
    }
}

impl std::str::FromStr for TopicPosition {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parse = || {
            let mut parts = text.splitn(3, '-');
            Some(Self {
                time: HybridTime::from_micros(parts.next()?.parse().ok()?),
                partition: parts.next()?.parse().ok()?,
                offset: parts.next()?.parse().ok()?,
            })
        };
        let message = "a position must be a record's time, partition and offset, as in 1795271399000000-3-42";
        parse().ok_or_else(|| Error::new(Code::InvalidArgument, message))
    }
}

/// A record matches if it meets all conditions that are set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SearchQuery {
    pub key: Option<Bytes>,
    /// A header's name, and its value unless any will do.
    pub header: Option<(String, Option<Bytes>)>,
    /// A substring of the value.
    pub contains: Option<Bytes>,
    /// A regular expression that matches somewhere in the value.
    pub regex: Option<String>,
    /// The earliest log time.
    pub since: Option<HybridTime>,
    /// The log time at which the search ends. Records of that time are excluded.
    pub before: Option<HybridTime>,
    /// The earliest position.
    pub from: Option<TopicPosition>,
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
}

/// The request for one page of a search.
#[derive(Debug, Clone)]
pub struct SearchRequest {
    pub topic: StreamRef,
    pub query: SearchQuery,
    /// The maximum number of records. With 0, the page only describes the search.
    pub limit: usize,
    /// The token from the previous page of the same query.
    pub page: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundRecord {
    pub position: TopicPosition,
    pub record: Record,
    /// A restore has copied the record, so its log time is that of the restore.
    pub is_restored: bool,
    pub decoded: DecodedRecord,
}

/// The readable form of a key or value, or the reason why it has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct Decoded {
    /// `avro`, `protobuf`, `json`, `int32` or `int64`.
    pub format: Option<&'static str>,
    /// The schema's id, which is null for an integer, and if a header names the schema by its GUID.
    pub schema_id: Option<u32>,
    /// The content as JSON text. It is null if there is an `error`.
    pub json: Option<String>,
    pub error: Option<String>,
}

/// A part is `None` unless its prefix or a header names a schema, or it is an integer key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DecodedRecord {
    pub key: Option<Box<Decoded>>,
    pub value: Option<Box<Decoded>>,
}

/// The matches from about a second of searching, of which there may be none.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct SearchPage {
    pub records: Vec<FoundRecord>,
    /// `None` once everything was searched.
    pub next_page: Option<String>,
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
    /// The number of records that are not searched, because open transactions hold them back.
    pub held_records: u64,
    /// On the first page: no held record has an earlier log time.
    pub held_since: Option<HybridTime>,
}

/// The last records before a position.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct NewestRecords {
    /// The oldest one is first.
    pub records: Vec<FoundRecord>,
    pub has_older: bool,
    /// The number of records that are omitted, because open transactions hold them back.
    pub held_records: u64,
}
