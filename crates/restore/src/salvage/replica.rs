//! One survivor's log of one shard, rebuilt from the valid records of its WAL. No I/O.
//!
//! Corruption can hide any record, so the log may have gaps, and may still hold entries whose truncation was lost.

use std::collections::BTreeMap;

use bytes::Bytes;
use duramen_types::{ControlOp, Entry, EntryBody, EntryId, HybridTime, Index, Term};
use duramen_wal::Record;

/// How many archived entries are kept to compare the log with the archive.
const COMPARED_ENTRIES: usize = 100_000;

/// The first 64 bits of a BLAKE3 hash.
pub(super) type Checksum = [u8; 8];

pub(super) fn checksum(bytes: &[u8]) -> Checksum {
    *blake3::hash(bytes).as_bytes().first_chunk().expect("a hash has 32 bytes")
}

/// Where an entry's record is in the survivor's WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Location {
    pub segment: usize,
    pub offset: u64,
    /// The payload's length and checksum.
    pub length: usize,
    pub checksum: Checksum,
}

/// An entry without its payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Slot {
    pub id: EntryId,
    /// The checksum of the entry's head, which covers its time and the hashes of its batches.
    pub head: Checksum,
    /// `None` for entries that have no time of their own.
    pub time: Option<HybridTime>,
    pub is_user: bool,
    is_restart: bool,
    /// Whether the search for incomplete transactions must read the entry.
    pub affects_transactions: bool,
    pub records: u32,
    /// Whether this survivor knew that the entry was committed. An entry may have been acknowledged without that.
    pub is_committed: bool,
    pub location: Location,
}

impl Slot {
    fn new(id: EntryId, payload: Bytes, segment: usize, offset: u64) -> Option<Self> {
        let location = Location { segment, offset, length: payload.len(), checksum: checksum(&payload) };
        let entry = Entry::decode(payload).ok()?;
        let body = entry.body();
        Some(Self {
            id,
            head: checksum(&entry.head_bytes()),
            time: body.is_timed().then_some(entry.head().time),
            is_user: body.is_user(),
            affects_transactions: matches!(
                body,
                EntryBody::Control(ControlOp::Transactions { .. } | ControlOp::Restore(_))
            ),
            is_restart: matches!(body, EntryBody::Control(ControlOp::Restart)),
            records: body.batches().iter().map(|batch| batch.new_records()).fold(0, u32::saturating_add),
            is_committed: false,
            location,
        })
    }

    /// The time before which this log has every acknowledged entry. A restart proves nothing, because it may have been on a disk snapshot.
    pub(super) fn complete_through(&self) -> Option<HybridTime> {
        if self.is_restart { None } else { self.time }
    }

    /// Whether both are the same entry. Ids alone don't decide that: a node that lost its vote may have used a term twice.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        (self.id, self.head) == (other.id, other.head)
    }

    /// Whether the entry can directly follow an entry of `term`. Terms never decrease, and each begins with an untimed entry.
    pub(super) fn can_follow(&self, term: Term) -> bool {
        self.id.term == term || (self.id.term > term && self.time.is_none())
    }
}

/// One survivor's log of one shard.
#[derive(Debug, Default)]
pub(super) struct Replica {
    pub entries: BTreeMap<Index, Slot>,
    /// For each term, the highest index that is known to be committed with an entry of that term.
    pub commits: BTreeMap<Term, Index>,
    /// Entries that another leader replaced, and that were not rescued yet.
    pub displaced: BTreeMap<EntryId, Slot>,
    /// The index after the last purged entry.
    first: Index,
    /// The end of the archived log.
    archived: Index,
}

impl Replica {
    pub(super) fn new(archived: Index) -> Self {
        Self { archived, ..Self::default() }
    }

    /// Applies the next record in write order, which is at `offset` in the survivor's `segment`th WAL file.
    pub(super) fn apply(&mut self, record: Record, segment: usize, offset: u64) {
        match record {
            Record::Entry { id, payload, .. } => {
                // An entry that can't be decoded leaves a gap.
                if let Some(slot) = Slot::new(id, payload, segment, offset)
                    && id.index >= self.first
                {
                    self.insert(slot);
                }
            }
            Record::Truncate { from, .. } => drop(self.entries.split_off(&from)),
            Record::Committed { id, .. } => self.commit(id),
            Record::Purged { id, .. } => {
                self.commit(id);
                self.first = self.first.max(id.index.next());
                self.entries = self.entries.split_off(&self.first);
            }
            Record::Displaced { id, .. } => {
                let slot = self.entries.get(&id.index).filter(|slot| slot.id == id);
                self.displaced.extend(slot.map(|slot| (id, *slot)));
            }
            Record::DisplacedCopy { id, payload, .. } => {
                self.displaced.extend(Slot::new(id, payload, segment, offset).map(|slot| (id, slot)));
            }
            Record::Released { id, .. } => drop(self.displaced.remove(&id)),
            Record::Vote { .. } => {}
        }
    }

    fn insert(&mut self, slot: Slot) {
        let EntryId { index, term } = slot.id;
        // The WAL copies old entries forward to free a segment, so an entry may arrive after its successors. It replaces them only if
        // they can't be its successors, which means that their truncation was lost.
        let replaces = self.entries.range(index..).next().is_some_and(|(_, next)| {
            if next.id.index == index { next.id.term != term } else { next.id.term < term }
        });
        if replaces {
            self.entries.split_off(&index);
        }
        self.entries.insert(index, slot);
        if index < self.archived && self.entries.len() > COMPARED_ENTRIES {
            self.entries.pop_first();
        }
    }

    fn commit(&mut self, id: EntryId) {
        let index = self.commits.entry(id.term).or_insert(id.index);
        *index = id.index.max(*index);
    }

    /// Marks the committed entries, after the last record. A sole voter has committed every entry that it has written.
    pub(super) fn finish(&mut self, is_sole_voter: bool) {
        let mut next: Option<Slot> = None;
        for slot in self.entries.values_mut().rev() {
            let EntryId { index, term } = slot.id;
            let precedes_committed = next.is_some_and(|next| {
                next.is_committed && next.id.index == index.next() && next.can_follow(term)
            });
            slot.is_committed = is_sole_voter
                || precedes_committed
                || self.commits.get(&term).is_some_and(|committed| index <= *committed);
            next = Some(*slot);
        }
        if let Some(last) = self.entries.values().next_back()
            && is_sole_voter
        {
            self.commit(last.id);
        }
    }

    /// Whether this survivor knew that `slot`, which may be another survivor's, was committed.
    pub(super) fn has_committed(&self, slot: &Slot) -> bool {
        self.commits.get(&slot.id.term).is_some_and(|committed| slot.id.index <= *committed)
            || self.entries.get(&slot.id.index).is_some_and(|own| own.is_committed && own.is_same(slot))
    }

    /// The index after the last entry that is known to be committed, whether or not that entry is readable.
    pub(super) fn committed_end(&self) -> Index {
        self.commits.values().max().map_or(Index::ZERO, |index| index.next())
    }
}
