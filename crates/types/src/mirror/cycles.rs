//! The sync points of single topics, which need [`FeatureLevel::TOPIC_SYNC_POINTS`](crate::FeatureLevel::TOPIC_SYNC_POINTS) (ADR 68).
//!
//! A topic that is behind may lack the output of records that other topics' groups have passed since. So a restore takes its group offsets
//! from the *safe time*, at which the oldest such topic fell behind.

use std::collections::{BTreeMap, BTreeSet};

use super::Baseline;
use crate::choice::choice;
use crate::{Choice as _, DecodeError, HybridTime, Reader, StreamName, Writer};

choice! {
    /// Why a topic is behind.
    #[non_exhaustive]
    pub enum Lag {
        /// The topic should catch up by itself.
        Delayed = "delayed",
        /// The topic needs an operator.
        Stalled = "stalled",
        /// The topic is deleted, excluded or skipped, so the mirror expects nothing more of it.
        Ended = "ended",
    }
}

impl Lag {
    /// Whether the topic holds back the safe time.
    pub const fn counts(self) -> bool {
        !matches!(self, Self::Ended)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::parse(reader.short_text()?).map_or_else(|| reader.invalid("unknown kind of lag"), Ok)
    }
}

/// A topic that the last cycle has not covered. `safe_time <= since <= counts_since`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BehindTopic {
    pub lag: Lag,
    pub reason: String,
    /// The last cycle that has covered the topic.
    pub sync_point: Option<HybridTime>,
    pub since: HybridTime,
    /// The time from which the topic's own group offsets are restored.
    pub safe_time: HybridTime,
    /// When the topic last began to count, and the mirror's last cycle then.
    pub counts_since: HybridTime,
    pub earlier_cycle: Option<HybridTime>,
}

/// The last comparison of Kafka's ACLs with their copy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AclStatus {
    /// The number of bindings in the copy.
    pub bindings: u64,
    /// Why Kafka's ACLs can't be read, or nothing.
    pub problem: String,
}

/// The part of a mirror's status that release 0.4.0 lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CycleStatus {
    /// The sync point of every topic that is not behind.
    pub last: Option<HybridTime>,
    pub behind: BTreeMap<StreamName, BehindTopic>,
    pub acls: Option<AclStatus>,
}

impl CycleStatus {
    pub fn counting(&self) -> impl Iterator<Item = (&StreamName, &BehindTopic)> {
        self.behind.iter().filter(|(_, topic)| topic.lag.counts())
    }

    /// The latest time whose group offsets skip no output.
    pub fn safe_time(&self, now: HybridTime) -> HybridTime {
        self.counting().map(|(_, topic)| topic.counts_since).min().unwrap_or(now)
    }

    pub fn safe_time_of(&self, topic: &StreamName, now: HybridTime) -> HybridTime {
        self.behind.get(topic).map_or_else(|| self.safe_time(now), |topic| topic.safe_time)
    }

    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        encode_time(self.last, out).list(&self.behind, |out, (name, topic)| {
            out.text(name.as_str()).text(topic.lag.as_str()).text(&topic.reason);
            encode_time(topic.sync_point, out).time(topic.since).time(topic.safe_time);
            encode_time(topic.earlier_cycle, out.time(topic.counts_since))
        });
        out.option(self.acls.as_ref(), |out, acls| _ = acls.encode(out))
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let topic = |reader: &mut Reader<'_>| {
            let name = reader.parsed()?;
            let topic = BehindTopic {
                lag: Lag::decode(reader)?,
                reason: reader.parsed()?,
                sync_point: reader.option(Reader::time)?,
                since: reader.time()?,
                safe_time: reader.time()?,
                counts_since: reader.time()?,
                earlier_cycle: reader.option(Reader::time)?,
            };
            Ok((name, topic))
        };
        Ok(Self {
            last: reader.option(Reader::time)?,
            behind: reader.sorted(topic)?,
            acls: reader.option(AclStatus::decode)?,
        })
    }
}

impl AclStatus {
    fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.u64(self.bindings).text(&self.problem)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { bindings: reader.u64()?, problem: reader.parsed()? })
    }
}

/// A step that changes a [`CycleStatus`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CycleStep {
    /// Makes these topics count, unless they do already. It must precede the cycle's group offsets.
    FallBehind(BTreeSet<StreamName>),
    /// Ends a cycle that has covered every topic except these, each of which has a reason.
    Finish {
        time: HybridTime,
        behind: BTreeMap<StreamName, (Lag, String)>,
    },
    Acls(AclStatus),
    /// Like [`StatusStep::Promote`](super::StatusStep::Promote), from a client that has taken the safe time into account.
    Promote {
        topics: BTreeMap<StreamName, Baseline>,
        is_all: bool,
    },
}

impl CycleStep {
    pub(super) fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        match self {
            Self::FallBehind(topics) => out.u8(1).list(topics, |out, topic| out.text(topic.as_str())),
            Self::Finish { time, behind } => {
                out.u8(2).time(*time).list(behind, |out, (topic, (lag, reason))| {
                    out.text(topic.as_str()).text(lag.as_str()).text(reason)
                })
            }
            Self::Acls(acls) => acls.encode(out.u8(3)),
            Self::Promote { topics, is_all } => out
                .u8(4)
                .list(topics, |out, (topic, baseline)| baseline.encode(out.text(topic.as_str())))
                .bool(*is_all),
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match reader.u8()? {
            1 => Self::FallBehind(reader.set(Reader::parsed)?),
            2 => Self::Finish {
                time: reader.time()?,
                behind: reader
                    .sorted(|reader| Ok((reader.parsed()?, (Lag::decode(reader)?, reader.parsed()?))))?,
            },
            3 => Self::Acls(AclStatus::decode(reader)?),
            4 => Self::Promote {
                topics: reader.sorted(|reader| Ok((reader.parsed()?, Baseline::decode(reader)?)))?,
                is_all: reader.bool()?,
            },
            other => return reader.invalid(format!("unknown step {other} for the cycles of a mirror")),
        })
    }
}

fn encode_time(time: Option<HybridTime>, out: &mut Writer) -> &mut Writer {
    out.option(time.as_ref(), |out, time| _ = out.time(*time))
}
