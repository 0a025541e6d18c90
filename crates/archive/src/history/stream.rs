//! Reads the records of one stream, starting at an offset.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use duramen_types::{Index, Offset, StreamId};
use futures::TryStreamExt as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::pipeline::Pipeline;
use super::{History, HistoryError, Result};
use crate::{Block, BlockBatch, SegmentReader, ShardView, StreamRow, ViewRow};

/// The batches of a stream in order; see [`History::stream`].
#[derive(Debug)]
pub struct StreamReader {
    history: History,
    view: ShardView,
    stream: StreamId,
    range: Range<Offset>,
    steps: Pipeline<Step>,
    current: Step,
    /// An error that other objects may avoid. It is kept here, so that a cancelled call doesn't lose it.
    failure: Option<HistoryError>,
}

/// The batches of a few blocks, with the read-ahead permit for those blocks.
#[derive(Debug, Default)]
struct Step {
    batches: VecDeque<BlockBatch>,
    _permit: Option<OwnedSemaphorePermit>,
}

/// The maximum number of blocks in one step of a read.
const MAX_BLOCKS_PER_STEP: usize = 8;

impl History {
    /// Returns a reader of the batches that hold the offsets `range` of `stream`. Batches are returned whole, so the first may start before
    /// the range and the last may end after it.
    ///
    /// Read-ahead starts immediately and stops when the reader is dropped. It starts small and grows as the read continues, within the
    /// budget that all readers share. A corrupt segment after the range is not reported.
    pub fn stream(&self, view: &ShardView, stream: StreamId, range: Range<Offset>) -> StreamReader {
        let history = self.clone();
        let own_view = view.clone();
        let view = view.clone();
        let wanted = range.clone();
        let ahead = self.inner.options.read_ahead;
        let steps = Pipeline::spawn(ahead, move |feeder| async move {
            if wanted.is_empty() {
                return Ok(());
            }
            let start = history.position_of(&view, stream, wanted.start).await?;
            let mut segments = history.open_all(view.cursor(start, Some(stream)), view.tip().end);
            let mut step = 1;
            let own = Arc::new(Semaphore::new(1));
            while let Some((row, reader)) = segments.try_next().await? {
                let rows = history.stream_rows(&row, &reader, stream, wanted.start).await?;
                let beyond = rows.last().is_some_and(|row| row.end >= wanted.end) && !row.is_clipped();
                let mut rows = rows.as_slice();
                while !rows.is_empty() {
                    let permit = history.permit(step.min(rows.len()), &own).await;
                    let (current, later) = rows.split_at(permit.num_permits());
                    let work = history.clone().read_rows(
                        row.clone(),
                        reader.clone(),
                        current.to_vec(),
                        wanted.clone(),
                    );
                    let work = async move { Ok(Step { batches: work.await?, _permit: Some(permit) }) };
                    if !feeder.submit(work).await {
                        return Ok(());
                    }
                    rows = later;
                    step = (step * 2).min(MAX_BLOCKS_PER_STEP);
                }
                if beyond {
                    break;
                }
            }
            Ok(())
        });
        StreamReader {
            history: self.clone(),
            view: own_view,
            stream,
            range,
            steps,
            current: Step::default(),
            failure: None,
        }
    }

    /// Acquires a permit for up to `wanted` blocks, leaving most of the shared budget to other readers.
    ///
    /// If the budget is exhausted, waits for the reader's own one-block permit, which is free once the reader has consumed its previous
    /// block.
    async fn permit(&self, wanted: usize, own: &Arc<Semaphore>) -> OwnedSemaphorePermit {
        let shared = self.read_ahead_budget();
        let blocks = wanted.min(shared.available_permits() / 4).max(1);
        match shared.try_acquire_many_owned(u32::try_from(blocks).unwrap_or(u32::MAX)) {
            Ok(permit) => permit,
            Err(_) => Arc::clone(own).acquire_owned().await.expect("the semaphore is never closed"),
        }
    }

    /// Reads the batches of adjacent rows, and keeps those that are in the view and overlap `wanted`.
    async fn read_rows(
        self,
        row: ViewRow,
        reader: SegmentReader,
        rows: Vec<StreamRow>,
        wanted: Range<Offset>,
    ) -> Result<VecDeque<BlockBatch>> {
        let rows: Vec<StreamRow> = rows.into_iter().filter(|row| row.first < wanted.end).collect();
        let blocks = self.blocks(&row, &reader, &rows).await?;
        let mut found = VecDeque::new();
        for (stream_row, block) in rows.iter().zip(blocks) {
            let batches = batches_of(&row, stream_row, &block)?;
            let in_view = batches.iter().filter(|batch| row.visible.contains(&batch.index));
            found.extend(
                in_view.filter(|batch| batch.base < wanted.end && batch.end() > wanted.start).cloned(),
            );
        }
        Ok(found)
    }
}

/// Returns the batches in `block` that `row` describes, after checking that they match the row.
pub(super) fn batches_of<'a>(
    segment: &ViewRow,
    row: &StreamRow,
    block: &'a Block,
) -> Result<&'a [BlockBatch]> {
    let slot = usize::try_from(row.slot).unwrap_or(usize::MAX);
    let end = slot.saturating_add(usize::try_from(row.batches).unwrap_or(usize::MAX));
    let batches = block.batches().get(slot..end).unwrap_or_default();
    let bounds = (batches.first().map(|batch| batch.base), batches.last().map(BlockBatch::end));
    if bounds != (Some(row.first), Some(row.end)) || batches.iter().any(|batch| batch.stream != row.stream) {
        let object = segment.key().to_string();
        let reason = format!("block {} doesn't match the stream index", row.block);
        return Err(HistoryError::Inconsistent { object, reason });
    }
    Ok(batches)
}

impl StreamReader {
    /// Returns the next batch, with its entry's index and hybrid time. Cancel-safe.
    ///
    /// Returns `None` at the end of the range or of the archive; [`StreamReader::position`] tells which. A gap between two batches is
    /// reported as [`HistoryError::Gap`].
    pub async fn next(&mut self) -> Result<Option<BlockBatch>> {
        loop {
            if self.range.is_empty() {
                return Ok(None);
            }
            let Some(batch) = self.current.batches.pop_front() else {
                // Release this step's permit first, because the next step may be waiting for it.
                self.current = Step::default();
                if let Some(error) = &self.failure {
                    match self.view.avoiding(error).await {
                        Some(view) => *self = self.history.stream(&view, self.stream, self.range.clone()),
                        None => self.failure.take().map_or(Ok(()), Err)?,
                    }
                }
                match self.steps.next().await {
                    Ok(Some(step)) => self.current = step,
                    Ok(None) => return Ok(None),
                    Err(error) => self.failure = Some(error),
                }
                continue;
            };
            let stream = self.stream;
            let expected = self.range.start;
            if batch.base > expected {
                return Err(HistoryError::Gap { stream, expected, found: batch.base });
            }
            if batch.end() > expected {
                self.range.start = batch.end();
                return Ok(Some(batch));
            }
        }
    }

    /// Returns the offset after the last returned batch.
    pub const fn position(&self) -> Offset {
        self.range.start
    }
}

/// Returns the log index at which the stream was created. No earlier entry holds its records, so a search can start there.
pub(super) const fn creation_index(stream: StreamId) -> Index {
    Index::new(stream.get())
}
