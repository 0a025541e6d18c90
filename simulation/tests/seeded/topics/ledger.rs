//! What the clients were promised and what they have received. The invariants compare this with the topic's contents.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Result, ensure};
use parking_lot::Mutex;

use super::contents::{Contents, Location, Records};
use super::producer::partition_for;

/// A position in the order of all requests and responses, which no node's clock affects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

/// A record that must be in the topic once it is acknowledged.
#[derive(Debug, Clone, Copy)]
pub struct Promise {
    pub is_archived: bool,
    sent: Moment,
    acknowledged: Option<(Moment, Location)>,
    /// The partition to which a restore may have moved the record.
    moved_to: Option<u32>,
}

impl Promise {
    pub fn precedes(&self, moment: Moment) -> bool {
        self.acknowledged.is_some_and(|(acknowledged, _)| acknowledged < moment)
    }
}

#[derive(Debug, Default)]
pub struct Ledger {
    /// The partition count that clients assume.
    pub partitions: u32,
    clock: Moment,
    /// The key of each value.
    keys: Vec<u8>,
    promises: BTreeMap<u64, Promise>,
    /// The value that was last trimmed at each location.
    trimmed: BTreeMap<Location, u64>,
    /// The values that each consumer has received, or was told that it has skipped.
    accounted: BTreeMap<&'static str, BTreeSet<u64>>,
}

impl Ledger {
    pub const fn now(&mut self) -> Moment {
        self.clock.0 += 1;
        self.clock
    }

    /// Returns the values for a new batch.
    pub fn send(&mut self, key: u8, count: u64, is_archived: bool) -> Range<u64> {
        let first = self.keys.len() as u64;
        let values = first..first + count;
        self.keys.resize(values.end as usize, key);
        let promise = Promise { is_archived, sent: self.now(), acknowledged: None, moved_to: None };
        self.promises.extend(values.clone().map(|value| (value, promise)));
        values
    }

    pub fn acknowledge(&mut self, values: Range<u64>, first: Location) {
        let now = self.now();
        for (value, promise) in self.promises.range_mut(values.clone()) {
            let offset = first.offset + (value - values.start);
            promise.acknowledged = Some((now, Location { offset, ..first }));
        }
    }

    /// Gives up the other records, because the operator has chosen a restore that may discard them.
    pub fn keep_only(&mut self, survives: impl Fn(&Promise) -> bool) {
        self.promises.retain(|_, promise| survives(promise));
    }

    pub fn partition_of_key(&self, value: u64) -> u32 {
        partition_for(self.keys[value as usize], self.partitions)
    }

    /// Accepts the records that were unacknowledged at `moment` at any offset in the partitions of their keys.
    pub fn allow_moves_since(&mut self, moment: Moment) {
        for (value, promise) in self.promises.iter_mut().filter(|(_, promise)| !promise.precedes(moment)) {
            promise.moved_to = Some(partition_for(self.keys[*value as usize], self.partitions));
        }
    }

    /// The values that were sent after `moment`, and are acknowledged by now.
    pub fn acknowledged_since(&self, moment: Moment) -> BTreeSet<u64> {
        let is_wanted = |promise: &Promise| promise.sent > moment && promise.acknowledged.is_some();
        self.promises.iter().filter(|(_, promise)| is_wanted(promise)).map(|(value, _)| *value).collect()
    }

    pub fn note_trim(&mut self, partition: u32, records: &Records, to: u64) {
        self.trimmed
            .extend(records.range(..to).map(|(&offset, &value)| (Location { partition, offset }, value)));
    }

    /// Checks that no record is there twice, and that each one that was acknowledged before `read_at` is at its offset.
    pub fn check_whole(&self, contents: &Contents, read_at: Moment) -> Result<()> {
        let mut locations = BTreeMap::new();
        for (value, location) in contents.values() {
            let other = locations.insert(value, location);
            ensure!(other.is_none(), "record {value} is at {location:?} and at {other:?}");
        }
        for (value, promise) in self.promises.iter().filter(|(_, promise)| promise.precedes(read_at)) {
            let found = locations.get(value).copied();
            let expected = promise.acknowledged.map(|(_, location)| location);
            let has_moved = found.is_some_and(|found| Some(found.partition) == promise.moved_to);
            ensure!(
                found == expected || has_moved,
                "the topic is not whole: record {value} is at {found:?}, despite {promise:?}"
            );
        }
        Ok(())
    }

    pub fn add_consumer(&mut self, name: &'static str) {
        self.accounted.entry(name).or_default();
    }

    /// For each consumer, the first record of `contents` that it has neither received nor been told about.
    pub fn missed(&self, contents: &Contents) -> BTreeMap<&'static str, Location> {
        let first_missed =
            |values: &BTreeSet<u64>| contents.values().find(|(value, _)| !values.contains(value));
        self.accounted.iter().filter_map(|(name, values)| Some((*name, first_missed(values)?.1))).collect()
    }
}

/// One consumer's access to the ledger.
#[derive(Clone, Copy)]
pub struct Inbox<'a> {
    pub ledger: &'a Mutex<Ledger>,
    pub consumer: &'static str,
}

impl Inbox<'_> {
    pub fn deliver(self, records: &Records) {
        self.ledger.lock().accounted.entry(self.consumer).or_default().extend(records.values());
    }

    /// Excuses the records at these offsets, but only those that were really trimmed. No other error excuses a record.
    pub fn told_of_trim(self, partition: u32, offsets: Range<u64>) {
        let Ledger { trimmed, accounted, .. } = &mut *self.ledger.lock();
        let values = offsets.filter_map(|offset| trimmed.get(&Location { partition, offset }));
        accounted.entry(self.consumer).or_default().extend(values);
    }
}
