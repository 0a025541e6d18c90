//! The topic descriptions of a shard's streams, and the tombstones of deleted topics.
//!
//! Any node may propose the operations on partitions, and they may arrive late. Versions make a late operation harmless.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use duramen_types::kafka::{Topic, TopicConfig};
use duramen_types::{
    DecodeError, HybridTime, Reader, StreamConfig, StreamId, StreamName, TenantName, Writer,
};

use super::stream_id;
use crate::excerpt::items_of;
use crate::{Change, ControlResult, Rejection, Selection, ShardState, Stream, mirror};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Topics {
    pub(super) by_stream: BTreeMap<StreamId, Topic>,
    tombstones: BTreeMap<(TenantName, StreamName), Topic>,
}

impl Topics {
    /// The stored description. An ordinary stream has none.
    pub fn get(&self, id: StreamId) -> Option<&Topic> {
        self.by_stream.get(&id)
    }

    /// The topic that a stream belongs to. An ordinary stream is a topic with one partition.
    pub fn of(&self, id: StreamId, stream: &Stream) -> Cow<'_, Topic> {
        self.get(id)
            .map_or_else(|| Cow::Owned(Topic::new(stream.created, TopicConfig::default())), Cow::Borrowed)
    }

    /// All stored descriptions, including the copies in partitions.
    pub const fn stored(&self) -> &BTreeMap<StreamId, Topic> {
        &self.by_stream
    }

    /// The deleted topics whose other partitions may still exist. A tombstone's version is the time of the deletion.
    pub const fn tombstones(&self) -> &BTreeMap<(TenantName, StreamName), Topic> {
        &self.tombstones
    }

    /// Raises the version after a change to partition 0, so that the other partitions follow it.
    pub(crate) fn note_configured(&mut self, id: StreamId, time: HybridTime) {
        if let Some(topic) = self.by_stream.get_mut(&id) {
            topic.version = time;
        }
    }

    /// Gives the topic whose partition 0 is `stream` at least this many partitions. Returns whether it had fewer.
    pub(crate) fn grow(&mut self, id: StreamId, stream: &Stream, partitions: u32, time: HybridTime) -> bool {
        let mut topic = self.of(id, stream).into_owned();
        let grows = topic.config.partitions < partitions;
        if grows {
            topic.config.partitions = partitions;
            topic.version = time;
            self.by_stream.insert(id, topic);
        }
        grows
    }

    /// Leaves a tombstone if the deleted stream is partition 0 of a larger topic.
    pub(crate) fn note_deleted(&mut self, id: StreamId, stream: &Stream, time: HybridTime) {
        let partitions = self.get(id).map_or(1, |topic| topic.config.partitions);
        if partitions > 1 && !stream.name.is_system() {
            let key = (stream.tenant.clone(), stream.name.clone());
            let partitions = self
                .tombstones
                .get(&key)
                .map_or(partitions, |earlier| earlier.config.partitions.max(partitions));
            self.tombstones
                .insert(key, Topic::new(time, TopicConfig { partitions, ..TopicConfig::default() }));
        }
    }

    pub(super) fn remove_tombstone(&mut self, tenant: &TenantName, name: &StreamName, version: HybridTime) {
        let key = (tenant.clone(), name.clone());
        if self.tombstones.get(&key).is_some_and(|tombstone| tombstone.version <= version) {
            self.tombstones.remove(&key);
        }
    }

    pub(super) fn excerpt(&self, selection: &Selection, streams: &BTreeSet<StreamId>) -> Self {
        let tombstones = self.tombstones.iter().filter(|((tenant, name), _)| selection.covers(tenant, name));
        Self {
            by_stream: items_of(&self.by_stream, streams),
            tombstones: tombstones.map(|(name, topic)| (name.clone(), topic.clone())).collect(),
        }
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.list(&self.by_stream, |out, (id, topic)| topic.encode(out.u64(id.get())));
        out.list(&self.tombstones, |out, ((tenant, name), topic)| {
            topic.encode(out.text(tenant.as_str()).text(name.as_str()))
        });
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            by_stream: reader.sorted(|reader| Ok((stream_id(reader)?, Topic::decode(reader)?)))?,
            tombstones: reader
                .sorted(|reader| Ok(((reader.parsed()?, reader.parsed()?), Topic::decode(reader)?)))?,
        })
    }
}

pub(crate) fn create(
    state: &mut ShardState,
    id: StreamId,
    stream: Stream,
    topic: &TopicConfig,
) -> Result<ControlResult, Rejection> {
    let time = stream.created;
    let event = Change::Created(stream.config.clone());
    state.create_stream(id, stream)?;
    state.record(time, id, event);
    state.kafka.topics.by_stream.insert(id, Topic::new(time, topic.clone()));
    mirror::follow_settings(state, id, time);
    Ok(ControlResult::Created(id))
}

pub(crate) fn configure(
    state: &mut ShardState,
    id: StreamId,
    time: HybridTime,
    expected: (HybridTime, &StreamConfig),
    config: &StreamConfig,
    topic: &TopicConfig,
) -> Result<(), Rejection> {
    let stored = state.kafka.topics.get(id).cloned();
    let stream = state.unblocked_stream(id)?;
    let current = stored.unwrap_or_else(|| Topic::new(stream.created, TopicConfig::default()));
    if (current.version, &stream.config) != expected || topic.partitions < current.config.partitions {
        return Err(Rejection::ConfigChanged(Box::new(stream.config.clone())));
    }
    stream.config = config.clone();
    state.kafka.topics.by_stream.insert(id, Topic { id: current.id, version: time, config: topic.clone() });
    state.record(time, id, Change::Configured(config.clone()));
    mirror::follow_settings(state, id, time);
    Ok(())
}

/// Records no event, because partition 0 has recorded the change for the whole topic.
pub(super) fn sync_partition(
    state: &mut ShardState,
    new: StreamId,
    wanted: Stream,
    topic: &Topic,
) -> Result<(), Rejection> {
    let time = wanted.created;
    let existing = state.stream_id(&wanted.tenant, &wanted.name);
    match existing.map(|id| (id, state.kafka.topics.get(id))) {
        None => state.create_stream(new, wanted)?,
        Some((_, Some(stored))) if stored.version >= topic.version => return Ok(()),
        Some((id, Some(stored))) if stored.id == topic.id => {
            state.unblocked_stream(id)?.config = wanted.config
        }
        // A new topic must not inherit the records of an earlier one.
        Some((id, _)) => return Err(Rejection::StreamExists(id)),
    }
    state.kafka.topics.by_stream.insert(existing.unwrap_or(new), topic.clone());
    mirror::follow_settings(state, existing.unwrap_or(new), time);
    Ok(())
}
