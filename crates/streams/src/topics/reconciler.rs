//! Makes a topic's other partitions match partition 0.
//!
//! The node that changes a topic reconciles it before it responds. The leader of the topic's shard repeats that in the background, in case
//! that node has failed. Every operation carries the version that it was derived from, so any number of nodes may reconcile at once.

use std::collections::BTreeSet;

use duramen_api::{Result, StreamRef};
use duramen_shards::cluster::{StateRef, States};
use duramen_shards::query::stream::TopicOf;
use duramen_shards::query::{ShardQuery, StreamQuery};
use duramen_state::{Selection, ShardState};
use duramen_types::kafka::{KafkaOp, Topic};
use duramen_types::{FeatureLevel, HybridTime, Offset, StreamConfig, StreamId};
use futures::future::{BoxFuture, join_all};

use super::KafkaResult;
use super::lookup::{Directory, Partition};

/// The number of partitions that are changed at once, so that a large topic doesn't delay other writers for long.
const CONCURRENCY: usize = 64;

/// What the shard of partition 0 says about a name.
#[derive(Debug)]
struct Target {
    /// `None` if the topic is deleted.
    topic: Option<(Topic, StreamConfig)>,
    tombstone: Option<Topic>,
    version: HybridTime,
    /// The number of partitions that may exist.
    partitions: u32,
}

impl Target {
    /// `None` if there is nothing to do. A restore takes care of the partitions itself.
    fn of(state: &ShardState, name: &StreamRef) -> Option<Self> {
        let topics = &state.kafka().topics;
        let topic = state
            .find(&name.tenant, &name.name)
            .map(|(id, stream)| (topics.of(id, stream).into_owned(), stream.config.clone()));
        let tombstone = topics.tombstones().get(&(name.tenant.clone(), name.name.clone()));
        let both = || topic.iter().map(|(topic, _)| topic).chain(tombstone);
        let version = both().map(|topic| topic.version).max()?;
        let partitions = both().map(|topic| topic.config.partitions).max()?;
        let is_due = partitions > 1
            && !name.name.is_system()
            && state.restores().of_name(&name.tenant, &name.name).is_none();
        is_due.then_some(Self { topic, tombstone: tombstone.cloned(), version, partitions })
    }

    /// The operations that bring one partition up to date, in order. `first` is the state of partition 0, and `own` is the partition's.
    fn steps(&self, first: &StateRef, own: &StateRef, partition: &Partition) -> Vec<KafkaOp> {
        let StreamRef { tenant, name } = partition.stream.clone();
        let wanted = self.topic.clone().filter(|(topic, _)| partition.index < topic.config.partitions);
        let existing = own.query(&partition.stream, ExistingPartition);
        let mut steps = Vec::new();
        if let Some((stream, found, has_records)) = existing {
            if found.version >= self.version {
                return steps;
            }
            if wanted.as_ref().is_none_or(|(topic, _)| topic.id != found.id) {
                if has_records && !self.has_deleted(first, partition, &found) {
                    return Vec::from_iter(wanted.map(|(topic, config)| KafkaOp::AdoptPartition {
                        stream,
                        config,
                        topic,
                    }));
                }
                steps.push(KafkaOp::DeletePartition { stream, version: self.version });
            }
        }
        steps.extend(wanted.map(|(topic, config)| KafkaOp::SyncPartition { tenant, name, config, topic }));
        steps
    }

    /// Whether the topic that a leftover belongs to was deleted. Otherwise a cluster restore has merely lost its description.
    fn has_deleted(&self, first: &StateRef, partition: &Partition, leftover: &Topic) -> bool {
        let has_tombstone = self.tombstone.as_ref().is_some_and(|tombstone| {
            partition.index < tombstone.config.partitions && leftover.version < tombstone.version
        });
        has_tombstone || first.query(&partition.topic, KnowsVersion(leftover.version))
    }
}

/// The target of one topic, unless there is nothing to do.
struct TargetOf;

impl StreamQuery for TargetOf {
    type Response = Option<Target>;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        Target::of(state, stream)
    }
}

/// The targets of the live topics whose partition 0 is in the shard.
struct AllTargets;

impl ShardQuery for AllTargets {
    type Response = Vec<(StreamRef, Target)>;

    fn evaluate(&self, state: &ShardState) -> Self::Response {
        let streams = state.kafka().topics.stored().keys().filter_map(|id| state.stream(*id));
        streams
            .map(|stream| StreamRef { tenant: stream.tenant.clone(), name: stream.name.clone() })
            .filter_map(|name| Target::of(state, &name).map(|target| (name, target)))
            .collect()
    }
}

/// A partition's id and topic, and whether it has ever had records.
struct ExistingPartition;

impl StreamQuery for ExistingPartition {
    type Response = Option<(StreamId, Topic, bool)>;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        let (id, found) = state.find(&stream.tenant, &stream.name)?;
        Some((id, state.kafka().topics.of(id, found).into_owned(), found.next > Offset::ZERO))
    }
}

/// Whether the journal shows that the topic has had this version.
struct KnowsVersion(HybridTime);

impl StreamQuery for KnowsVersion {
    type Response = bool;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        let StreamRef { tenant, name } = stream;
        state.journal().has_version(tenant, name, self.0)
            || state.journal().has_deleted_version(tenant, name, self.0)
    }
}

/// Reconciles a topic as this node knows it. If nothing differs, nothing is written.
///
/// Returns false if the topic has no other partitions, is being restored, or must adopt a partition below feature level 3.
pub fn reconcile<'a>(directory: &'a Directory, name: &'a StreamRef) -> BoxFuture<'a, KafkaResult<bool>> {
    Box::pin(async move {
        let first = directory.states().known_of(name).await?;
        let Some(target) = first.query(name, TargetOf) else {
            return Ok(false);
        };
        let partitions: Vec<_> = (1..target.partitions).map(|index| Partition::new(name, index)).collect();
        let is_complete = reconcile_partitions(directory, &first, &target, &partitions).await?;
        if target.tombstone.is_some() {
            let op = KafkaOp::RemoveTombstone {
                tenant: name.tenant.clone(),
                name: name.name.clone(),
                version: target.version,
            };
            directory.catalog.change(name, op.into()).await?;
        }
        Ok(is_complete)
    })
}

/// Reconciles every topic that has an outdated partition, because a recovered shard may have lost versions that were reconciled before.
pub(super) async fn reconcile_outdated(directory: &Directory) -> KafkaResult<()> {
    let states = directory.states().latest_of_all(Selection::AllStreams).await?;
    for first in &states {
        let targets = AllTargets.evaluate(&first.get());
        for (name, target) in targets {
            let needs_steps = |index| {
                let partition = Partition::new(&name, index);
                let shard = directory.local.shards.id_of_stream(&partition.stream);
                !target.steps(first, &states[usize::from(shard.get()) - 1], &partition).is_empty()
            };
            if (1..target.partitions).any(needs_steps) {
                reconcile(directory, &name).await?;
            }
        }
    }
    Ok(())
}

/// Deletes the remaining partitions of a deleted topic of this name. Call it after a read barrier, before the name gets more partitions.
///
/// A native client would otherwise take such a partition for one of the new topic, and its appends would be deleted with it.
pub async fn finish_deletion(directory: &Directory, name: &StreamRef) -> KafkaResult<()> {
    if directory.states().query(name, TargetOf).await?.is_some_and(|target| target.tombstone.is_some()) {
        reconcile(directory, name).await?;
    }
    Ok(())
}

/// Changes every partition that it can, and then returns the first error.
async fn reconcile_partitions(
    directory: &Directory,
    first: &StateRef,
    target: &Target,
    partitions: &[Partition],
) -> KafkaResult<bool> {
    let shard_of = |partition: &Partition| directory.local.shards.id_of_stream(&partition.stream);
    let mut unavailable = BTreeSet::new();
    let mut result = Ok(true);
    for some in partitions.chunks(CONCURRENCY) {
        let available =
            Vec::from_iter(some.iter().filter(|partition| !unavailable.contains(&shard_of(partition))));
        let changes = Vec::from_iter(
            available.iter().map(|partition| reconcile_partition(directory, first, target, partition)),
        );
        for (partition, changed) in available.into_iter().zip(join_all(changes).await) {
            if let Err(error) = &changed
                && (error.cause.code.is_retryable() || error.cause.code.may_have_had_effect())
            {
                unavailable.insert(shard_of(partition));
            }
            result = result.and_then(|is_complete| Ok(changed? && is_complete));
        }
    }
    result
}

/// Whether the topic has a later version than this one of a partition. Retention and compaction must then wait, because the change may
/// have told them to keep more. It fails if the shard of partition 0 is unavailable.
pub(crate) async fn is_outdated(
    states: States<'_>,
    partition: &StreamRef,
    version: HybridTime,
) -> Result<bool> {
    let Some((name, _)) = partition.name.as_partition() else { return Ok(false) };
    let topic = StreamRef { tenant: partition.tenant.clone(), name };
    let latest = states.latest_of(&topic).await?.query(&topic, TopicOf);
    Ok(latest.is_some_and(|latest| latest.version > version))
}

async fn reconcile_partition(
    directory: &Directory,
    first: &StateRef,
    target: &Target,
    partition: &Partition,
) -> KafkaResult<bool> {
    let own = directory.states().known_of(&partition.stream).await?;
    let steps = || target.steps(first, &own, partition);
    // A lagging replica may lack a partition that must be deleted, but it can't have a version too early.
    if target.tombstone.is_some() || !steps().is_empty() {
        directory.states().sync(&own.shard()).await?;
        for op in steps() {
            if matches!(op, KafkaOp::AdoptPartition { .. })
                && own.get().level() < FeatureLevel::TOPIC_RECOVERY
            {
                return Ok(false);
            }
            directory.catalog.change(&partition.stream, op.into()).await?;
        }
    }
    Ok(true)
}

/// The partitions that Kafka clients can't use until the cluster has feature level 3, according to this node's replicas.
pub fn awaiting_adoption(directory: &Directory) -> Vec<StreamRef> {
    let mut found = Vec::new();
    if directory.local.history.start().is_none() || directory.local.shards.placement().is_some() {
        return found;
    }
    // Below that level, every node has every shard.
    let shards = directory.local.shards.data_replicas().iter();
    for shard in shards.filter(|shard| shard.view.level() < FeatureLevel::TOPIC_RECOVERY) {
        let first = StateRef::Replica(shard.clone());
        let targets = AllTargets.evaluate(&first.get());
        for (name, target) in targets {
            for partition in (1..target.partitions).map(|index| Partition::new(&name, index)) {
                let own = StateRef::Replica(directory.shard(&partition.stream).clone());
                if matches!(target.steps(&first, &own, &partition)[..], [KafkaOp::AdoptPartition { .. }]) {
                    found.push(partition.stream);
                }
            }
        }
    }
    found
}
