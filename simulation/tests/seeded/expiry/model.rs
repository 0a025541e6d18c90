//! A model of the written data and of the part that must stay restorable. It is independent of retention horizons.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_archive::{Branch, ObjectKey};
use duramen_types::{BranchName, HybridTime, Index, ShardId};

pub const DAY: Duration = Duration::from_secs(24 * 3600);
pub const RETENTION_WINDOW: Duration = DAY.saturating_mul(2);

#[derive(Debug, Clone)]
pub struct Record {
    pub offset: u64,
    pub value: String,
    /// The branch, shard and index of the record's entry.
    pub location: (BranchName, ShardId, Index),
}

/// The state at one point in time: all streams that have records.
#[derive(Debug, Clone, Default)]
pub struct ModelState {
    pub time: HybridTime,
    pub streams: BTreeMap<String, Vec<Record>>,
}

/// Values by stream.
pub type Values = BTreeMap<String, Vec<String>>;

impl ModelState {
    pub fn values(&self) -> Values {
        let values = |records: &[Record]| records.iter().map(|record| record.value.clone()).collect();
        self.streams.iter().map(|(name, records)| (name.clone(), values(records))).collect()
    }

    fn needs(&self, key: &ObjectKey) -> bool {
        let ObjectKey::Segment { branch, shard, first, end, .. } = key else { return true };
        let mut locations = self.streams.values().flatten().map(|record| &record.location);
        locations.any(|location| {
            (&location.0, &location.1) == (branch, shard) && (first..end).contains(&&location.2)
        })
    }
}

/// A branch's archived states, including those inherited from its ancestors.
#[derive(Debug, Clone, Default)]
pub struct BranchHistory {
    pub moments: Vec<ModelState>,
    pub written: HybridTime,
    /// When the branch was deleted, or zero if it had no owner then.
    pub deleted: Option<HybridTime>,
    /// Whether the branch or an ancestor was undeleted after it had lapsed, which brings back only its latest state.
    pub was_revived: bool,
}

impl BranchHistory {
    /// Whether the branch must be retained. A copy must not lapse within a window of its last write, nor a branch of its deletion.
    pub fn is_promised(&self, name: &BranchName, now: HybridTime) -> bool {
        let begin = now.before(RETENTION_WINDOW);
        (!Branch::is_copy(name) || self.written >= begin)
            && self.deleted.is_none_or(|deleted| deleted >= begin)
    }
}

#[derive(Debug, Default)]
pub struct Model {
    pub lines: BTreeMap<BranchName, BranchHistory>,
    /// The states that in-progress readers need.
    pub reading: Vec<ModelState>,
    /// The number of PUTs and DELETEs that expiry has sent, and the number of segments that it has deleted.
    pub writes: u64,
    pub deleted: u64,
    /// The number of replaced objects that it has deleted.
    pub swept: u64,
}

impl Model {
    /// Returns the states that must be restorable: those within the retention window, and the latest of each promised branch.
    pub fn promised(&self, now: HybridTime) -> impl Iterator<Item = (&BranchName, &ModelState)> {
        let begin = now.before(RETENTION_WINDOW);
        let alive = self.lines.iter().filter(move |(name, line)| line.is_promised(name, now));
        alive.flat_map(move |(name, line)| {
            let first = line.moments.iter().rposition(|moment| moment.time <= begin).unwrap_or_default();
            line.moments[first..].iter().map(move |moment| (name, moment))
        })
    }

    pub fn delete(&mut self, key: &ObjectKey, now: HybridTime) {
        let mut moments = self.promised(now).map(|(_, moment)| moment).chain(&self.reading);
        assert!(!moments.any(|moment| moment.needs(key)), "{key} is deleted, and needed");
        drop(moments);
        self.deleted += u64::from(matches!(key, ObjectKey::Segment { first, end, .. } if first < end));
    }
}
