//! The topics of an export. Only partition 0 describes a topic reliably, and the other partitions may be in shards that are exported earlier.

use std::collections::{BTreeMap, BTreeSet};

use duramen_archive::BranchView;
use duramen_state::{DisagreementKind, ShardState, find_disagreements};
use duramen_text::jsonl::{TopicDefinition, TopicLine};
use duramen_types::kafka::{TopicConfig, TopicId};
use duramen_types::{ShardId, StreamConfig, StreamName, TenantName, kafka};

use super::Streams;
use crate::{Plan, Result, topics};

/// The topics of the shards that were replayed so far. A topic with one partition and no Kafka settings counts as an ordinary stream.
#[derive(Default)]
pub(super) struct Topics {
    shards: BTreeSet<ShardId>,
    by_name: BTreeMap<(TenantName, StreamName), Topic>,
}

pub(super) struct Topic {
    pub(super) id: TopicId,
    pub(super) partitions: u32,
    /// The description, until it is written.
    pub(super) line: Option<TopicLine>,
}

impl Topic {
    fn new(tenant: TenantName, name: StreamName, topic: &kafka::Topic, config: StreamConfig) -> Self {
        let TopicConfig { partitions, mut settings } = topic.config.clone();
        // An import can set no other internal setting.
        settings.retain(|name, _| name == TopicConfig::COMPACTION || !TopicConfig::is_internal(name));
        let definition = TopicDefinition { partitions, settings, config: Some(config) };
        let line = TopicLine { tenant: Some(tenant), stream: Some(name), topic: definition };
        Self { id: topic.id, partitions, line: Some(line) }
    }
}

impl Topics {
    /// Starts with the descriptions that partition 0 has lost, which a restored cluster would recover too. It warns of the wanted topics
    /// whose shards disagree.
    pub(super) async fn new(view: &BranchView, plan: &Plan, wanted: &Streams) -> Result<Self> {
        let mut known = Self::default();
        if plan.consistent {
            return Ok(known);
        }
        let states = topics::data_states(view, plan).await?;
        let mut recovered = Vec::new();
        for found in find_disagreements(&Vec::from_iter(&states)) {
            let is_wanted = match wanted {
                Streams::All => true,
                Streams::Tenant(tenant) => *tenant == found.tenant,
                Streams::One { tenant, stream } => *tenant == found.tenant && *stream == found.topic,
            };
            if !is_wanted {
                continue;
            }
            if let DisagreementKind::NewerDescription(topic, config) = found.kind.clone() {
                recovered.push((found.tenant.clone(), found.topic.clone(), topic, config));
            }
            tracing::warn!(
                "in a cluster that is restored to this position, {}",
                topics::describe(found).message
            );
        }
        recovered.sort_by_key(|(.., topic, _)| topic.version);
        for (tenant, name, topic, config) in recovered {
            known.by_name.insert((tenant.clone(), name.clone()), Topic::new(tenant, name, &topic, config));
        }
        Ok(known)
    }

    pub(super) fn has_shard(&self, shard: ShardId) -> bool {
        self.shards.contains(&shard)
    }

    pub(super) fn add_shard(&mut self, shard: ShardId, state: &ShardState) {
        if !self.shards.insert(shard) {
            return;
        }
        for (id, topic) in state.kafka().topics.stored() {
            if let Some(stream) = state.stream(*id)
                && !stream.name.is_system()
                && topic.config != TopicConfig::default()
            {
                let tenant = stream.tenant.clone();
                let name = stream.name.clone();
                let entry = self.by_name.entry((tenant.clone(), name.clone()));
                entry.or_insert_with(|| Topic::new(tenant, name, topic, stream.config.clone()));
            }
        }
    }

    /// The partition count, or 0 if the name is not a topic's.
    pub(super) fn partitions(&self, tenant: &TenantName, name: &StreamName) -> u32 {
        self.by_name.get(&(tenant.clone(), name.clone())).map_or(0, |topic| topic.partitions)
    }

    pub(super) fn get_mut(&mut self, tenant: &TenantName, name: &StreamName) -> Option<&mut Topic> {
        self.by_name.get_mut(&(tenant.clone(), name.clone()))
    }
}
