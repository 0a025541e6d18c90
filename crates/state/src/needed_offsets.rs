//! The batches that a state can read. Thinning may drop all others, and expiry may delete the segments that have none of them.

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_types::{Offset, Piece, StreamId};

use crate::{Compaction, Reference, ShardState, Stream};

impl ShardState {
    /// The stored pieces that reads of a stream can reach, each from its first readable offset. The last one includes the future offsets.
    ///
    /// The reads begin with the stream's image in `images`. The current image is omitted, because it is a stream of its own.
    #[doc(hidden)]
    pub fn readable_pieces(&self, id: StreamId, stream: &Stream, images: &Compaction) -> Vec<Piece> {
        let current_image = self.compaction().image(id).map(|image| image.id);
        let parts = self.layout(id).with_image_of(&images.layout(id)).split(stream.trimmed..Offset::MAX);
        let stored =
            parts.into_iter().filter(|(piece, _)| !piece.is_gap() && Some(piece.stream) != current_image);
        stored.map(|(piece, part)| piece.starting_at(part.start)).collect()
    }
}

/// Ranges of offsets, by the stream id under which their batches are stored.
#[derive(Debug, Clone, Default)]
pub struct NeededOffsets(BTreeMap<StreamId, Vec<Range<Offset>>>);

impl NeededOffsets {
    /// The offsets that the state needs. They include the future offsets of its streams, but not the pieces of running restores.
    pub fn of(state: &ShardState) -> Self {
        let mut needed = Self::default();
        for (id, stream) in state.streams() {
            for piece in state.readable_pieces(id, stream, state.compaction()) {
                needed.add(piece.stream, piece.start..piece.end);
            }
        }
        needed
    }

    pub fn add(&mut self, stream: StreamId, offsets: Range<Offset>) {
        self.0.entry(stream).or_default().push(offsets);
    }

    #[must_use]
    pub fn with(mut self, references: &[Reference]) -> Self {
        for piece in references.iter().flat_map(Reference::pieces) {
            self.add(piece.stream, piece.start..piece.end);
        }
        self
    }

    /// The ranges may overlap, and are in no order.
    pub fn of_stream(&self, stream: StreamId) -> &[Range<Offset>] {
        self.0.get(&stream).map_or(&[], Vec::as_slice)
    }

    pub fn overlaps(&self, stream: StreamId, offsets: &Range<Offset>) -> bool {
        self.of_stream(stream).iter().any(|needed| needed.start < offsets.end && offsets.start < needed.end)
    }
}
