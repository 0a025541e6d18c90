//! The archived records that one partition has yet to serve: where they are, and which of their blocks the window holds.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use duramen_api::{Code, Error, Result};
use duramen_archive::{BlockKey, BlockSlice, HistoryError};
use duramen_shards::archiving::ColdShard;
use duramen_types::batch::Batch;
use duramen_types::{HybridTime, Index, Offset};
use tokio::time::Instant;

use super::pending::Pending;
use super::scans::{ScanRequest, Scanned};
use super::window::{HeldBlock, Part, Window};
use crate::read::RawBatch;
use crate::read::miss::{Miss, missing_offset};

/// A scan covers twice as many segments as the previous one, unless that has found this many bytes of blocks.
const AMPLE_SCAN_BYTES: usize = 8 << 20;
/// A smaller request costs more for its overhead than for its bytes.
const EFFICIENT_REQUEST_BYTES: usize = 1000 << 10;

/// The search for the slices after the known ones.
#[derive(Debug)]
enum Scanning {
    /// The position is `None` before the first scan.
    Paused(Option<Index>),
    Running(Pending<Scanned>),
    Ended(Option<Error>),
}

/// Why [`Backlog::serve_slice`] has returned.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Served {
    WholeSlice,
    /// The next batch was not accepted.
    Stopped,
}

#[derive(Debug)]
pub(super) struct Backlog {
    pub(super) miss: Miss,
    /// From the next offset to serve, to the partition's tail at the time of the miss.
    offsets: Range<Offset>,
    /// The next slices, whose blocks are in the window.
    held: VecDeque<(BlockSlice, Arc<HeldBlock>)>,
    /// The slices after those.
    known: VecDeque<BlockSlice>,
    scanning: Scanning,
    segments_per_scan: usize,
    /// The history that the last scan has used.
    shard: Option<Arc<ColdShard>>,
    pub(super) has_served: bool,
    /// When a batch was last served, or else when the backlog began.
    pub(super) waiting_since: Instant,
    /// The time of the first of the latest requests that have not asked for the partition.
    pub(super) omitted_since: Option<Instant>,
}

impl Backlog {
    pub(super) fn new(miss: Miss, offsets: Range<Offset>) -> Self {
        Self {
            miss,
            offsets,
            held: VecDeque::new(),
            known: VecDeque::new(),
            scanning: Scanning::Paused(None),
            segments_per_scan: 1,
            shard: None,
            has_served: false,
            waiting_since: Instant::now(),
            omitted_since: None,
        }
    }

    pub(super) const fn position(&self) -> Offset {
        self.offsets.start
    }

    /// Takes the result of a scan, if one has ended.
    pub(super) fn update(&mut self) {
        let Scanning::Running(scan) = &self.scanning else { return };
        let Some(Scanned { shard, slices, next }) = scan.take() else { return };
        if slices.iter().map(BlockSlice::block_weight).sum::<usize>() < AMPLE_SCAN_BYTES {
            self.segments_per_scan *= 2;
        }
        self.known.extend(slices);
        self.shard = shard.or(self.shard.take());
        let is_local_from = |index| self.shard.as_ref().is_some_and(|shard| shard.is_local_from(index));
        self.scanning = match next {
            // The first batch is read from the archive even if the WAL should have it, because it may be corrupt there.
            Ok(Some(next)) if !(self.has_served && is_local_from(next)) => Scanning::Paused(Some(next)),
            ended => Scanning::Ended(ended.err()),
        };
    }

    /// Begins a scan of at most `max_segments` if the window holds all known slices. The caller must start its task.
    pub(super) fn next_scan(&mut self, max_segments: usize) -> Option<(ScanRequest, &Pending<Scanned>)> {
        let Scanning::Paused(from) = self.scanning else { return None };
        if !self.known.is_empty() {
            return None;
        }
        self.segments_per_scan = self.segments_per_scan.min(max_segments);
        let stream = self.miss.extent.stream;
        let request = ScanRequest {
            stream,
            until: self.miss.until,
            offsets: self.offsets.clone(),
            from,
            segments: self.segments_per_scan,
        };
        self.scanning = Scanning::Running(Pending::new());
        match &self.scanning {
            Scanning::Running(scan) => Some((request, scan)),
            Scanning::Paused(_) | Scanning::Ended(_) => None,
        }
    }

    /// The order of the first slice that the window doesn't hold.
    pub(super) fn next_to_hold(&self) -> Option<(HybridTime, BlockKey)> {
        self.known.front().map(BlockSlice::order)
    }

    /// Adds the next slice's block to the window. Returns false if there is no room.
    pub(super) fn hold_next(&mut self, window: &mut Window, part: Part) -> bool {
        let next = self.known.front().zip(self.shard.as_ref());
        let Some(block) = next.and_then(|(slice, shard)| window.hold(slice, shard, part)) else {
            return false;
        };
        self.held.extend(self.known.pop_front().map(|slice| (slice, block)));
        true
    }

    /// Adds the blocks that directly follow the last held one, as far as they are needed for an efficient request.
    pub(super) fn hold_adjacent(&mut self, window: &mut Window) {
        let mut stored_bytes = 0;
        while let Some(((last, _), next)) = self.held.back().zip(self.known.front()) {
            stored_bytes += last.stored_bytes();
            let is_needed =
                stored_bytes < EFFICIENT_REQUEST_BYTES && last.block().is_followed_by(next.block());
            if !(is_needed && self.hold_next(window, Part::InOrder)) {
                return;
            }
        }
    }

    pub(super) fn holds_blocks(&self) -> bool {
        !self.held.is_empty()
    }

    pub(super) fn holds_urgent_block(&self) -> bool {
        self.held.iter().any(|(_, block)| block.part == Part::Urgent)
    }

    /// Releases the blocks, and remembers where they are.
    pub(super) fn release(&mut self) {
        self.held.drain(..).rev().for_each(|(slice, _)| self.known.push_front(slice));
    }

    /// Releases the block that it needs last. Returns false if it holds none.
    pub(super) fn release_last(&mut self, window: &mut Window) -> bool {
        let Some((slice, block)) = self.held.pop_back() else { return false };
        self.known.push_front(slice);
        window.release(block);
        true
    }

    /// The order of the next slice, if its download has ended.
    pub(super) fn next_to_serve(&self) -> Option<(HybridTime, BlockKey)> {
        self.held.front().filter(|(_, block)| block.download.is_done()).map(|(slice, _)| slice.order())
    }

    /// The size of the next slice's block, if the window holds it.
    pub(super) fn next_block_bytes(&self) -> usize {
        self.held.front().map_or(0, |(slice, _)| slice.block_weight())
    }

    /// When the next slice's block was added to the window, if its download has ended.
    pub(super) fn ready_block_since(&self) -> Option<Instant> {
        self.held.front().filter(|(_, block)| block.download.is_done()).map(|(_, block)| block.since)
    }

    /// An upper bound for the bytes that can be served now.
    pub(super) fn ready_bytes(&self) -> usize {
        let blocks = self.held.iter().map(|(_, block)| block);
        blocks.take_while(|block| block.download.is_done()).map(|block| block.bytes).sum()
    }

    /// Offers the batches of the next slice, whose download must have ended, until `accept` returns false. After an error, the backlog
    /// has ended.
    pub(super) fn serve_slice(
        &mut self,
        window: &mut Window,
        accept: impl FnMut(RawBatch) -> bool,
    ) -> Served {
        match self.offer_batches(accept) {
            Ok(Served::WholeSlice) => {
                self.held.pop_front().into_iter().for_each(|(_, block)| window.release_served(block));
                Served::WholeSlice
            }
            Ok(Served::Stopped) => Served::Stopped,
            Err(error) => {
                self.held.clear();
                self.known.clear();
                self.scanning = Scanning::Ended(Some(error));
                Served::WholeSlice
            }
        }
    }

    fn offer_batches(&mut self, mut accept: impl FnMut(RawBatch) -> bool) -> Result<Served> {
        let (slice, held) = self.held.front().expect("the caller has checked the next slice");
        let block = held.download.get().expect("the caller has checked the next slice")?;
        let shard = self.shard.as_ref().expect("a held block is from an opened shard");
        let batches = slice.batches(&block).map_err(|error| shard.error(&error))?;
        for found in &batches[batches.partition_point(|found| found.end() <= self.offsets.start)..] {
            let expected = self.offsets.start;
            if self.offsets.is_empty() {
                break;
            }
            if found.base > expected {
                return Err(shard.error(&HistoryError::Gap {
                    stream: found.stream,
                    expected,
                    found: found.base,
                }));
            }
            let batch = Batch::from_trusted(found.batch.clone()).map_err(|error| {
                Error::new(Code::Corruption, format!("{error}; run `duramen-restore verify`"))
            })?;
            if !accept(RawBatch::new(batch.into_bytes(), found.base, found.time, block.weight())) {
                return Ok(Served::Stopped);
            }
            self.offsets.start = found.end();
            self.has_served = true;
        }
        Ok(Served::WholeSlice)
    }

    /// `None` while there may be more to serve. After a success, the partition's next offset should be looked for locally.
    pub(super) fn outcome(&self) -> Option<Result<()>> {
        if self.offsets.is_empty() {
            return Some(Ok(()));
        }
        let Scanning::Ended(error) = &self.scanning else { return None };
        if !self.held.is_empty() || !self.known.is_empty() {
            return None;
        }
        let extent = &self.miss.extent;
        Some(match error {
            // If the next records are not local, a new backlog reports the error.
            _ if self.has_served => Ok(()),
            Some(error) => {
                let message =
                    format!("stream {}, offset {}: {}", extent.name, self.position(), error.message);
                Err(Error::new(error.code, message))
            }
            None => {
                let rest = self.shard.as_ref().and_then(|shard| shard.rest().cloned());
                Err(rest.unwrap_or_else(|| missing_offset(extent, self.position())))
            }
        })
    }
}
