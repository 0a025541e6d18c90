//! The committed offsets of groups. Each is a cursor with the group's name, in the shard of its partition.

mod entry;
mod past;
mod pending;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, StreamRef};
use duramen_replication::shard::Shard;
use duramen_shards::errors::restoring;
use duramen_state::Cursor;
use duramen_streams::topics::excerpts::Freshness;
use duramen_streams::topics::lookup::{Directory, Items, Located, Lookup, Partition};
use duramen_streams::topics::past::View;
use duramen_types::kafka::{CommittedOffset, GroupChange, GroupId, KafkaOp};
use duramen_types::transaction::ProducerEpoch;
use duramen_types::{CursorName, HybridTime, Offset, ShardId, StreamId, StreamName};
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub(super) use self::entry::register_calls;
use self::past::PastOffsets;
use super::commit_epochs::CommitEpochs;
use super::coordinator::{Coordinator, GroupKey, OpenGroup};
use super::group::CommitClaim;
use super::subscriptions::{check_not_rolled_back, overlooks, was_added_under};
use super::transactions::Writer;
use super::{ErrorCode, GroupState, Isolation, KafkaError, KafkaResult, MemberRef};

/// KafkaJS commits this offset to reset a group to the first record.
const EARLIEST: i64 = -2;
const MAX_METADATA_BYTES: usize = 4096;
const OFFSETS_PER_ENTRY: usize = 100;
const MAX_TOPICS_PER_GROUP: usize = 10_000;
/// An unchanged offset is still committed this many times per `kafka.offsets_retention`, to show that the group is in use.
const REFRESHES_PER_RETENTION: u32 = 20;

/// A position that a client commits.
#[derive(Debug, Clone, Default)]
pub struct OffsetCommit {
    /// -2 is the partition's first offset, and any other negative offset removes the group's position.
    pub offset: i64,
    /// The leader epoch of the last record that the client has read, or -1.
    pub leader_epoch: i32,
    pub metadata: String,
}

/// A group's position in one partition.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct FetchedOffset {
    pub committed: CommittedOffset,
    /// The leader epoch of the record before the position, if that is the current epoch. Some clients repeat it in all later commits,
    /// which would fail with an epoch that has ended.
    pub leader_epoch: Option<i32>,
    pub(crate) is_trimmed: bool,
}

impl FetchedOffset {
    fn new(committed: CommittedOffset, found: &Located) -> Self {
        let epoch = committed.offset.previous().map(|last| found.epochs.at(last));
        Self {
            is_trimmed: committed.offset < found.first,
            committed,
            leader_epoch: epoch.filter(|epoch| *epoch == found.epochs.current()),
        }
    }
}

/// An offset that an operator sets. It is valid only in the stream that it was planned for.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ResetOffset {
    pub(super) topic: StreamName,
    pub(super) partition: u32,
    pub(super) stream: StreamId,
    pub(super) offset: Offset,
    pub(super) metadata: String,
}

/// A change to one cursor.
struct Write {
    partition: Partition,
    found: Located,
    offset: Option<CommittedOffset>,
}

#[derive(Debug)]
pub struct GroupOffsets {
    directory: Arc<Directory>,
    coordinator: Arc<Coordinator>,
    retention: Duration,
    past: Mutex<PastOffsets>,
}

/// The code for which all clients retry a request about offsets without looking for another coordinator.
fn retried(error: KafkaError) -> KafkaError {
    error.retried_as(ErrorCode::CoordinatorLoadInProgress)
}

/// The error of a change that spans shards, of which some may have committed their part.
fn incomplete(error: KafkaError) -> KafkaError {
    let message = format!(
        "the change was interrupted ({}), and may have reached only some offsets; run it again",
        error.cause.code
    );
    KafkaError { cause: Error::new(Code::UnknownOutcome, message), ..error }
}

impl GroupOffsets {
    pub(super) fn new(directory: Arc<Directory>, coordinator: Arc<Coordinator>, retention: Duration) -> Self {
        Self { directory, coordinator, retention, past: Mutex::default() }
    }

    pub(crate) async fn commit(
        &self,
        view: &View,
        group: &OpenGroup<'_>,
        member: MemberRef<'_>,
        items: Items<OffsetCommit>,
        epochs: CommitEpochs,
    ) -> KafkaResult<Vec<KafkaResult<()>>> {
        let _in_flight = group.slot.commits.read().await;
        let mut lookup = self.directory.lookup(view);
        let partitions = Vec::from_iter(items.iter().flatten().map(|(partition, _)| partition.clone()));
        let claim = CommitClaim { member, partitions: &partitions, is_transactional: false };
        group.check_commit(claim, &lookup).await?;
        let writes = prepare(&mut lookup, items, epochs).await;
        self.check_restores(&lookup, group, &writes).await?;
        if !view.is_live() {
            let mut past = self.past.lock();
            return Ok(writes
                .into_iter()
                .map(|write| {
                    write.and_then(|write| past.commit(&group.key, write.partition.stream.name, write.offset))
                })
                .collect());
        }
        // The lookups may have found a restored topic that this node didn't know at the first check.
        group.check_commit(claim, &lookup).await?;
        // The topics are stored first, so that a crash leaves no cursor that the group's deletion would miss.
        self.add_topics(
            group,
            writes.iter().flatten().map(|write| write.partition.topic.name.clone()).collect(),
        )
        .await?;
        Ok(self.write(&group.key.id.name, &writes).await)
    }

    /// Writes pending cursors in the producer's transaction.
    pub async fn commit_pending(
        &self,
        group: &OpenGroup<'_>,
        member: MemberRef<'_>,
        items: Items<OffsetCommit>,
        epochs: CommitEpochs,
        writer: &Writer,
        producer: ProducerEpoch,
    ) -> KafkaResult<Vec<KafkaResult<()>>> {
        let _in_flight = group.slot.commits.read().await;
        let mut lookup = self.directory.lookup(&View::Live);
        let partitions = Vec::from_iter(items.iter().flatten().map(|(partition, _)| partition.clone()));
        let claim = CommitClaim { member, partitions: &partitions, is_transactional: true };
        let writes = prepare(&mut lookup, items, epochs).await;
        group.check_commit(claim, &lookup).await?;
        self.check_restores(&lookup, group, &writes).await?;
        self.add_topics(
            group,
            writes.iter().flatten().map(|write| write.partition.topic.name.clone()).collect(),
        )
        .await?;
        let results = pending::write(&self.directory, &group.key.id.name, &writes, writer, producer).await?;
        // Another coordinator may have given the partitions and their old offsets to another member before the write arrived.
        group.check_commit(claim, &lookup).await.map(|()| results)
    }

    /// Makes a commit wait for a restore that would overlook or overwrite it.
    async fn check_restores(
        &self,
        lookup: &Lookup<'_>,
        group: &OpenGroup<'_>,
        writes: &[KafkaResult<Write>],
    ) -> KafkaResult<()> {
        for write in writes.iter().flatten() {
            let restore = lookup.running_restore(&write.partition.topic).map_err(retried)?;
            if restore.is_some_and(|job| overlooks(&job, &group.key.id.name)) {
                return Err(ErrorCode::CoordinatorLoadInProgress.into());
            }
        }
        check_not_rolled_back(&self.directory, &group.key).await
    }

    async fn add_topics(&self, group: &OpenGroup<'_>, mut topics: BTreeSet<StreamName>) -> KafkaResult<()> {
        if topics.is_empty()
            || group.stored(&View::Live, |stored| topics.is_subset(&stored.topics)) == Some(true)
        {
            return Ok(());
        }
        let mut lookup = self.directory.lookup(&View::Live);
        topics.extend(stored_topics(&View::Live, group));
        if topics.len() > MAX_TOPICS_PER_GROUP {
            let all = Vec::from_iter(topics.iter().map(|name| topic_of(&group.key.id, name)));
            lookup.load_latest(&all).await;
        }
        let decide = |_| {
            topics.extend(stored_topics(&View::Live, group));
            // Deleted topics stay in the list while there is space, because a restore may bring back their offsets.
            if topics.len() > MAX_TOPICS_PER_GROUP {
                topics.retain(|name| {
                    !matches!(unless_unknown(lookup.local_topic(&topic_of(&group.key.id, name))), Ok(None))
                });
            }
            if topics.len() > MAX_TOPICS_PER_GROUP {
                return Err(ErrorCode::PolicyViolation
                    .with(format!("a group can have offsets in at most {MAX_TOPICS_PER_GROUP} topics")));
            }
            Ok(Some(GroupChange::SetTopics(topics)))
        };
        group.change_stored(decide).await
    }

    /// Commits the writes that change something, with one entry for many cursors of a shard.
    async fn write(&self, cursor: &CursorName, writes: &[KafkaResult<Write>]) -> Vec<KafkaResult<()>> {
        let mut results: Vec<_> =
            writes.iter().map(|write| write.as_ref().map(drop).map_err(Clone::clone)).collect();
        let recent =
            self.directory.local.clock.cluster_time().before(self.retention / REFRESHES_PER_RETENTION);
        let mut by_shard = BTreeMap::<ShardId, Vec<_>>::new();
        for (position, write) in writes.iter().enumerate() {
            let Ok(write) = write else { continue };
            let is_pending = pending::exists(&write.found, cursor);
            let (stored, time) = read_cursor(&write.found, cursor).unzip();
            if is_pending || stored != write.offset || time.is_some_and(|time| time < recent) {
                by_shard.entry(write.found.shard.id).or_default().push((position, write));
            }
        }
        if !by_shard.is_empty()
            && let Err(error) = self.directory.cluster.learn_majority_time().await
        {
            return vec![Err(retried(error.into())); writes.len()];
        }
        let entries: Vec<_> = by_shard
            .values()
            .flat_map(|writes| writes.chunks(OFFSETS_PER_ENTRY))
            .map(|writes| self.write_entry(cursor, writes))
            .collect();
        for (position, error) in join_all(entries).await.into_iter().flatten() {
            results[position] = Err(retried(error));
        }
        results
    }

    /// Returns the failures, each with the position of its write.
    async fn write_entry(&self, cursor: &CursorName, writes: &[(usize, &Write)]) -> Vec<(usize, KafkaError)> {
        let op = KafkaOp::CommitCursors {
            cursor: cursor.clone(),
            offsets: writes.iter().map(|(_, write)| (write.found.id, write.offset.clone())).collect(),
        };
        let streams = Vec::from_iter(writes.iter().map(|(_, write)| write.partition.stream.clone()));
        let results = entry::commit(&self.directory, writes[0].1.found.shard.id, op.into(), &streams).await;
        let results = results.unwrap_or_else(|error| vec![Err(error); writes.len()]);
        writes
            .iter()
            .zip(results)
            .filter_map(|((position, _), result)| Some((*position, result.err()?.into())))
            .collect()
    }

    /// The group's offsets in `partitions`, or else in all of its topics. A partition without an offset is omitted.
    pub(crate) async fn fetch(
        &self,
        view: &View,
        group: &OpenGroup<'_>,
        partitions: Option<Vec<Partition>>,
        isolation: Isolation,
    ) -> KafkaResult<Vec<(Partition, KafkaResult<FetchedOffset>)>> {
        // Any node serves stored offsets. librdkafka would retry at the former coordinator, and then stop consuming the partitions.
        match self.directory.local.shards.serving(self.coordinator.shard(&group.key.id).id) {
            Some(shard) if view.is_live() => self.directory.sync(shard).await.map_err(retried)?,
            None if view.is_live() && partitions.is_some() => {}
            _ => group.step(|_, _| ()).await?,
        }
        check_not_rolled_back(&self.directory, &group.key).await?;
        drop(group.slot.commits.write().await);
        let mut lookup = self.directory.lookup(view);
        let overlay = self.past.lock().of(&group.key);
        let partitions = match partitions {
            Some(partitions) => partitions,
            None => {
                let mut topics = stored_topics(view, group);
                topics.extend(overlay.keys().map(|name| name.topic()));
                partitions_of(&mut lookup, &group.key.id, &topics).await?
            }
        };
        let found = find_existing(&mut lookup, partitions).await?;
        let name = &group.key.id.name;
        let mut offsets = Vec::new();
        for (partition, found) in &found {
            if isolation == Isolation::ReadCommitted && pending::exists(found, name) {
                offsets.push((partition.clone(), Err(ErrorCode::UnstableOffsetCommit.into())));
                continue;
            }
            let stored = || read_cursor(found, name).map(|(offset, _)| offset);
            let mut offset = overlay.get(&partition.stream.name).cloned().unwrap_or_else(stored);
            if offset.is_none()
                && view.is_live()
                && was_added_under(&lookup, name, partition, found).map_err(retried)?
            {
                offset = Some(CommittedOffset { offset: found.first, metadata: String::new() });
            }
            offsets.extend(offset.map(|offset| (partition.clone(), Ok(FetchedOffset::new(offset, found)))));
        }
        // A restore may have replaced a partition in between, and the consumer must not take that for a missing offset.
        if view.is_live() && found.iter().any(|(_, found)| found.current_tail().is_none()) {
            return Err(ErrorCode::CoordinatorLoadInProgress.into());
        }
        Ok(offsets)
    }

    /// Deletes the offsets of partitions whose topic no member subscribes to.
    pub async fn delete_offsets(
        &self,
        group: &OpenGroup<'_>,
        items: Items<()>,
    ) -> KafkaResult<Vec<KafkaResult<()>>> {
        let _no_commits = group.slot.commits.write().await;
        let (state, membership) = group.describe(&View::Live).await?.ok_or(ErrorCode::GroupIdNotFound)?;
        if state != GroupState::Empty && membership.protocol_type != "consumer" {
            return Err(ErrorCode::NonEmptyGroup.into());
        }
        let subscribed = group.subscriptions().await?;
        let deletion = |(partition, ()): (Partition, ())| match subscribed.contains(&partition.topic.name) {
            true => Err(ErrorCode::GroupSubscribedToTopic.into()),
            false => Ok((partition, OffsetCommit { offset: -1, ..OffsetCommit::default() })),
        };
        let writes = prepare(
            &mut self.directory.lookup(&View::Live),
            items.into_iter().map(|item| item.and_then(deletion)).collect(),
            CommitEpochs::default(),
        )
        .await;
        Ok(self.write(&group.key.id.name, &writes).await)
    }

    /// Sets the offsets of an empty group. A member that joins meanwhile waits for them.
    pub(super) async fn reset(&self, group: &OpenGroup<'_>, offsets: Vec<ResetOffset>) -> KafkaResult<()> {
        let _no_commits = group.slot.commits.write().await;
        check_not_rolled_back(&self.directory, &group.key).await?;
        let id = &group.key.id;
        let term = self.coordinator.shard(id).term();
        if group.step(|group, _| group.state()).await? != GroupState::Empty {
            return Err(ErrorCode::NonEmptyGroup.into());
        }
        let topics = offsets.iter().map(|reset| reset.topic.clone()).collect();
        let mut lookup = self.directory.lookup(&View::Live);
        let mut writes = Vec::new();
        for ResetOffset { topic, partition, stream, offset, metadata } in offsets {
            let partition = Partition::new(&topic_of(id, &topic), partition);
            let found = lookup.latest(&partition).await?;
            lookup.load_known([&partition.topic]).await;
            if found.id != stream || lookup.running_restore(&partition.topic)?.is_some() {
                return Err(restoring(&partition.topic).into());
            }
            writes.push(Ok(Write { partition, found, offset: Some(CommittedOffset { offset, metadata }) }));
        }
        self.add_topics(group, topics).await?;
        self.write(&id.name, &writes).await.into_iter().collect::<KafkaResult<()>>().map_err(incomplete)?;
        // Another coordinator may have given the old offsets to a new member.
        match group.step(|_, _| self.coordinator.shard(id).term() == term).await {
            Ok(true) => Ok(()),
            _ => Err(incomplete(ErrorCode::NotCoordinator.into())),
        }
    }

    /// Deletes an empty group with its offsets, unless it was used after `cutoff`. Returns whether it did.
    pub async fn delete_group(&self, group: &OpenGroup<'_>, cutoff: HybridTime) -> KafkaResult<bool> {
        let _no_commits = group.slot.commits.write().await;
        let id = &group.key.id;
        let mut lookup = self.directory.lookup(&View::Live);
        group.step(|_, _| ()).await?;
        let partitions = partitions_of(&mut lookup, id, &stored_topics(&View::Live, group)).await?;
        let found = find_existing(&mut lookup, partitions).await?;
        if group.describe(&View::Live).await?.ok_or(ErrorCode::GroupIdNotFound)?.0 != GroupState::Empty
            || found.iter().any(|(_, found)| pending::exists(found, &id.name))
        {
            return Err(ErrorCode::NonEmptyGroup.into());
        }
        let mirrored =
            found.iter().find(|(_, found)| found.state.get().mirrors().owns_cursor(found.id, &id.name));
        if let Some((partition, _)) = mirrored {
            return Err(duramen_shards::errors::mirrored(&partition.stream).into());
        }
        let commits = found.iter().filter_map(|(_, found)| Some(read_cursor(found, &id.name)?.1));
        if commits.chain(group.stored(&View::Live, |stored| stored.updated)).any(|time| time > cutoff) {
            return Ok(false);
        }
        let writes: Vec<_> = found
            .into_iter()
            .map(|(partition, found)| Ok(Write { partition, found, offset: None }))
            .collect();
        self.write(&id.name, &writes).await.into_iter().collect::<KafkaResult<()>>().map_err(incomplete)?;
        // A member that has joined meanwhile waits for its offsets, and finds a group without any.
        group
            .change_stored(|state| Ok((state == GroupState::Empty).then_some(GroupChange::Delete)))
            .await
            .map_err(incomplete)?;
        Ok(true)
    }

    /// Deletes the shard's groups that have had no members and no commits for `kafka.offsets_retention`.
    pub(super) async fn expire(&self, shard: &Shard, now: HybridTime) {
        let cutoff = now.before(self.retention + self.retention / REFRESHES_PER_RETENTION);
        let unused: Vec<_> = View::Live.read_replica(shard, |state| {
            state
                .kafka()
                .groups
                .iter()
                .filter(|(_, group)| group.membership.members.is_empty() && group.updated <= cutoff)
                .map(|(id, _)| id.clone())
                .collect()
        });
        for id in unused {
            let group = self.coordinator.open(GroupKey { id, as_of: None });
            let GroupId { tenant, name } = &group.key.id;
            match self.delete_group(&group, cutoff).await {
                Ok(true) => {
                    tracing::info!(%tenant, group = name.as_str(), "deleted an unused consumer group and its offsets (kafka.offsets_retention)")
                }
                Ok(false) => {}
                Err(error) => {
                    tracing::debug!(%tenant, group = name.as_str(), %error, "failed to expire a consumer group; retrying")
                }
            }
        }
    }

    /// Forgets the unused commits of groups that read the past.
    pub(super) fn sweep(&self) {
        self.past.lock().sweep();
    }
}

/// The group's total lag in a topic that the lookup has loaded. `None` if it has no offset there, or if a partition is unavailable.
pub(super) fn lag(lookup: &Lookup<'_>, group: &CursorName, topic: &StreamRef) -> Option<u64> {
    let mut total = None;
    for index in 0..lookup.local_topic(topic).ok()?.partitions {
        let partition = Partition::new(topic, index);
        lookup.state(&partition.stream).ok()?;
        if let Ok(found) = lookup.local(&partition)
            && let Some((commit, _)) = read_cursor(&found, group)
        {
            total = Some(
                found
                    .layout
                    .count(commit.offset.max(found.first)..found.tail)
                    .saturating_add(total.unwrap_or(0)),
            );
        }
    }
    total
}

/// Loads the latest state of the partitions, and the known state of their topics.
fn load<'a, 'p>(
    lookup: &'a mut Lookup<'_>,
    partitions: impl Iterator<Item = &'p Partition>,
) -> BoxFuture<'a, ()> {
    lookup.load(
        partitions.flat_map(|partition| {
            [(&partition.stream, Freshness::Latest), (&partition.topic, Freshness::Known)]
        }),
    )
}

async fn prepare(
    lookup: &mut Lookup<'_>,
    items: Items<OffsetCommit>,
    epochs: CommitEpochs,
) -> Vec<KafkaResult<Write>> {
    load(lookup, items.iter().flatten().map(|(partition, _)| partition)).await;
    let mut writes = Vec::new();
    for item in items {
        writes.push(prepare_write(lookup, item, epochs).await.map_err(retried));
    }
    writes
}

async fn prepare_write(
    lookup: &mut Lookup<'_>,
    item: KafkaResult<(Partition, OffsetCommit)>,
    epochs: CommitEpochs,
) -> KafkaResult<Write> {
    let (partition, OffsetCommit { offset, leader_epoch, metadata }) = item?;
    let found = lookup.latest(&partition).await?;
    lookup.require_whole_topic(&partition, &found).await?;
    if metadata.len() > MAX_METADATA_BYTES {
        return Err(ErrorCode::OffsetMetadataTooLarge.into());
    }
    // Kafka accepts any offset, but a consumer that has survived a restore must not overwrite the restored position.
    let end = epochs.limit(&found, leader_epoch);
    match if offset == EARLIEST { Some(found.first) } else { u64::try_from(offset).ok().map(Offset::new) } {
        Some(offset) if offset > end => Err(ErrorCode::OffsetOutOfRange.into()),
        offset => {
            Ok(Write { partition, found, offset: offset.map(|offset| CommittedOffset { offset, metadata }) })
        }
    }
}

/// The position of a partition's cursor, and the time of its commit.
pub(super) fn read_cursor(found: &Located, cursor: &CursorName) -> Option<(CommittedOffset, HybridTime)> {
    let state = found.state.get();
    let Cursor { offset, committed } = *state.stream(found.id)?.cursors.get(cursor)?;
    let metadata = state.kafka().metadata.get(found.id, cursor).to_owned();
    Some((CommittedOffset { offset, metadata }, committed))
}

pub(super) fn stored_topics(view: &View, group: &OpenGroup<'_>) -> BTreeSet<StreamName> {
    group.stored(view, |stored| stored.topics.clone()).unwrap_or_default()
}

pub(super) fn topic_of(group: &GroupId, name: &StreamName) -> StreamRef {
    StreamRef { tenant: group.tenant.clone(), name: name.clone() }
}

async fn partitions_of(
    lookup: &mut Lookup<'_>,
    group: &GroupId,
    topics: &BTreeSet<StreamName>,
) -> KafkaResult<Vec<Partition>> {
    let mut partitions = Vec::new();
    for name in topics {
        let topic = topic_of(group, name);
        lookup.require(&topic).await.map_err(retried)?;
        let count = unless_unknown(lookup.local_topic(&topic).map(|topic| topic.partitions))?;
        partitions.extend((0..count.unwrap_or_default()).map(|index| Partition::new(&topic, index)));
    }
    Ok(partitions)
}

/// Omits the partitions that certainly don't exist. Any doubt is an error, because a consumer without an offset resets its position.
async fn find_existing(
    lookup: &mut Lookup<'_>,
    partitions: Vec<Partition>,
) -> KafkaResult<Vec<(Partition, Located)>> {
    load(lookup, partitions.iter()).await;
    let mut existing = Vec::new();
    for partition in partitions {
        existing.extend(unless_unknown(lookup.latest(&partition).await)?.map(|found| (partition, found)));
    }
    Ok(existing)
}

fn unless_unknown<T>(result: KafkaResult<T>) -> KafkaResult<Option<T>> {
    match result {
        Err(error) if error.code == ErrorCode::UnknownTopicOrPartition => Ok(None),
        result => result.map(Some).map_err(retried),
    }
}
