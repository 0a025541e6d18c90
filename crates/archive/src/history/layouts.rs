//! Reads a stream through its [`Layout`], for tools that use only the archive.

use std::ops::Range;

use duramen_state::{Compaction, Layout, Piece, ShardState};
use duramen_types::{Index, Offset};

use super::{History, Result, StreamReader};
use crate::{BlockBatch, Branch, Floor, ShardView};

/// The batches of all pieces in order; see [`History::read`].
#[derive(Debug)]
pub struct LayoutReader {
    history: History,
    view: ShardView,
    parts: std::vec::IntoIter<(Piece, Range<Offset>)>,
    current: Option<(Piece, StreamReader)>,
    start: Offset,
}

impl History {
    /// Like [`History::stream`], for any view of a stream.
    pub fn read(&self, view: &ShardView, layout: &Layout, offsets: Range<Offset>) -> LayoutReader {
        LayoutReader {
            history: self.clone(),
            view: view.clone(),
            start: offsets.start,
            parts: layout.split(offsets).into_iter(),
            current: None,
        }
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
    pub async fn next(&mut self) -> Result<Option<BlockBatch>> {
        if self.current.as_ref().is_none_or(|(piece, reader)| reader.position() >= piece.end) {
            let Some((piece, offsets)) = self.parts.next() else { return Ok(None) };
            self.current = Some((piece, self.history.stream(&self.view, piece.stream, offsets)));
        }
        let (piece, reader) = self.current.as_mut().expect("a piece was opened above");
        Ok(reader.next().await?.map(|batch| BlockBatch { time: piece.time.unwrap_or(batch.time), ..batch }))
    }

    /// The offset after the last returned batch.
    pub fn position(&self) -> Offset {
        self.current.as_ref().map_or(self.start, |(_, reader)| reader.position())
    }
}
