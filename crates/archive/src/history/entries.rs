//! Reads whole entries in index order.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use duramen_types::{Entry, EntryId, HybridTime, Index, SegmentId};
use futures::{StreamExt, TryStreamExt, stream};

use super::pages::Pages;
use super::pipeline::{Pipeline, compute};
use super::{History, HistoryError, Result};
use crate::{Block, EntryRow, SegmentReader, ShardView};

/// A reader of the entries in a range, as they were in the Raft log; see [`History::entries`].
#[derive(Debug)]
pub struct Entries {
    history: History,
    view: ShardView,
    /// The entries that were not returned yet.
    range: Range<Index>,
    pages: Pipeline<Pages>,
    current: Option<Pages>,
    /// An error that other objects may avoid. It is kept here, so that a cancelled call doesn't lose it.
    failure: Option<HistoryError>,
    blocks: LoadedBlocks,
}

/// The decoded blocks of the segment that is being read.
#[derive(Debug, Default)]
struct LoadedBlocks {
    segment: Option<SegmentId>,
    blocks: BTreeMap<u32, Arc<Block>>,
    weight: usize,
}

/// How many upcoming entries are inspected to decide which blocks to fetch.
const LOOKAHEAD_ENTRIES: usize = 512;

impl History {
    /// Returns the entries of `range` in index order, with their batches.
    ///
    /// A segment stores its batches in stream order, so the reader keeps the segment's blocks in memory while it iterates over the entries.
    /// Beyond [`HistoryOptions::entries_bytes`](super::HistoryOptions::entries_bytes), blocks are dropped and read again.
    pub fn entries(&self, view: &ShardView, range: Range<Index>) -> Entries {
        let pages = self.pages(view, range.clone());
        Entries {
            history: self.clone(),
            view: view.clone(),
            range,
            pages,
            current: None,
            failure: None,
            blocks: LoadedBlocks::default(),
        }
    }
}

impl Entries {
    /// The next entry with its id and effective time; `None` at the end. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<(EntryId, HybridTime, Entry)>> {
        loop {
            if let Some(error) = &self.failure {
                match self.view.avoiding(error).await {
                    Some(view) => *self = self.history.entries(&view, self.range.clone()),
                    None => self.failure.take().map_or(Ok(()), Err)?,
                }
            }
            match self.read().await {
                Err(error) => self.failure = Some(error),
                found => return found,
            }
        }
    }

    async fn read(&mut self) -> Result<Option<(EntryId, HybridTime, Entry)>> {
        loop {
            if self.current.as_ref().is_none_or(|pages| pages.entries.is_empty()) {
                self.current = self.pages.next().await?;
            }
            let Some(pages) = &mut self.current else { return Ok(None) };
            let Some(row) = pages.entries.front() else { continue };
            let segment = pages.row.row.id;
            if !self.blocks.has_all(segment, row) {
                let ahead = pages.entries.iter().take(LOOKAHEAD_ENTRIES);
                self.blocks.load(&self.history, &pages.reader, segment, ahead).await?;
            }
            let entry = pages.reader.rebuild(row, |location| {
                let block = self.blocks.blocks.get(&location.block)?;
                Some(block.batches().get(usize::try_from(location.slot).ok()?)?.batch.clone())
            })?;
            let found = (row.id, row.time, entry);
            self.range.start = row.id.index.next();
            pages.entries.pop_front();
            return Ok(Some(found));
        }
    }
}

impl LoadedBlocks {
    fn has_all(&self, segment: SegmentId, row: &EntryRow) -> bool {
        let mut wanted = row.batches.iter().filter_map(|batch| batch.location);
        self.segment == Some(segment) && wanted.all(|location| self.blocks.contains_key(&location.block))
    }

    /// Loads the blocks that the first of `rows` needs, and those of the following rows as far as the memory limit allows.
    async fn load<'a>(
        &mut self,
        history: &History,
        reader: &SegmentReader,
        segment: SegmentId,
        rows: impl Iterator<Item = &'a EntryRow>,
    ) -> Result<()> {
        let options = &history.inner.options;
        if self.segment != Some(segment) || self.weight > options.entries_bytes {
            *self = Self { segment: Some(segment), ..Self::default() };
        }
        let mut wanted = BTreeSet::new();
        let mut free_bytes = options.entries_bytes.saturating_sub(self.weight);
        for (at, row) in rows.enumerate() {
            for location in row.batches.iter().filter_map(|batch| batch.location) {
                if !self.blocks.contains_key(&location.block) && wanted.insert(location.block) {
                    free_bytes = free_bytes.saturating_sub(reader.index().block_size(location.block));
                }
            }
            if at > 0 && free_bytes == 0 {
                break;
            }
        }
        let runs = reader.index().block_runs(wanted, options.request_bytes);
        let blocking = options.blocking;
        let read = |run: Range<u32>| {
            let reader = reader.clone();
            async move {
                let stored = reader.read_blocks(run.clone()).await?;
                compute(blocking, move || Ok(reader.index().decode_blocks(run, &stored)?)).await
            }
        };
        let mut done = stream::iter(runs).map(read).buffered(options.read_ahead.max(1));
        while let Some(blocks) = done.try_next().await? {
            for (number, block) in blocks {
                self.weight = self.weight.saturating_add(block.weight());
                self.blocks.insert(number, Arc::new(block));
            }
        }
        Ok(())
    }
}
