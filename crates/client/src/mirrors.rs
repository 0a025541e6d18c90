//! The calls on which the crate `duramen-mirror` is built. They need release 0.4.0.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use duramen_proto::v1;
use duramen_types::mirror::{
    CopiedBatches, CycleStatus, MirrorName, MirrorOp, MirrorStatus, Step, TopicCopy,
};
use duramen_types::{DecodeError, HybridTime, Reader, StreamName, Writer};

use crate::retry::Effect;
use crate::{Client, Error};

#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct MirrorList {
    pub mirrors: BTreeMap<MirrorName, MirrorStatus>,
    /// The cluster's present time, or the requested one.
    pub time: HybridTime,
    /// The time to which the cluster was last restored or repaired, or zero.
    pub history_start: HybridTime,
    /// Whether the feature level gives each topic its own sync point.
    pub has_topic_sync_points: bool,
}

/// What the archive has of a tenant's mirrors.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum MirrorArchive {
    /// The node has no archive.
    Absent,
    /// The node is of release 0.4.0, and can't tell.
    Unknown,
    #[non_exhaustive]
    Present {
        /// Each mirror's last sync point that a restore from the archive would have, if there is one.
        recovery_points: BTreeMap<MirrorName, HybridTime>,
        /// Why the archive doesn't advance.
        error: Option<String>,
    },
}

impl Client {
    /// Tells which sync points are in the archive. With `flush`, the node first spends up to five seconds on archiving any others.
    pub async fn describe_mirror_archive(&self, flush: bool) -> Result<MirrorArchive, Error> {
        const CALL: &str = "describing the archive of mirrors";
        let request = v1::DescribeMirrorArchiveRequest { tenant: self.tenant().to_string(), flush };
        let found = self.call(CALL, Effect::None, request, |mut log, request| async move {
            match log.describe_mirror_archive(request).await {
                Err(status) if status.code() == tonic::Code::Unimplemented => Ok(tonic::Response::new(None)),
                response => response.map(|response| response.map(Some)),
            }
        });
        let Some(found) = found.await? else { return Ok(MirrorArchive::Unknown) };
        if !found.has_archive {
            return Ok(MirrorArchive::Absent);
        }
        let mut recovery_points = BTreeMap::new();
        for point in found.recovery_points {
            let name = MirrorName::parse(&point.mirror)
                .map_err(|error| Error::protocol(CALL, Effect::None, error.to_string()))?;
            recovery_points.insert(name, HybridTime::from_micros(point.time));
        }
        Ok(MirrorArchive::Present { recovery_points, error: found.error.map(|error| error.message) })
    }

    /// Describes the tenant's mirrors of Kafka clusters, now or at a point in time.
    pub async fn describe_mirrors(&self, as_of: Option<HybridTime>) -> Result<MirrorList, Error> {
        const CALL: &str = "describing mirrors";
        let request = v1::DescribeMirrorsRequest {
            tenant: self.tenant().to_string(),
            as_of: as_of.map(HybridTime::as_micros),
        };
        let list = self
            .call(CALL, Effect::None, request, |mut log, request| async move {
                log.describe_mirrors(request).await
            })
            .await?;
        let mut reader = Reader::new("response", &list.mirrors);
        let mut mirrors = decode_named(CALL, &mut reader, MirrorStatus::decode)?;
        let has_topic_sync_points = reader.remaining() > 0;
        if has_topic_sync_points {
            for (name, cycles) in decode_named(CALL, &mut reader, CycleStatus::decode)? {
                mirrors.entry(name).and_modify(|status| status.cycles = cycles);
            }
        }
        Ok(MirrorList {
            mirrors,
            has_topic_sync_points,
            time: HybridTime::from_micros(list.time),
            history_start: HybridTime::from_micros(list.history_start),
        })
    }

    /// Describes the partitions and cursors of a mirror's topics.
    pub async fn mirrored_topics(
        &self,
        mirror: &MirrorName,
        as_of: Option<HybridTime>,
    ) -> Result<BTreeMap<StreamName, TopicCopy>, Error> {
        self.topic_copies(mirror.to_string(), String::new(), as_of).await
    }

    /// Describes the partitions and cursors of any one topic. Returns `None` if the topic doesn't exist.
    ///
    /// The past of a mirrored topic has the group offsets that are safe to restore. They are older if another topic was behind.
    pub async fn topic_copy(
        &self,
        topic: &StreamName,
        as_of: Option<HybridTime>,
    ) -> Result<Option<TopicCopy>, Error> {
        Ok(self.topic_copies(String::new(), topic.to_string(), as_of).await?.remove(topic))
    }

    async fn topic_copies(
        &self,
        mirror: String,
        topic: String,
        as_of: Option<HybridTime>,
    ) -> Result<BTreeMap<StreamName, TopicCopy>, Error> {
        const CALL: &str = "describing mirrored topics";
        let as_of = as_of.map(HybridTime::as_micros);
        let request =
            v1::DescribeTopicCopiesRequest { tenant: self.tenant().to_string(), as_of, mirror, topic };
        let found = self.call(CALL, Effect::None, request, |mut log, request| async move {
            log.describe_topic_copies(request).await
        });
        decode_named(CALL, &mut Reader::new("response", &found.await?.topics), TopicCopy::decode)
    }

    /// Commits a step, for the process that has this generation or else for an operator.
    pub async fn change_mirror(
        &self,
        mirror: &MirrorName,
        generation: Option<HybridTime>,
        step: Step,
    ) -> Result<HybridTime, Error> {
        let mut out = Writer::new();
        MirrorOp { tenant: self.tenant().clone(), mirror: mirror.clone(), generation, step }.encode(&mut out);
        let request = v1::ChangeMirrorRequest { operation: out.into_bytes().into() };
        let changed =
            self.call("changing a mirror", Effect::Idempotent, request, |mut log, request| async move {
                log.change_mirror(request).await
            });
        Ok(HybridTime::from_micros(changed.await?.time))
    }

    /// Returns one result for each partition. After any error, a prefix of its batches may have been appended.
    pub async fn append_mirrored(
        &self,
        mirror: &MirrorName,
        generation: HybridTime,
        partitions: Vec<CopiedBatches>,
    ) -> Result<Vec<Result<(), Error>>, Error> {
        const CALL: &str = "appending mirrored records";
        let count = partitions.len();
        let partitions = partitions.into_iter().map(|copied| v1::MirroredBatches {
            stream: copied.stream.into(),
            stream_id: copied.id.get(),
            first_offset: copied.offsets.start.get(),
            next_offset: copied.offsets.end.get(),
            batches: copied.batches,
            source_epoch: copied.mark.epoch,
            source_checksum: copied.mark.checksum,
        });
        let request = v1::AppendMirroredRequest {
            tenant: self.tenant().to_string(),
            mirror: mirror.to_string(),
            generation: generation.as_micros(),
            partitions: partitions.collect(),
        };
        let response = self
            .call(CALL, Effect::Once, request, |mut log, request| async move {
                log.append_mirrored(request).await
            })
            .await?;
        if response.outcomes.len() != count {
            return Err(Error::protocol(CALL, Effect::Once, "the response has the wrong number of outcomes"));
        }
        Ok(response
            .outcomes
            .into_iter()
            .map(|outcome| outcome.error.map(Error::from_node).map_or(Ok(()), Err))
            .collect())
    }
}

fn decode_named<K: Ord + FromStr<Err: Display>, V>(
    call: &'static str,
    reader: &mut Reader<'_>,
    decode: fn(&mut Reader<'_>) -> Result<V, DecodeError>,
) -> Result<BTreeMap<K, V>, Error> {
    let items = reader.sorted(|reader| Ok((reader.parsed()?, decode(reader)?)));
    items.map_err(|error| Error::protocol(call, Effect::None, error.to_string()))
}
