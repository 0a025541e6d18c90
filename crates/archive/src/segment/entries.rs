//! Entry pages: each entry's head, with the outcome and location of each of its batches.

#![deny(clippy::indexing_slicing, clippy::cast_possible_truncation, clippy::arithmetic_side_effects)]

use std::ops::Range;

use bytes::Bytes;
use duramen_state::{BatchOutcome, Rejection};
use duramen_types::{
    BatchHeader, DecodeError, EntryHead, EntryId, HybridTime, Index, Offset, Reader, StreamId, Term, Writer,
};

const FORMAT_NAME: &str = "entry page";
const DROPPED_FLAG: u8 = 0x80;

/// A row of the entry table: an entry without the bytes of its batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryRow {
    pub id: EntryId,
    /// The effective time.
    pub time: HybridTime,
    pub head: EntryHead,
    /// The head's exact bytes from the Raft log, which the history chain covers.
    pub head_bytes: Bytes,
    /// One for each of the head's batches.
    pub batches: Vec<TableBatch>,
}

/// The outcome and location of a batch, as recorded in the entry table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableBatch {
    pub fate: Fate,
    /// `None` once expiry has dropped the bytes.
    pub location: Option<Location>,
}

/// The outcome of a batch when its entry was applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Appended {
        base: Offset,
    },
    /// The batch duplicates an earlier batch, whose offsets start at `base`.
    Duplicate {
        base: Offset,
    },
    Rejected(RejectionCode),
    /// The batch was appended to a different stream from the one in its header.
    Rescued {
        stream: StreamId,
        base: Offset,
    },
}

/// The archive's numeric code for a [`Rejection`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RejectionCode(u8);

/// The location of a batch in its segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// The number of the block.
    pub block: u32,
    /// The number of the batch in the block.
    pub slot: u32,
}

impl RejectionCode {
    const MAX_CODE: u8 = 17;

    pub const fn get(self) -> u8 {
        self.0
    }

    pub const fn of(rejection: &Rejection) -> Self {
        Self(match rejection {
            Rejection::UnknownStream(_) => 1,
            Rejection::StreamExists(_) => 2,
            Rejection::OffsetMismatch { .. } => 3,
            Rejection::Fenced { .. } => 4,
            Rejection::ProducerFenced { .. } => 5,
            Rejection::OutOfOrderSequence { .. } => 6,
            Rejection::UnknownProducer(_) => 7,
            Rejection::ConfigChanged(_) => 8,
            Rejection::BeyondTail { .. } => 9,
            Rejection::UnknownCursor => 10,
            Rejection::TenantExists => 11,
            Rejection::RestorePointExists(_) => 12,
            Rejection::UnknownRestorePoint => 13,
            Rejection::TooMany { .. } => 14,
            Rejection::WrongShard(_) => 15,
            Rejection::Restoring(_) => 16,
            Rejection::StaleCoordinator => 17,
            Rejection::RestoreDecided => 18,
        })
    }
}

impl From<&BatchOutcome> for Fate {
    fn from(outcome: &BatchOutcome) -> Self {
        match outcome {
            BatchOutcome::Appended { base } => Self::Appended { base: *base },
            BatchOutcome::Duplicate { base, .. } => Self::Duplicate { base: *base },
            BatchOutcome::Rejected(rejection) => Self::Rejected(RejectionCode::of(rejection)),
            BatchOutcome::Rescued { stream, base } => Self::Rescued { stream: *stream, base: *base },
        }
    }
}

impl Fate {
    /// Returns the stream and base offset at which the batch was appended, if it was. `header` is the stream in the batch's header.
    pub const fn place(&self, header: StreamId) -> Option<(StreamId, Offset)> {
        match self {
            Self::Appended { base } => Some((header, *base)),
            Self::Rescued { stream, base } => Some((*stream, *base)),
            Self::Duplicate { .. } | Self::Rejected(_) => None,
        }
    }

    /// Like [`Self::place`], with all the batch's offsets.
    pub fn offsets(&self, header: &BatchHeader) -> Option<(StreamId, Range<Offset>)> {
        self.place(header.stream).map(|(stream, base)| (stream, base..base.plus(header.records.into())))
    }

    /// Returns the stream and base offset that the batch's row in a block records.
    pub(super) fn block_row_key(&self, header: StreamId) -> (StreamId, Offset) {
        match self {
            Self::Appended { base } | Self::Duplicate { base } => (header, *base),
            Self::Rejected(_) => (header, Offset::ZERO),
            Self::Rescued { stream, base } => (*stream, *base),
        }
    }
}

/// The maximum encoded size of a batch outcome, in bytes.
pub(super) const MAX_OUTCOME_BYTES: usize = 25;

/// Returns the encoded size of an entry whose batches all have a location.
pub(super) fn encoded_len(head: usize, fates: &[Fate]) -> usize {
    let fate = |fate: &Fate| match fate {
        Fate::Appended { .. } | Fate::Duplicate { .. } => 17,
        Fate::Rejected(_) => 10_usize,
        Fate::Rescued { .. } => MAX_OUTCOME_BYTES,
    };
    fates.iter().map(fate).fold(head.saturating_add(28), usize::saturating_add)
}

pub(super) fn encode(
    id: EntryId,
    time: HybridTime,
    head: &[u8],
    batches: impl Iterator<Item = TableBatch>,
    out: &mut Writer,
) {
    out.u64(id.index.get()).u64(id.term.get()).u64(time.as_micros()).long_bytes(head);
    for batch in batches {
        let dropped = if batch.location.is_none() { DROPPED_FLAG } else { 0 };
        match batch.fate {
            Fate::Appended { base } => out.u8(dropped).u64(base.get()),
            Fate::Duplicate { base } => out.u8(dropped | 1).u64(base.get()),
            Fate::Rejected(code) => out.u8(dropped | 2).u8(code.0),
            Fate::Rescued { stream, base } => out.u8(dropped | 3).u64(stream.get()).u64(base.get()),
        };
        if let Some(location) = batch.location {
            out.u32(location.block).u32(location.slot);
        }
    }
}

/// Reads a raw page of `count` entries, the first of which is `first`.
pub(super) fn decode_page(raw: &Bytes, first: Index, count: u32) -> Result<Vec<EntryRow>, DecodeError> {
    let mut reader = Reader::new(FORMAT_NAME, raw);
    let mut rows: Vec<EntryRow> = Vec::new();
    let mut next = first;
    while reader.remaining() > 0 {
        let row = decode_row(raw, &mut reader)?;
        if row.id.index != next {
            return reader.invalid(format!("found entry {} where {next} was expected", row.id));
        }
        if rows.last().is_some_and(|last| last.id.term > row.id.term || last.time > row.time) {
            return reader.invalid(format!(
                "the term or time of entry {} is lower than that of the previous entry",
                row.id
            ));
        }
        next = next.next();
        rows.push(row);
    }
    if next != first.plus(count.into()) {
        return reader
            .invalid(format!("it ends before entry {next}, but its directory lists {count} entries"));
    }
    Ok(rows)
}

fn decode_row(raw: &Bytes, reader: &mut Reader<'_>) -> Result<EntryRow, DecodeError> {
    let index = Index::new(reader.u64()?);
    let term = Term::new(reader.u64()?);
    let time = HybridTime::from_micros(reader.u64()?);
    let head_bytes = raw.slice_ref(reader.long_bytes()?);
    let head = EntryHead::decode(&head_bytes)?;
    if head.effective_time(time) != time {
        return reader.invalid(format!("entry {index} has time {time}, but its header has {}", head.time));
    }
    let mut batches = Vec::with_capacity(head.body.batches().len());
    for _ in head.body.batches() {
        batches.push(decode_batch(reader)?);
    }
    Ok(EntryRow { id: EntryId { index, term }, time, head, head_bytes, batches })
}

fn decode_batch(reader: &mut Reader<'_>) -> Result<TableBatch, DecodeError> {
    let tag = reader.u8()?;
    let fate = match tag & !DROPPED_FLAG {
        0 => Fate::Appended { base: Offset::new(reader.u64()?) },
        1 => Fate::Duplicate { base: Offset::new(reader.u64()?) },
        2 => match reader.u8()? {
            code @ 1..=RejectionCode::MAX_CODE => Fate::Rejected(RejectionCode(code)),
            other => return reader.invalid(format!("reason {other} is unknown")),
        },
        3 => Fate::Rescued { stream: StreamId::new(reader.u64()?), base: Offset::new(reader.u64()?) },
        other => return reader.invalid(format!("outcome {other} is unknown")),
    };
    let location = if tag & DROPPED_FLAG == 0 {
        Some(Location { block: reader.u32()?, slot: reader.u32()? })
    } else {
        None
    };
    Ok(TableBatch { fate, location })
}
