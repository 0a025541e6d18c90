//! Reads a stream through its [`Layout`], for tools that use only the archive.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Range;

use duramen_state::{Compaction, Layout, ShardState};
use duramen_types::batch::{Batch, producer_of};
use duramen_types::transaction::Page;
use duramen_types::{HybridTime, Index, Offset, Piece};

use super::{History, HistoryError, Result, StreamReader};
use crate::{BlockBatch, Branch, Floor, ShardView};

/// The batches of all pieces in order; see [`History::read`].
#[derive(Debug)]
pub struct LayoutReader {
    history: History,
    view: ShardView,
    current: Option<(Piece, StreamReader)>,
    unread: Range<Offset>,
    layout: Layout,
    /// The pages of aborted ranges that the last batch has needed, by offset.
    pages: BTreeMap<Offset, Page>,
}

impl History {
    /// Like [`History::stream`], for any view of a stream.
    pub fn read(&self, view: &ShardView, layout: &Layout, offsets: Range<Offset>) -> LayoutReader {
        LayoutReader {
            history: self.clone(),
            view: view.clone(),
            unread: offsets,
            current: None,
            layout: layout.clone(),
            pages: BTreeMap::new(),
        }
    }

    /// The first of `offsets` that has a later log time than `time`, or else their end.
    pub async fn first_after(
        &self,
        view: &ShardView,
        layout: &Layout,
        offsets: Range<Offset>,
        time: HybridTime,
    ) -> Result<Offset> {
        for (piece, part) in layout.split(offsets.clone()) {
            let found = match piece.time {
                Some(own) => (own > time).then_some(part.start),
                None => self.first_later(&view.until(piece.until), piece.stream, part, time).await?,
            };
            if let Some(found) = found {
                return Ok(found);
            }
        }
        Ok(offsets.end)
    }

    /// The images of the uncompacted view at `state`, which are those at the branch's retention horizon. It costs no request if
    /// the shard has no image.
    pub async fn oldest_images(
        &self,
        branch: &Branch,
        view: &ShardView,
        state: &ShardState,
    ) -> Result<Compaction> {
        if state.streams().all(|(id, _)| state.compaction().image(id).is_none()) {
            return Ok(Compaction::default());
        }
        let floor = Floor::newest_readable(self.store()).await?;
        let kept = floor.map_or(Some(Index::ZERO), |floor| Some(floor.kept(branch)?.end(view.shard())));
        Ok(match kept.filter(|kept| *kept < state.end()) {
            Some(kept) => self.state_at(view, kept).await?.compaction().clone(),
            None => state.compaction().clone(),
        })
    }
}

impl LayoutReader {
    /// Like [`StreamReader::next`]. It ends within a piece whose later batches are not archived.
    ///
    /// A gap takes the place of an aborted batch or a page.
    pub async fn next(&mut self) -> Result<Option<BlockBatch>> {
        let base = self.unread.start;
        let piece = self.layout.piece_at(base);
        let part = base..piece.end.min(self.unread.end);
        let Some(count) = NonZeroU64::new(part.end.since(base)) else { return Ok(None) };
        if piece.is_gap() {
            let gap = Batch::gap(count);
            self.unread.start = base.plus(gap.span().into());
            let time = piece.time.unwrap_or_default();
            return Ok(Some(BlockBatch {
                stream: piece.stream,
                index: Index::ZERO,
                time,
                base,
                records: gap.span(),
                batch: gap.into_bytes(),
            }));
        }
        self.current.take_if(|(open, _)| *open != piece);
        let open = || (piece, self.history.stream(&self.view.until(piece.until), piece.stream, part));
        let (_, reader) = self.current.get_or_insert_with(open);
        let Some(mut found) = reader.next().await? else { return Ok(None) };
        self.unread.start = found.end();
        found.time = piece.time.unwrap_or(found.time);
        if self.is_hidden(&found).await? {
            found.batch = Batch::gap_for(&found.batch).into_bytes();
        }
        Ok(Some(found))
    }

    async fn is_hidden(&mut self, found: &BlockBatch) -> Result<bool> {
        let Some((aborted, producer)) = self.layout.aborted().zip(producer_of(&found.batch)) else {
            return Ok(false);
        };
        if aborted.hides(producer, found.base) {
            return Ok(true);
        }
        let mut loaded = std::mem::take(&mut self.pages);
        for at in aborted.pages_at(found.base) {
            let page = match loaded.remove(&at) {
                Some(page) => page,
                None => Box::pin(read_page(&self.history, &self.view, self.layout.piece_at(at), at)).await?,
            };
            self.pages.insert(at, page);
        }
        Ok(self.pages.values().any(|page| page.covers(producer, found.base)))
    }

    /// The offset after the last returned batch.
    pub const fn position(&self) -> Offset {
        self.unread.start
    }
}

async fn read_page(history: &History, view: &ShardView, piece: Piece, offset: Offset) -> Result<Page> {
    let stream = piece.stream;
    let corrupt = |reason: &dyn ToString| HistoryError::Batch { stream, offset, reason: reason.to_string() };
    let found = history.stream(&view.until(piece.until), stream, offset..offset.next()).next().await?;
    let found = found.ok_or_else(|| corrupt(&"the page of aborted ranges is missing"))?;
    let batch = Batch::from_trusted(found.batch).map_err(|error| corrupt(&error))?;
    Page::from_batch(&batch).map_err(|error| corrupt(&error))
}
