//! Reads one partition from a table's position, and verifies that it continues the history that the table has applied.

use duramen_client::types::ReadView;
use duramen_client::{Client, ReadFrom, ReadOptions, Reader};
use duramen_types::{Clock as _, SystemClock};

use crate::apply::{TimedBatch, Update};
use crate::source::Partition;
use crate::{Error, Position, StaleReason};

/// Where a read ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadEnd {
    /// At the tail that the partition has when the read starts.
    Tail,
    /// After the first one or two records that the table has not applied.
    FirstRecords,
    Never,
}

/// A single read from a node. It never reconnects, because the next node might belong to a restored cluster.
#[derive(Debug)]
pub struct PartitionReader {
    reader: Reader,
    position: Position,
    /// The read starts one record early, and returns nothing until that record has been compared.
    is_verified: bool,
    /// A second reader of the same offsets, in the compacted view. An interrupted build may have stopped within an image, whose log time
    /// only that view has.
    compacted: Option<Reader>,
}

impl PartitionReader {
    pub fn new(client: &Client, partition: &Partition, end: ReadEnd) -> Self {
        let last_offset = partition.position.last_offset();
        let options = ReadOptions {
            from: last_offset.map_or(ReadFrom::Earliest, ReadFrom::Offset),
            follow: end == ReadEnd::Never,
            limit_records: (end == ReadEnd::FirstRecords).then_some(2),
            limit_bytes: None,
            as_of: partition.as_of,
        };
        // A build starts with the image. Afterwards the table must see every tombstone, and so reads the originals.
        let open = |view| client.reader(&partition.name, options.clone()).with_view(view);
        Self {
            reader: open(ReadView::compacted_if(last_offset.is_none())),
            position: partition.position,
            is_verified: last_offset.is_none(),
            compacted: Some(open(ReadView::Compacted)),
        }
    }

    /// Returns the next update, or `None` at the end of the read. An update without batches reports the partition's bounds.
    pub async fn next(&mut self) -> Result<Option<Update>, Error> {
        while let Some(batches) = self.reader.next_response().await? {
            if self.reader.stream_id().is_some_and(|id| id != self.position.stream_id) {
                return Err(StaleReason::Replaced.into());
            }
            let before = self.position;
            self.position.observe_bounds(self.reader.first_readable(), self.reader.tail())?;
            if !self.is_verified {
                before.check_commits_survive(self.reader.restored_at())?;
                let Some(first) = batches.first() else { continue };
                if first.time() != before.last_time {
                    if before.next > self.reader.gaps_end() {
                        return Err(StaleReason::RolledBack.into());
                    }
                    self.reader = self.compacted.take().ok_or(StaleReason::Compacted)?;
                    self.position = before;
                    continue;
                }
                self.is_verified = true;
            }
            if let Some(last) = batches.last() {
                let next = last.wanted().end;
                let time = last.time();
                self.position =
                    self.position.merged(Position { next, last_time: time, current_at: time, ..before });
            }
            if self.position.next >= self.reader.tail() {
                self.position.current_at = SystemClock::new().now();
            }
            let batches = batches
                .iter()
                .filter(|read| read.wanted().end > before.next)
                .map(|read| TimedBatch { base: read.base(), time: read.time(), batch: read.batch().clone() });
            return Ok(Some(Update { before, after: self.position, batches: batches.collect() }));
        }
        Ok(None)
    }
}
