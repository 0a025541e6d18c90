//! The batches that a state can read. Thinning may drop all others.

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_types::{Offset, StreamId};

use crate::{Reference, ShardState};

/// Ranges of offsets, by the stream id under which their batches are stored.
#[derive(Debug, Clone, Default)]
pub struct NeededOffsets(BTreeMap<StreamId, Vec<Range<Offset>>>);

impl NeededOffsets {
    /// The offsets that the state needs. They include the future offsets of its streams, but not the pieces of running restores.
    pub fn of(state: &ShardState) -> Self {
        let mut needed = Self::default();
        for (id, stream) in state.streams() {
            let parts = state.layout(id).split(state.compaction().first_needed(id, stream)..Offset::MAX);
            for (piece, part) in parts.into_iter().filter(|(piece, _)| !piece.is_gap()) {
                needed.add(piece.stream, part);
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
