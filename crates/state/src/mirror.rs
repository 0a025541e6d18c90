//! Mirrors of Kafka clusters (ADR 53).
//!
//! A stream is mirrored while its topic has the setting [`TopicConfig::MIRROR`](duramen_types::kafka::TopicConfig::MIRROR). A partition
//! gets the settings in the entry that creates it, so no client can write to it first.

mod copies;
mod cycles;
mod status;
mod topics;

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::mirror::{CycleStatus, MirrorName, MirrorOp, MirrorStatus, SourceMark, Step};
use duramen_types::{BatchHeader, CursorName, DecodeError, HybridTime, Reader, StreamId, TenantName, Writer};

pub use self::copies::TopicCopies;
pub(crate) use self::topics::follow_settings;
use crate::excerpt::items_of;
use crate::{ControlResult, Rejection, ShardState};

type MirrorId = (TenantName, MirrorName);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirroredPartition {
    mirror: MirrorId,
    pub mark: SourceMark,
    /// The cursors that only the mirror may change.
    pub cursors: BTreeSet<CursorName>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mirrors {
    /// Only in shard 0.
    statuses: BTreeMap<MirrorId, MirrorStatus>,
    /// The highest generation of each mirror that a data shard has seen.
    claims: BTreeMap<MirrorId, HybridTime>,
    partitions: BTreeMap<StreamId, MirroredPartition>,
}

impl Mirrors {
    pub const fn statuses(&self) -> &BTreeMap<(TenantName, MirrorName), MirrorStatus> {
        &self.statuses
    }

    pub fn partition(&self, id: StreamId) -> Option<&MirroredPartition> {
        self.partitions.get(&id)
    }

    pub fn owns_cursor(&self, id: StreamId, cursor: &CursorName) -> bool {
        self.partition(id).is_some_and(|partition| partition.cursors.contains(cursor))
    }

    /// Rejects an ordinary change to a mirrored stream.
    pub(crate) fn check_ordinary(&self, id: StreamId) -> Result<(), Rejection> {
        require(self.partition(id).is_none())
    }

    pub(crate) fn check_ordinary_cursor(&self, id: StreamId, cursor: &CursorName) -> Result<(), Rejection> {
        require(!self.owns_cursor(id, cursor))
    }

    /// A mirrored stream accepts only the batches of its mirror's current generation, and any other stream accepts none of a mirror.
    pub(crate) fn check_batch(&self, batch: &BatchHeader) -> Result<(), Rejection> {
        let Some(stamp) = &batch.mirror else { return self.check_ordinary(batch.stream) };
        let partition = self.partition(batch.stream).ok_or_else(Rejection::mirrored)?;
        require(self.claims.get(&partition.mirror) == Some(&stamp.generation))?;
        require(stamp.follows.is_none_or(|mark| mark == partition.mark))
    }

    pub(crate) fn note_appended(&mut self, batch: &BatchHeader) {
        if let Some(stamp) = &batch.mirror
            && let Some(partition) = self.partitions.get_mut(&batch.stream)
        {
            partition.mark = stamp.mark;
        }
    }

    pub(crate) fn forget(&mut self, id: StreamId) {
        self.partitions.remove(&id);
    }

    pub(crate) fn excerpt(&self, streams: &BTreeSet<StreamId>) -> Self {
        Self {
            statuses: self.statuses.clone(),
            partitions: items_of(&self.partitions, streams),
            ..Self::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.list(&self.statuses, |out, (id, status)| status.encode(encode_id(id, out)));
        out.list(&self.claims, |out, (id, generation)| encode_id(id, out).time(*generation));
        out.list(&self.partitions, |out, (stream, partition)| {
            encode_id(&partition.mirror, out.u64(stream.get()));
            partition.mark.encode(out).list(&partition.cursors, |out, name| out.text(name.as_str()))
        });
    }

    pub(crate) fn has_cycles(&self) -> bool {
        self.statuses.values().any(|status| status.cycles != CycleStatus::default())
    }

    /// Encodes the part of each status that needs feature level 4.
    pub(crate) fn encode_cycles(&self, out: &mut Writer) {
        self.statuses.values().for_each(|status| _ = status.cycles.encode(out));
    }

    pub(crate) fn decode_cycles(&mut self, reader: &mut Reader<'_>) -> Result<(), DecodeError> {
        for status in self.statuses.values_mut() {
            status.cycles = CycleStatus::decode(reader)?;
        }
        Ok(())
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            statuses: reader.sorted(|reader| Ok((decode_id(reader)?, MirrorStatus::decode(reader)?)))?,
            claims: reader.sorted(|reader| Ok((decode_id(reader)?, reader.time()?)))?,
            partitions: reader.sorted(|reader| {
                let stream = StreamId::new(reader.u64()?);
                let mirror = decode_id(reader)?;
                Ok((
                    stream,
                    MirroredPartition {
                        mirror,
                        mark: SourceMark::decode(reader)?,
                        cursors: reader.set(Reader::parsed)?,
                    },
                ))
            })?,
        })
    }
}

fn encode_id<'a>((tenant, name): &MirrorId, out: &'a mut Writer) -> &'a mut Writer {
    out.text(tenant.as_str()).text(name.as_str())
}

fn decode_id(reader: &mut Reader<'_>) -> Result<MirrorId, DecodeError> {
    Ok((reader.parsed()?, reader.parsed()?))
}

fn require(is_owner: bool) -> Result<(), Rejection> {
    if is_owner { Ok(()) } else { Err(Rejection::mirrored()) }
}

/// Applies one step. `entry` is the entry's index as a stream id.
pub(crate) fn apply(
    state: &mut ShardState,
    entry: StreamId,
    time: HybridTime,
    op: &MirrorOp,
) -> Result<ControlResult, Rejection> {
    let mirror = (op.tenant.clone(), op.mirror.clone());
    match op.step {
        Step::Status(_) => state.require_meta_shard()?,
        _ => state.require_data_shard()?,
    }
    let claim = state.mirrors.claims.get(&mirror).copied();
    match &op.step {
        Step::Status(step) => status::apply(&mut state.mirrors.statuses, mirror, op.generation, time, step)?,
        Step::Claim => {
            require(op.generation >= claim)?;
            state.mirrors.claims.extend(op.generation.map(|generation| (mirror, generation)));
        }
        _ if op.generation.is_some() && op.generation != claim => return Err(Rejection::mirrored()),
        Step::Topic(name, step) => topics::change(state, &mirror, name, (entry, time), step)?,
        Step::Sync(partitions) => topics::sync(state, &mirror, op.generation.is_none(), time, partitions)?,
    }
    Ok(ControlResult::Done)
}
