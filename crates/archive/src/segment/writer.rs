//! Builds an archived segment from entries in index order.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::ops::Range;

use bytes::Bytes;
use duramen_state::BatchOutcome;
use duramen_types::{
    BatchHeader, ChainValue, Compression, DecodeError, Entry, EntryId, Hash, HybridTime, Index, StreamId,
    Term, leaf,
};
use object_store::PutPayload;

use super::block;
use super::directory::EntryPageEntry;
use super::entries::{self, EntryRow, Fate};
use super::format::{LEAD, SegmentIdentity, TARGET_BLOCK_BYTES, TARGET_ENTRY_PAGE_BYTES};
use super::part::Part;
use super::streams;
use super::trailer::Trailer;
use crate::{Rewritten, SegmentRow, StreamFilter};

mod layout;

/// The identity, starting point and limits of a new segment.
#[derive(Debug, Clone)]
pub struct SegmentOptions {
    pub identity: SegmentIdentity,
    /// The index of the first entry to be pushed.
    pub first: Index,
    /// The chain value before that entry.
    pub chain_before: ChainValue,
    /// The maximum object size in bytes. The first entry is always accepted, whatever its size.
    pub max_bytes: u64,
    /// The zstd level of blocks and pages.
    pub compression_level: i32,
    /// How many threads compress at once in [`SegmentWriter::finish`].
    pub threads: NonZeroUsize,
}

/// The reason why entries could not be written to a segment.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    #[error("got entry {found}, but the next index is {expected}")]
    NotNext { expected: Index, found: EntryId },
    #[error("entry {id} has {batches} batches and {outcomes} outcomes")]
    Outcomes { id: EntryId, batches: usize, outcomes: usize },
    #[error("the segment is full: entry {id} would make it larger than {limit} bytes")]
    Full { id: EntryId, limit: u64 },
    #[error("a segment needs at least one entry")]
    Empty,
    /// The bytes read from the WAL differ from the batch that was acknowledged.
    #[error(
        "batch {batch} of entry {index} doesn't match the hash in its header, so the WAL is corrupt at that entry"
    )]
    Hash { index: Index, batch: usize },
    #[error(transparent)]
    Encode(#[from] DecodeError),
}

/// A finished segment: its bytes, and the metadata for its manifest row.
#[derive(Debug, Clone)]
pub struct SegmentObject {
    /// The object's bytes, as chunks to be concatenated.
    pub chunks: Vec<Bytes>,
    pub facts: SegmentFacts,
}

/// The metadata of a segment, from which its manifest row is built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentFacts {
    pub identity: SegmentIdentity,
    pub first: Index,
    pub end: Index,
    /// The effective times of the first and the last entry.
    pub first_time: HybridTime,
    pub last_time: HybridTime,
    /// The term of the last entry.
    pub last_term: Term,
    /// Whether any entry is a user entry.
    pub has_user_entries: bool,
    /// The object's size.
    pub bytes: u64,
    /// The number of batches, whatever their outcome. `records` counts only the records of appended batches.
    pub batches: u64,
    pub records: u64,
    /// The smallest and the largest record timestamp, ms since 1970, of the appended batches; `None` without any.
    pub timestamps: Option<(i64, i64)>,
    pub chain_before: ChainValue,
    pub chain_after: ChainValue,
    /// BLAKE3 of the object.
    pub hash: Hash,
    /// The streams that have appended batches in the segment, in ascending order.
    pub streams: Vec<StreamId>,
}

impl From<SegmentObject> for PutPayload {
    fn from(object: SegmentObject) -> Self {
        object.chunks.into_iter().collect()
    }
}

impl SegmentFacts {
    /// Returns the segment's manifest row.
    pub fn row(&self) -> SegmentRow {
        SegmentRow {
            id: self.identity.segment,
            first: self.first,
            end: self.end,
            first_time: self.first_time,
            last_time: self.last_time,
            last_term: self.last_term,
            bytes: self.bytes,
            records: self.records,
            record_times: self.timestamps,
            has_user_entries: self.has_user_entries,
            chain_before: self.chain_before,
            chain_after: self.chain_after,
            streams: StreamFilter::of(self.streams.iter().copied()),
            hash: self.hash,
            level: Rewritten::of(self.identity.segment).is_some().into(),
        }
    }
}

/// Collects entries, then lays them out as a segment.
///
/// The writer shares the batches with the caller instead of copying them. It also keeps a copy of the entries' heads, and about 200 bytes
/// for each entry and batch. In [`SegmentWriter::finish`], each encoded block replaces its batches in memory. If an entry holds batches of
/// many streams, its memory is freed only once the last of them is encoded.
#[derive(Debug)]
pub struct SegmentWriter {
    pub(super) options: SegmentOptions,
    /// The indexes at which a run of dropped batches must end.
    pub(super) forks: BTreeSet<Index>,
    entries: Vec<PendingEntry>,
    /// The concatenated heads of the entries. They are copied because a slice of an entry's payload would keep its batches in memory.
    heads: Vec<u8>,
    batches: Vec<PendingBatch>,
    /// The start of each entry page, with the data for its directory row.
    pages: Vec<PendingPage>,
    streams: BTreeSet<StreamId>,
    chain: ChainValue,
    page_bytes: usize,
    raw_bytes: u64,
    has_user_entries: bool,
}

#[derive(Debug)]
struct PendingEntry {
    id: EntryId,
    time: HybridTime,
    /// Within [`SegmentWriter::heads`].
    head: Range<usize>,
    batches: usize,
}

#[derive(Debug)]
struct PendingBatch {
    entry: usize,
    /// The stream that the batch's row in its block records.
    stream: StreamId,
    records: u32,
    new_records: u32,
    timestamps: (i64, i64),
    hash: Hash,
    fate: Fate,
    is_dropped: bool,
    batch: Bytes,
}

#[derive(Debug)]
struct PendingPage {
    entry: usize,
    batch: usize,
    chain_before: ChainValue,
}

impl SegmentWriter {
    pub fn new(options: SegmentOptions) -> Self {
        Self {
            chain: options.chain_before,
            options,
            forks: BTreeSet::new(),
            entries: Vec::new(),
            heads: Vec::new(),
            batches: Vec::new(),
            pages: Vec::new(),
            streams: BTreeSet::new(),
            page_bytes: 0,
            raw_bytes: 0,
            has_user_entries: false,
        }
    }

    /// Adds the next entry, with its effective time and one outcome for each of its batches.
    ///
    /// An error leaves the writer unchanged. On [`WriteError::Full`], finish this segment and start another.
    pub fn push(
        &mut self,
        id: EntryId,
        time: HybridTime,
        entry: &Entry,
        outcomes: &[BatchOutcome],
    ) -> Result<(), WriteError> {
        let headers = entry.body().batches();
        if id.index != self.end() {
            return Err(WriteError::NotNext { expected: self.end(), found: id });
        }
        if headers.len() != outcomes.len() {
            return Err(WriteError::Outcomes { id, batches: headers.len(), outcomes: outcomes.len() });
        }
        let limit = self.options.max_bytes;
        if !self.entries.is_empty() && self.size_bound_with(entry) > limit {
            return Err(WriteError::Full { id, limit });
        }
        let fates = outcomes.iter().map(Fate::from).collect();
        self.raw_bytes += raw_size(entry);
        self.has_user_entries |= entry.body().is_user();
        self.add(
            id,
            time,
            &entry.head_bytes(),
            fates,
            entry.batches().map(|(header, batch)| (header, Some(batch))),
        );
        Ok(())
    }

    /// Adds an entry of another segment, with the bytes of each batch that is not dropped. The caller limits the size.
    pub(super) fn push_archived(&mut self, entry: &EntryRow, batches: Vec<Option<Bytes>>) {
        let fates = entry.batches.iter().map(|batch| batch.fate).collect();
        self.has_user_entries |= entry.head.body.is_user();
        self.add(
            entry.id,
            entry.time,
            &entry.head_bytes,
            fates,
            entry.head.body.batches().iter().zip(batches),
        );
    }

    fn add<'a>(
        &mut self,
        id: EntryId,
        time: HybridTime,
        head: &[u8],
        fates: Vec<Fate>,
        batches: impl Iterator<Item = (&'a BatchHeader, Option<Bytes>)>,
    ) {
        self.begin_page(entries::encoded_len(head.len(), &fates));
        self.chain = self.chain.extend(&leaf(id, time, head));
        let at = self.entries.len();
        let begin = self.heads.len();
        self.heads.extend_from_slice(head);
        self.entries.push(PendingEntry { id, time, head: begin..self.heads.len(), batches: fates.len() });
        for ((header, batch), fate) in batches.zip(fates) {
            if let Some((stream, _)) = fate.place(header.stream) {
                self.streams.insert(stream);
            }
            self.batches.push(PendingBatch {
                entry: at,
                stream: fate.block_row_key(header.stream).0,
                records: header.records,
                new_records: header.new_records(),
                timestamps: (header.base_timestamp.min(header.max_timestamp), header.max_timestamp),
                hash: header.hash,
                fate,
                is_dropped: batch.is_none(),
                batch: batch.unwrap_or_default(),
            });
        }
    }

    fn begin_page(&mut self, encoded: usize) {
        if self.pages.is_empty() || self.page_bytes + encoded > TARGET_ENTRY_PAGE_BYTES {
            let entry = self.entries.len();
            let batch = self.batches.len();
            self.pages.push(PendingPage { entry, batch, chain_before: self.chain });
            self.page_bytes = 0;
        }
        self.page_bytes += encoded;
    }

    /// The index after the last entry.
    pub fn end(&self) -> Index {
        self.entries.last().map_or(self.options.first, |entry| entry.id.index.next())
    }

    /// The chain value after the last entry.
    pub const fn chain(&self) -> ChainValue {
        self.chain
    }

    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns an upper bound on the object's size if `entry` were added.
    pub fn size_bound_with(&self, entry: &Entry) -> u64 {
        let streams = (self.streams.len() + entry.body().batches().len()) as u64;
        let raw = self.raw_bytes + raw_size(entry);
        // A part ends only when the next item would exceed the target, so any two adjacent parts together exceed the target. Each stream
        // can also end a block early.
        let blocks = 2 * raw / TARGET_BLOCK_BYTES as u64 + 2 * streams + 2;
        let pages = 2 * raw / TARGET_ENTRY_PAGE_BYTES as u64 + 1;
        let rows = streams + blocks;
        raw + blocks * (4 + Part::ENCODED_LEN as u64 + 5)
            + pages * (Part::ENCODED_LEN as u64 + 52)
            + rows * (streams::ROW_BYTES as u64 + 1)
            + (LEAD.len() + Trailer::LEN + 12 + Part::ENCODED_LEN + 20) as u64
    }

    /// Builds the object. `compression` returns the compression setting of each stream.
    ///
    /// Hashing and compression block this thread and `threads - 1` others, so don't call this on an async thread.
    pub fn finish(
        self,
        compression: &(dyn Fn(StreamId) -> Compression + Sync),
    ) -> Result<SegmentObject, WriteError> {
        if self.is_empty() {
            return Err(WriteError::Empty);
        }
        layout::lay_out(self, compression)
    }

    fn page_row(&self, page: &PendingPage, entries: usize, part: Part) -> EntryPageEntry {
        let first = self.entries.get(page.entry);
        EntryPageEntry {
            part,
            first: first.map_or(self.options.first, |entry| entry.id.index),
            entries: u32::try_from(entries).expect("a page is too small for 2^32 entries"),
            first_time: first.map_or(HybridTime::ZERO, |entry| entry.time),
            chain_before: page.chain_before,
        }
    }
}

/// Returns an upper bound on the bytes that an entry occupies in pages and blocks before compression.
fn raw_size(entry: &Entry) -> u64 {
    let batches = entry.body().batches().len();
    (entry.payload().len() + 28 + batches * (entries::MAX_OUTCOME_BYTES + block::ROW_BYTES)) as u64
}
