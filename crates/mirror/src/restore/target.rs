//! A topic on Kafka that a restore writes. Every method retries.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use duramen_types::{Offset, StreamName};
use kafka_protocol::ResponseError;
use uuid::Uuid;

use super::RestorePlan;
use super::progress::{PROGRESS_GROUP_PREFIX, Progress};
use crate::error::retry;
use crate::kafka::groups::{Group, GroupOffsets};
use crate::kafka::offsets::{self, Bound};
use crate::kafka::topics::{self, NewTopic};
use crate::kafka::{Kafka, Metadata, Partition};
use crate::{Error, Result};

/// The first offset and the high watermark of each partition.
pub(super) type Bounds = BTreeMap<u32, Range<Offset>>;

#[derive(Debug)]
pub(super) struct Target {
    pub(super) kafka: Rc<Kafka>,
    pub(super) name: StreamName,
}

impl Target {
    pub(super) fn new(kafka: &Rc<Kafka>, name: &StreamName) -> Self {
        Self { kafka: Rc::clone(kafka), name: name.clone() }
    }

    pub(super) fn partition(&self, index: u32) -> Partition {
        Partition::new(&self.name, index)
    }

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

    pub(super) async fn bounds(&self) -> Result<Bounds> {
        self.retry(async |metadata| {
            let partitions = metadata.partitions([&self.name])?;
            let starts = offsets::list(&self.kafka, &metadata, &partitions, Bound::Start).await?;
            let ends = offsets::list(&self.kafka, &metadata, &partitions, Bound::HighWatermark).await?;
            let bounds = starts.into_iter().zip(ends.into_values());
            Ok(bounds.map(|((partition, start), end)| (partition.index, start..end)).collect())
        })
        .await
    }

    /// Creates the topic if the plan says so. A dry run lets Kafka validate that.
    pub(super) async fn create(&self, plan: &RestorePlan, dry_run: bool) -> Result {
        let Some(replication_factor) = plan.replication_factor else { return Ok(()) };
        let RestorePlan { partitions, settings, .. } = plan;
        let new =
            NewTopic { name: &self.name, partitions: *partitions, replication_factor, settings, dry_run };
        let created =
            self.retry(async |metadata| topics::create(&self.kafka, &metadata.controller, &new).await);
        created.await.map_err(|error| match error {
            _ if error.is(ResponseError::InvalidReplicationFactor) => {
                Error::rejected(error.to_string(), "change it with --replication-factor")
            }
            error => suggesting_other_settings(error),
        })
    }

    pub(super) async fn delete(&self) -> Result {
        self.retry(async |metadata| {
            match topics::delete(&self.kafka, &metadata.controller, &self.name).await {
                Err(error) if error.is(ResponseError::UnknownTopicOrPartition) => Ok(()),
                result => result,
            }
        })
        .await
    }

    /// Deletes nothing. Without the permission, a truncation would fail only after it has appended every record.
    pub(super) async fn check_may_delete(&self) -> Result {
        let partition = self.partition(0);
        self.retry(async |metadata| {
            let broker = metadata.leader(&partition).map_or(&*metadata.origin, |leader| &leader.address);
            match topics::delete_records(&self.kafka, broker, &partition, Offset::ZERO).await {
                Err(error) if error.is_denied() => {
                    Err(Error::rejected(error.to_string(), "grant the permission Delete on the topic"))
                }
                Err(error @ (Error::Unsupported { .. } | Error::Unreachable { .. })) => Err(error),
                _ => Ok(()),
            }
        })
        .await
    }

    pub(super) async fn delete_before(&self, index: u32, offset: Offset) -> Result {
        let partition = self.partition(index);
        self.retry(async |metadata| {
            let leader = metadata.leader(&partition)?;
            match topics::delete_records(&self.kafka, &leader.address, &partition, offset).await {
                // A broker reports the new policy shortly before its logs have it.
                Err(error) if error.is(ResponseError::PolicyViolation) => {
                    Err(Error::NotReady(error.to_string()))
                }
                result => result,
            }
        })
        .await
    }

    pub(super) fn progress_group(&self) -> String {
        format!("{PROGRESS_GROUP_PREFIX}{}", self.name)
    }

    /// The progress of the last restore into this topic.
    pub(super) async fn load(&self, topic_id: Uuid) -> Result<Option<Progress>> {
        let group = self.progress_group();
        let offsets =
            self.retry(async |metadata| Group::find(&self.kafka, &metadata, &group).await?.offsets().await);
        Ok(Progress::parse(&self.name, offsets.await?).filter(|progress| progress.is_for(topic_id)))
    }

    pub(super) async fn save(&self, progress: &Progress) -> Result {
        commit(&self.kafka, &self.progress_group(), &progress.to_offsets(&self.name)).await
    }
}

pub(super) async fn commit(kafka: &Kafka, group: &str, offsets: &GroupOffsets) -> Result {
    retry(async || Group::find(kafka, &kafka.metadata(Some(&[])).await?, group).await?.commit(offsets).await)
        .await
}

pub(super) fn suggesting_other_settings(error: Error) -> Error {
    if error.is(ResponseError::InvalidConfig) {
        Error::rejected(
            error.to_string(),
            "change the setting with --set NAME=VALUE, or omit it with --set NAME=",
        )
    } else {
        error
    }
}
