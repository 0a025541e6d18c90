//! Rewrites adjacent segments as one, optionally without some of their batches. Entries, times and outcomes stay as they are.
//!
//! Everything here works on objects in memory, and blocks its thread.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use duramen_types::{ArchiveId, Compression, Hash, Index, Offset, StreamId, Writer};
use futures::executor::block_on;

use super::{
    Block, BytesSource, EntryRow, Location, SegmentError, SegmentIdentity, SegmentObject, SegmentOptions,
    SegmentReader, SegmentWriter, TableBatch, WriteError, entries,
};
use crate::{Random, Rewritten, RewrittenKind, SegmentRow, StreamFilter, ViewRow};

/// The zstd level. It is above that of nodes, because these objects are written once a day and kept for long.
const COMPRESSION_LEVEL: i32 = 3;
/// The memory that the writer needs for each entry and each batch, besides their bytes.
const BOOKKEEPING_BYTES: u64 = 128;

/// Decides whether a batch is dropped, given its entry's index, and its stream and offsets if it was appended.
type IsDead<'a> = &'a dyn Fn(Index, Option<(StreamId, Range<Offset>)>) -> bool;

/// A whole segment in memory, whose hash matches its row.
#[derive(Debug)]
pub struct LoadedSegment {
    row: ViewRow,
    reader: SegmentReader,
}

impl LoadedSegment {
    pub fn open(row: ViewRow, bytes: Bytes, archive: ArchiveId) -> Result<Self, SegmentError> {
        let object = row.key().to_string();
        if Hash::from_bytes(blake3::hash(&bytes).into()) != row.row.hash {
            return Err(SegmentError::Altered {
                object,
                part: "content".to_owned(),
                reason: "its hash doesn't match its row".to_owned(),
            });
        }
        let reader = block_on(row.open_from(Arc::new(BytesSource::new(object, bytes)), archive))?;
        Ok(Self { row, reader })
    }

    /// Derives the row of an object whose index and entry table are intact. Also returns whether its batches are.
    pub fn derive_row(
        name: String,
        bytes: Bytes,
        identity: &SegmentIdentity,
    ) -> Result<(SegmentRow, bool), SegmentError> {
        let hash = Hash::from_bytes(blake3::hash(&bytes).into());
        let length = bytes.len() as u64;
        let reader =
            block_on(SegmentReader::open(Arc::new(BytesSource::new(name, bytes)), length, identity))?;
        block_on(reader.verify_structure())?;
        let mut last_term = Default::default();
        let mut has_user_entries = false;
        each_entry(&reader, |entry| {
            last_term = entry.id.term;
            has_user_entries |= entry.head.body.is_user();
            Ok(())
        })?;
        let trailer = reader.index().trailer();
        let row = SegmentRow {
            id: identity.segment,
            first: trailer.first,
            end: trailer.end,
            first_time: trailer.first_time,
            last_time: trailer.last_time,
            last_term,
            bytes: length,
            records: trailer.records,
            record_times: trailer.timestamps,
            has_user_entries,
            chain_before: trailer.chain_before,
            chain_after: trailer.chain_after,
            streams: StreamFilter::of(block_on(reader.all_stream_rows())?.iter().map(|row| row.stream)),
            hash,
            level: Rewritten::of(identity.segment).is_some().into(),
        };
        Ok((row, block_on(reader.verify_full()).is_ok()))
    }

    /// The memory that rewriting the segment takes if nothing is dropped.
    pub fn weight(&self) -> u64 {
        let index = self.reader.index();
        let trailer = index.trailer();
        index.raw_bytes() + (trailer.end.since(trailer.first) + trailer.batches) * BOOKKEEPING_BYTES
    }

    /// Verifies every byte, and that the entry table has the digest of the rewriter's inputs.
    pub fn verify(&self, inputs: EntryDigest) -> Result<(), SegmentError> {
        block_on(self.reader.verify_full())?;
        let mut hasher = blake3::Hasher::new();
        each_entry(&self.reader, |entry| {
            digest_entry(&mut hasher, entry);
            Ok(())
        })?;
        if EntryDigest(hasher.finalize()) == inputs {
            return Ok(());
        }
        Err(self
            .reader
            .index()
            .altered("entry table", "it differs from the entry tables of the segments that it replaces"))
    }
}

/// A hash of everything in an entry table that a replay reads. Unlike the history chain, it covers the outcomes of the batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryDigest(blake3::Hash);

fn digest_entry(hasher: &mut blake3::Hasher, entry: &EntryRow) {
    let mut out = Writer::new();
    let outcomes = entry.batches.iter().map(|batch| TableBatch { fate: batch.fate, location: None });
    entries::encode(entry.id, entry.time, &entry.head_bytes, outcomes, &mut out);
    hasher.update(&out.into_bytes());
}

fn each_entry(
    reader: &SegmentReader,
    mut each: impl FnMut(&EntryRow) -> Result<(), SegmentError>,
) -> Result<(), SegmentError> {
    (0..reader.index().entry_pages())
        .try_for_each(|page| block_on(reader.entry_page(page))?.iter().try_for_each(&mut each))
}

/// Builds one segment from adjacent ones.
#[derive(Debug)]
pub struct SegmentRewriter {
    writer: SegmentWriter,
    digest: blake3::Hasher,
    newly_dropped: u64,
    is_thinned: bool,
}

impl SegmentRewriter {
    /// Starts a segment that begins with `first`, which must be added next. `forks` are the indexes at which other branches leave it.
    pub fn new(first: &LoadedSegment, forks: BTreeSet<Index>) -> Self {
        let mut writer = SegmentWriter::new(SegmentOptions {
            identity: first.reader.index().trailer().identity.clone(),
            first: first.row.row.first,
            chain_before: first.row.row.chain_before,
            max_bytes: u64::MAX,
            compression_level: COMPRESSION_LEVEL,
            threads: NonZeroUsize::MIN,
        });
        writer.forks = forks;
        Self { writer, digest: blake3::Hasher::new(), newly_dropped: 0, is_thinned: false }
    }

    /// Adds the next segment. After an error, the rewriter must be discarded.
    pub fn add(&mut self, input: &LoadedSegment, is_dead: IsDead<'_>) -> Result<(), SegmentError> {
        let mut blocks = Blocks { reader: &input.reader, decoded: BTreeMap::new() };
        each_entry(&input.reader, |entry| {
            let mut batches = Vec::with_capacity(entry.batches.len());
            for (header, batch) in entry.head.body.batches().iter().zip(&entry.batches) {
                let is_kept =
                    batch.location.is_some() && !is_dead(entry.id.index, batch.fate.offsets(header));
                let kept = if is_kept { batch.location } else { None };
                self.newly_dropped += u64::from(kept != batch.location);
                self.is_thinned |= kept.is_none();
                batches.push(kept.map(|location| blocks.batch(location)).transpose()?);
            }
            digest_entry(&mut self.digest, entry);
            self.writer.push_archived(entry, batches);
            Ok(())
        })?;
        if (self.writer.end(), self.writer.chain()) == (input.row.row.end, input.row.row.chain_after) {
            return Ok(());
        }
        Err(input.reader.index().altered("entry table", "it doesn't continue the history chain"))
    }

    /// How many batches the inputs have and the output lacks.
    pub const fn newly_dropped(&self) -> u64 {
        self.newly_dropped
    }

    /// Builds the object that the horizon with this number is to commit.
    pub fn finish(
        mut self,
        horizon: u64,
        random: &Random,
        compression: &(dyn Fn(StreamId) -> Compression + Sync),
    ) -> Result<(SegmentObject, EntryDigest), WriteError> {
        let kind = if self.is_thinned { RewrittenKind::Thinned } else { RewrittenKind::Merged };
        self.writer.options.identity.segment = kind.new_id(horizon, random);
        Ok((self.writer.finish(compression)?, EntryDigest(self.digest.finalize())))
    }
}

/// The blocks of one input. Those without a surviving batch are never decoded.
struct Blocks<'a> {
    reader: &'a SegmentReader,
    decoded: BTreeMap<u32, Block>,
}

impl Blocks<'_> {
    /// Returns a copy, so that a small batch doesn't keep its whole segment in memory.
    fn batch(&mut self, location: Location) -> Result<Bytes, SegmentError> {
        let block = match self.decoded.remove(&location.block) {
            Some(block) => block,
            None => block_on(self.reader.block(location.block))?,
        };
        let batch = self.decoded.entry(location.block).or_insert(block).batches().get(location.slot as usize);
        let batch = batch.ok_or_else(|| {
            self.reader.index().altered("entry table", format!("no batch is at {location:?}"))
        })?;
        Ok(Bytes::copy_from_slice(&batch.batch))
    }
}
