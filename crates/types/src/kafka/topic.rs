//! Topics. Partition 0 of topic `t` is the stream `t`, and partition `n` is the stream `t~n`.

use std::collections::BTreeMap;

use super::settings::has_policy;
use crate::{CursorName, DecodeError, HybridTime, Reader, StreamId, Writer};

/// The maximum number of partitions in a topic.
pub const MAX_PARTITIONS: u32 = 1024;

/// The time at which a topic was created. It distinguishes the topic from earlier ones of the same name, and a restore keeps it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicId(pub HybridTime);

/// A topic's partition count and its Kafka settings. The default describes an ordinary stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicConfig {
    /// From 1 to [`MAX_PARTITIONS`].
    pub partitions: u32,
    /// The settings as they were given. If one disagrees with the stream's own configuration, the stream's configuration applies.
    pub settings: BTreeMap<String, String>,
}

impl Default for TopicConfig {
    fn default() -> Self {
        Self { partitions: 1, settings: BTreeMap::new() }
    }
}

impl TopicConfig {
    /// The setting that is present while compaction is switched on. Topics from before feature level 3 lack it, whatever their policy.
    pub const COMPACTION: &str = "duramen.compaction";
    /// The setting that is present once `compact` was removed from the policy, from feature level 3 on. Clients can't change it.
    pub const WAS_COMPACTED: &str = "duramen.was.compacted";
    /// The replication factor that the topic's creation has asked for. Clients can't change it.
    pub const REPLICATION_FACTOR: &str = "replication.factor";
    /// The name of the mirror that owns the topic. It is present until the promotion.
    pub const MIRROR: &str = "duramen.mirror";
    /// The id of the Kafka topic that this one is or was a mirror of.
    pub const MIRROR_SOURCE: &str = "duramen.mirror.source";

    /// Whether this is stored like a setting, but is none of Kafka's. Descriptions omit it.
    pub fn is_internal(setting: &str) -> bool {
        [Self::COMPACTION, Self::WAS_COMPACTED, Self::REPLICATION_FACTOR, Self::MIRROR, Self::MIRROR_SOURCE]
            .contains(&setting)
    }

    /// The mirror that alone may change the topic.
    pub fn mirror(&self) -> Option<&str> {
        self.settings.get(Self::MIRROR).map(String::as_str)
    }

    pub fn mirror_source(&self) -> Option<&str> {
        self.settings.get(Self::MIRROR_SOURCE).map(String::as_str)
    }

    /// Whether the node compacts the topic.
    pub fn has_compaction(&self) -> bool {
        self.settings.contains_key(Self::COMPACTION) && self.is_compacted()
    }

    /// Whether `cleanup.policy` includes `compact`.
    pub fn is_compacted(&self) -> bool {
        has_policy(&self.settings, "compact")
    }

    /// Whether this policy or an earlier one includes `compact`, so that its users may expect tombstones to have deleted their keys.
    pub fn is_or_was_compacted(&self) -> bool {
        self.is_compacted() || self.settings.contains_key(Self::WAS_COMPACTED)
    }

    /// Records that an earlier policy included `compact`, unless the current one does too.
    pub fn remember_compaction(&mut self) {
        if !self.is_compacted() {
            self.settings.insert(Self::WAS_COMPACTED.to_owned(), true.to_string());
        }
    }

    /// Whether `cleanup.policy` includes `delete`. Otherwise retention must not trim the topic.
    pub fn allows_deletion(&self) -> bool {
        has_policy(&self.settings, "delete")
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.u32(self.partitions).list(&self.settings, |out, (name, value)| out.text(name).text(value));
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            partitions: partition_count(reader)?,
            settings: reader.sorted(|reader| Ok((reader.parsed()?, reader.parsed()?)))?,
        })
    }
}

fn partition_count(reader: &mut Reader<'_>) -> Result<u32, DecodeError> {
    match reader.u32()? {
        count @ 1..=MAX_PARTITIONS => Ok(count),
        count => reader.invalid(format!("a topic has {count} partitions")),
    }
}

/// A topic's description. Partition 0 has the original, and every other partition has a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    pub id: TopicId,
    /// The time of the last change in the shard of partition 0. It orders all descriptions of one name, even across deletions.
    pub version: HybridTime,
    pub config: TopicConfig,
}

impl Topic {
    /// A topic that is created at `time`.
    pub const fn new(time: HybridTime, config: TopicConfig) -> Self {
        Self { id: TopicId(time), version: time, config }
    }

    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        self.config.encode(out.time(self.id.0).time(self.version));
        out
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            id: TopicId(reader.time()?),
            version: reader.time()?,
            config: TopicConfig::decode(reader)?,
        })
    }
}

/// The part of a restore job that concerns its topic. The job of partition 0 is the parent of the other partitions' jobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicRestore {
    /// The restored topic. The state machine sets its version when the parent begins, and also its id if it is a copy.
    pub topic: Topic,
    /// The number of jobs, including the parent. A job beyond the restored partition count deletes its partition.
    pub jobs: u32,
    /// `None` for partition 0.
    pub parent: Option<StreamId>,
    /// Each partition is restored as it was just before its own deletion, which follows the deletion of the topic.
    pub until_deletion: bool,
    /// Set in the parent once all partitions are copied. They are then being swapped in, so the job can't be cancelled any more.
    pub decided: Option<RestoreTotals>,
    /// The commit metadata of the restored cursors. It is empty once the job has ended.
    pub metadata: BTreeMap<CursorName, String>,
}

impl TopicRestore {
    pub(crate) fn encode(&self, out: &mut Writer) {
        self.topic.encode(out).u32(self.jobs).option(self.parent.as_ref(), |out, parent| {
            out.u64(parent.get());
        });
        out.bool(self.until_deletion).option(self.decided.as_ref(), |out, totals| totals.encode(out));
        out.list(&self.metadata, |out, (cursor, metadata)| out.text(cursor.as_str()).text(metadata));
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            topic: Topic::decode(reader)?,
            jobs: partition_count(reader)?,
            parent: reader.option(Reader::u64)?.map(StreamId::new),
            until_deletion: reader.bool()?,
            decided: reader.option(RestoreTotals::decode)?,
            metadata: reader.sorted(|reader| Ok((reader.parsed()?, reader.parsed()?)))?,
        })
    }
}

/// Sums over the partitions of a restore, except partition 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestoreTotals {
    pub records: u64,
    pub bytes: u64,
    /// The number of records that the restore discards.
    pub discarded: u64,
}

impl RestoreTotals {
    pub(crate) fn encode(&self, out: &mut Writer) {
        out.u64(self.records).u64(self.bytes).u64(self.discarded);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { records: reader.u64()?, bytes: reader.u64()?, discarded: reader.u64()? })
    }
}
