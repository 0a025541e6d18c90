//! The steps of a mirror in the data shards.

use std::collections::btree_map::Entry;

use duramen_types::kafka::TopicConfig;
use duramen_types::mirror::{CursorUpdate, PartitionSync, TopicStep};
use duramen_types::{HybridTime, StreamId, StreamName};

use super::{MirrorId, MirroredPartition, require};
use crate::catalog::check_within_tail;
use crate::kafka::topics;
use crate::{Cursor, Rejection, ShardState, Stream};

fn owns(state: &ShardState, mirror: &MirrorId, id: StreamId) -> bool {
    state.mirrors.partition(id).is_some_and(|partition| partition.mirror == *mirror)
}

/// Starts or ends the mirroring of a stream, after its topic's settings were stored.
pub(crate) fn follow_settings(state: &mut ShardState, id: StreamId, time: HybridTime) {
    let Some(stream) = state.streams.get_mut(&id) else { return };
    if let Some(name) = state.kafka.topics.get(id).and_then(|topic| topic.config.mirror()?.parse().ok()) {
        let mirror = (stream.tenant.clone(), name);
        if let Entry::Vacant(entry) = state.mirrors.partitions.entry(id) {
            entry.insert(MirroredPartition { mirror, mark: Default::default(), cursors: Default::default() });
            state.kafka.epochs.begin_copy(id, time);
        }
    } else if state.mirrors.partitions.remove(&id).is_some() {
        stream.cursors.values_mut().for_each(|cursor| cursor.committed = time);
        state.kafka.epochs.promote(id, stream.next, time);
    }
}

pub(super) fn change(
    state: &mut ShardState,
    mirror: &MirrorId,
    name: &StreamName,
    (entry, time): (StreamId, HybridTime),
    step: &TopicStep,
) -> Result<(), Rejection> {
    let Some((id, stream)) = state.find(&mirror.0, name).filter(|(id, _)| owns(state, mirror, *id)) else {
        return match step {
            TopicStep::Define { existing: None, config, topic } => topics::create(
                state,
                entry,
                Stream::new(mirror.0.clone(), name.clone(), config.clone(), time),
                topic,
            )
            .map(drop),
            TopicStep::Define { .. } => Err(Rejection::mirrored()),
            // A deletion must not seem to succeed if a promotion has come first.
            TopicStep::Delete(id) => require(state.stream(*id).is_none()),
            TopicStep::Promote => Ok(()),
        };
    };
    let expected = stream.config.clone();
    let mut current = state.kafka.topics.of(id, stream).into_owned();
    match step {
        TopicStep::Define { topic, .. } if *topic == current.config => Ok(()),
        TopicStep::Define { existing, config, topic } => {
            require(*existing == Some(id))?;
            topics::configure(state, id, time, (current.version, &expected), config, topic)
        }
        TopicStep::Delete(deleted) if *deleted == id => state.delete_stream(time, id).map(drop),
        TopicStep::Delete(_) => Ok(()),
        TopicStep::Promote => {
            current.config.settings.remove(TopicConfig::MIRROR);
            topics::configure(state, id, time, (current.version, &expected), &expected, &current.config)
        }
    }
}

/// Changes all of the partitions or none. Only the trims that an operator has accepted go into the journal.
pub(super) fn sync(
    state: &mut ShardState,
    mirror: &MirrorId,
    is_accepted: bool,
    time: HybridTime,
    partitions: &[PartitionSync],
) -> Result<(), Rejection> {
    partitions.iter().try_for_each(|partition| check_sync(state, mirror, partition))?;
    for PartitionSync { id, trim, cursors, .. } in partitions {
        state.trim_stream(time, *id, *trim, is_accepted)?;
        let both = state.streams.get_mut(id).zip(state.mirrors.partitions.get_mut(id));
        let (stream, partition) = both.ok_or(Rejection::UnknownStream(*id))?;
        for (name, update) in cursors {
            partition.cursors.remove(name);
            match update {
                CursorUpdate::Set(committed) => {
                    partition.cursors.insert(name.clone());
                    stream.cursors.insert(name.clone(), Cursor { offset: committed.offset, committed: time });
                    state.kafka.metadata.set(*id, name, &committed.metadata);
                }
                CursorUpdate::Delete => {
                    stream.cursors.remove(name);
                    state.kafka.metadata.set(*id, name, "");
                }
                CursorUpdate::Release => {
                    _ = stream.cursors.entry(name.clone()).and_modify(|cursor| cursor.committed = time)
                }
            }
        }
    }
    Ok(())
}

fn check_sync(state: &mut ShardState, mirror: &MirrorId, partition: &PartitionSync) -> Result<(), Rejection> {
    let id = partition.id;
    require(owns(state, mirror, id) && state.stream_id(&mirror.0, &partition.stream) == Some(id))?;
    check_within_tail(state.unblocked_stream(id)?, partition.trim)?;
    for (name, update) in &partition.cursors {
        let is_local =
            state.stream_mut(id)?.cursors.contains_key(name) && !state.mirrors.owns_cursor(id, name);
        require(!is_local || *update == CursorUpdate::Release)?;
        if let CursorUpdate::Set(committed) = update {
            state.check_cursor_limits(id, name, committed.offset, &committed.metadata)?;
        }
    }
    Ok(())
}
