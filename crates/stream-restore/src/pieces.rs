//! Finds where the records of a restore are stored. There is no I/O here.
//!
//! The lineage says which version of the stream has each offset. This module replaces each version by its pieces, so pieces never nest.

use std::collections::BTreeMap;

use duramen_state::{Event, Layout, ShardState};
use duramen_types::{Offset, Piece, RestoreSpec, StreamId};

use super::lineage::Ancestors;

/// What the loaded states and events say about the versions of one stream.
#[derive(Debug, Default)]
pub(super) struct PieceFinder {
    pub(super) ancestors: Ancestors,
    layouts: BTreeMap<StreamId, Layout>,
    /// Pieces that have a size and an `until`, by their stream and their end.
    ends: BTreeMap<(StreamId, Offset), Piece>,
    /// A stream's appended bytes at the end of an image.
    image_ends: BTreeMap<(StreamId, Offset), u64>,
    /// The first offsets of the streams that were copied.
    copy_starts: BTreeMap<StreamId, Offset>,
}

impl PieceFinder {
    pub(super) fn new(events: &[Event]) -> Self {
        let mut finder = Self::default();
        for event in events {
            let Some(spec) = event.restored().map(|job| &job.spec) else { continue };
            if spec.extension.is_instant {
                finder.layouts.insert(event.stream, Layout::new(event.stream, &spec.extension.pieces));
                finder.add_ends(&spec.extension.pieces);
            } else {
                finder.copy_starts.insert(event.stream, spec.base);
            }
        }
        finder
    }

    pub(super) fn add_state(&mut self, state: &ShardState, id: StreamId) {
        let layout = state.layout(id);
        let originals = layout.clone().without_image();
        self.add_ends(&state.pieces(id));
        if let Some(image) = state.compaction().image(id) {
            let end = image.mark().end;
            let next = originals.piece_at(end);
            let within = image.summary.source_bytes.saturating_sub(originals.bytes_of_pieces_before(end));
            self.image_ends.insert((next.stream, end), next.start_bytes.saturating_add(within));
            self.add_ends(&state.pieces(image.id));
            self.layouts.insert(image.id, layout);
        }
        self.layouts.insert(id, originals);
    }

    fn add_ends(&mut self, pieces: &[Piece]) {
        for piece in pieces {
            // Expiry has kept the segments only up to the earliest `until`.
            let known = self.ends.entry((piece.stream, piece.end)).or_insert(*piece);
            known.until = known.until.min(piece.until);
        }
    }

    /// The pieces of the restored offsets, and whether a stream can refer to them. It can't if one ends where an earlier copy begins,
    /// because neither the size nor the log index of that point is known.
    ///
    /// The last piece is the source's own, even if that is empty. An untrim extends it, and later untrims need its end.
    pub(super) fn find(&self, spec: &RestoreSpec) -> (Vec<Piece>, bool) {
        let mut parts = Vec::new();
        let mut start = spec.first;
        for (end, version) in self.ancestors.iter().copied().chain([(spec.end, spec.source)]) {
            parts.extend(self.layout(version).split(start..end.min(spec.end)));
            start = start.max(end);
        }
        parts.push((self.layout(spec.source).own_piece(), spec.end..spec.end));

        let mut pieces = Vec::new();
        let mut is_complete = true;
        for run in parts.chunk_by(|(one, _), (next, _)| one.stream == next.stream) {
            let (mut piece, first) = run[0].clone();
            let (last, rest) = &run[run.len() - 1];
            piece.end = rest.end;
            piece.until = last.until;
            piece.start = piece.start.max(self.copy_starts.get(&piece.stream).copied().unwrap_or_default());
            match self.ends.get(&(piece.stream, piece.end)) {
                Some(known) => {
                    piece.until = known.until;
                    piece.end_bytes = known.end_bytes;
                }
                None => is_complete &= piece.is_gap(),
            }
            piece = piece.starting_at(first.start);
            if let Some(bytes) = self.image_ends.get(&(piece.stream, piece.start)) {
                piece.start_bytes = *bytes;
            }
            pieces.push(piece);
        }
        let fits = pieces.len() + usize::from(spec.extension.revert.is_some()) <= Piece::MAX_PER_STREAM;
        (pieces, is_complete && fits)
    }

    fn layout(&self, version: StreamId) -> Layout {
        self.layouts.get(&version).cloned().unwrap_or_else(|| Layout::stored(version, None))
    }
}
