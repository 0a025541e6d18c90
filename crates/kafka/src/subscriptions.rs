//! Relates groups to the topics that they consume.
//!
//! A member keeps its positions in memory, and many clients never check them. So when another stream takes the name of a subscribed topic,
//! the coordinator drops the group's members. They then join again, and continue at the committed offsets (ADR 37).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_api::StreamRef;
use duramen_replication::time::LARGEST_SKEW;
use duramen_shards::query::StreamQuery;
use duramen_shards::query::stream::RunningRestore;
use duramen_state::{Change, Event, Restore, ShardState, StoredGroup};
use duramen_streams::topics::consumers::topics_of;
use duramen_streams::topics::lookup::{Directory, Located, Lookup, Partition};
use duramen_streams::topics::past::View;
use duramen_types::kafka::{GroupId, Membership};
use duramen_types::{CursorName, HybridTime, Index, RestoreMode, StreamId, StreamName, TenantName};
use tokio::time::Instant;

use super::coordinator::GroupKey;
use super::metadata::SYNC_TIMEOUT;
use super::offsets::topic_of;
use super::{ErrorCode, KafkaResult};

/// After a remote shard has failed to respond, the group's requests don't wait for it again for this long.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The topics of one group's members.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    topics: BTreeMap<StreamRef, Tracked>,
    /// The topics that could not be loaded, each with the time of the next attempt.
    unavailable: BTreeMap<StreamRef, Instant>,
}

#[derive(Debug, Clone, Copy)]
enum Tracked {
    /// The coordinator may have missed anything from this time on.
    Unseen(HybridTime),
    Seen(LastSeen),
}

#[derive(Debug, Clone, Copy, Default)]
struct LastSeen {
    /// The id of partition 0.
    stream: Option<StreamId>,
    /// The time and the end of its shard.
    time: HybridTime,
    end: Index,
}

fn subscribed(tenant: &TenantName, membership: &Membership) -> Vec<StreamRef> {
    topics_of(membership).into_iter().map(|name| StreamRef { tenant: tenant.clone(), name }).collect()
}

fn new_lookup(directory: &Directory) -> Lookup<'_> {
    directory.lookup(&View::Live).with_timeout(SYNC_TIMEOUT)
}

impl Subscriptions {
    /// Continues a stored generation.
    pub(super) fn load(tenant: &TenantName, stored: &StoredGroup) -> Self {
        let unseen = Tracked::Unseen(stored.updated.before(LARGEST_SKEW));
        let topics = subscribed(tenant, &stored.membership).into_iter().map(|topic| (topic, unseen));
        Self { topics: topics.collect(), ..Self::default() }
    }

    /// Tracks the topics of a new generation.
    pub(super) async fn follow(
        &mut self,
        directory: &Directory,
        tenant: &TenantName,
        membership: &Membership,
    ) {
        let topics = subscribed(tenant, membership);
        let unseen = Tracked::Unseen(directory.local.latest_time().before(LARGEST_SKEW));
        let mut lookup = new_lookup(directory);
        lookup.load_known(topics.iter().filter(|topic| !self.topics.contains_key(topic))).await;
        let known = std::mem::take(&mut self.topics);
        for topic in topics {
            let current = || {
                lookup
                    .query(&topic, Follow(LastSeen::default()))
                    .map_or(unseen, |(seen, _)| Tracked::Seen(seen))
            };
            let tracked = known.get(&topic).copied().unwrap_or_else(current);
            self.topics.insert(topic, tracked);
        }
    }

    /// Loads the topics, as far as their shards respond.
    pub(super) async fn look_up<'a>(&mut self, directory: &'a Directory) -> Lookup<'a> {
        let mut lookup = new_lookup(directory);
        if directory.local.shards.has_placement() {
            self.unavailable.retain(|_, retry| Instant::now() < *retry);
            lookup.load_known(self.topics.keys().filter(|topic| !self.unavailable.contains_key(topic))).await;
            for topic in self.topics.keys().filter(|topic| lookup.state(topic).is_err()) {
                self.unavailable.entry(topic.clone()).or_insert_with(|| Instant::now() + RETRY_PAUSE);
            }
        }
        lookup
    }

    /// A topic whose offsets have changed their meaning since the last call, among those that the lookup has.
    pub(super) fn take_replaced(&mut self, lookup: &Lookup<'_>) -> Option<StreamName> {
        let mut replaced = None;
        for (topic, tracked) in &mut self.topics {
            let Ok(state) = lookup.state(topic) else { continue };
            let state = state.get();
            let previous = match *tracked {
                // Two calls may reach different replicas.
                Tracked::Seen(seen) if state.end() < seen.end => continue,
                Tracked::Seen(seen) => seen,
                Tracked::Unseen(since) => {
                    let has_ended = EndedPositions { since }.evaluate(&state, topic);
                    LastSeen { stream: has_ended.then_some(StreamId::ZERO), time: since, end: Index::ZERO }
                }
            };
            let (seen, is_replaced) = Follow(previous).evaluate(&state, topic);
            *tracked = Tracked::Seen(seen);
            if is_replaced {
                replaced = Some(topic.name.clone());
            }
        }
        replaced
    }
}

/// Whether an event at or after `since` has made the positions in the topic invalid.
struct EndedPositions {
    since: HybridTime,
}

impl StreamQuery for EndedPositions {
    type Response = bool;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        let journal = state.journal();
        if let Some((id, current)) = state.find(&stream.tenant, &stream.name) {
            // Without the events, a younger stream may have replaced the one that the members know. An untrim or a revert doesn't count.
            let began = state.lineage().start_of_offsets(id).unwrap_or(current.created);
            let may_be_new = journal.evicted() >= Some(self.since) && began >= self.since;
            if may_be_new || state.lineage().last_reuse_of_offsets(id) >= Some(self.since) {
                return true;
            }
        }
        let mut later = journal.events().take_while(|event| event.time >= self.since);
        later.any(|event| event.name == stream.name && event.tenant == stream.tenant && ends_positions(event))
    }
}

/// The topic's present, and whether its offsets have changed their meaning since it was last seen.
struct Follow(LastSeen);

impl StreamQuery for Follow {
    type Response = (LastSeen, bool);

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        let previous = self.0.stream;
        let current = state.stream_id(&stream.tenant, &stream.name).or(previous);
        let is_replaced = current
            .zip(previous)
            .is_some_and(|(current, previous)| !state.lineage().keeps_all_positions(previous, current));
        // A member may be waiting for an added partition, and would start at its tail.
        let has_grown =
            current.is_some_and(|live| state.lineage().cancellations(live).last_keep_new > self.0.time);
        (LastSeen { stream: current, time: state.time(), end: state.end() }, is_replaced || has_grown)
    }
}

fn ends_positions(event: &Event) -> bool {
    matches!(event.change, Change::Deleted) || event.restored().is_some_and(|job| !job.spec.keeps_positions())
}

/// Makes a client wait for the restore of one of its topics, unless the restore can handle its group.
pub(super) async fn check_may_join(
    directory: &Directory,
    group: &GroupId,
    names: &BTreeSet<StreamName>,
) -> KafkaResult<()> {
    // During a rollback, the member would read records that are about to be discarded.
    let must_wait =
        |job: &Restore| job.spec.requested_mode() == RestoreMode::Replace || overlooks(job, &group.name);
    let topics = Vec::from_iter(names.iter().map(|name| topic_of(group, name)));
    let mut lookup = new_lookup(directory);
    lookup.load_known(&topics).await;
    for topic in topics {
        let restore = lookup
            .running_restore(&topic)
            .map_err(|error| error.retried_as(ErrorCode::CoordinatorLoadInProgress))?;
        if restore.as_ref().is_some_and(must_wait) {
            return Err(ErrorCode::CoordinatorLoadInProgress.with(format!("topic {topic} is being restored")));
        }
    }
    Ok(())
}

/// Makes a client wait while a rollback is setting its group's offsets. The group's shard must be up to date on this node.
pub(super) async fn check_not_rolled_back(directory: &Directory, group: &GroupKey) -> KafkaResult<()> {
    let id = &group.id;
    let root =
        directory.local.shards.of_group(id).local_state().transactions().blocked_groups.get(id).cloned();
    let root = match root {
        Some(name) if group.as_of.is_none() => topic_of(id, &name),
        _ => return Ok(()),
    };
    let wait = || {
        ErrorCode::CoordinatorLoadInProgress.with(format!("the group is being rolled back with topic {root}"))
    };
    let running = directory.states().latest_of(&root).await.map_err(|_| wait())?.query(&root, RunningRestore);
    let rollback = running.as_ref().and_then(|running| running.job.spec.extension.rollback());
    if rollback.is_some_and(|rollback| rollback.footprint.groups.contains(&id.name)) {
        Err(wait())
    } else {
        Ok(())
    }
}

/// Whether the job of partition 0 moves records to partitions in which the group would have no offset.
pub(super) fn overlooks(job: &Restore, group: &CursorName) -> bool {
    job.spec.extension.keep_new.is_some() && !job.cursors.contains_key(group)
}

/// Whether the group must read the partition from its start if it has no offset, because a cancelled `--keep-new` has added it.
pub(super) fn was_added_under(
    lookup: &Lookup<'_>,
    group: &CursorName,
    partition: &Partition,
    found: &Located,
) -> KafkaResult<bool> {
    let created = found.state.get().stream(found.id).map(|stream| stream.created);
    created.map_or(Ok(false), |created| lookup.query(&partition.topic, CancelledUnder { group, created }))
}

/// Whether a `--keep-new` of the live topic that covered the group began before `created`, and was cancelled.
struct CancelledUnder<'a> {
    group: &'a CursorName,
    created: HybridTime,
}

impl StreamQuery for CancelledUnder<'_> {
    type Response = bool;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        let Some(live) = state.stream_id(&stream.tenant, &stream.name) else { return false };
        state
            .lineage()
            .cancellations(live)
            .grown_under
            .get(self.group)
            .is_some_and(|started| self.created > *started)
    }
}
