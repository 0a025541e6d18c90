//! What shard 0 knows about a mirror.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{CycleStatus, offset};
use crate::choice::choice;
use crate::{Choice as _, DecodeError, HybridTime, Offset, Reader, StreamId, StreamName, Writer};

/// The number of missed heartbeats after which another process may take over.
const HEARTBEATS_PER_LEASE: u32 = 3;

choice! {
    /// An event on the source that needs an operator.
    #[non_exhaustive]
    pub enum ChangeKind {
        /// The topic was deleted.
        Deleted = "deleted",
        /// Another topic has taken its name.
        Recreated = "recreated",
        /// The source has lost or replaced records that were copied.
        Diverged = "diverged",
        /// The mirror's filters no longer include the topic.
        Excluded = "excluded",
        /// Records were removed before their retention had ended.
        Trim = "trim",
        /// The retention got shorter, or the cleanup policy has changed.
        Settings = "settings",
        /// Records were removed before they were copied.
        Loss = "loss",
        /// Tombstones may have been removed before they were copied.
        Tombstones = "tombstones",
    }
}

impl ChangeKind {
    /// Whether the mirror stops changing its copy of the topic.
    pub const fn freezes(self) -> bool {
        matches!(self, Self::Deleted | Self::Recreated | Self::Diverged | Self::Excluded)
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::parse(reader.short_text()?).map_or_else(|| reader.invalid("unknown kind of change"), Ok)
    }
}

/// A change that waits for `mirror accept`, which applies exactly what is stored here.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PendingChange {
    /// When it was first raised, and the mirror's sync point then. Later sync points don't cover a frozen topic.
    pub since: HybridTime,
    pub sync_point: Option<HybridTime>,
    pub detail: String,
    /// By partition, the source's start offsets of a trim, or the first offsets that are known to have diverged.
    pub offsets: BTreeMap<u32, Offset>,
    /// An earlier part of a trim was a restore into Kafka, so the copy has records twice.
    pub has_duplicates: bool,
    pub settings: BTreeMap<String, String>,
}

impl PendingChange {
    pub(super) fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.time(self.since)
            .option(self.sync_point.as_ref(), |out, time| _ = out.time(*time))
            .text(&self.detail);
        encode_offsets(&self.offsets, out).bool(self.has_duplicates);
        encode_texts(&self.settings, out)
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            since: reader.time()?,
            sync_point: reader.option(Reader::time)?,
            detail: reader.parsed()?,
            offsets: decode_offsets(reader)?,
            has_duplicates: reader.bool()?,
            settings: decode_texts(reader)?,
        })
    }
}

/// The offsets of one partition that the source removed before they were copied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Loss {
    pub offsets: u64,
    /// Where the last loss has ended, so that a repeated report isn't counted.
    pub stream: StreamId,
    pub end: Offset,
}

/// Where the uncopied records of a topic begin. The earlier ones were in a deleted or promoted copy, or were gone before the backup began.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Baseline {
    /// The source's topic id.
    pub source: String,
    /// By partition. Any other partition, and any other topic of the same name, begins at 0.
    pub offsets: BTreeMap<u32, Offset>,
}

impl Baseline {
    pub(super) fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        encode_offsets(&self.offsets, out.text(&self.source))
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { source: reader.parsed()?, offsets: decode_offsets(reader)? })
    }
}

/// The patterns that select a mirror's topics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicPatterns {
    pub included: Vec<String>,
    pub excluded: Vec<String>,
}

impl TopicPatterns {
    fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.list(&self.included, |out, pattern| out.text(pattern));
        out.list(&self.excluded, |out, pattern| out.text(pattern))
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { included: reader.list(Reader::parsed)?, excluded: reader.list(Reader::parsed)? })
    }
}

/// The configuration of the process that has acquired a mirror.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Registration {
    pub cluster_id: String,
    /// A digest of the filters. A sync point is valid only for the filters with which it was reached.
    pub filters: u64,
    pub topics: TopicPatterns,
    /// The time between two heartbeats, and between two sync points.
    pub interval_ms: u32,
}

impl Registration {
    pub(super) fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        self.topics.encode(out.text(&self.cluster_id).u64(self.filters)).u32(self.interval_ms)
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            cluster_id: reader.parsed()?,
            filters: reader.u64()?,
            topics: TopicPatterns::decode(reader)?,
            interval_ms: reader.u32()?,
        })
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorStatus {
    pub registration: Registration,
    /// When the current process acquired the mirror, and when it last reported. Both are zero after it has released the mirror.
    pub generation: HybridTime,
    pub heartbeat: HybridTime,
    /// When the mirror was created or last resumed. It is paused if the cluster's history has started since.
    pub resumed: HybridTime,
    /// Everything that the source had committed at this time is copied, except for the reported losses. It is never before `reset`.
    pub sync_point: Option<HybridTime>,
    /// When the sync point was last cleared.
    pub reset: HybridTime,
    /// What the next sync point is waiting for, or nothing.
    pub delay: String,
    pub pending: BTreeMap<(StreamName, ChangeKind), PendingChange>,
    /// The topics and groups that can't be mirrored, each with the reason.
    pub skipped: BTreeMap<String, String>,
    /// By the name of the partition's stream.
    pub losses: BTreeMap<StreamName, Loss>,
    /// The topics whose backup has begun on this source. A reset doesn't change them.
    pub covered_topics: TopicPatterns,
    /// A topic has one until a sync point covers its next copy. Without one, it begins at offset 0.
    pub baselines: BTreeMap<StreamName, Baseline>,
    /// The topics that are no longer mirrored.
    pub promoted: BTreeSet<StreamName>,
    /// The whole mirror was promoted.
    pub has_ended: bool,
    /// [`Self::encode`] omits this, so that release 0.4.0 can decode the rest.
    #[doc(hidden)]
    pub cycles: CycleStatus,
}

impl MirrorStatus {
    /// Whether a process holds the mirror.
    pub fn is_running(&self, now: HybridTime) -> bool {
        now.since(self.heartbeat)
            < Duration::from_millis(self.registration.interval_ms.into()) * HEARTBEATS_PER_LEASE
    }

    /// Whether the mirror waits to be resumed, because a restored cluster must not copy the accident again. `history_start` is the time to
    /// which the cluster was last restored or repaired.
    pub fn is_paused(&self, history_start: HybridTime) -> bool {
        self.resumed <= history_start && !self.has_ended
    }

    /// `promoted`, `paused`, `running` or `stopped`.
    pub fn state(&self, now: HybridTime, history_start: HybridTime) -> &'static str {
        match () {
            () if self.has_ended => "promoted",
            () if self.is_paused(history_start) => "paused",
            () if self.is_running(now) => "running",
            () => "stopped",
        }
    }

    /// The age of the sync point, or else the time for which there has been none.
    pub fn sync_age(&self, now: HybridTime) -> Duration {
        now.since(self.sync_point.unwrap_or(self.reset))
    }

    pub fn lost_offsets(&self) -> u64 {
        self.losses.values().map(|loss| loss.offsets).fold(0, u64::saturating_add)
    }

    pub fn pending_of<'a>(
        &'a self,
        topic: &'a StreamName,
    ) -> impl Iterator<Item = (ChangeKind, &'a PendingChange)> {
        let later = self.pending.range((topic.clone(), ChangeKind::Deleted)..);
        later.take_while(move |((name, _), _)| name == topic).map(|((_, kind), change)| (*kind, change))
    }

    /// Why the topic is skipped, if it is.
    pub fn skip_of(&self, topic: &StreamName) -> Option<&String> {
        self.skipped.get(&format!("topic {topic}"))
    }

    /// The sync point, unless it has left the topic out.
    pub fn sync_point_unless_skipped(&self, topic: &StreamName) -> Option<HybridTime> {
        if self.skip_of(topic).is_some() { None } else { self.sync_point }
    }

    /// The last cycle, which has covered every topic that is not behind.
    #[doc(hidden)]
    pub fn last_cycle(&self) -> Option<HybridTime> {
        self.cycles.last.max(self.sync_point)
    }

    /// The last cycle that has covered a topic of this name. It may be older than the topic's present copy.
    #[doc(hidden)]
    pub fn sync_point_of(&self, topic: &StreamName) -> Option<HybridTime> {
        if self.skip_of(topic).is_some() {
            None
        } else if let Some((_, freeze)) = self.pending_of(topic).find(|(kind, _)| kind.freezes()) {
            freeze.sync_point
        } else {
            self.unfrozen_sync_point_of(topic)
        }
    }

    /// Like [`Self::sync_point_of`], but ignores the sync point that a freeze has stored.
    #[doc(hidden)]
    pub fn unfrozen_sync_point_of(&self, topic: &StreamName) -> Option<HybridTime> {
        match self.cycles.behind.get(topic) {
            _ if self.skip_of(topic).is_some() => None,
            Some(behind) => behind.sync_point,
            None => self.last_cycle(),
        }
    }

    /// Why the topic is frozen, if it is.
    pub fn freeze_of(&self, topic: &StreamName) -> Option<ChangeKind> {
        self.pending_of(topic).map(|(kind, _)| kind).find(|kind| kind.freezes())
    }

    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        self.registration.encode(out).time(self.generation).time(self.heartbeat).time(self.resumed);
        out.option(self.sync_point.as_ref(), |out, time| _ = out.time(*time))
            .time(self.reset)
            .text(&self.delay);
        out.list(&self.pending, |out, ((topic, kind), change)| {
            change.encode(out.text(topic.as_str()).text(kind.as_str()))
        });
        encode_texts(&self.skipped, out);
        out.list(&self.losses, |out, (name, loss)| {
            out.text(name.as_str()).u64(loss.offsets).u64(loss.stream.get()).u64(loss.end.get())
        });
        self.covered_topics.encode(out);
        out.list(&self.baselines, |out, (topic, baseline)| baseline.encode(out.text(topic.as_str())));
        out.list(&self.promoted, |out, topic| out.text(topic.as_str())).bool(self.has_ended)
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            registration: Registration::decode(reader)?,
            generation: reader.time()?,
            heartbeat: reader.time()?,
            resumed: reader.time()?,
            sync_point: reader.option(Reader::time)?,
            reset: reader.time()?,
            delay: reader.parsed()?,
            pending: reader.sorted(|reader| {
                Ok(((reader.parsed()?, ChangeKind::decode(reader)?), PendingChange::decode(reader)?))
            })?,
            skipped: decode_texts(reader)?,
            losses: reader.sorted(|reader| {
                let name = reader.parsed()?;
                Ok((
                    name,
                    Loss {
                        offsets: reader.u64()?,
                        stream: StreamId::new(reader.u64()?),
                        end: offset(reader)?,
                    },
                ))
            })?,
            covered_topics: TopicPatterns::decode(reader)?,
            baselines: reader.sorted(|reader| Ok((reader.parsed()?, Baseline::decode(reader)?)))?,
            promoted: reader.set(Reader::parsed)?,
            has_ended: reader.bool()?,
            cycles: CycleStatus::default(),
        })
    }
}

pub(super) fn encode_texts<'a>(texts: &BTreeMap<String, String>, out: &'a mut Writer) -> &'a mut Writer {
    out.list(texts, |out, (name, text)| out.text(name).text(text))
}

pub(super) fn decode_texts(reader: &mut Reader<'_>) -> Result<BTreeMap<String, String>, DecodeError> {
    reader.sorted(|reader| Ok((reader.parsed()?, reader.parsed()?)))
}

fn encode_offsets<'a>(offsets: &BTreeMap<u32, Offset>, out: &'a mut Writer) -> &'a mut Writer {
    out.list(offsets, |out, (index, offset)| out.u32(*index).u64(offset.get()))
}

fn decode_offsets(reader: &mut Reader<'_>) -> Result<BTreeMap<u32, Offset>, DecodeError> {
    reader.sorted(|reader| Ok((reader.u32()?, offset(reader)?)))
}
