//! A range of a stream's offsets, and where its batches are stored (ADR 52).

use std::ops::Range;

use crate::{DecodeError, HybridTime, Index, Offset, Reader, StreamId, Writer};

/// Consecutive offsets whose batches are stored under one stream id, or a gap, which has no records.
///
/// A piece ends at a batch boundary. The first piece of a stream may start inside a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Piece {
    /// The stream that has the piece's batches, or zero for a gap. No stream has that id.
    pub stream: StreamId,
    pub start: Offset,
    pub end: Offset,
    /// A log index after the piece's last batch. The stream's later segments may have expired, so every search must stop there.
    pub until: Option<Index>,
    /// The stream's appended bytes at both ends. If the piece starts at a trim point, the first number is an estimate.
    pub start_bytes: u64,
    pub end_bytes: u64,
    /// The log time that replaces that of its batches, so that a reader's times never decrease.
    pub time: Option<HybridTime>,
}

impl Piece {
    /// The most pieces that a restored stream may have.
    pub const MAX_PER_STREAM: usize = 256;

    /// A piece of unknown size.
    pub const fn new(stream: StreamId, offsets: Range<Offset>) -> Self {
        Self {
            stream,
            start: offsets.start,
            end: offsets.end,
            until: None,
            start_bytes: 0,
            end_bytes: 0,
            time: None,
        }
    }

    pub const fn gap(offsets: Range<Offset>, time: HybridTime) -> Self {
        Self { time: Some(time), ..Self::new(StreamId::ZERO, offsets) }
    }

    pub const fn is_gap(&self) -> bool {
        self.stream.get() == 0
    }

    pub const fn bytes(&self) -> u64 {
        self.end_bytes.saturating_sub(self.start_bytes)
    }

    /// The part from `start` on. Its size is estimated from the average size of the records.
    #[must_use]
    pub fn starting_at(self, start: Offset) -> Self {
        let omitted = u128::from(self.bytes()) * u128::from(start.min(self.end).since(self.start));
        let omitted = omitted.checked_div(self.end.since(self.start).into()).unwrap_or(0);
        Self { start, start_bytes: self.start_bytes.saturating_add(omitted as u64), ..self }
    }

    pub fn encode_list<'a>(pieces: &[Self], out: &'a mut Writer) -> &'a mut Writer {
        out.list(pieces, |out, piece| {
            out.u64(piece.stream.get()).u64(piece.start.get()).u64(piece.end.get());
            out.option(piece.until.as_ref(), |out, until| _ = out.u64(until.get()));
            out.u64(piece.start_bytes).u64(piece.end_bytes);
            out.option(piece.time.as_ref(), |out, time| _ = out.time(*time))
        })
    }

    /// Fails unless each piece starts where the previous one ends.
    pub fn decode_list(reader: &mut Reader<'_>) -> Result<Vec<Self>, DecodeError> {
        let pieces: Vec<_> = reader.list(|reader| {
            Ok(Self {
                stream: StreamId::new(reader.u64()?),
                start: Offset::new(reader.u64()?),
                end: Offset::new(reader.u64()?),
                until: reader.option(Reader::u64)?.map(Index::new),
                start_bytes: reader.u64()?,
                end_bytes: reader.u64()?,
                time: reader.option(Reader::time)?,
            })
        })?;
        if Self::are_contiguous(&pieces) {
            Ok(pieces)
        } else {
            reader.invalid("the pieces of a stream are not contiguous")
        }
    }

    pub fn are_contiguous(pieces: &[Self]) -> bool {
        pieces.iter().all(|piece| piece.start <= piece.end)
            && pieces.is_sorted_by(|one, next| one.end == next.start)
    }
}
