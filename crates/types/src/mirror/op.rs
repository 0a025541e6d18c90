//! The control operation that changes a mirror or its topics. Every step can be repeated.

use std::collections::BTreeMap;
use std::ops::Range;

use super::status::{decode_texts, encode_texts};
use super::{Baseline, ChangeKind, CycleStep, MirrorName, PendingChange, Registration, offset};
use crate::kafka::{CommittedOffset, TopicConfig};
use crate::{
    Choice as _, CursorName, DecodeError, FeatureLevel, HybridTime, Offset, Reader, StreamConfig, StreamId,
    StreamName, TenantName, Writer,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorOp {
    pub tenant: TenantName,
    pub mirror: MirrorName,
    /// The step of a process is rejected unless this is the mirror's generation. An operator's step has none.
    pub generation: Option<HybridTime>,
    pub step: Step,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// For shard 0.
    Status(StatusStep),
    /// Fences the earlier generations in a data shard.
    Claim,
    /// For the shard of partition 0. The other partitions follow that one, as in any topic.
    Topic(StreamName, TopicStep),
    /// For the shard of these partitions.
    Sync(Vec<PartitionSync>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StatusStep {
    /// Makes the entry's time the generation, unless a process is running. It creates the mirror if necessary.
    Acquire(Registration),
    Heartbeat {
        delay: String,
    },
    /// Lets the next process start at once.
    Release,
    SyncPoint(HybridTime),
    /// Clears the sync point.
    Reset,
    /// Adds or updates a pending change. A topic has at most one that freezes it.
    Raise(StreamName, ChangeKind, PendingChange),
    Clear(StreamName, ChangeKind),
    Skip(BTreeMap<String, String>),
    Lose {
        stream: StreamName,
        id: StreamId,
        offsets: Range<Offset>,
    },
    Promote {
        topics: BTreeMap<StreamName, Baseline>,
        is_all: bool,
    },
    /// Lets a paused or promoted mirror run again. The process that held it must acquire it again.
    Resume,
    SetBaseline(StreamName, Baseline),
    /// Notes that the selected topics have their baselines. Those that appear later get none.
    Cover,
    #[doc(hidden)]
    Cycle(CycleStep),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicStep {
    /// Creates the topic, or changes it if its partition 0 is still the stream `existing`.
    Define { existing: Option<StreamId>, config: StreamConfig, topic: TopicConfig },
    /// Deletes the topic if its partition 0 is still this stream.
    Delete(StreamId),
    /// Makes it an ordinary topic.
    Promote,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionSync {
    pub stream: StreamName,
    pub id: StreamId,
    /// The lowest offset to keep.
    pub trim: Offset,
    pub cursors: BTreeMap<CursorName, CursorUpdate>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CursorUpdate {
    Set(CommittedOffset),
    Delete,
    /// Makes it an ordinary cursor.
    Release,
}

impl MirrorOp {
    pub(crate) const fn feature_level(&self) -> FeatureLevel {
        match self.step {
            Step::Status(StatusStep::Cycle(_)) => FeatureLevel::TOPIC_SYNC_POINTS,
            _ => FeatureLevel::MIRRORING,
        }
    }

    pub fn encode(&self, out: &mut Writer) {
        out.text(self.tenant.as_str()).text(self.mirror.as_str());
        out.option(self.generation.as_ref(), |out, generation| _ = out.time(*generation));
        match &self.step {
            Step::Status(step) => step.encode(out.u8(1)),
            Step::Claim => out.u8(2),
            Step::Topic(name, step) => step.encode(out.u8(3).text(name.as_str())),
            Step::Sync(partitions) => out.u8(4).list(partitions, |out, partition| partition.encode(out)),
        };
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            tenant: reader.parsed()?,
            mirror: reader.parsed()?,
            generation: reader.option(Reader::time)?,
            step: match reader.u8()? {
                1 => Step::Status(StatusStep::decode(reader)?),
                2 => Step::Claim,
                3 => Step::Topic(reader.parsed()?, TopicStep::decode(reader)?),
                4 => Step::Sync(reader.list(PartitionSync::decode)?),
                other => return reader.invalid(format!("unknown mirror step {other}")),
            },
        })
    }
}

impl StatusStep {
    fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        match self {
            Self::Acquire(registration) => registration.encode(out.u8(1)),
            Self::Heartbeat { delay } => out.u8(2).text(delay),
            Self::Release => out.u8(3),
            Self::SyncPoint(time) => out.u8(4).time(*time),
            Self::Reset => out.u8(5),
            Self::Raise(topic, kind, change) => {
                change.encode(out.u8(6).text(topic.as_str()).text(kind.as_str()))
            }
            Self::Clear(topic, kind) => out.u8(7).text(topic.as_str()).text(kind.as_str()),
            Self::Skip(skipped) => encode_texts(skipped, out.u8(8)),
            Self::Lose { stream, id, offsets } => {
                out.u8(9).text(stream.as_str()).u64(id.get()).u64(offsets.start.get()).u64(offsets.end.get())
            }
            Self::Promote { topics, is_all } => out
                .u8(10)
                .list(topics, |out, (topic, baseline)| baseline.encode(out.text(topic.as_str())))
                .bool(*is_all),
            Self::Resume => out.u8(11),
            Self::SetBaseline(topic, baseline) => baseline.encode(out.u8(12).text(topic.as_str())),
            Self::Cover => out.u8(13),
            Self::Cycle(step) => step.encode(out.u8(14)),
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match reader.u8()? {
            1 => Self::Acquire(Registration::decode(reader)?),
            2 => Self::Heartbeat { delay: reader.parsed()? },
            3 => Self::Release,
            4 => Self::SyncPoint(reader.time()?),
            5 => Self::Reset,
            6 => Self::Raise(reader.parsed()?, ChangeKind::decode(reader)?, PendingChange::decode(reader)?),
            7 => Self::Clear(reader.parsed()?, ChangeKind::decode(reader)?),
            8 => Self::Skip(decode_texts(reader)?),
            9 => Self::Lose {
                stream: reader.parsed()?,
                id: StreamId::new(reader.u64()?),
                offsets: offset(reader)?..offset(reader)?,
            },
            10 => Self::Promote {
                topics: reader.sorted(|reader| Ok((reader.parsed()?, Baseline::decode(reader)?)))?,
                is_all: reader.bool()?,
            },
            11 => Self::Resume,
            12 => Self::SetBaseline(reader.parsed()?, Baseline::decode(reader)?),
            13 => Self::Cover,
            14 => Self::Cycle(CycleStep::decode(reader)?),
            other => return reader.invalid(format!("unknown step {other} for the status of a mirror")),
        })
    }
}

impl TopicStep {
    fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        match self {
            Self::Define { existing, config, topic } => {
                config.encode(out.u8(1).option(existing.as_ref(), |out, id| _ = out.u64(id.get())));
                topic.encode(out);
                out
            }
            Self::Delete(id) => out.u8(2).u64(id.get()),
            Self::Promote => out.u8(3),
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match reader.u8()? {
            1 => Self::Define {
                existing: reader.option(Reader::u64)?.map(StreamId::new),
                config: StreamConfig::decode(reader)?,
                topic: TopicConfig::decode(reader)?,
            },
            2 => Self::Delete(StreamId::new(reader.u64()?)),
            3 => Self::Promote,
            other => return reader.invalid(format!("unknown step {other} for a mirrored topic")),
        })
    }
}

impl PartitionSync {
    fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.text(self.stream.as_str()).u64(self.id.get()).u64(self.trim.get());
        out.list(&self.cursors, |out, (name, update)| {
            out.text(name.as_str());
            match update {
                CursorUpdate::Set(committed) => committed.encode(out.u8(1)),
                CursorUpdate::Delete => _ = out.u8(2),
                CursorUpdate::Release => _ = out.u8(3),
            }
            out
        })
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let update = |reader: &mut Reader<'_>| match reader.u8()? {
            1 => CommittedOffset::decode(reader).map(CursorUpdate::Set),
            2 => Ok(CursorUpdate::Delete),
            3 => Ok(CursorUpdate::Release),
            other => reader.invalid(format!("unknown update {other} of a mirrored cursor")),
        };
        Ok(Self {
            stream: reader.parsed()?,
            id: StreamId::new(reader.u64()?),
            trim: offset(reader)?,
            cursors: reader.sorted(|reader| Ok((reader.parsed()?, update(reader)?)))?,
        })
    }
}
