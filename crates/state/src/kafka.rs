//! The part of a shard's state that the Kafka protocol needs (ADR 32).

mod commit_metadata;
mod epochs;
mod groups;
mod producers;
pub(crate) mod topics;

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::kafka::{GroupChange, HistoryId, KafkaOp};
use duramen_types::{
    DecodeError, EntryId, FeatureLevel, HybridTime, Offset, Reader, RestoreSpec, StreamId, Writer,
};

pub use self::commit_metadata::CommitMetadata;
pub use self::epochs::{EpochHistory, Epochs};
pub(crate) use self::epochs::{MAX_SOURCE_EPOCH, epoch_at};
pub use self::groups::{Groups, StoredGroup};
pub use self::producers::KafkaProducers;
pub use self::topics::Topics;
use crate::{ControlResult, Rejection, Selection, ShardState, Stream, mirror};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KafkaState {
    pub topics: Topics,
    pub metadata: CommitMetadata,
    pub groups: Groups,
    pub epochs: Epochs,
    pub producers: KafkaProducers,
}

impl KafkaState {
    pub(crate) fn excerpt(&self, selection: &Selection, streams: &BTreeSet<StreamId>) -> Self {
        Self {
            topics: self.topics.excerpt(selection, streams),
            metadata: self.metadata.excerpt(streams),
            groups: match selection {
                Selection::Groups(tenant) | Selection::Links(tenant) => self.groups.excerpt(tenant),
                Selection::AllStreamsAndGroups => self.groups.clone(),
                _ => Groups::default(),
            },
            epochs: self.epochs.excerpt(streams),
            producers: KafkaProducers::default(),
        }
    }

    /// Forgets a stream that was deleted or replaced, except for its epochs.
    pub(crate) fn forget(&mut self, id: StreamId) {
        self.topics.by_stream.remove(&id);
        self.metadata.replace(id, Default::default());

        self.producers.streams.remove(&id);
    }

    /// Describes the `copy` that a restore swaps in. Its cursors must not be moved back to its tail yet.
    ///
    /// `deleted` is the stream that had the name last, if there is no live stream.
    pub(crate) fn swap_in(
        &mut self,
        copy: StreamId,
        stream: &Stream,
        spec: &mut RestoreSpec,
        deleted: Option<StreamId>,
        level: FeatureLevel,
        time: HybridTime,
    ) {
        let mut metadata = Default::default();
        if let Some(restore) = &mut spec.topic {
            self.topics.by_stream.insert(copy, restore.topic.clone());
            metadata = std::mem::take(&mut restore.metadata);
            self.epochs.swap_in(copy, spec, deleted, level, time);
        }
        if let Some(live) = spec.live {
            if spec.keeps_live_cursors() {
                metadata = self.metadata.of_stream(live);
            }
            let keeps_producers = spec.continues_live || spec.extension.keep_new.is_some();
            if keeps_producers && self.producers.streams.contains(&live) {
                self.producers.streams.insert(copy);
            }
            self.forget(live);
            self.epochs.forget(live);
        }
        // Metadata describes one position, so a cursor that moves loses it.
        metadata.retain(|name, _| stream.cursors.get(name).is_some_and(|cursor| cursor.offset <= spec.end));
        self.metadata.replace(copy, metadata);
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        self.topics.encode(out);
        self.metadata.encode(out);
        self.groups.encode(out);
        self.epochs.encode(out);
        self.producers.encode(out);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            topics: Topics::decode(reader)?,
            metadata: CommitMetadata::decode(reader)?,
            groups: Groups::decode(reader)?,
            epochs: Epochs::decode(reader)?,
            producers: KafkaProducers::decode(reader)?,
        })
    }
}

pub(crate) fn apply(
    state: &mut ShardState,
    entry: EntryId,
    time: HybridTime,
    op: &KafkaOp,
) -> Result<ControlResult, Rejection> {
    let new = StreamId::new(entry.index.get());
    match op {
        KafkaOp::CreateTopic { tenant, name, config, topic } => {
            return topics::create(
                state,
                new,
                Stream::new(tenant.clone(), name.clone(), config.clone(), time),
                topic,
            );
        }
        KafkaOp::ConfigureTopic { stream, version, expected, config, topic } => {
            state.mirrors.check_ordinary(*stream)?;
            topics::configure(state, *stream, time, (*version, expected), config, topic)?;
        }
        KafkaOp::SyncPartition { tenant, name, config, topic } => {
            topics::sync_partition(
                state,
                new,
                Stream::new(tenant.clone(), name.clone(), config.clone(), time),
                topic,
            )?;
        }
        KafkaOp::DeletePartition { stream, version } => {
            if state.kafka.topics.get(*stream).is_some_and(|topic| topic.version <= *version) {
                state.delete_stream(time, *stream)?;
            }
        }
        KafkaOp::AdoptPartition { stream, config, topic } => {
            if state.kafka.topics.get(*stream).is_some_and(|stored| stored.version < topic.version) {
                state.unblocked_stream(*stream)?.config = config.clone();
                state.kafka.topics.by_stream.insert(*stream, topic.clone());
                mirror::follow_settings(state, *stream, time);
            }
        }
        KafkaOp::AddGroupTopic { group, topic } => {
            let mut topics =
                state.kafka.groups.get(group).map(|stored| stored.topics.clone()).unwrap_or_default();
            if topics.insert(topic.clone()) {
                state.kafka.groups.change(group, &GroupChange::SetTopics(topics), state.level, time)?;
            }
        }
        KafkaOp::RemoveTombstone { tenant, name, version } => {
            state.kafka.topics.remove_tombstone(tenant, name, *version)
        }
        KafkaOp::CommitCursors { cursor, offsets } => {
            let results = offsets.iter().map(|(stream, committed)| match committed {
                Some(committed) => {
                    state.commit_cursor(time, *stream, cursor, committed.offset, &committed.metadata)
                }
                None => state.delete_cursor(*stream, cursor).map(drop),
            });
            return Ok(ControlResult::Each(results.collect()));
        }
        KafkaOp::ChangeGroup { term, .. } if *term != entry.term => return Err(Rejection::StaleCoordinator),
        KafkaOp::ChangeGroup { group, change, .. } => {
            state.kafka.groups.change(group, change, state.level, time)?
        }
    }
    Ok(ControlResult::Done)
}

pub(crate) fn begin_epoch(state: &mut ShardState, history: HistoryId, time: HybridTime) {
    if state.kafka.epochs.is_due(history) {
        if state.level >= FeatureLevel::TOPIC_RECOVERY {
            state.downtime = state.downtime();
            state.downtime.add(history.start..time);
            // Level 1 has no epochs, so restores at that level have left no trace.
            let was_at_level_1 = state.journal.opened > Some(history.start);
            state.downtime.is_incomplete |= was_at_level_1 && state.downtime.end().is_some();
        }
        state.kafka.epochs.begin(history, state.level, time, visible_tails(&state.streams));
        state.kafka.groups.drop_members(time);
        state.transactions.decisions.retire();
    }
}

pub(crate) fn restart(state: &mut ShardState, time: HybridTime) {
    state.kafka.epochs.restart(time, visible_tails(&state.streams));
}

fn visible_tails(streams: &BTreeMap<StreamId, Stream>) -> impl Iterator<Item = (StreamId, Offset)> {
    streams.iter().filter(|(_, stream)| !stream.name.is_hidden()).map(|(id, stream)| (*id, stream.next))
}

fn stream_id(reader: &mut Reader<'_>) -> Result<StreamId, DecodeError> {
    reader.u64().map(StreamId::new)
}
