//! The topics of an export. Only partition 0 describes a topic reliably, and the other partitions may be in shards that are exported earlier.

use std::collections::{BTreeMap, BTreeSet};

use duramen_state::ShardState;
use duramen_text::jsonl::{TopicDefinition, TopicLine};
use duramen_types::kafka::{TopicConfig, TopicId};
use duramen_types::{ShardId, StreamName, TenantName};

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

impl Topics {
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
                let TopicConfig { partitions, mut settings } = topic.config.clone();
                // An import can set no other internal setting.
                settings.retain(|name, _| name == TopicConfig::COMPACTION || !TopicConfig::is_internal(name));
                let definition =
                    TopicDefinition { partitions, settings, config: Some(stream.config.clone()) };
                let line =
                    TopicLine { tenant: Some(tenant.clone()), stream: Some(name.clone()), topic: definition };
                self.by_name.insert((tenant, name), Topic { id: topic.id, partitions, line: Some(line) });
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
