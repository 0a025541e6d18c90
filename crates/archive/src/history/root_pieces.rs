//! Lists the stored pieces that can be read from a retention root on. Expiry keeps their segments, and thinning keeps their batches.

use duramen_state::{Compaction, Reference, ShardState};
use duramen_types::{Index, Offset, Piece, RetentionPolicy};

use super::{History, Result};
use crate::ShardView;

/// What can read a piece.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PieceReader {
    /// A stream that exists at the position.
    Stream,
    /// A stream whose records are all trimmed, so that the piece has only future offsets.
    TrimmedStream,
    /// An instant restore that has finished after the position.
    LaterRestore,
    /// An instant restore that is running. The piece may have expired, and the job is then cancelled.
    RunningRestore,
}

/// A range of stored batches that can be read.
#[doc(hidden)]
#[derive(Debug)]
pub struct ReadablePiece {
    pub piece: Piece,
    pub reader: PieceReader,
    /// The reading stream, as `tenant/stream`.
    pub(super) name: String,
    pub(super) has_retention: bool,
}

impl ReadablePiece {
    /// The pieces of all streams of a state. Reads begin with the streams' images in `images`.
    pub fn of_streams(state: &ShardState, images: &Compaction) -> Vec<Self> {
        let mut pieces = Vec::new();
        for (id, stream) in state.streams() {
            // A stream that never had a record is not trimmed, because a read from offset 0 starts at the stream's creation.
            let is_trimmed = stream.trimmed >= stream.next && stream.trimmed > Offset::ZERO;
            pieces.extend(state.readable_pieces(id, stream, images).into_iter().map(|piece| Self {
                piece,
                reader: if is_trimmed { PieceReader::TrimmedStream } else { PieceReader::Stream },
                name: format!("{}/{}", stream.tenant, stream.name),
                has_retention: stream.config.retention != RetentionPolicy::default(),
            }));
        }
        pieces
    }

    pub(super) fn of_restores(references: &[Reference], reader: PieceReader) -> impl Iterator<Item = Self> {
        references.iter().flat_map(move |reference| {
            reference.pieces().map(move |piece| Self {
                piece: *piece,
                reader,
                name: format!("{}/{}", reference.tenant, reference.name),
                has_retention: reference.has_retention,
            })
        })
    }
}

impl History {
    /// The pieces that the state `root` or any later position of its history can read.
    #[doc(hidden)]
    pub async fn pieces_of_root(&self, view: &ShardView, root: &ShardState) -> Result<Vec<ReadablePiece>> {
        let mut pieces = ReadablePiece::of_streams(root, root.compaction());
        // Everything follows a root at the start, so it needs no list of restores.
        if root.end() > Index::ZERO {
            let later = self.references_from(view, root.end()).await?;
            pieces.extend(ReadablePiece::of_restores(&later.finished, PieceReader::LaterRestore));
            pieces.extend(ReadablePiece::of_restores(&later.running, PieceReader::RunningRestore));
        }
        Ok(pieces)
    }
}
