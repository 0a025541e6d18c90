//! One chunk of the hot index in memory: the locations of the batches in a range of entries, by stream and offset.

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_types::{HybridTime, Index, Offset, ShardId, StreamId};

/// The location and extent of one batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row {
    /// The offset of the batch's first record.
    pub base: Offset,
    pub records: u32,
    /// The log entry that carries the batch.
    pub index: Index,
    /// The batch's position among the entry's batches.
    pub item: u32,
    /// The entry's hybrid time.
    pub time: HybridTime,
    /// The largest record timestamp, milliseconds since 1970.
    pub max_timestamp: i64,
    /// Total bytes of the stream's earlier batches.
    pub before: u64,
}

impl Row {
    /// The offset after the batch's last record.
    pub fn end(&self) -> Offset {
        self.base.plus(u64::from(self.records))
    }
}

/// The end of a stream at the end of a chunk, even if the chunk has no rows of that stream.
///
/// This allows a binary search over chunks: a chunk without rows of a stream still shows on which side an offset lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamEnd {
    /// The offset that the next record gets.
    pub next: Offset,
    /// Total bytes of the stream's batches.
    pub bytes: u64,
    /// When the last batch was appended, or the stream created.
    pub last: HybridTime,
}

impl StreamEnd {
    /// The end of a stream that was deleted before the end of the chunk.
    pub const DELETED: Self = Self { next: Offset::MAX, bytes: u64::MAX, last: HybridTime::MAX };
}

/// The summary of one stream in a sealed chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamItem {
    pub stream: StreamId,
    pub end: StreamEnd,
    /// The largest record timestamp of its rows here, milliseconds since 1970.
    pub max_timestamp: i64,
    /// The position of the stream's first row among all rows of the chunk. `rows` is their number.
    pub first: u32,
    pub rows: u32,
}

/// The rows of one range of entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    pub shard: ShardId,
    pub entries: Range<Index>,
    streams: BTreeMap<StreamId, Vec<Row>>,
    rows: usize,
    /// All streams that are live at the chunk's end or have rows in it, ordered by id. Empty while the chunk is open.
    items: Vec<StreamItem>,
}

impl Chunk {
    pub const fn new(shard: ShardId, first: Index) -> Self {
        Self { shard, entries: first..first, streams: BTreeMap::new(), rows: 0, items: Vec::new() }
    }

    /// Adds a batch, which must follow the stream's other batches in this chunk.
    pub fn push(&mut self, stream: StreamId, row: Row) {
        self.streams.entry(stream).or_default().push(row);
        self.rows += 1;
    }

    pub const fn len(&self) -> usize {
        self.rows
    }

    /// Seals the chunk. `ends` has the end of every live stream, ordered by stream.
    pub fn seal(&mut self, ends: impl Iterator<Item = (StreamId, StreamEnd)>) {
        let mut items = BTreeMap::new();
        let mut first = 0;
        for (stream, rows) in &self.streams {
            let count = u32::try_from(rows.len()).expect("a chunk is sealed far below 2^32 rows");
            let max_timestamp = rows.iter().map(|row| row.max_timestamp).max().unwrap_or(i64::MIN);
            let item =
                StreamItem { stream: *stream, end: StreamEnd::DELETED, max_timestamp, first, rows: count };
            items.insert(*stream, item);
            first += count;
        }
        for (stream, end) in ends {
            let none = StreamItem { stream, end, max_timestamp: i64::MIN, first: 0, rows: 0 };
            items.entry(stream).or_insert(none).end = end;
        }
        self.items = items.into_values().collect();
    }

    pub fn items(&self) -> &[StreamItem] {
        &self.items
    }

    /// Every row, by stream and offset.
    pub fn all(&self) -> impl Iterator<Item = &Row> {
        self.streams.values().flatten()
    }

    pub fn item(&self, stream: StreamId) -> Option<StreamItem> {
        let at = self.items.partition_point(|item| item.stream < stream);
        self.items.get(at).filter(|item| item.stream == stream).copied()
    }

    pub fn stream(&self, stream: StreamId) -> &[Row] {
        self.streams.get(&stream).map_or(&[], Vec::as_slice)
    }

    /// The rows of a stream from the one that holds `offset`, or from the first after it; empty if there is none.
    pub fn rows_from(&self, stream: StreamId, offset: Offset) -> &[Row] {
        let rows = self.stream(stream);
        rows.get(rows.partition_point(|row| row.end() <= offset)..).unwrap_or(&[])
    }
}
