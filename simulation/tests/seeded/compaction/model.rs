//! Every record that was appended, and the rules for what a reader may get. The model doesn't know when passes run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use duramen_types::HybridTime;
use duramen_types::batch::Record;

pub const DELETE_RETENTION: Duration = Duration::from_millis(600);

/// What a reader got, by offset.
pub type Records = BTreeMap<u64, Record>;

#[derive(Debug, Clone, Default)]
pub struct Partition {
    /// By offset, with their log times.
    pub records: Vec<(Record, HybridTime)>,
    pub trimmed: u64,
}

/// The topic at one time.
#[derive(Debug, Clone, Default)]
pub struct Moment {
    pub time: HybridTime,
    pub partitions: Vec<Partition>,
    /// When the last stream restore ended. It may have copied an image in place of the earlier originals.
    pub restored: HybridTime,
    /// The compacted view of each partition as of `time`, once it has been read.
    pub seen: BTreeMap<u32, Records>,
}

impl Partition {
    pub fn tail(&self) -> u64 {
        self.records.len() as u64
    }

    /// Checks a read that ended at `now`. It must have every record that was appended after `complete_after`.
    pub fn check(&self, found: &Records, complete_after: HybridTime, now: HybridTime) -> Result<()> {
        ensure!(
            found.keys().all(|offset| (self.trimmed..self.tail()).contains(offset)),
            "{:?} has unreadable offsets",
            found.keys()
        );
        let mut later_keys = BTreeSet::new();
        let mut forgotten_keys = BTreeSet::new();
        for offset in (self.trimmed..self.tail()).rev() {
            let (record, time) = &self.records[offset as usize];
            let is_latest = record.key.is_none() || later_keys.insert(&record.key);
            if let Some(found) = found.get(&offset) {
                ensure!(found == record, "offset {offset} has {found:?} instead of {record:?}");
                ensure!(
                    !forgotten_keys.contains(&record.key),
                    "a deleted key has returned at offset {offset}"
                );
                continue;
            }
            ensure!(
                *time <= complete_after && offset + 1 < self.tail(),
                "the original at offset {offset} is missing"
            );
            if is_latest {
                ensure!(
                    record.key.is_some() && record.value.is_none(),
                    "the latest record of a key is missing at offset {offset}"
                );
                ensure!(
                    now.since(*time) >= DELETE_RETENTION,
                    "the tombstone at offset {offset} has expired early"
                );
                forgotten_keys.insert(&record.key);
            }
        }
        Ok(())
    }
}
