//! Repairs the topics whose shards disagree after a cluster restore, as far as that needs no decision by an operator (ADR 36).
//!
//! The [reconciler](super::reconciler) makes partitions follow partition 0. This job covers the cases in which partition 0 doesn't know them.

use std::time::Duration;

use duramen_api::StreamRef;
use duramen_state::{Disagreement, DisagreementKind, ShardState, find_disagreements};
use duramen_types::kafka::{KafkaOp, Topic, TopicConfig};
use duramen_types::{HybridTime, StreamConfig};
use futures::future::try_join_all;

use super::KafkaResult;
use super::lookup::{Directory, Partition};
use super::reconciler::reconcile;
use crate::query::StreamQuery;
use crate::query::stream::LiveId;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Checks all topics once in each history that began with a loss. Any number of nodes may do that at once. It never returns.
pub(super) async fn run(directory: &Directory) {
    let mut checked = None;
    loop {
        checked = directory.local.history.later_than(checked).await;
        while let Err(error) = Box::pin(repair_all(directory)).await {
            tracing::debug!(%error, "failed to check the restored topics; retrying");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

async fn repair_all(directory: &Directory) -> KafkaResult<()> {
    let suspected = scan(directory).await?;
    if suspected.is_empty() {
        return Ok(());
    }
    // A change that is in progress looks like a disagreement, but only until the next read barriers.
    for found in scan(directory).await? {
        let is_same = |other: &Disagreement| {
            other.topic == found.topic && other.tenant == found.tenant && other.kind == found.kind
        };
        if !suspected.iter().any(is_same) {
            continue;
        }
        let name = StreamRef { tenant: found.tenant, name: found.topic };
        match found.kind {
            DisagreementKind::NewerDescription(topic, config) => {
                describe(directory, &name, topic, config).await?
            }
            DisagreementKind::NotDeleted(time) => {
                finish_deletion(directory, &name, &found.partitions, time).await?
            }
            _ => {}
        }
    }
    Ok(())
}

async fn scan(directory: &Directory) -> KafkaResult<Vec<Disagreement>> {
    let shards = directory.local.shards.every_data_shard();
    try_join_all(shards.iter().map(|shard| directory.cluster.read_barrier(shard))).await?;
    // This is no query, because it compares whole states. It runs only after a restore.
    let locks: Vec<_> = shards.iter().map(|shard| shard.local_state()).collect();
    Ok(find_disagreements(&locks.iter().map(|state| &**state).collect::<Vec<_>>()))
}

/// Gives partition 0 the description that only other partitions have.
async fn describe(
    directory: &Directory,
    name: &StreamRef,
    lost: Topic,
    config: StreamConfig,
) -> KafkaResult<()> {
    let shard = directory.shard(name);
    let Some(op) = directory.local.shards.query(name, DescribingOp { lost, config }) else { return Ok(()) };
    directory.catalog.control(shard, op.into(), name).await?;
    tracing::warn!(topic = %name, "recovered the description of a restored topic from its partitions");
    reconcile(directory, name).await.map(drop)
}

/// The operation that recovers a description.
struct DescribingOp {
    lost: Topic,
    config: StreamConfig,
}

impl StreamQuery for DescribingOp {
    type Response = Option<KafkaOp>;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response {
        describing_op(state, stream, self.lost.clone(), self.config.clone())
    }
}

/// Returns `None` if a later change has made the description obsolete.
fn describing_op(state: &ShardState, name: &StreamRef, lost: Topic, config: StreamConfig) -> Option<KafkaOp> {
    let StreamRef { tenant, name } = name.clone();
    let is_deleted =
        state.journal().last_deletion(&tenant, &name).is_some_and(|event| event.time > lost.version);
    if is_deleted || state.restores().of_name(&tenant, &name).is_some() {
        return None;
    }
    let Some((stream, first)) = state.find(&tenant, &name) else {
        return Some(KafkaOp::SyncPartition { tenant, name, config, topic: lost });
    };
    let live = state.kafka().topics.of(stream, first).into_owned();
    let partitions = live.config.partitions.max(lost.config.partitions);
    let (config, settings) = if live.version < lost.version {
        (config, lost.config.settings)
    } else if live.config.partitions < partitions {
        // A client has created the topic again.
        (first.config.clone(), live.config.settings)
    } else {
        return None;
    };
    Some(KafkaOp::ConfigureTopic {
        stream,
        version: live.version,
        expected: first.config.clone(),
        config,
        topic: TopicConfig { partitions, settings },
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
        let shard = directory.shard(&partition);
        let Some(stream) = directory.local.shards.query(&partition, LiveId) else {
            continue;
        };
        directory
            .catalog
            .control(shard, KafkaOp::DeletePartition { stream, version }.into(), &partition)
            .await?;
    }
    tracing::warn!(topic = %name, ?partitions, "finished the deletion of a restored topic");
    Ok(())
}
