//! The report of a repair.

use std::ops::Range;
use std::path::PathBuf;

use duramen_types::{EntryBody, EntryHead, Index, ShardId};
use serde::{Deserialize, Serialize};

use super::salvage::RecoveredWal;

/// What a repair fixed, and what was lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RepairReport {
    /// The corruption that was found, file by file.
    pub damage: Vec<String>,
    /// Whether no corruption was found, in which case nothing was done.
    pub sound: bool,
    /// Whether this was a dry run, which only reports what would change.
    pub dry_run: bool,
    /// Corrupt files in `hydrated/` that were removed, or would be. The node reads their data from the archive instead.
    pub removed: Vec<PathBuf>,
    /// Corrupt files in `hydrated/` that were kept, because the archive's copy is unavailable or also corrupt.
    pub left: Vec<PathBuf>,
    pub shards: Vec<RepairedShard>,
    /// Entries that once existed, and are neither in the archive nor recoverable from the WAL.
    pub gone: Vec<Gone>,
    /// A WAL file whose unreadable part may have held the last entries of a shard. Those are lost, and can't be identified.
    pub unread: Option<PathBuf>,
    pub notes: Vec<String>,
    /// The directory that the corrupt WAL was moved to.
    pub moved_aside: Option<PathBuf>,
}

impl RepairReport {
    /// Whether all user data was recovered. A lost entry with unknown content counts as user data.
    pub fn lost_nothing(&self) -> bool {
        self.unread.is_none() && self.left.is_empty() && self.gone.iter().all(Gone::is_nothing)
    }
}

/// What one shard's log consists of after the repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairedShard {
    pub shard: ShardId,
    /// Every entry before this index is in the archive.
    pub archived: Index,
    /// The number of local entries kept after `archived`.
    pub kept: u64,
    /// The end of the log.
    pub end: Index,
}

/// A range of lost entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gone {
    pub shard: ShardId,
    pub first: Index,
    pub end: Index,
    /// The number of records in entries that were still readable but no longer continue the log.
    #[serde(default)]
    pub records: u64,
    /// The number of other changes in those entries, such as trims and cursor commits.
    #[serde(default)]
    pub changes: u64,
    /// The number of entries whose content is unknown.
    #[serde(default)]
    pub unknown: u64,
    pub reason: String,
}

impl Gone {
    pub(super) fn new(
        shard: ShardId,
        entries: Range<Index>,
        reason: String,
        recovered: &RecoveredWal,
    ) -> Self {
        let heads = recovered.heads(shard, entries.clone()).filter_map(|head| EntryHead::decode(head).ok());
        let Range { start: first, end } = entries;
        // A WAL record may claim a range that is too large to iterate, so count down from its length.
        let mut gone = Self { shard, first, end, records: 0, changes: 0, unknown: end.since(first), reason };
        for head in heads {
            gone.unknown -= 1;
            match head.body {
                EntryBody::Append(batches) | EntryBody::Rescue { batches, .. } => {
                    gone.records += batches.iter().map(|batch| u64::from(batch.new_records())).sum::<u64>();
                }
                EntryBody::Control(_) => gone.changes += 1,
                EntryBody::Blank
                | EntryBody::Membership(_)
                | EntryBody::Tick
                | EntryBody::Archived { .. } => {}
            }
        }
        gone
    }

    /// Whether no user data was lost. Even an idle shard writes internal entries.
    pub fn is_nothing(&self) -> bool {
        self.records == 0 && self.changes == 0 && self.unknown == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_lost_range_is_counted_without_iterating() {
        let shard = ShardId::new(1);
        let mut recovered = RecoveredWal::default();
        recovered.extend_end(shard, Index::new(u64::MAX));
        let gone = Gone::new(shard, Index::new(7)..recovered.end_of(shard), "a test".to_owned(), &recovered);
        assert_eq!(gone.unknown, u64::MAX - 7);
    }
}
