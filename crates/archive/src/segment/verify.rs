//! Verifies a segment: first its structure and history chain from the entry table, then every byte of its batches.

#![deny(clippy::indexing_slicing, clippy::cast_possible_truncation, clippy::arithmetic_side_effects)]

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_types::batch::Batch;
use duramen_types::{BatchHeader, Hash, Index, Offset, StreamId, leaf};

use super::block::BlockBatch;
use super::directory::BlockKind;
use super::entries::{EntryRow, TableBatch};
use super::error::SegmentError;
use super::format::LEAD;
use super::reader::SegmentReader;
use super::streams::StreamRow;

/// How many batches are compared in one pass over the entry table. Each takes 56 bytes of memory.
const BATCHES_PER_PASS: u64 = 1 << 18;

/// Sums over the entry table, to be compared with the trailer's.
#[derive(Debug, Default, PartialEq, Eq)]
struct Totals {
    batches: u64,
    records: u64,
    timestamps: Option<(i64, i64)>,
}

/// The runs of dropped batches that the entry table has not accounted for yet, by their stream and next offset.
struct DroppedRuns(BTreeMap<(StreamId, Offset), StreamRow>);

impl DroppedRuns {
    fn of(rows: &[StreamRow]) -> Self {
        Self(rows.iter().filter(|row| row.is_dropped()).map(|row| ((row.stream, row.first), *row)).collect())
    }

    /// Accounts for an entry of the segment that begins at `first`. Returns `None` if one of its dropped batches continues no run.
    fn take(&mut self, entry: &EntryRow, first: Index) -> Option<()> {
        for (header, batch) in entry.head.body.batches().iter().zip(&entry.batches) {
            if batch.location.is_some() {
                continue;
            }
            let Some((stream, base)) = batch.fate.place(header.stream) else { continue };
            let run = self
                .0
                .remove(&(stream, base))
                .filter(|run| run.first < base || first.plus(run.slot.into()) == entry.id.index)?;
            let end = base.plus(header.records.into());
            if end != run.end {
                self.0.insert((stream, end), run);
            }
        }
        Some(())
    }
}

impl SegmentReader {
    /// Verifies everything except the data blocks: each entry's index, time and leaf hash, the chain from the trailer's `chain_before` to
    /// its `chain_after`, the totals, and the order of the stream index.
    ///
    /// Holds the stream index and one entry page in memory. The caller must compare the trailer's chain values with the manifest.
    pub async fn verify_structure(&self) -> Result<(), SegmentError> {
        let index = self.index();
        let lead = self.source().read(0..u64::try_from(LEAD.len()).unwrap_or(u64::MAX)).await?;
        if *lead != *LEAD {
            return Err(index.altered("beginning", "the object does not begin like a segment"));
        }
        let trailer = index.trailer();
        let mut chain = trailer.chain_before;
        let mut last = None;
        let mut totals = Totals::default();
        let stream_rows = self.all_stream_rows().await?;
        if !stream_rows.is_sorted_by(StreamRow::precedes) {
            return Err(index.altered("stream index", "it is out of order"));
        }
        let mut dropped = DroppedRuns::of(&stream_rows);
        let unmarked = || index.altered("stream index", "its dropped offsets don't match the entry table");
        for (number, page) in index.entry_page_entries().iter().enumerate() {
            let part = || format!("entry page {number}");
            if page.chain_before != chain {
                return Err(index.altered(part(), "it does not continue the history chain"));
            }
            let rows = self.entry_page(number).await?;
            if rows.first().map(|row| row.time) != Some(page.first_time) {
                return Err(index.altered(part(), "the time of its first entry doesn't match the directory"));
            }
            for row in &rows {
                if last.is_some_and(|(term, time)| row.id.term < term || row.time < time) {
                    return Err(index.altered(
                        part(),
                        format!(
                            "the term or time of entry {} is lower than that of the previous entry",
                            row.id
                        ),
                    ));
                }
                last = Some((row.id.term, row.time));
                chain = chain.extend(&leaf(row.id, row.time, &row.head_bytes));
                self.tally_and_check_locations(row, &mut totals)?;
                dropped.take(row, trailer.first).ok_or_else(unmarked)?;
            }
        }
        if chain != trailer.chain_after {
            return Err(index.altered("entry table", "its final chain value doesn't match the trailer"));
        }
        let times =
            (index.entry_page_entries().first().map(|page| page.first_time), last.map(|(_, time)| time));
        if times != (Some(trailer.first_time), Some(trailer.last_time)) {
            return Err(index.altered("entry table", "its first or last time doesn't match the trailer"));
        }
        let stated =
            Totals { batches: trailer.batches, records: trailer.records, timestamps: trailer.timestamps };
        if totals != stated {
            return Err(index.altered(
                "entry table",
                format!("its totals are {totals:?}, but the trailer has {stated:?}"),
            ));
        }
        if dropped.0.is_empty() { Ok(()) } else { Err(unmarked()) }
    }

    fn tally_and_check_locations(&self, row: &EntryRow, totals: &mut Totals) -> Result<(), SegmentError> {
        for (header, batch) in row.head.body.batches().iter().zip(&row.batches) {
            totals.batches = totals.batches.saturating_add(1);
            if batch.fate.place(header.stream).is_some() {
                totals.records = totals.records.saturating_add(header.new_records().into());
                let (low, high) = timestamps(header);
                totals.timestamps =
                    Some(totals.timestamps.map_or((low, high), |(min, max)| (min.min(low), max.max(high))));
            }
            if let Some(location) = batch.location {
                let index = self.index();
                let block = usize::try_from(location.block).ok().and_then(|at| index.block_entries().get(at));
                let fits = block.is_some_and(|block| {
                    location.slot < block.batches
                        && (block.kind == BlockKind::Streams) == batch.fate.place(header.stream).is_some()
                });
                if !fits {
                    let reason = format!("a batch of entry {} has the invalid location {location:?}", row.id);
                    return Err(index.altered("entry table", reason));
                }
            }
        }
        Ok(())
    }

    /// Verifies the whole object. After [`SegmentReader::verify_structure`], it checks by hash that each block holds exactly the batches
    /// that the entry table lists for it, and that the stream index locates them.
    ///
    /// Holds one page, one block, and 56 bytes for each of up to 262,144 batches in memory. A segment with more batches takes several
    /// passes over its entry table.
    pub async fn verify_full(&self) -> Result<(), SegmentError> {
        self.verify_structure().await?;
        let mut stream_rows = StreamRowCursor { page: 0, rows: Vec::new().into_iter() };
        let mut start = 0;
        while start < self.index().block_entries().len() {
            let end = self.pass_end(start);
            let mut expected = self.expected(start..end).await?;
            for number in start..end {
                let number = u32::try_from(number).unwrap_or(u32::MAX);
                let placed = expected.next().unwrap_or_default();
                self.verify_block(number, placed, &mut stream_rows).await?;
            }
            start = end;
        }
        match stream_rows.next(self).await? {
            None => Ok(()),
            Some(row) => {
                let reason = format!("it has an extra row for stream {} at offset {}", row.stream, row.first);
                Err(self.index().altered("stream index", reason))
            }
        }
    }

    /// Returns the end of the run of blocks that one pass covers, starting at `start`. The run has at least one block.
    fn pass_end(&self, start: usize) -> usize {
        let mut batches = 0_u64;
        let rest = self.index().block_entries().iter().skip(start);
        let fitting = rest.take_while(|block| {
            batches = batches.saturating_add(block.batches.into());
            batches <= BATCHES_PER_PASS
        });
        start.saturating_add(fitting.count().max(1))
    }

    /// Returns, for each of `blocks`, the batches that the entry table lists for it.
    ///
    /// Allocations grow with the actual entry table, and never with the batch counts that the directory claims.
    async fn expected(
        &self,
        blocks: Range<usize>,
    ) -> Result<impl Iterator<Item = Vec<ExpectedSlot>>, SegmentError> {
        let mut expected: Vec<Vec<ExpectedSlot>> = vec![Vec::new(); blocks.len()];
        for page in 0..self.index().entry_pages() {
            for row in self.entry_page(page).await? {
                for (header, batch) in row.head.body.batches().iter().zip(&row.batches) {
                    let Some(location) = batch.location else { continue };
                    let block =
                        usize::try_from(location.block).ok().and_then(|at| at.checked_sub(blocks.start));
                    let Some(placed) = block.and_then(|at| expected.get_mut(at)) else { continue };
                    let stated = (fingerprint_of_row(&row, header, batch), timestamps(header));
                    placed.push((location.slot, stated));
                }
            }
        }
        Ok(expected.into_iter())
    }

    async fn verify_block(
        &self,
        number: u32,
        placed: Vec<ExpectedSlot>,
        stream_rows: &mut StreamRowCursor,
    ) -> Result<(), SegmentError> {
        let index = self.index();
        let part = || format!("block {number}");
        let block = self.block(number).await?;
        let mut expected: Vec<Option<ExpectedBatch>> = vec![None; block.batches().len()];
        for (slot, stated) in placed {
            let place = usize::try_from(slot).ok().and_then(|slot| expected.get_mut(slot));
            if place.is_none_or(|place| place.replace(stated).is_some()) {
                let reason =
                    format!("row {slot} of block {number} doesn't exist, or is assigned to two batches");
                return Err(index.altered("entry table", reason));
            }
        }
        let kind =
            usize::try_from(number).ok().and_then(|at| index.block_entries().get(at)).map(|block| block.kind);
        for (at, batch) in block.batches().iter().enumerate() {
            let hash = Batch::from_trusted(batch.batch.clone()).map(|batch| batch.hash());
            let hash = hash.map_err(|error| {
                index.altered(part(), format!("the batch of entry {} is invalid: {error}", batch.index))
            })?;
            let stated = expected.get(at).copied().flatten().map(|(fingerprint, _)| fingerprint);
            if stated != Some(fingerprint(batch, &hash)) {
                let stream = batch.stream;
                let entry = batch.index;
                let reason = format!(
                    "the batch of stream {stream} in entry {entry} differs from the one that was written"
                );
                return Err(index.altered(part(), reason));
            }
        }
        if kind == Some(BlockKind::Streams) {
            let timestamps: Vec<_> =
                expected.iter().map(|stated| stated.map_or((0, 0), |(_, timestamps)| timestamps)).collect();
            self.verify_stream_rows(number, block.batches(), &timestamps, stream_rows).await?;
        }
        Ok(())
    }

    /// Checks that the stream index has exactly one row for each run of a stream's batches in this block.
    async fn verify_stream_rows(
        &self,
        number: u32,
        batches: &[BlockBatch],
        timestamps: &[(i64, i64)],
        stream_rows: &mut StreamRowCursor,
    ) -> Result<(), SegmentError> {
        let mut slot = 0_u32;
        let mut timestamps = timestamps.iter().copied();
        for run in batches.chunk_by(|one, next| one.stream == next.stream) {
            let mut found: Option<StreamRow> = None;
            for (batch, timestamps) in run.iter().zip(timestamps.by_ref()) {
                match &mut found {
                    Some(row) => row.extend(batch, timestamps),
                    None => found = Some(StreamRow::new(batch, number, slot, timestamps)),
                }
            }
            let stated = stream_rows.next(self).await?;
            if found != stated {
                let stream = run.first().map(|batch| batch.stream).unwrap_or_default();
                let reason = format!("it doesn't have the location of stream {stream} in block {number}");
                return Err(self.index().altered("stream index", reason));
            }
            slot = slot.saturating_add(u32::try_from(run.len()).unwrap_or(u32::MAX));
        }
        Ok(())
    }
}

/// The expected contents of a block's row: a fingerprint, and the timestamps from the batch's header.
type ExpectedBatch = (Hash, (i64, i64));

/// A slot in a block, with the contents that the entry table expects there.
type ExpectedSlot = (u32, ExpectedBatch);

/// The rows of the stream index, one page at a time.
struct StreamRowCursor {
    page: usize,
    rows: std::vec::IntoIter<StreamRow>,
}

impl StreamRowCursor {
    async fn next(&mut self, reader: &SegmentReader) -> Result<Option<StreamRow>, SegmentError> {
        loop {
            if let Some(row) = self.rows.find(|row| !row.is_dropped()) {
                return Ok(Some(row));
            }
            if self.page >= reader.index().stream_pages() {
                return Ok(None);
            }
            self.rows = reader.stream_page(self.page).await?.into_iter();
            self.page = self.page.saturating_add(1);
        }
    }
}

pub(super) fn timestamps(header: &BatchHeader) -> (i64, i64) {
    (header.base_timestamp.min(header.max_timestamp), header.max_timestamp)
}

fn fingerprint_of_row(row: &EntryRow, header: &BatchHeader, batch: &TableBatch) -> Hash {
    let (stream, base) = batch.fate.block_row_key(header.stream);
    let there = BlockBatch {
        stream,
        index: row.id.index,
        time: row.time,
        base,
        records: header.records,
        batch: Default::default(),
    };
    fingerprint(&there, &header.hash)
}

/// A hash of a block's row and of the batch's hash.
fn fingerprint(batch: &BlockBatch, hash: &Hash) -> Hash {
    let mut hasher = blake3::Hasher::new();
    for field in [batch.stream.get(), batch.index.get(), batch.time.as_micros(), batch.base.get()] {
        hasher.update(&field.to_le_bytes());
    }
    hasher.update(&batch.records.to_le_bytes()).update(hash.as_bytes());
    Hash::from_bytes(hasher.finalize().into())
}
