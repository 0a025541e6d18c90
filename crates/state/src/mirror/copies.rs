//! Describes topics with their offsets and cursors, from the states of all data shards.

use std::collections::BTreeMap;

use duramen_types::kafka::{CommittedOffset, TopicConfig, TopicId};
use duramen_types::mirror::{CursorCopy, PartitionCopy, TopicCopy};
use duramen_types::{StreamConfig, StreamId, StreamName, TenantName};

use crate::{ShardState, Stream};

#[derive(Debug, Default)]
pub struct TopicCopies {
    topics: BTreeMap<StreamName, (TopicCopy, StreamConfig)>,
    partitions: Vec<(StreamName, TopicId, u32, PartitionCopy)>,
}

impl TopicCopies {
    /// Adds one shard's partitions of the selected topics, whose names all start with `prefix`.
    pub fn add(
        &mut self,
        state: &ShardState,
        tenant: &TenantName,
        prefix: &str,
        is_selected: impl Fn(&StreamName, &TopicConfig) -> bool,
    ) {
        for (id, stream) in state.list(tenant, prefix, None) {
            let (name, index) = stream.name.as_partition().unwrap_or_else(|| (stream.name.clone(), 0));
            let topic = state.kafka().topics.of(id, stream);
            if !is_selected(&name, &topic.config) {
                continue;
            }
            self.partitions.push((name.clone(), topic.id, index, describe_partition(state, id, stream)));
            if index == 0 {
                let copy = TopicCopy { topic: topic.into_owned(), partitions: BTreeMap::new() };
                self.topics.insert(name, (copy, stream.config.clone()));
            }
        }
    }

    /// Each topic, with the stream configuration of its partition 0.
    pub fn finish(mut self) -> BTreeMap<StreamName, (TopicCopy, StreamConfig)> {
        for (name, owner, index, partition) in self.partitions {
            // A stream of that name may be the leftover of an earlier topic.
            if let Some((copy, _)) = self.topics.get_mut(&name)
                && copy.topic.id == owner
                && index < copy.topic.config.partitions
            {
                copy.partitions.insert(index, partition);
            }
        }
        self.topics
    }
}

fn describe_partition(state: &ShardState, id: StreamId, stream: &Stream) -> PartitionCopy {
    let cursors = stream.cursors.iter().map(|(name, cursor)| {
        let committed = CommittedOffset {
            offset: cursor.offset,
            metadata: state.kafka().metadata.get(id, name).to_owned(),
        };
        (name.clone(), CursorCopy { committed, is_mirrored: state.mirrors().owns_cursor(id, name) })
    });
    PartitionCopy {
        id,
        created: stream.created,
        offsets: stream.trimmed..stream.next,
        mark: state.mirrors().partition(id).map(|partition| partition.mark).unwrap_or_default(),
        cursors: cursors.collect(),
    }
}
