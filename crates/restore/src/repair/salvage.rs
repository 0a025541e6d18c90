//! Collects the contents of the valid frames of a corrupt WAL, shard by shard.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use duramen_types::{ControlOp, Entry, EntryBody, EntryHead, EntryId, Index, ShardId, Term};
use duramen_wal::{Disk, LogEnds, Record};

use crate::Result;

/// The WAL contents that were found beyond the archive.
#[derive(Debug, Default)]
pub(super) struct RecoveredWal {
    shards: BTreeMap<ShardId, RecoveredShard>,
    undecodable: u64,
    /// The shards that may have had later entries in a lost frame, each with that frame's segment.
    unknown_ends: BTreeMap<ShardId, PathBuf>,
}

#[derive(Debug, Default)]
struct RecoveredShard {
    /// The last entry that is also in the archive, with its full payload.
    shared: Option<(EntryId, Bytes)>,
    /// The term and head of each unarchived entry, after applying truncations and overwrites.
    entries: BTreeMap<Index, (Term, Bytes)>,
    vote: Option<Bytes>,
    committed: Option<EntryId>,
    /// The index after the last entry that is known to have existed.
    end: Index,
    displaced: BTreeSet<EntryId>,
}

/// Reads every valid frame in write order. For entries beyond a shard's archived end, keeps the heads but not the batches.
pub(super) fn salvage(
    disk: &dyn Disk,
    wal: &Path,
    archived: &BTreeMap<ShardId, Index>,
) -> Result<RecoveredWal> {
    let mut found = RecoveredWal::default();
    duramen_wal::salvage(disk, wal, &mut |_, _, record| {
        found.take(record, archived);
        Ok(())
    })?;
    let ends = LogEnds::read(disk, wal)?;
    for &shard in archived.keys() {
        found.extend_end(shard, ends.end_of(shard));
        found.unknown_ends.extend(ends.unknown_after(shard).map(|file| (shard, file.to_owned())));
    }
    Ok(found)
}

impl RecoveredWal {
    fn take(&mut self, record: Record, archived: &BTreeMap<ShardId, Index>) {
        let shard = record.shard();
        let log = self.shards.entry(shard).or_default();
        match record {
            Record::Entry { id, payload, .. } => {
                log.end = log.end.max(id.index.next());
                if archived.get(&shard).is_none_or(|archived| id.index < *archived) {
                    let is_older = |last: &EntryId| (id.term, id.index) < (last.term, last.index);
                    if !log.shared.as_ref().is_some_and(|(last, _)| is_older(last)) {
                        log.shared = Some((id, payload));
                    }
                    return;
                }
                // The WAL copies old entries forward unchanged. Such a copy doesn't overwrite anything.
                if log.entries.get(&id.index).is_some_and(|(term, _)| *term == id.term) {
                    return;
                }
                // If the originals are gone, the copies arrive after their successors, which must stay.
                let precedes =
                    |(index, (term, _)): (&Index, &(Term, Bytes))| *index > id.index && *term >= id.term;
                if !log.entries.range(id.index..).next().is_some_and(precedes) {
                    log.entries.split_off(&id.index);
                }
                match Entry::decode(payload) {
                    Ok(entry) => {
                        let head = Bytes::copy_from_slice(&entry.head_bytes());
                        log.entries.insert(id.index, (id.term, head));
                    }
                    Err(_) => self.undecodable = self.undecodable.saturating_add(1),
                }
            }
            Record::Truncate { from, .. } => {
                log.shared.take_if(|(last, _)| last.index >= from);
                log.entries.split_off(&from);
                log.end = log.end.min(from);
            }
            Record::Vote { bytes, .. } => log.vote = Some(bytes),
            Record::Committed { id, .. } => log.committed = log.committed.max(Some(id)),
            Record::Displaced { id, .. } | Record::DisplacedCopy { id, .. } => {
                log.displaced.insert(id);
            }
            Record::Released { id, .. } => {
                log.displaced.remove(&id);
            }
            Record::Purged { .. } => {}
        }
    }

    /// Records that a shard had entries up to `end`.
    pub(super) fn extend_end(&mut self, shard: ShardId, end: Index) {
        let log = self.shards.entry(shard).or_default();
        log.end = log.end.max(end);
    }

    /// The last local entry that the archive also has.
    pub(super) fn shared(&self, shard: ShardId) -> Option<(EntryId, Entry)> {
        let (id, payload) = self.shards.get(&shard)?.shared.as_ref()?;
        Some((*id, Entry::decode(payload.clone()).ok()?))
    }

    pub(super) fn entry(&self, shard: ShardId, index: Index) -> Option<(EntryId, &Bytes)> {
        let (term, head) = self.shards.get(&shard)?.entries.get(&index)?;
        Some((EntryId { index, term: *term }, head))
    }

    /// The heads of the entries that were found in `range`.
    pub(super) fn heads(&self, shard: ShardId, range: Range<Index>) -> impl Iterator<Item = &Bytes> {
        let entries = self.shards.get(&shard).map(|log| log.entries.range(range));
        entries.into_iter().flatten().map(|(_, (_, head))| head)
    }

    pub(super) fn has_transactions(&self, shard: ShardId) -> bool {
        let mut heads =
            self.heads(shard, Index::ZERO..Index::MAX).filter_map(|head| EntryHead::decode(head).ok());
        heads.any(|head| match head.body {
            EntryBody::Append(batches) => batches.iter().any(|batch| batch.transaction.is_some()),
            body => matches!(body, EntryBody::Control(ControlOp::Transactions { .. })),
        })
    }

    /// The end of the entries that are known to have existed.
    pub(super) fn end_of(&self, shard: ShardId) -> Index {
        let log = self.shards.get(&shard);
        let committed = log.and_then(|log| log.committed).map_or(Index::ZERO, |id| id.index.next());
        log.map_or(Index::ZERO, |log| log.end).max(committed)
    }

    pub(super) fn vote(&self, shard: ShardId) -> Option<Bytes> {
        self.shards.get(&shard)?.vote.clone()
    }

    pub(super) fn committed(&self, shard: ShardId) -> Option<EntryId> {
        self.shards.get(&shard)?.committed
    }

    /// The segment whose lost frames may have had entries that can't be identified.
    pub(super) fn unread(&self) -> Option<PathBuf> {
        self.unknown_ends.values().next().cloned()
    }

    /// Notes for the repair report.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for (shard, log) in &self.shards {
            if !log.displaced.is_empty() {
                let count = log.displaced.len();
                notes.push(format!(
                    "shard {shard}: {count} displaced entries have not been rescued yet, and remain only in the old WAL, which is moved \
                     aside"
                ));
            }
        }
        if self.undecodable > 0 {
            notes.push(format!("{} entries in valid frames can't be decoded", self.undecodable));
        }
        if !self.unknown_ends.is_empty() {
            let shards = Vec::from_iter(self.unknown_ends.keys().map(ToString::to_string));
            notes.push(format!(
                "these shards have written nothing after the last corrupt frame, so they may have lost their last entries: {}",
                shards.join(", ")
            ));
        }
        notes
    }
}

#[cfg(test)]
mod tests {
    use duramen_types::{EntryBody, EntryHead, HybridTime};

    use super::*;

    #[test]
    fn entries_copied_forward_keep_their_successors() {
        let shard = ShardId::new(1);
        let mut recovered = RecoveredWal::default();
        let blank = Entry::new(EntryHead { time: HybridTime::ZERO, body: EntryBody::Blank });
        // The segment with the originals of 5 and 6 was deleted after the WAL had copied them.
        for index in [7, 5, 6] {
            let id = EntryId { index: Index::new(index), term: Term::new(1) };
            let record = Record::Entry { shard, id, payload: blank.payload().clone() };
            recovered.take(record, &BTreeMap::from([(shard, Index::new(5))]));
        }
        assert_eq!(recovered.heads(shard, Index::new(5)..Index::new(8)).count(), 3);
    }
}
