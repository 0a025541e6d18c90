//! Brings back the consumer groups whose offsets a restore brings back, so that Kafka's tools list them and their offsets can expire.

use std::collections::{BTreeMap, BTreeSet};

use duramen_api::{Code, Result, StreamRef};
use duramen_shards::query::ShardQuery;
use duramen_shards::query::stream::RunningRestore;
use duramen_state::{Selection, ShardState};
use duramen_types::kafka::{GroupId, KafkaOp};
use duramen_types::{FeatureLevel, RestoreSpec, StreamName};

use super::job::{Kind, Role};
use super::sources::Sources;

/// Adds the job's topic to every group that had a restored cursor's name at the restored time. The jobs of all partitions must have begun.
pub(super) async fn register(sources: &Sources, spec: &RestoreSpec) -> Result<()> {
    let Some(topic) = &spec.topic else { return Ok(()) };
    if Role::of(spec) == Role::Partition || Kind::of(spec) == Kind::Copy {
        return Ok(());
    }
    let shards = &sources.directory.local.shards;
    let name = StreamRef { tenant: spec.tenant.clone(), name: spec.name.clone() };
    let partitions = sources.states().known_of_topic(&name, topic.jobs).await?;
    let mut cursors = BTreeSet::new();
    for index in 0..topic.jobs {
        let partition = StreamRef { tenant: spec.tenant.clone(), name: spec.name.partition(index) };
        let running = partitions.query(&partition, RunningRestore);
        cursors.extend(running.into_iter().flat_map(|running| running.job.cursors.into_keys()));
    }
    let mut by_shard = BTreeMap::<_, Vec<_>>::new();
    for name in cursors {
        let group = GroupId { tenant: spec.tenant.clone(), name };
        by_shard.entry(shards.route_group(&group).id()).or_default().push(group);
    }
    for (id, mut groups) in by_shard {
        let shard = shards.route(id);
        let selection = Selection::Groups(spec.tenant.clone());
        let state = sources.states().latest(shard.clone(), selection.clone()).await?;
        groups.retain(|group| !HasTopic { group, topic: &spec.name }.evaluate(&state.get()));
        if groups.is_empty() || state.get().level() < FeatureLevel::TOPIC_RECOVERY {
            continue;
        }
        let past = match sources.reads.as_of.state_at_log_time(shard.clone(), selection, spec.as_of).await {
            // The time has just left the recovery window. The group's next commit registers it.
            Err(error) if error.code == Code::NotCovered => continue,
            past => past?,
        };
        groups.retain(|group| HasTopic { group, topic: &spec.name }.evaluate(&past));
        for group in groups {
            let op = KafkaOp::AddGroupTopic { group, topic: spec.name.clone() };
            sources.directory.catalog.change_in(shard.clone(), op.into(), &name).await?;
        }
    }
    Ok(())
}

/// Whether the group exists, and may have offsets in the topic.
struct HasTopic<'a> {
    group: &'a GroupId,
    topic: &'a StreamName,
}

impl ShardQuery for HasTopic<'_> {
    type Response = bool;

    fn evaluate(&self, state: &ShardState) -> Self::Response {
        state.kafka().groups.get(self.group).is_some_and(|stored| stored.topics.contains(self.topic))
    }
}
