//! Finds the matching records in batches.

use std::sync::Arc;

use bytes::Bytes;
use duramen_api::{DecodedRecord, FoundRecord, Result, SearchQuery, TopicPosition};
use duramen_schema::{Decoder, Registry};
use duramen_types::HybridTime;
use duramen_types::batch::{self, Batch, Record, RecordRef};
use tokio_util::sync::CancellationToken;

use super::conditions::Conditions;
use super::span::Span;
use crate::decoding::{self, Parts, decode_record};
use crate::read::RawBatch;

#[derive(Debug)]
pub(super) struct Filter {
    pub(super) conditions: Conditions,
    decodes: bool,
    registry: Option<Arc<Registry>>,
}

/// A record that may match, but could not be decoded.
pub(super) type Unchecked = (TopicPosition, duramen_schema::Error);

/// The result of searching consecutive records of one partition.
#[derive(Debug)]
pub(super) struct Matches {
    pub(super) records: Vec<FoundRecord>,
    pub(super) bytes: usize,
    /// The number of records that were searched.
    pub(super) searched: u64,
    /// The next offset to search, with a lower bound for its time.
    pub(super) next: TopicPosition,
    pub(super) first_unchecked: Option<Unchecked>,
}

impl Filter {
    pub(super) fn new(query: &SearchQuery, registry: Option<Arc<Registry>>) -> Result<Self> {
        Ok(Self { conditions: Conditions::new(query)?, decodes: query.decode || query.undecodable, registry })
    }

    /// Searches from `start`. It ends early once the matches have `max_bytes` or `stop` is cancelled, but not before the first record.
    pub(super) fn search(
        &self,
        span: &Span,
        start: TopicPosition,
        batches: Vec<RawBatch>,
        max_bytes: usize,
        stop: &CancellationToken,
    ) -> std::result::Result<Matches, batch::Error> {
        let mut found =
            Matches { records: Vec::new(), bytes: 0, searched: 0, next: start, first_unchecked: None };
        let mut decoder = Decoder::new(self.registry.clone());
        for RawBatch { bytes, base, time, .. } in batches {
            debug_assert!(base <= found.next.offset, "a search skips records");
            let time = span.layout.piece_at(start.offset).time.unwrap_or(time);
            let batch = Batch::from_trusted(bytes)?;
            for record in &batch.records(base)? {
                let record = record?;
                if !(start.offset..span.offsets.end).contains(&record.offset) {
                    continue;
                }
                debug_assert!(record.offset >= found.next.offset, "a search repeats records");
                found.next = TopicPosition { time, offset: record.offset.next(), ..start };
                found.searched += 1;
                let is_match = match self.decodes {
                    true => self.conditions.match_decoded(&record, &mut decoder).unwrap_or_else(|error| {
                        found
                            .first_unchecked
                            .get_or_insert((TopicPosition { offset: record.offset, ..found.next }, error));
                        false
                    }),
                    false => self.conditions.match_bytes(&record),
                };
                if is_match {
                    let mut copy = copy(span, time, &record);
                    if self.decodes {
                        copy.decoded = decode_record(&mut decoder, Parts::of(&record));
                    }
                    found.bytes += weight(&copy);
                    found.records.push(copy);
                }
                if found.bytes >= max_bytes || stop.is_cancelled() {
                    return Ok(found);
                }
            }
            // The batch may have no record in the span.
            found.next =
                TopicPosition { time, offset: base.plus(batch.span().into()).min(span.offsets.end), ..start };
        }
        Ok(found)
    }
}

/// Copies a record out of its batch. A slice would keep the record's whole batch in memory.
pub(super) fn copy(span: &Span, time: HybridTime, record: &RecordRef<'_>) -> FoundRecord {
    let copy = |bytes: Option<&[u8]>| bytes.map(Bytes::copy_from_slice);
    FoundRecord {
        position: TopicPosition { time, partition: span.partition, offset: record.offset },
        record: Record {
            key: copy(record.key),
            value: copy(record.value),
            headers: record.headers().map(|(name, value)| (name.to_owned(), copy(value))).collect(),
            timestamp: record.timestamp,
        },
        is_restored: time <= span.restored,
        decoded: DecodedRecord::default(),
    }
}

/// The memory that a record takes.
pub(super) fn weight(found: &FoundRecord) -> usize {
    let Record { key, value, headers, .. } = &found.record;
    let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers = headers.iter().map(|header| size_of_val(header) + header.0.len() + length(&header.1));
    size_of_val(found)
        + length(key)
        + length(value)
        + headers.sum::<usize>()
        + decoding::weight(&found.decoded)
}
