//! Repairs the topics whose shards disagree after a cluster restore, as far as that needs no decision by an operator (ADR 36).
//!
//! The [reconciler](super::reconciler) makes partitions follow partition 0. This job covers the cases in which partition 0 doesn't know them.

use std::time::Duration;

use duramen_api::StreamRef;
use duramen_api::placement::TornTopic;
use duramen_shards::cluster::StateRef;
use duramen_shards::query::StreamQuery;
use duramen_shards::query::stream::LiveId;
use duramen_state::{
    Disagreement, DisagreementKind, Selection, ShardState, find_disagreements, find_unlisted_offsets,
};
use duramen_types::kafka::{GroupId, KafkaOp, Topic, TopicConfig};
use duramen_types::mirror::{MirrorOp, Step, TopicStep};
use duramen_types::{ControlOp, HybridTime, ShardId, StreamConfig, StreamName, counted};

use super::KafkaResult;
use super::lookup::{Directory, Partition};
use super::reconciler::{reconcile, reconcile_outdated};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
const MAX_RETRIES: usize = 5;

/// Checks all topics once in each history that began with a loss. Any number of nodes may do that at once. It never returns.
pub(super) async fn run(directory: &Directory) {
    let mut checked = None;
    loop {
        checked = directory.local.history.later_than(checked).await;
        // `cluster recover` reports the disagreements first. A node that has just joined may not know of it yet.
        let shards = &directory.local.shards;
        while directory.cluster.read_barrier(shards.meta()).await.is_err() || shards.has_unfinished_recovery()
        {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        let mut reported = None;
        while let Err(error) = Box::pin(repair_all(directory)).await {
            if reported.replace(error.cause.code) != Some(error.cause.code) {
                tracing::warn!(%error, "failed to check the restored topics; retrying");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        if let Err(error) = retry(|| add_unrestored_group_topics(directory)).await {
            tracing::warn!(%error, "failed to add the restored offsets to their groups; a group finds them with its next commit");
        }
    }
}

/// Repairs the topics after `cluster recover`, and returns those whose shards have disagreed.
pub async fn after_recovery(directory: &Directory) -> KafkaResult<Vec<TornTopic>> {
    let torn = Vec::from_iter(retry(|| scan(directory)).await?.into_iter().map(report));
    retry(|| repair_all(directory)).await?;
    // A group at its limit of topics must not keep the recovery from finishing.
    if let Err(error) = retry(|| add_unrecovered_group_topics(directory)).await {
        tracing::warn!(%error, "failed to add the recovered offsets to their groups; a group finds them with its next commit");
    }
    retry(|| reconcile_outdated(directory)).await.map(|()| torn)
}

/// The leaders of recovered shards are still changing.
pub async fn retry<T, F: Future<Output = KafkaResult<T>>>(step: impl Fn() -> F) -> KafkaResult<T> {
    for _ in 0..MAX_RETRIES {
        if let Ok(result) = Box::pin(step()).await {
            return Ok(result);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Box::pin(step()).await
}

fn report(found: Disagreement) -> TornTopic {
    let (kind, problem) = found.kind.describe();
    let mut torn = TornTopic::default();
    torn.message = format!(
        "topic {}/{}: {problem} {}",
        found.tenant,
        found.topic,
        counted(found.partitions.len() as u64, "partition")
    );
    torn.tenant = found.tenant.to_string();
    torn.topic = found.topic.to_string();
    torn.kind = kind;
    torn.partitions = found.partitions;
    tracing::warn!(problem = torn.message, "the shards of a topic disagree after a recovery");
    torn
}

async fn repair_all(directory: &Directory) -> KafkaResult<()> {
    let suspected = scan(directory).await?;
    if suspected.is_empty() {
        return Ok(());
    }
    // A change that is in progress looks like a disagreement, but only until the next read barriers.
    let mut result = Ok(());
    for found in scan(directory).await? {
        let is_same = |other: &Disagreement| {
            other.topic == found.topic && other.tenant == found.tenant && other.kind == found.kind
        };
        if !suspected.iter().any(is_same) {
            continue;
        }
        let name = StreamRef { tenant: found.tenant, name: found.topic };
        let repaired = match found.kind {
            DisagreementKind::NewerDescription(topic, config) => {
                describe(directory, &name, topic, config).await
            }
            DisagreementKind::NotDeleted(time) => {
                finish_deletion(directory, &name, &found.partitions, time).await
            }
            _ => Ok(()),
        };
        // One topic must not keep the others from being repaired.
        result = result.and(repaired);
    }
    result
}

async fn scan(directory: &Directory) -> KafkaResult<Vec<Disagreement>> {
    let states = directory.states().latest_of_all(Selection::AllStreams).await?;
    Ok(with_locked(&states, find_disagreements))
}

fn with_locked<T>(states: &[StateRef], read: impl FnOnce(&[&ShardState]) -> T) -> T {
    let locks = Vec::from_iter(states.iter().map(StateRef::get));
    read(&Vec::from_iter(locks.iter().map(|state| &**state)))
}

/// [`add_group_topics`] for the periods that `cluster recover` has given up.
async fn add_unrecovered_group_topics(directory: &Directory) -> KafkaResult<()> {
    // The placement is in shard 0, so it is read before the other states are locked.
    let Some(placement) = directory.local.shards.stored_placement() else { return Ok(()) };
    let is_lost = |own, time| placement.losses.at(time, |shard| shard == own).is_some();
    add_group_topics(directory, find_unlisted(directory, is_lost).await?).await
}

/// [`add_group_topics`] after a restore that has ended each shard at its own time.
async fn add_unrestored_group_topics(directory: &Directory) -> KafkaResult<()> {
    let Some((archive, start)) = directory.local.archive.as_ref().zip(directory.local.history.start()) else {
        return Ok(());
    };
    // Usually there is no candidate, which saves the requests to the archive.
    if find_unlisted(directory, |_, time| time <= start).await?.is_empty() {
        return Ok(());
    }
    let lost = archive.lost_periods().await?;
    let is_lost = |shard, time| lost.get(&shard).is_some_and(|period| period.contains(&time));
    add_group_topics(directory, find_unlisted(directory, is_lost).await?).await
}

async fn find_unlisted(
    directory: &Directory,
    is_lost: impl Fn(ShardId, HybridTime) -> bool,
) -> KafkaResult<Vec<(GroupId, StreamName)>> {
    let states = directory.states().latest_of_all(Selection::AllStreamsAndGroups).await?;
    Ok(with_locked(&states, |states| find_unlisted_offsets(states, is_lost)).into_keys().collect())
}

/// Adds a topic to a group again if the group's shard has lost that change, but a partition still has the offset. A reset or a deletion of
/// the group would otherwise miss it.
async fn add_group_topics(directory: &Directory, unlisted: Vec<(GroupId, StreamName)>) -> KafkaResult<()> {
    for (group, topic) in unlisted {
        let shard = directory.local.shards.route_group(&group);
        let name = StreamRef { tenant: group.tenant.clone(), name: topic.clone() };
        directory
            .catalog
            .change_in(shard, KafkaOp::AddGroupTopic { group: group.clone(), topic }.into(), &name)
            .await?;
        tracing::warn!(topic = %name, group = ?group.name.as_str(), "added the topic of restored offsets to their group");
    }
    Ok(())
}

/// Gives partition 0 the description that only other partitions have.
async fn describe(
    directory: &Directory,
    name: &StreamRef,
    lost: Topic,
    config: StreamConfig,
) -> KafkaResult<()> {
    let Some(op) = directory.states().query(name, DescribingOp { lost, config }).await? else {
        return Ok(());
    };
    directory.catalog.change(name, op).await?;
    tracing::warn!(topic = %name, "recovered the description of a restored topic from its partitions");
    reconcile(directory, name).await.map(drop)
}

/// The operation that recovers a description.
struct DescribingOp {
    lost: Topic,
    config: StreamConfig,
}

impl StreamQuery for DescribingOp {
    type Response = Option<ControlOp>;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        describing_op(state, stream, self.lost.clone(), self.config.clone())
    }
}

/// Returns `None` if a later change has made the description obsolete.
fn describing_op(
    state: &ShardState,
    name: &StreamRef,
    lost: Topic,
    config: StreamConfig,
) -> Option<ControlOp> {
    let StreamRef { tenant, name } = name.clone();
    let is_deleted =
        state.journal().last_deletion(&tenant, &name).is_some_and(|event| event.time > lost.version);
    if is_deleted || state.restores().of_name(&tenant, &name).is_some() {
        return None;
    }
    let Some((stream, first)) = state.find(&tenant, &name) else {
        return Some(KafkaOp::SyncPartition { tenant, name, config, topic: lost }.into());
    };
    let live = state.kafka().topics.of(stream, first).into_owned();
    let mirror = live.config.mirror().and_then(|name| name.parse().ok());
    let partitions = live.config.partitions.max(lost.config.partitions);
    let (config, settings) = if live.version < lost.version {
        (config, lost.config.settings)
    } else if live.config.partitions < partitions {
        // A client has created the topic again.
        (first.config.clone(), live.config.settings)
    } else {
        return None;
    };
    let topic = TopicConfig { partitions, settings };
    Some(match mirror {
        // A mirrored topic rejects ordinary changes. If the lost change was its promotion, this repeats that.
        Some(mirror) => {
            let step = Step::Topic(name, TopicStep::Define { existing: Some(stream), config, topic });
            ControlOp::Mirror(Box::new(MirrorOp { tenant, mirror, generation: None, step }))
        }
        None => KafkaOp::ConfigureTopic {
            stream,
            version: live.version,
            expected: first.config.clone(),
            config,
            topic,
        }
        .into(),
    })
}

/// Deletes the partitions that have outlived their topic's deletion. An undelete brings them back with all their records.
async fn finish_deletion(
    directory: &Directory,
    name: &StreamRef,
    partitions: &[u32],
    version: HybridTime,
) -> KafkaResult<()> {
    for partition in partitions.iter().map(|index| Partition::new(name, *index).stream).collect::<Vec<_>>() {
        let Some(stream) = directory.states().query(&partition, LiveId).await? else {
            continue;
        };
        directory.catalog.change(&partition, KafkaOp::DeletePartition { stream, version }.into()).await?;
    }
    tracing::warn!(topic = %name, ?partitions, "finished the deletion of a restored topic");
    Ok(())
}
