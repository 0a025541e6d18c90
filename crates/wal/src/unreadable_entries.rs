//! Entries that reads have found corrupt since the WAL was opened.

use std::collections::BTreeMap;

use duramen_types::{EntryId, Index, ShardId};

use crate::Error;

/// How many entries are remembered for each shard. The lowest are dropped first, because the archive gets them first.
const MAX_PER_SHARD: usize = 16;

/// An entry that is in the WAL and can't be read.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct UnreadableEntry {
    pub id: EntryId,
    /// What the read failed with; it names the file.
    pub error: Error,
}

#[derive(Debug, Default)]
pub(crate) struct UnreadableEntries(BTreeMap<ShardId, BTreeMap<Index, UnreadableEntry>>);

impl UnreadableEntries {
    pub(crate) fn insert(&mut self, shard: ShardId, id: EntryId, error: Error) {
        let entries = self.0.entry(shard).or_default();
        entries.insert(id.index, UnreadableEntry { id, error });
        if entries.len() > MAX_PER_SHARD {
            entries.pop_first();
        }
    }

    /// The highest entry of `shard` that `is_in_log`. The others were purged or truncated, and are forgotten.
    pub(crate) fn highest(
        &mut self,
        shard: ShardId,
        is_in_log: impl Fn(EntryId) -> bool,
    ) -> Option<UnreadableEntry> {
        let entries = self.0.get_mut(&shard)?;
        entries.retain(|_, entry| is_in_log(entry.id));
        entries.values().next_back().cloned()
    }
}
