//! Finds the matching records in batches.

use bytes::Bytes;
use duramen_api::{Code, Error, FoundRecord, Result, SearchQuery, TopicPosition};
use duramen_types::HybridTime;
use duramen_types::batch::{self, Batch, Record, RecordRef};
use memchr::memmem::Finder;
use regex::bytes::{Regex, RegexBuilder};
use tokio_util::sync::CancellationToken;

use super::span::Span;
use crate::read::RawBatch;

/// Matching takes at most the compiled pattern's size times the value's, so these limits bound the time for each byte.
const MAX_PATTERN_BYTES: usize = 1024;
const MAX_COMPILED_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct Filter {
    key: Option<Bytes>,
    header: Option<(String, Option<Bytes>)>,
    contains: Option<Finder<'static>>,
    regex: Option<Regex>,
}

/// The result of searching consecutive records of one partition.
#[derive(Debug)]
pub(super) struct Matches {
    pub(super) records: Vec<FoundRecord>,
    pub(super) bytes: usize,
    /// The number of records that were searched.
    pub(super) searched: u64,
    /// The next offset to search, with a lower bound for its time.
    pub(super) next: TopicPosition,
}

impl Filter {
    pub(super) fn new(query: &SearchQuery) -> Result<Self> {
        Ok(Self {
            key: query.key.clone(),
            header: query.header.clone(),
            contains: query.contains.as_ref().map(|bytes| Finder::new(bytes).into_owned()),
            regex: query.regex.as_deref().map(compile).transpose()?,
        })
    }

    pub(super) const fn has_conditions(&self) -> bool {
        self.key.is_some() || self.header.is_some() || self.contains.is_some() || self.regex.is_some()
    }

    fn matches(&self, record: &RecordRef<'_>) -> bool {
        let has_header = |(name, value): &(String, Option<Bytes>)| {
            record.headers().any(|found| found.0 == name && (value.is_none() || found.1 == value.as_deref()))
        };
        self.key.as_deref().is_none_or(|key| record.key == Some(key))
            && self.header.as_ref().is_none_or(has_header)
            && self
                .contains
                .as_ref()
                .is_none_or(|finder| record.value.is_some_and(|value| finder.find(value).is_some()))
            && self.regex.as_ref().is_none_or(|regex| record.value.is_some_and(|value| regex.is_match(value)))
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
        let mut found = Matches { records: Vec::new(), bytes: 0, searched: 0, next: start };
        for RawBatch { bytes, base, time, .. } in batches {
            for record in &Batch::from_trusted(bytes)?.records(base)? {
                let record = record?;
                if !(start.offset..span.offsets.end).contains(&record.offset) {
                    continue;
                }
                debug_assert_eq!(record.offset, found.next.offset, "a search skips or repeats records");
                found.next = TopicPosition { time, offset: record.offset.next(), ..start };
                found.searched += 1;
                if self.matches(&record) {
                    let record = copy(span, time, &record);
                    found.bytes += weight(&record);
                    found.records.push(record);
                }
                if found.bytes >= max_bytes || stop.is_cancelled() {
                    return Ok(found);
                }
            }
        }
        Ok(found)
    }
}

fn compile(pattern: &str) -> Result<Regex> {
    let invalid =
        |reason: String| Error::new(Code::InvalidArgument, format!("invalid regular expression: {reason}"));
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(invalid(format!("it has more than {MAX_PATTERN_BYTES} bytes")));
    }
    let build =
        |is_unicode| RegexBuilder::new(pattern).unicode(is_unicode).size_limit(MAX_COMPILED_BYTES).build();
    // Values need not be text, and Unicode's classes are large. But `(?i)é` must match `É`.
    build(!pattern.is_ascii()).map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => {
            invalid("it is too complex; use smaller repetition counts or classes".to_owned())
        }
        // The earlier lines repeat the pattern.
        error => invalid(
            error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned(),
        ),
    })
}

/// A slice would keep the record's whole batch in memory.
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
    }
}

/// The memory that a record takes.
pub(super) fn weight(found: &FoundRecord) -> usize {
    let Record { key, value, headers, .. } = &found.record;
    let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers = headers.iter().map(|header| size_of_val(header) + header.0.len() + length(&header.1));
    size_of_val(found) + length(key) + length(value) + headers.sum::<usize>()
}
