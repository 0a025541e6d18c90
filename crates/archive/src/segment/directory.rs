//! The three directories that locate a segment's blocks, entry pages and stream pages.

#![deny(clippy::indexing_slicing, clippy::cast_possible_truncation, clippy::arithmetic_side_effects)]

use duramen_types::{ChainValue, DecodeError, Hash, HybridTime, Index, Offset, Reader, StreamId, Writer};

use super::part::Part;

/// The kind of batches that a block holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BlockKind {
    /// Appended batches, sorted by stream and offset.
    Streams,
    /// Duplicate and rejected batches, sorted by index.
    Unappended,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlockEntry {
    pub part: Part,
    pub kind: BlockKind,
    pub batches: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryPageEntry {
    pub part: Part,
    pub first: Index,
    pub entries: u32,
    pub first_time: HybridTime,
    pub chain_before: ChainValue,
}

impl EntryPageEntry {
    pub(crate) fn end(&self) -> Index {
        self.first.plus(self.entries.into())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StreamPageEntry {
    pub part: Part,
    pub stream: StreamId,
    pub first: Offset,
    pub rows: u32,
}

/// A row of a directory.
pub(crate) trait DirectoryRow: Sized {
    const FORMAT_NAME: &'static str;
    const ENCODED_LEN: usize;
    fn part(&self) -> &Part;
    fn part_mut(&mut self) -> &mut Part;
    fn encode(&self, out: &mut Writer);
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError>;
}

impl DirectoryRow for BlockEntry {
    const FORMAT_NAME: &'static str = "block directory";
    const ENCODED_LEN: usize = Part::ENCODED_LEN.saturating_add(5);

    fn part(&self) -> &Part {
        &self.part
    }

    fn part_mut(&mut self) -> &mut Part {
        &mut self.part
    }

    fn encode(&self, out: &mut Writer) {
        self.part.encode(out);
        out.u8(match self.kind {
            BlockKind::Streams => 0,
            BlockKind::Unappended => 1,
        });
        out.u32(self.batches);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let part = Part::decode(reader)?;
        let kind = match reader.u8()? {
            0 => BlockKind::Streams,
            1 => BlockKind::Unappended,
            other => return reader.invalid(format!("block kind {other} is unknown")),
        };
        Ok(Self { part, kind, batches: reader.u32()? })
    }
}

impl DirectoryRow for EntryPageEntry {
    const FORMAT_NAME: &'static str = "entry directory";
    const ENCODED_LEN: usize = Part::ENCODED_LEN.saturating_add(52);

    fn part(&self) -> &Part {
        &self.part
    }

    fn part_mut(&mut self) -> &mut Part {
        &mut self.part
    }

    fn encode(&self, out: &mut Writer) {
        self.part.encode(out);
        out.u64(self.first.get()).u32(self.entries).u64(self.first_time.as_micros());
        out.put(self.chain_before.as_bytes());
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            part: Part::decode(reader)?,
            first: Index::new(reader.u64()?),
            entries: reader.u32()?,
            first_time: HybridTime::from_micros(reader.u64()?),
            chain_before: Hash::from_bytes(reader.array()?),
        })
    }
}

impl DirectoryRow for StreamPageEntry {
    const FORMAT_NAME: &'static str = "stream directory";
    const ENCODED_LEN: usize = Part::ENCODED_LEN.saturating_add(20);

    fn part(&self) -> &Part {
        &self.part
    }

    fn part_mut(&mut self) -> &mut Part {
        &mut self.part
    }

    fn encode(&self, out: &mut Writer) {
        self.part.encode(out);
        out.u64(self.stream.get()).u64(self.first.get()).u32(self.rows);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            part: Part::decode(reader)?,
            stream: StreamId::new(reader.u64()?),
            first: Offset::new(reader.u64()?),
            rows: reader.u32()?,
        })
    }
}

pub(crate) fn encode_directory<R: DirectoryRow>(rows: &[R]) -> Vec<u8> {
    let mut out = Writer::with_capacity(rows.len().saturating_mul(R::ENCODED_LEN).saturating_add(4));
    out.count(rows.len());
    for row in rows {
        row.encode(&mut out);
    }
    out.into_bytes()
}

/// Decodes a directory whose parts must be contiguous from position `at`, and advances `at` to their end.
pub(crate) fn decode_directory<R: DirectoryRow>(bytes: &[u8], at: &mut u64) -> Result<Vec<R>, DecodeError> {
    let mut reader = Reader::new(R::FORMAT_NAME, bytes);
    let count = reader.count(R::ENCODED_LEN)?;
    let mut rows = Vec::with_capacity(count);
    for _ in 0..count {
        let row = R::decode(&mut reader)?;
        if row.part().position != *at {
            return reader.invalid(format!("a part begins at byte {} instead of {at}", row.part().position));
        }
        *at = row.part().end();
        rows.push(row);
    }
    reader.finish()?;
    Ok(rows)
}
