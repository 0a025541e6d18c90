//! Keeps `auto.offset.reset=latest` from skipping records when the node has made a group rejoin after a restart (ADR 37).
//!
//! A member that finds no usable committed offset asks for the partition's earliest or latest offset. That one request gets the offset that
//! was the latest when the group last rebalanced. A committed offset could not do this, because the node doesn't know the member's setting.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_api::StreamRef;
use duramen_types::HybridTime;
use duramen_types::kafka::GroupId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Sender;

/// How long a group may keep rebalancing after its first member has returned.
const REJOIN_PERIOD: Duration = Duration::from_secs(60);
/// How long a member may take from fetching its offsets to resetting its position.
const RESET_PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct DroppedGroup {
    senders: BTreeSet<Sender>,
    rebalanced: HybridTime,
    /// When a member first fetched its offsets again.
    returned: Option<Instant>,
}

/// The resets that one sender is about to make in one partition.
#[derive(Debug)]
struct ExpectedResets {
    groups: BTreeSet<GroupId>,
    /// The earliest rebalance of these groups, because a request doesn't name its group.
    rebalanced: HybridTime,
    fetched: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct ResumePoints {
    dropped: Mutex<BTreeMap<GroupId, DroppedGroup>>,
    expected: Mutex<BTreeMap<(Sender, StreamRef), ExpectedResets>>,
}

impl ResumePoints {
    pub(super) fn add(&self, id: GroupId, senders: BTreeSet<Sender>, rebalanced: HybridTime) {
        self.dropped.lock().insert(id, DroppedGroup { senders, rebalanced, returned: None });
    }

    /// Call it when a sender has fetched a group's offsets, with the partitions in which it has found no readable one.
    pub(crate) fn expect_resets(
        &self,
        id: &GroupId,
        sender: &Sender,
        partitions: impl Iterator<Item = StreamRef>,
    ) {
        let mut dropped = self.dropped.lock();
        let Some(group) = dropped.get_mut(id).filter(|group| group.senders.contains(sender)) else { return };
        let fetched = Instant::now();
        if group.returned.get_or_insert(fetched).elapsed() > REJOIN_PERIOD {
            return;
        }
        let rebalanced = group.rebalanced;
        let mut expected = self.expected.lock();
        for partition in partitions {
            let new = ExpectedResets { groups: BTreeSet::new(), rebalanced, fetched };
            let resets = expected.entry((sender.clone(), partition)).or_insert(new);
            resets.groups.insert(id.clone());
            resets.rebalanced = resets.rebalanced.min(rebalanced);
            resets.fetched = fetched;
        }
    }

    /// The time whose tail is the latest offset for this sender, if a reset is expected.
    pub(crate) fn time_of(&self, key: &(Sender, StreamRef)) -> Option<HybridTime> {
        self.expected.lock().get(key).map(|resets| resets.rebalanced)
    }

    /// Call it when the sender has got the earliest or the latest offset.
    pub(crate) fn note_reset(&self, key: &(Sender, StreamRef)) {
        let mut expected = self.expected.lock();
        let Some(resets) = expected.get_mut(key) else { return };
        resets.groups.pop_first();
        if resets.groups.is_empty() {
            expected.remove(key);
        }
    }

    /// Forgets the resets that have not happened.
    pub(crate) fn sweep(&self) {
        self.expected.lock().retain(|_, resets| resets.fetched.elapsed() < RESET_PERIOD);
    }
}
