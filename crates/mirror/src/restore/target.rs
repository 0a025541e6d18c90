//! The topic on Kafka that a restore writes, and the progress that it stores there. Every method retries.

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_types::kafka::CommittedOffset;
use duramen_types::{HybridTime, Offset, StreamName};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::InitProducerIdRequest;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::RestorePlan;
use crate::error::retry;
use crate::kafka::groups::{Group, GroupOffsets};
use crate::kafka::offsets::{self, Bound, Offsets};
use crate::kafka::topics::{self, NewTopic};
use crate::kafka::{Kafka, Metadata, Partition, check, omitted};
use crate::settings::{
    CLEANUP_POLICY, MAX_DURATION_MS, RESTORING_MARK, RETENTION_BYTES, RETENTION_MS, Settings, TIMESTAMP_TYPE,
};
use crate::{Error, Result};

pub(crate) const PROGRESS_GROUP_PREFIX: &str = "duramen-restore-";

/// The settings that a topic has while it is being restored. Kafka would otherwise delete, reject or restamp old records.
const WHILE_RESTORING: [(&str, &str); 7] = [
    (CLEANUP_POLICY, "delete"),
    (RETENTION_MS, "-1"),
    (RETENTION_BYTES, RESTORING_MARK),
    (TIMESTAMP_TYPE, "CreateTime"),
    ("message.timestamp.after.max.ms", MAX_DURATION_MS),
    ("message.timestamp.before.max.ms", MAX_DURATION_MS),
    ("message.timestamp.difference.max.ms", MAX_DURATION_MS),
];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Phase {
    #[default]
    Records,
    Settings,
    Done,
}

/// The state of a restore, which is stored on Kafka so that a later attempt can resume. The bases are the offsets of the progress group,
/// and the rest is its metadata in partition 0.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Progress {
    /// The arguments that decide which records are restored.
    pub(super) request: String,
    pub(super) as_of: HybridTime,
    pub(super) topic_id: Uuid,
    /// All attempts share one producer, so that Kafka rejects the late requests of a crashed one.
    pub(super) producer_id: u64,
    pub(super) producer_epoch: u16,
    pub(super) settings: Settings,
    pub(super) skips_groups: bool,
    /// A transaction of the source was open at the first attempt.
    pub(super) omits_transaction: bool,
    /// The groups get their unread records uncompacted. A restore that release 0.4.0 has begun continues without that.
    #[serde(default)]
    pub(super) keeps_unread_records: bool,
    pub(super) phase: Phase,
    #[serde(skip)]
    pub(super) bases: Offsets,
}

#[derive(Debug)]
pub(super) struct Target {
    pub(super) kafka: Kafka,
    pub(super) name: StreamName,
}

impl Target {
    /// Runs an operation with new metadata for each attempt.
    pub(super) async fn retry<T>(&self, attempt: impl AsyncFn(Metadata) -> Result<T>) -> Result<T> {
        retry(async || attempt(self.kafka.metadata(Some(std::slice::from_ref(&self.name))).await?).await)
            .await
    }

    /// The topic's id, if it exists.
    pub(super) async fn find(&self) -> Result<Option<Uuid>> {
        self.retry(async |metadata| match metadata.topic(&self.name) {
            Err(error) if error.is(ResponseError::UnknownTopicOrPartition) => Ok(None),
            topic => Ok(Some(topic?.id)),
        })
        .await
    }

    pub(super) async fn bounds(&self) -> Result<BTreeMap<Partition, Range<Offset>>> {
        self.retry(async |metadata| {
            let partitions = metadata.partitions([&self.name])?;
            let starts = offsets::list(&self.kafka, &metadata, &partitions, Bound::Start).await?;
            let ends = offsets::list(&self.kafka, &metadata, &partitions, Bound::HighWatermark).await?;
            Ok(starts
                .into_iter()
                .zip(ends.into_values())
                .map(|((partition, start), end)| (partition, start..end))
                .collect())
        })
        .await
    }

    pub(super) async fn settings_at(&self, broker: &str, keep: fn(&str, bool) -> bool) -> Result<Settings> {
        let mut found = topics::settings(&self.kafka, broker, std::slice::from_ref(&self.name), keep).await?;
        found.remove(&self.name).ok_or_else(|| omitted(&self.name))?
    }

    /// Creates the topic if the plan says so. A dry run lets Kafka validate the settings in either case.
    pub(super) async fn create(&self, plan: &RestorePlan, dry_run: bool) -> Result {
        let attempt = async |metadata: Metadata| match plan.replication_factor {
            Some(replication_factor) => {
                let new = NewTopic {
                    name: &self.name,
                    partitions: plan.partitions,
                    replication_factor,
                    settings: &plan.settings,
                    dry_run,
                };
                topics::create(&self.kafka, &metadata.controller, &new).await
            }
            None => topics::configure(&self.kafka, &metadata.origin, &self.name, &plan.settings, true).await,
        };
        self.retry(attempt).await.map_err(|error| match error {
            _ if error.is(ResponseError::InvalidConfig) => Error::rejected(
                error.to_string(),
                "change the setting with --set NAME=VALUE, or omit it with --set NAME=",
            ),
            _ if error.is(ResponseError::InvalidReplicationFactor) => {
                Error::rejected(error.to_string(), "change it with --replication-factor")
            }
            error => error,
        })
    }

    /// Creates the topic, and stores where the restored records begin.
    pub(super) async fn begin(&self, plan: &RestorePlan, progress: &mut Progress) -> Result {
        self.create(plan, false).await?;
        let bounds = self.bounds().await?;
        // The planned bases are zero for a new topic. Only the records that the plan has counted may be deleted.
        if !bounds.iter().map(|(partition, offsets)| (partition, &offsets.end)).eq(&progress.bases) {
            return Err(Error::rejected(
                format!("topic {} is being written on Kafka", self.name),
                "stop its producers, and repeat the command",
            ));
        }
        progress.topic_id = self.retry(async |metadata| Ok(metadata.topic(&self.name)?.id)).await?;
        self.save(progress).await
    }

    /// Returns a new producer's id and epoch.
    pub(super) async fn new_producer(&self) -> Result<(u64, u16)> {
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        self.retry(async |metadata| {
            let producer = self.kafka.call(&metadata.origin, &request).await?;
            check(producer.error_code, None, format_args!("the request for a producer id"))?;
            Ok((producer.producer_id.cast_unsigned(), producer.producer_epoch.cast_unsigned()))
        })
        .await
    }

    /// The temporary settings that this Kafka knows. The topic must exist.
    pub(super) async fn temporary_settings(&self) -> Result<Settings> {
        let known =
            self.retry(async |metadata| self.settings_at(&metadata.origin, |_, _| true).await).await?;
        let temporary = WHILE_RESTORING.iter().filter(|(name, _)| known.contains_key(*name));
        Ok(temporary.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }

    /// Returns once every broker reports the temporary settings.
    pub(super) async fn suspend_settings(&self, settings: &Settings) -> Result {
        let temporary = self.temporary_settings().await?;
        self.configure(&settings.clone().into_iter().chain(temporary.clone()).collect()).await?;
        self.retry(async |metadata| {
            for broker in &metadata.brokers {
                let found = self.settings_at(broker, |_, _| true).await?;
                if let Some((name, _)) = temporary
                    .iter()
                    .find(|(name, value)| found.get(*name).is_some_and(|found| found != *value))
                {
                    return Err(Error::NotReady(format!("Kafka at {broker} has not applied the new {name}")));
                }
            }
            Ok(())
        })
        .await
    }

    pub(super) async fn configure(&self, settings: &Settings) -> Result {
        self.retry(async |metadata| {
            topics::configure(&self.kafka, &metadata.origin, &self.name, settings, false).await
        })
        .await
    }

    /// Deletes nothing. Without the permission, a truncation would fail only after it has appended every record.
    pub(super) async fn check_may_delete(&self) -> Result {
        let partition = Partition::new(&self.name, 0);
        self.retry(async |metadata| {
            let leader = metadata.leader(&partition)?;
            match topics::delete_records(&self.kafka, &leader.address, &partition, Offset::ZERO).await {
                Err(error) if error.is_denied() => {
                    Err(Error::rejected(error.to_string(), "grant the permission Delete on the topic"))
                }
                Err(error) if error.is_transient() => Err(error),
                _ => Ok(()),
            }
        })
        .await
    }

    pub(super) async fn delete_before(&self, bases: &Offsets) -> Result {
        for (partition, offsets) in self.bounds().await? {
            let Some(&base) = bases.get(&partition).filter(|base| **base > offsets.start) else { continue };
            self.retry(async |metadata| {
                let deleted = topics::delete_records(
                    &self.kafka,
                    &metadata.leader(&partition)?.address,
                    &partition,
                    base,
                )
                .await;
                // A broker reports the new policy shortly before its logs have it.
                deleted.map_err(|error| {
                    if error.is(ResponseError::PolicyViolation) {
                        Error::NotReady(error.to_string())
                    } else {
                        error
                    }
                })
            })
            .await?;
        }
        Ok(())
    }

    pub(super) async fn commit(&self, group: &str, offsets: &GroupOffsets) -> Result {
        self.retry(async |metadata| Group::find(&self.kafka, &metadata, group).await?.commit(offsets).await)
            .await
    }

    pub(super) fn progress_group(&self) -> String {
        format!("{PROGRESS_GROUP_PREFIX}{}", self.name)
    }

    /// The progress of an interrupted restore into this topic.
    pub(super) async fn load(&self, topic_id: Uuid) -> Result<Option<Progress>> {
        let offsets = self
            .retry(async |metadata| {
                Group::find(&self.kafka, &metadata, &self.progress_group()).await?.offsets().await
            })
            .await?;
        let stored = offsets
            .get(&Partition::new(&self.name, 0))
            .and_then(|first| serde_json::from_str::<Progress>(&first.metadata).ok());
        let bases = offsets.into_iter().map(|(partition, committed)| (partition, committed.offset)).collect();
        Ok(stored
            .filter(|stored| stored.topic_id == topic_id && stored.phase != Phase::Done)
            .map(|stored| Progress { bases, ..stored }))
    }

    pub(super) async fn save(&self, progress: &Progress) -> Result {
        let mut metadata = serde_json::to_string(progress).expect("its maps have text keys");
        let offsets = progress.bases.iter().map(|(partition, base)| {
            (partition.clone(), CommittedOffset { offset: *base, metadata: std::mem::take(&mut metadata) })
        });
        self.commit(&self.progress_group(), &offsets.collect()).await
    }

    pub(super) async fn finish(&self, progress: &mut Progress) -> Result {
        progress.phase = Phase::Done;
        self.save(progress).await?;
        // Without the permission for this, the group stays until Kafka expires it.
        let _ = self
            .retry(async |metadata| {
                Group::find(&self.kafka, &metadata, &self.progress_group()).await?.delete().await
            })
            .await;
        Ok(())
    }
}
