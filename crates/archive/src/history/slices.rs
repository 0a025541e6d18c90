//! The steps of a stream read, for a reader that plans the downloads of many streams itself.

use std::ops::Range;
use std::sync::Arc;

use duramen_types::{HybridTime, Index, Offset, SegmentId, StreamId};
use futures::future::join_all;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use tokio::sync::Semaphore;

use super::stream::batches_of;
use super::{History, Result};
use crate::{Block, BlockBatch, ShardView, StreamRow, ViewRow};

/// A stream with at least this many blocks in a segment shares few of them with other streams.
const MIN_INTERLEAVED_BLOCKS: usize = 4;

/// Identifies a block. Keys sort by segment, and then in the order of the segment's object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockKey {
    segment: SegmentId,
    number: u32,
}

impl BlockKey {
    /// Whether `next` directly follows this block in its object.
    pub fn is_followed_by(self, next: Self) -> bool {
        self.segment == next.segment && self.number.checked_add(1) == Some(next.number)
    }
}

/// The location of one stream's batches in one block.
#[derive(Debug, Clone)]
pub struct BlockSlice {
    segment: Arc<ViewRow>,
    row: StreamRow,
    block_weight: usize,
    stored_bytes: usize,
    time: HybridTime,
}

impl BlockSlice {
    pub fn block(&self) -> BlockKey {
        BlockKey { segment: self.segment.row.id, number: self.row.block }
    }

    /// The memory that the whole block takes once it is decoded.
    pub const fn block_weight(&self) -> usize {
        self.block_weight
    }

    /// The size of the whole block in the store.
    pub const fn stored_bytes(&self) -> usize {
        self.stored_bytes
    }

    /// Sorts the slices of many streams so that those of one block are adjacent, and so that busy streams take turns.
    pub fn order(&self) -> (HybridTime, BlockKey) {
        (self.time, self.block())
    }

    /// The slice's batches in its downloaded block. There may be none, if a restore has discarded them.
    pub fn batches<'a>(&self, block: &'a Block) -> Result<&'a [BlockBatch]> {
        let batches = batches_of(&self.segment, &self.row, block)?;
        let before = |index: Index| batches.partition_point(|batch| batch.index < index);
        Ok(&batches[before(self.segment.visible.start)..before(self.segment.visible.end)])
    }
}

/// The result of [`History::scan`].
#[derive(Debug)]
pub struct Scan {
    pub slices: Vec<BlockSlice>,
    /// What follows the slices: the position of the next scan, `None` at the end of the offsets or of the archive, or an error.
    pub next: Result<Option<Index>>,
}

impl History {
    /// Locates the `offsets` of a stream in up to `segments` segments, which it opens concurrently. Without `from`, which is the result of
    /// the previous scan, it first searches for the segment of the first offset.
    pub async fn scan(
        &self,
        view: &ShardView,
        stream: StreamId,
        offsets: Range<Offset>,
        from: Option<Index>,
        segments: usize,
    ) -> Scan {
        let mut view = view.clone();
        loop {
            let scan = self.scan_once(&view, stream, offsets.clone(), from, segments).await;
            let Err(error) = &scan.next else { return scan };
            let Some(other) = view.avoiding(error).await else { return scan };
            view = other;
        }
    }

    async fn scan_once(
        &self,
        view: &ShardView,
        stream: StreamId,
        offsets: Range<Offset>,
        from: Option<Index>,
        segments: usize,
    ) -> Scan {
        let mut slices = Vec::new();
        let scan = async {
            let mut next = match from {
                Some(from) => from,
                None => self.position_of(view, stream, offsets.start).await?,
            };
            let history = self.clone();
            let locate = move |mut row: ViewRow| {
                // The previous scan may have covered segments that have been merged into this one since.
                row.visible.start = row.visible.start.max(next);
                history.clone().slices_in(Arc::new(row), stream, offsets.clone()).boxed()
            };
            let rows = view.cursor(next, Some(stream)).until(view.tip().end).take(segments);
            let mut found = rows.err_into().map_ok(locate).try_buffered(segments).boxed();
            for _ in 0..segments {
                let Some((more, end)) = found.try_next().await? else { return Ok(None) };
                slices.extend(more);
                let Some(end) = end else { return Ok(None) };
                next = end;
            }
            Ok(Some(next))
        };
        let next = scan.await;
        Scan { slices, next }
    }

    /// Returns the slices of the segment's blocks that have the stream's `offsets`. Also returns the end of the segment, unless it
    /// completes the offsets.
    async fn slices_in(
        self,
        segment: Arc<ViewRow>,
        stream: StreamId,
        offsets: Range<Offset>,
    ) -> Result<(Vec<BlockSlice>, Option<Index>)> {
        let reader = self.open(&segment).await?;
        let rows = self.stream_rows(&segment, &reader, stream, offsets.start).await?;
        for row in rows.iter().take_while(|row| row.first < offsets.end) {
            segment.block_of(row)?;
        }
        let is_last = rows.last().is_some_and(|row| row.end >= offsets.end) && !segment.is_clipped();
        let slice = |(position, row): (usize, &StreamRow)| {
            let is_interleaved = position > 0 && rows.len() >= MIN_INTERLEAVED_BLOCKS;
            BlockSlice {
                segment: Arc::clone(&segment),
                row: *row,
                block_weight: reader.index().block_weight(row.block),
                stored_bytes: reader.index().stored_bytes(row.block),
                time: if is_interleaved { row.first_time } else { segment.row.first_time },
            }
        };
        let slices = rows.iter().take_while(|row| row.first < offsets.end).enumerate().map(slice).collect();
        Ok((slices, (!is_last).then_some(segment.visible.end)))
    }

    /// Downloads `count` adjacent blocks, starting with that of `first`. Decoding them takes a permit of `decoders`.
    ///
    /// Fails as a whole only if the segment can't be opened.
    pub async fn download(
        &self,
        first: &BlockSlice,
        count: usize,
        decoders: &Arc<Semaphore>,
    ) -> Result<Vec<Result<Arc<Block>>>> {
        let reader = self.open(&first.segment).await?;
        let BlockKey { segment, number } = first.block();
        let blocks = self.request_blocks(segment, &reader, (number..).take(count), Some(decoders));
        Ok(join_all(blocks).await.into_iter().map(|block| Ok(block?)).collect())
    }
}
