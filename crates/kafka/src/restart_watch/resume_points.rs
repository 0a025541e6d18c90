//! Keeps `auto.offset.reset=latest` from skipping records when a single node makes a group rejoin after its start (ADR 37).
//!
//! A member that finds no usable committed offset asks for the partition's earliest or latest offset. That one request gets the offset that
//! was the latest when the group became active. A committed offset could not do this, because the node doesn't know the member's setting.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_api::StreamRef;
use duramen_shards::query::StreamQuery;
use duramen_shards::shard_map::ShardMap;
use duramen_state::{ShardState, StoredGroup};
use duramen_streams::topics::consumers::assigned_partitions;
use duramen_streams::topics::lookup::Partition;
use duramen_types::kafka::GroupId;
use duramen_types::{CursorName, HybridTime, TenantName};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Sender;

/// How long a group may keep rebalancing after its first member has returned.
const REJOIN_PERIOD: Duration = Duration::from_secs(60);
/// How long a member may take from fetching its offsets to resetting its position.
const RESET_PERIOD: Duration = Duration::from_secs(30);
/// How much a group that has never committed reads again. It may have been active for months.
const MAX_UNCOMMITTED_REPLAY: Duration = Duration::from_secs(300);

/// The time from which a group in a restored or copied directory may have unread records, in the partitions without a commit.
pub(super) fn resume_time(shards: &ShardMap, id: &GroupId, group: &StoredGroup) -> HybridTime {
    if !group.topics.is_empty() {
        return group.active_since();
    }
    let assigned = group.membership.members.values().flat_map(assigned_partitions);
    let partitions =
        assigned.map(|(name, index)| Partition::new(&StreamRef { tenant: id.tenant.clone(), name }, index));
    let last_appends = partitions.filter_map(|partition| shards.query(&partition.stream, LastAppend)?);
    last_appends.map(|time| time.before(MAX_UNCOMMITTED_REPLAY)).fold(group.active_since(), HybridTime::max)
}

struct LastAppend;

impl StreamQuery for LastAppend {
    type Response = Option<HybridTime>;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        state.find(&stream.tenant, &stream.name).map(|(_, found)| found.last_append)
    }
}

#[derive(Debug)]
struct DroppedGroup {
    senders: BTreeSet<Sender>,
    since: HybridTime,
    /// When a member first fetched its offsets again.
    returned: Option<Instant>,
}

/// A dropped group, as it outlasts a restart.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StoredPoint {
    tenant: TenantName,
    group: CursorName,
    senders: BTreeSet<Sender>,
    since: HybridTime,
}

/// The resets that one sender is about to make in one partition.
#[derive(Debug)]
struct ExpectedResets {
    groups: BTreeSet<GroupId>,
    /// The earliest time of these groups, because a request doesn't name its group.
    since: HybridTime,
}

/// The resets that one sender is about to make.
#[derive(Debug)]
struct Resetting {
    partitions: BTreeMap<StreamRef, ExpectedResets>,
    /// When it last fetched its offsets, or tried an expected reset.
    active: Instant,
    /// A request has failed, so the client may have given up on later ones too, and may repeat a reset.
    has_failed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct ResumePoints {
    dropped: Mutex<BTreeMap<GroupId, DroppedGroup>>,
    expected: Mutex<BTreeMap<Sender, Resetting>>,
}

impl ResumePoints {
    pub(super) fn add(&self, id: GroupId, senders: BTreeSet<Sender>, since: HybridTime) {
        if senders.is_empty() {
            return;
        }
        let mut dropped = self.dropped.lock();
        // A group that is dropped again while it rejoins may not have read anything yet.
        let since = dropped.get(&id).map_or(since, |earlier| earlier.since.min(since));
        dropped.insert(id, DroppedGroup { senders, since, returned: None });
    }

    pub(super) fn load(&self, points: Vec<StoredPoint>) {
        for StoredPoint { tenant, group, senders, since } in points {
            self.add(GroupId { tenant, name: group }, senders, since);
        }
    }

    pub(super) fn stored(&self) -> Vec<StoredPoint> {
        let store = |(id, group): (&GroupId, &DroppedGroup)| StoredPoint {
            tenant: id.tenant.clone(),
            group: id.name.clone(),
            senders: group.senders.clone(),
            since: group.since,
        };
        self.dropped.lock().iter().map(store).collect()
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
        group.returned.get_or_insert(fetched);
        let since = group.since;
        let mut expected = self.expected.lock();
        let new = Resetting { partitions: BTreeMap::new(), active: fetched, has_failed: false };
        let resetting = expected.entry(sender.clone()).or_insert(new);
        resetting.active = fetched;
        for partition in partitions {
            let resets = resetting
                .partitions
                .entry(partition)
                .or_insert(ExpectedResets { groups: BTreeSet::new(), since });
            resets.groups.insert(id.clone());
            resets.since = resets.since.min(since);
        }
    }

    /// The time whose tail is the latest offset for this sender, if a reset is expected.
    pub(crate) fn time_of(&self, (sender, partition): &(Sender, StreamRef)) -> Option<HybridTime> {
        let expected = self.expected.lock();
        let resetting = expected.get(sender)?;
        let resets = resetting.partitions.get(partition)?;
        (resetting.has_failed || !resets.groups.is_empty()).then_some(resets.since)
    }

    /// Call it when the sender has got the earliest or the latest offset.
    pub(crate) fn note_reset(&self, (sender, partition): &(Sender, StreamRef)) {
        if let Some(resetting) = self.expected.lock().get_mut(sender)
            && resetting.partitions.get_mut(partition).and_then(|resets| resets.groups.pop_first()).is_some()
        {
            resetting.active = Instant::now();
        }
    }

    /// Call it when the search for a former tail has failed. The periods of the sender and its groups begin again.
    pub(crate) fn note_failure(&self, sender: &Sender) {
        let now = Instant::now();
        for group in self.dropped.lock().values_mut().filter(|group| group.senders.contains(sender)) {
            group.returned = group.returned.map(|_| now);
        }
        if let Some(resetting) = self.expected.lock().get_mut(sender) {
            resetting.active = now;
            resetting.has_failed = true;
        }
    }

    /// Forgets the resets that have not happened, and the groups that have rejoined or no longer exist.
    /// Returns whether it has forgotten a group.
    pub(super) fn sweep(&self, exists: impl Fn(&GroupId) -> bool) -> bool {
        self.expected.lock().retain(|_, resetting| resetting.active.elapsed() < RESET_PERIOD);
        let mut dropped = self.dropped.lock();
        let before = dropped.len();
        dropped.retain(|id, group| {
            exists(id) && group.returned.is_none_or(|time| time.elapsed() < REJOIN_PERIOD)
        });
        dropped.len() < before
    }
}
