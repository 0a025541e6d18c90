//! Reads one stream's batches from the WAL (ADR 41).
//!
//! An entry may hold the batches of hundreds of streams. If the stream has only a small share of it, just its batches are read, and each
//! is verified by its hash instead of the entry's checksum. If that fails, the whole entry is read, which reports any corruption.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use duramen_replication::index::Row;
use duramen_types::batch::{self, Batch};
use duramen_types::{BatchLocator, DecodeError, Index, Offset, ShardId, StreamId};
use duramen_wal::{StoredEntries, Wal};

/// A read takes no further entry once it has this many bytes of batches, or once their buffers have the second size.
const READ_AHEAD_BYTES: u64 = 1 << 20;
const MAX_BUFFER_BYTES: u64 = READ_AHEAD_BYTES + (128 << 10);
/// A separate read of a batch costs about as much as this many further bytes.
const READ_OVERHEAD_BYTES: u64 = 4 << 10;
/// A byte that is verified by a hash costs about this many times as much as one that is verified by a checksum.
const HASH_COST_FACTOR: u64 = 3;

#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Wal(#[from] duramen_wal::Error),
    #[error(transparent)]
    Entry(#[from] DecodeError),
    #[error(transparent)]
    Batch(#[from] batch::Error),
    #[error("entry {} has no batch {} of this stream, although the index refers to it", .0.index, .0.item)]
    Missing(Row),
}

#[derive(Debug)]
pub(super) struct WalBatch {
    pub(super) row: Row,
    pub(super) batch: Batch,
    /// The batch's share of the buffer that it keeps in memory.
    pub(super) buffer_bytes: usize,
}

/// The stream's batches in one entry.
#[derive(Debug)]
struct Share {
    index: Index,
    /// Positions in [`WalRead::rows`].
    rows: Range<usize>,
    bytes: u64,
}

/// One read of consecutive batches.
#[derive(Debug)]
pub(super) struct WalRead {
    shard: ShardId,
    stream: StreamId,
    rows: Vec<Row>,
    /// The entries that are not read yet.
    shares: VecDeque<Share>,
    batches: VecDeque<WalBatch>,
    buffer_bytes: u64,
}

impl WalRead {
    /// Plans to read the first of `rows`, and the following ones that start before `end` and fit in `max_bytes`.
    pub(super) fn new(
        shard: ShardId,
        stream: StreamId,
        rows: &VecDeque<Row>,
        end: Offset,
        max_bytes: u64,
    ) -> Self {
        let mut shares = VecDeque::<Share>::new();
        let mut total = 0_u64;
        let mut bytes = 0;
        for (at, row) in rows.iter().enumerate() {
            // A batch ends where the next one begins. The last one is assumed to be like its predecessor.
            bytes = rows.get(at + 1).map_or(bytes, |next| next.before.saturating_sub(row.before));
            total = total.saturating_add(bytes);
            match shares.back_mut() {
                Some(_) if row.base >= end || total > max_bytes => break,
                Some(share) if share.index == row.index => {
                    share.rows.end += 1;
                    share.bytes += bytes;
                }
                Some(_) if total > READ_AHEAD_BYTES => break,
                _ => shares.push_back(Share { index: row.index, rows: at..at + 1, bytes }),
            }
        }
        let count = shares.back().map_or(0, |share| share.rows.end);
        let rows = rows.iter().take(count).copied().collect();
        Self { shard, stream, rows, shares, batches: VecDeque::with_capacity(count), buffer_bytes: 0 }
    }

    /// Reads from the WAL's cache without blocking. Returns `None` if the first batch is not there.
    pub(super) fn in_memory(&mut self, wal: &Wal) -> Option<VecDeque<WalBatch>> {
        while let Some(first) = self.next_entry()
            && let Ok(Some(entries)) =
                wal.entries_in_memory(self.shard, self.run(first, |_| true), self.room())
            && self.take_whole(entries.into_iter().map(|(_, payload)| payload)).is_ok()
        {}
        (!self.batches.is_empty()).then(|| std::mem::take(&mut self.batches))
    }

    /// Reads at least the first batch, and may block. An error after that batch only ends the read, and recurs in the next one.
    pub(super) fn on_disk(mut self, wal: &Wal) -> Result<VecDeque<WalBatch>, ReadError> {
        match self.read_entries(wal) {
            Err(error) if self.batches.is_empty() => Err(error),
            _ => Ok(self.batches),
        }
    }

    fn read_entries(&mut self, wal: &Wal) -> Result<(), ReadError> {
        let end = self.shares.back().map_or(Index::ZERO, |share| share.index.next());
        let mut stored = None::<StoredEntries>;
        while let Some(first) = self.next_entry() {
            if stored.as_ref().is_none_or(|stored| stored.payload_bytes(first).is_none()) {
                stored = wal.stored_entries(self.shard, first..end);
            }
            let entry_bytes = |share: &Share| stored.as_ref()?.payload_bytes(share.index);
            let share = &self.shares[0];
            if entry_bytes(share).is_some_and(|bytes| share.is_small_part_of(bytes))
                && let Some(batches) = stored.as_ref().and_then(|stored| self.read_separately(stored, share))
            {
                self.shares.pop_front();
                self.buffer_bytes += batches.iter().map(|batch| batch.buffer_bytes as u64).sum::<u64>();
                self.batches.extend(batches);
                continue;
            }
            let run = self
                .run(first, |share| entry_bytes(share).is_some_and(|bytes| !share.is_small_part_of(bytes)));
            self.take_whole(
                wal.entries(self.shard, run, self.room())?.into_iter().map(|(_, payload)| payload),
            )?;
        }
        Ok(())
    }

    const fn room(&self) -> u64 {
        MAX_BUFFER_BYTES.saturating_sub(self.buffer_bytes)
    }

    fn next_entry(&self) -> Option<Index> {
        if self.room() > 0 { self.shares.front().map(|share| share.index) } else { None }
    }

    /// The next entry, which is `first`, and the adjacent ones that are `accepted`.
    fn run(&self, first: Index, accepted: impl Fn(&Share) -> bool) -> Range<Index> {
        let following = self.shares.iter().zip(0..).skip(1);
        let count =
            following.take_while(|(share, at)| share.index == first.plus(*at) && accepted(share)).count();
        first..first.plus(count as u64 + 1)
    }

    /// Takes the batches out of the verified payloads of the next entries.
    fn take_whole(&mut self, payloads: impl ExactSizeIterator<Item = Bytes>) -> Result<(), ReadError> {
        if payloads.len() == 0 {
            return Err(ReadError::Missing(self.rows[self.shares[0].rows.start]));
        }
        for payload in payloads {
            let mut locator = BatchLocator::new(&payload)?;
            let start = self.batches.len();
            let mut taken = 0;
            for &row in &self.rows[self.shares[0].rows.clone()] {
                let (_, range) = locator.find(row.item)?;
                taken += range.len();
                let bytes = payload.slice_ref(payload.get(range).ok_or(ReadError::Missing(row))?);
                self.batches.push_back(WalBatch {
                    row,
                    batch: Batch::from_trusted(bytes)?,
                    buffer_bytes: payload.len(),
                });
            }
            for found in self.batches.range_mut(start..) {
                found.buffer_bytes = found.batch.bytes().len().saturating_mul(payload.len()) / taken;
            }
            self.shares.pop_front();
            self.buffer_bytes += payload.len() as u64;
        }
        Ok(())
    }

    /// `None` unless every batch could be verified.
    fn read_separately(&self, stored: &StoredEntries, share: &Share) -> Option<Vec<WalBatch>> {
        let rows = &self.rows[share.rows.clone()];
        let prefix = stored.read_prefix(share.index, BatchLocator::prefix_bytes(rows.last()?.item))?;
        let mut locator = BatchLocator::new(&prefix).ok()?;
        let read = |&row: &Row| {
            let (header, range) = locator.find(row.item).ok()?;
            let buffer_bytes = range.len();
            let batch = Batch::from_trusted(stored.read_part(share.index, range)?).ok()?;
            let is_indexed = (header.stream, header.records, header.max_timestamp)
                == (self.stream, row.records, row.max_timestamp);
            (is_indexed && batch.hash() == header.hash).then_some(WalBatch { row, batch, buffer_bytes })
        };
        rows.iter().map(read).collect()
    }
}

impl Share {
    fn is_small_part_of(&self, entry_bytes: usize) -> bool {
        let reads = self.rows.len() as u64 + 1;
        self.bytes.saturating_mul(HASH_COST_FACTOR).saturating_add(reads * READ_OVERHEAD_BYTES)
            < entry_bytes as u64
    }
}

#[cfg(test)]
mod tests;
