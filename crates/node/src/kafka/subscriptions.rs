//! Relates groups to the topics that they consume.
//!
//! A member keeps its positions in memory, and many clients never check them. So when another stream takes the name of a subscribed topic,
//! the coordinator drops the group's members. They then join again, and continue at the committed offsets (ADR 37).

use std::collections::BTreeMap;
use std::iter::successors;

use duramen_api::StreamRef;
use duramen_replication::time::LARGEST_SKEW;
use duramen_state::{Change, Event, Restore, ShardState, StoredGroup};
use duramen_types::kafka::{GroupId, Membership};
use duramen_types::{CursorName, HybridTime, RestoreMode, StreamId, StreamName, TenantName};

use super::{ErrorCode, JoinRequest, KafkaResult};
use crate::query::StreamQuery;
use crate::query::stream::RunningRestore;
use crate::topics::consumers::{subscribed_topics, topics_of};
use crate::topics::lookup::{Directory, Located, Partition};

/// The topics of one group's members.
#[derive(Debug, Default)]
pub(super) struct Subscriptions(BTreeMap<StreamRef, LastSeen>);

#[derive(Debug, Clone, Copy, Default)]
struct LastSeen {
    /// The id of partition 0.
    stream: Option<StreamId>,
    /// The time of its shard.
    time: HybridTime,
}

impl Subscriptions {
    /// Continues a stored generation. Its coordinator may have missed anything that has happened since it was stored.
    pub(super) fn load(directory: &Directory, tenant: &TenantName, stored: &StoredGroup) -> Self {
        let mut subscriptions = Self::default();
        subscriptions.follow(directory, tenant, &stored.membership);
        let since = stored.updated.before(LARGEST_SKEW);
        for (topic, seen) in &mut subscriptions.0 {
            if directory.local.shards.query(topic, EndedPositions { since }) {
                seen.stream = Some(StreamId::ZERO);
            }
            seen.time = since;
        }
        subscriptions
    }

    /// Tracks the topics of a new generation.
    pub(super) fn follow(&mut self, directory: &Directory, tenant: &TenantName, membership: &Membership) {
        let known = std::mem::take(&mut self.0);
        for name in topics_of(membership) {
            let topic = StreamRef { tenant: tenant.clone(), name };
            let current = || directory.local.shards.query(&topic, Follow(LastSeen::default())).0;
            let seen = known.get(&topic).copied().unwrap_or_else(current);
            self.0.insert(topic, seen);
        }
    }

    /// A topic whose offsets have changed their meaning since the last call, according to this node's replicas.
    pub(super) fn take_replaced(&mut self, directory: &Directory) -> Option<StreamName> {
        let mut replaced = None;
        for (topic, seen) in &mut self.0 {
            let is_replaced;
            (*seen, is_replaced) = directory.local.shards.query(topic, Follow(*seen));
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
        let mut later = state.journal().events().take_while(|event| event.time >= self.since);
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
        let is_replaced =
            current.zip(previous).is_some_and(|(current, previous)| !is_untrim_of(state, current, previous));
        // A member may be waiting for an added partition, and would start at its tail.
        let later = state.journal().events().take_while(|event| event.time > self.0.time);
        let has_grown = later.filter_map(Event::cancelled_keep_new).any(|job| job.spec.live == current);
        (LastSeen { stream: current, time: state.time() }, is_replaced || has_grown)
    }
}

fn ends_positions(event: &Event) -> bool {
    matches!(event.change, Change::Deleted)
        || event.restored().is_some_and(|job| job.spec.mode != RestoreMode::Untrim)
}

/// Whether `current` is `previous`, or has come from it through untrims alone.
fn is_untrim_of(state: &ShardState, current: StreamId, previous: StreamId) -> bool {
    let trimmed = |stream: &StreamId| {
        state.journal().restore_of(*stream).filter(|job| job.spec.mode == RestoreMode::Untrim)?.spec.live
    };
    successors(Some(current), trimmed).any(|stream| stream == previous)
}

/// Makes a client wait for the restore of one of its topics, unless the restore can handle its group.
pub(super) fn check_may_join(
    directory: &Directory,
    group: &GroupId,
    request: &JoinRequest,
) -> KafkaResult<()> {
    // During a rollback, the member would read records that are about to be discarded.
    let must_wait = |job: &Restore| job.spec.mode == RestoreMode::Replace || overlooks(job, &group.name);
    for name in subscribed_topics(&request.protocol_type, [&request.member]) {
        let topic = StreamRef { tenant: group.tenant.clone(), name };
        if directory.local.shards.query(&topic, RunningRestore).is_some_and(|running| must_wait(&running.job))
        {
            return Err(ErrorCode::CoordinatorLoadInProgress.with(format!("topic {topic} is being restored")));
        }
    }
    Ok(())
}

/// Whether the job of partition 0 moves records to partitions in which the group would have no offset.
pub(super) fn overlooks(job: &Restore, group: &CursorName) -> bool {
    job.spec.extension.keep_new.is_some() && !job.cursors.contains_key(group)
}

/// Whether the group must read the partition from its start if it has no offset, because a cancelled `--keep-new` has added it.
pub(super) fn was_added_under(
    directory: &Directory,
    group: &CursorName,
    partition: &Partition,
    found: &Located,
) -> bool {
    let created = found.shard.local_state().stream(found.id).map(|stream| stream.created);
    created.is_some_and(|created| {
        directory.local.shards.query(&partition.topic, CancelledUnder { group, created })
    })
}

/// Whether a `--keep-new` of the live topic that covered the group began before `created`, and was cancelled.
struct CancelledUnder<'a> {
    group: &'a CursorName,
    created: HybridTime,
}

impl StreamQuery for CancelledUnder<'_> {
    type Response = bool;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        let live = state.stream_id(&stream.tenant, &stream.name);
        let mut cancelled = state.journal().events().filter_map(Event::cancelled_keep_new);
        cancelled.any(|job| {
            job.spec.live == live && job.cursors.contains_key(self.group) && self.created > job.started
        })
    }
}
