//! Decides which stored batches a reader gets for the offsets of a stream. Every reader goes through a [`Layout`].

use std::iter::successors;
use std::ops::Range;
use std::sync::Arc;

use duramen_types::transaction::Aborted;
use duramen_types::{Gaps, HybridTime, Index, Offset, Piece, RestoreSpec, StreamId};

/// The pieces that a restore has given to a stream, followed by its own batches. Its image replaces both, up to the image's end.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Layout {
    pub(crate) stream: StreamId,
    /// See [`Piece::until`].
    pub(crate) until: Option<Index>,
    pub(crate) image: Option<Piece>,
    pub(crate) pieces: Option<Arc<[Piece]>>,
    pub(crate) gaps_end: Offset,
    pub(crate) reverted: Gaps,
    pub(crate) was_mirrored: bool,
    pub(crate) first_image: Option<StreamId>,
    pub(crate) aborted: Option<Arc<Aborted>>,
}

impl Layout {
    /// Only the batches that are stored under this id, with their own log times. It reads one [`Piece`] of another layout.
    pub fn stored(stream: StreamId, until: Option<Index>) -> Self {
        Self { stream, until, ..Self::default() }
    }

    pub fn new(stream: StreamId, pieces: &[Piece]) -> Self {
        Self { stream, pieces: Some(pieces.into()), ..Self::default() }
    }

    /// The unfiltered records that a job restores.
    pub fn of_restore(spec: &RestoreSpec) -> Self {
        Self::new(spec.source, &spec.extension.pieces)
    }

    pub const fn stream(&self) -> StreamId {
        self.stream
    }

    /// The pieces from a restore, including those that are trimmed or compacted.
    pub fn pieces(&self) -> &[Piece] {
        self.pieces.as_deref().unwrap_or_default()
    }

    /// The stream's own batches. Its appended bytes count the pieces first.
    pub fn own_piece(&self) -> Piece {
        let start = self.pieces().last().map_or(Offset::ZERO, |piece| piece.end);
        let mut own = Piece::new(self.stream, start..Offset::MAX);
        own.until = self.until;
        own.start_bytes = self.bytes_of_pieces_before(start);
        own
    }

    /// The total size of the pieces that end at or before `offset`.
    pub fn bytes_of_pieces_before(&self, offset: Offset) -> u64 {
        self.pieces()
            .iter()
            .take_while(|piece| piece.end <= offset)
            .map(Piece::bytes)
            .fold(0, u64::saturating_add)
    }

    /// The end of the image, or zero.
    pub fn image_end(&self) -> Offset {
        self.image.map_or(Offset::ZERO, |image| image.end)
    }

    /// The latest log time of the image and the pieces, or zero. It may be later than the stream's last append.
    pub fn last_assigned_time(&self) -> HybridTime {
        self.image.iter().chain(self.pieces()).filter_map(|piece| piece.time).max().unwrap_or_default()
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

    /// A mirror may have left gaps at any offset.
    pub const fn was_mirrored(&self) -> bool {
        self.was_mirrored
    }

    pub const fn reverted(&self) -> &Gaps {
        &self.reverted
    }

    /// The first of the images that have led to the current one. No position before its id has a readable image.
    pub const fn first_image(&self) -> Option<StreamId> {
        self.first_image
    }

    /// Replaces the image by the one that the stream has in `earlier`, or by none. It stays if that layout is in fact later.
    #[must_use]
    pub fn with_image_of(&self, earlier: &Self) -> Self {
        let id = |layout: &Self| layout.image.map(|image| image.stream);
        Self { image: if id(earlier) <= id(self) { earlier.image } else { self.image }, ..self.clone() }
    }

    #[must_use]
    pub fn without_image(self) -> Self {
        Self { image: None, ..self }
    }

    pub fn piece_at(&self, offset: Offset) -> Piece {
        let found = self.image.iter().chain(self.pieces()).find(|piece| offset < piece.end);
        found.copied().unwrap_or_else(|| self.own_piece())
    }

    /// The pieces that hold `offsets`, each with its part of them.
    pub fn split(&self, offsets: Range<Offset>) -> Vec<(Piece, Range<Offset>)> {
        let part_from = |start: Offset| {
            let piece = self.piece_at(start);
            (start < offsets.end).then_some((piece, start..piece.end.min(offsets.end)))
        };
        successors(part_from(offsets.start), |(_, part)| part_from(part.end)).collect()
    }

    /// The number of `offsets` outside the gaps of reverts.
    pub fn count(&self, offsets: Range<Offset>) -> u64 {
        self.reverted.count_outside(offsets)
    }
}
