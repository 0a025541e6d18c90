//! Decides which stored batches a reader gets for the offsets of a stream. Every reader goes through a [`Layout`].

use std::iter::successors;
use std::ops::Range;
use std::sync::Arc;

use duramen_types::transaction::Aborted;
use duramen_types::{HybridTime, Offset, StreamId};

/// Consecutive offsets whose batches are stored under one stream id. A piece ends at a batch boundary of its successor too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Piece {
    pub stream: StreamId,
    pub end: Offset,
    /// The log time that replaces that of its batches, so that a reader's times never decrease.
    pub time: Option<HybridTime>,
}

/// The pieces of a stream, followed by its own batches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Layout {
    pub(crate) stream: StreamId,
    /// Their ends ascend.
    pub(crate) pieces: Vec<Piece>,
    pub(crate) gaps_end: Offset,
    pub(crate) first_image: Option<StreamId>,
    pub(crate) aborted: Option<Arc<Aborted>>,
}

/// Only the stream's own batches.
impl From<StreamId> for Layout {
    fn from(stream: StreamId) -> Self {
        Self { stream, ..Self::default() }
    }
}

impl Layout {
    /// Each of `earlier` is the end of a piece and its stream, in ascending order.
    pub fn new(stream: StreamId, earlier: &[(Offset, StreamId)]) -> Self {
        let pieces = earlier.iter().map(|&(end, stream)| Piece { stream, end, time: None });
        Self { pieces: pieces.collect(), ..stream.into() }
    }

    pub const fn stream(&self) -> StreamId {
        self.stream
    }

    /// The offset from which the stream's own batches are read.
    pub fn own_start(&self) -> Offset {
        self.pieces.last().map_or(Offset::ZERO, |piece| piece.end)
    }

    /// The batches that a reader must skip.
    pub const fn aborted(&self) -> Option<&Arc<Aborted>> {
        self.aborted.as_ref()
    }

    #[must_use]
    pub fn with_aborted(self, aborted: Option<Arc<Aborted>>) -> Self {
        Self { aborted, ..self }
    }

    /// Compaction has removed no record from this offset on.
    pub const fn gaps_end(&self) -> Offset {
        self.gaps_end
    }

    /// The first of the images that have led to the current one. No position before its id has a readable image.
    pub const fn first_image(&self) -> Option<StreamId> {
        self.first_image
    }

    /// Replaces the image by the one that the stream has in `earlier`, or by none. It stays if that layout is in fact later.
    #[must_use]
    pub fn with_image_of(&self, earlier: &Self) -> Self {
        let image = |layout: &Self| layout.pieces.first().map(|piece| piece.stream);
        let pieces = if image(earlier) <= image(self) { &earlier.pieces } else { &self.pieces };
        Self { pieces: pieces.clone(), aborted: self.aborted.clone(), ..*self }
    }

    pub fn piece_at(&self, offset: Offset) -> Piece {
        let own = Piece { stream: self.stream, end: Offset::MAX, time: None };
        self.pieces.iter().find(|piece| offset < piece.end).copied().unwrap_or(own)
    }

    /// The pieces that hold `offsets`, each with its part of them.
    pub fn split(&self, offsets: Range<Offset>) -> Vec<(Piece, Range<Offset>)> {
        let part_from = |start: Offset| {
            let piece = self.piece_at(start);
            (start < offsets.end).then_some((piece, start..piece.end.min(offsets.end)))
        };
        successors(part_from(offsets.start), |(_, part)| part_from(part.end)).collect()
    }
}
