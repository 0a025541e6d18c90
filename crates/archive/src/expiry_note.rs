//! `{branch}/shard-{shard}/expired/{number}`: expiry notes, which list the segments that are no longer needed.
//!
//! A note is durable a week before its segments are deleted. Readers use it to tell an expired segment from a lost one.

use std::ops::Range;

use bytes::Bytes;
use duramen_types::{BranchName, DecodeError, Index, ShardId};
use serde::{Deserialize, Serialize};

use crate::document::Document;
use crate::paths::ShardFolder;
use crate::{FormatError, MAX_PUT_BYTES, ObjectKey, Result, SegmentRow, Store};

const DOCUMENT: Document = Document { format: "duramen-expired", oldest: 1, version: 1 };

/// An expiry note: the cumulative list of expired segments that one branch wrote to one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Expired {
    pub branch: BranchName,
    pub shard: ShardId,
    /// The note's sequence number, starting at 1; 0 if no note exists.
    pub number: u64,
    /// The expired ranges, in index order.
    pub ranges: Vec<Noted>,
}

/// An index range that consists of whole, consecutive expired segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Noted {
    pub first: Index,
    pub end: Index,
    /// The [`Floor::age_seconds`](crate::Floor::age_seconds) at which the segments may be deleted; 0 once that age has passed.
    pub due: u64,
}

impl Expired {
    /// The due age of a noted segment that is needed again. Its week of delay restarts once it is unneeded again.
    pub const NEVER_DUE: u64 = u64::MAX;

    /// Reads the newest note, or returns an empty one if there is none. Costs one listing and one read.
    pub async fn of(store: &Store, branch: &BranchName, shard: ShardId) -> Result<Self> {
        let Some(key) = store.last(&ShardFolder::Expired.prefix(branch, shard)).await? else {
            return Ok(Self { branch: branch.clone(), shard, number: 0, ranges: Vec::new() });
        };
        Self::read(store, key).await
    }

    /// Reads the note that this one replaced; `None` if there is none.
    pub async fn predecessor(&self, store: &Store) -> Result<Option<Self>> {
        let Some(number) = self.number.checked_sub(1).filter(|number| *number > 0) else { return Ok(None) };
        Self::read(store, ObjectKey::Expired { branch: self.branch.clone(), shard: self.shard, number })
            .await
            .map(Some)
    }

    async fn read(store: &Store, key: ObjectKey) -> Result<Self> {
        let note = Self::decode(&store.get(&key, MAX_PUT_BYTES).await?);
        match note.map_err(|error| store.unreadable(&key, error))? {
            note if note.key() == key => Ok(note),
            _ => Err(store.unreadable(
                &key,
                DecodeError::invalid(DOCUMENT.format, "its content doesn't match its key"),
            )),
        }
    }

    /// Whether an object is a segment that expiry may have deleted.
    pub async fn has(store: &Store, key: &ObjectKey) -> Result<bool> {
        match key {
            ObjectKey::Segment { branch, shard, first, end, .. } if key.is_segment() => {
                Ok(Self::of(store, branch, *shard).await?.due(*first..*end).is_some())
            }
            _ => Ok(false),
        }
    }

    /// The age at which a segment with these entries is due; `None` unless all of them are listed.
    ///
    /// A stalled run can list one input of a merged segment. That must not make the loss of the whole segment look like expiry.
    pub fn due(&self, mut entries: Range<Index>) -> Option<u64> {
        let mut due = None;
        while !entries.is_empty() {
            let noted = self.at(entries.start)?;
            due = due.max(Some(noted.due));
            entries.start = noted.end;
        }
        due
    }

    /// Returns the range that contains `index`.
    pub fn at(&self, index: Index) -> Option<&Noted> {
        let found = self.ranges.get(self.ranges.partition_point(|range| range.end <= index));
        found.filter(|range| range.first <= index)
    }

    /// An empty note with the next number.
    #[must_use]
    pub fn successor(&self) -> Self {
        let number = self.number.saturating_add(1);
        Self { branch: self.branch.clone(), shard: self.shard, number, ranges: Vec::new() }
    }

    /// Appends a segment, which must come after all segments already in the note.
    pub fn push(&mut self, row: &SegmentRow, due: u64) {
        match self.ranges.last_mut() {
            Some(last) if (last.end, last.due) == (row.first, due) => last.end = row.end,
            _ => self.ranges.push(Noted { first: row.first, end: row.end, due }),
        }
    }

    pub fn key(&self) -> ObjectKey {
        ObjectKey::Expired { branch: self.branch.clone(), shard: self.shard, number: self.number }
    }

    /// Writes the note. Fails with [`Error::Exists`](crate::Error::Exists) if another expiry run wrote this number first.
    pub async fn write(&self, store: &Store) -> Result<()> {
        store.create(&self.key(), self.encode()).await
    }

    pub(crate) fn encode(&self) -> Bytes {
        DOCUMENT.encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        Ok(DOCUMENT.decode(bytes)?)
    }
}
