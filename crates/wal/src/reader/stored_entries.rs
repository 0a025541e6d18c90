//! Reads parts of entries, for callers that have their own checksums.

use std::ops::Range;

use bytes::Bytes;
use duramen_types::{EntryId, Index, ShardId};

use super::PinnedSegment;
use crate::format::{RECORD_HEAD_BYTES, Row, starts_entry};
use crate::segment::read_pooled;

/// Consecutive entries in one segment file, which is not recycled while this exists.
///
/// A record's checksum covers its whole payload, so **the parts are not verified**. If a read returns `None`, or the caller finds it
/// corrupt, [`crate::Wal::entries`] reports the cause.
#[derive(Debug)]
pub struct StoredEntries {
    pub(super) segment: PinnedSegment,
    pub(super) shard: ShardId,
    pub(super) first: EntryId,
    pub(super) rows: Vec<Row>,
}

impl StoredEntries {
    /// The size of an entry's payload, or `None` if it is not among these entries.
    pub fn payload_bytes(&self, index: Index) -> Option<usize> {
        usize::try_from(self.row(index)?.length).ok()
    }

    /// Reads up to `bytes` from the start of an entry's payload, and checks that the record there names this entry.
    pub fn read_prefix(&self, index: Index, bytes: usize) -> Option<Bytes> {
        let length = RECORD_HEAD_BYTES + bytes.min(self.payload_bytes(index)?);
        let record = Bytes::from(self.segment.file.read(length, self.row(index)?.position).ok()?);
        let id = EntryId { index, term: self.first.term };
        starts_entry(&record, self.shard, id).then(|| record.slice(RECORD_HEAD_BYTES..))
    }

    /// Reads a range of an entry's payload.
    pub fn read_part(&self, index: Index, range: Range<usize>) -> Option<Bytes> {
        if range.start.max(range.end) > self.payload_bytes(index)? {
            return None;
        }
        let position = self.row(index)?.position + (RECORD_HEAD_BYTES + range.start) as u64;
        read_pooled(&self.segment.file, &self.segment.path, range.len(), position).ok()
    }

    fn row(&self, index: Index) -> Option<&Row> {
        self.rows.get(usize::try_from(index.get().checked_sub(self.first.index.get())?).ok()?)
    }
}
