//! Finds out whether Kafka would reject a later step of a restore. It changes nothing.
//!
//! Kafka checks a request's permissions before its content. So a request that can't have an effect still shows a missing permission.

use std::collections::BTreeMap;

use bytes::Bytes;
use duramen_types::Offset;
use duramen_types::kafka::CommittedOffset;
use kafka_protocol::messages::{
    AlterConfigsRequest, CreateTopicsRequest, DescribeConfigsRequest, FetchRequest, FindCoordinatorRequest,
    InitProducerIdRequest, ListGroupsRequest, ListOffsetsRequest, OffsetCommitRequest, OffsetFetchRequest,
    ProduceRequest,
};

use super::job::TopicRestore;
use super::progress::{Mode, Phase};
use super::target::{Target, suggesting_other_settings};
use super::topic_settings::{self, TopicSettings};
use crate::error::retry;
use crate::kafka::groups::Group;
use crate::kafka::{self, Kafka, Needed, Partition, topics};
use crate::settings::{Changes, RETENTION_MS};
use crate::{Error, Result};

/// No topic has a partition with this index.
const NO_PARTITION: u32 = i32::MAX.cast_unsigned();

const APIS: [Needed; 11] = [
    Needed::of::<AlterConfigsRequest>(),
    Needed::of::<CreateTopicsRequest>(),
    Needed::of::<DescribeConfigsRequest>(),
    Needed::of::<FetchRequest>(),
    Needed::of::<FindCoordinatorRequest>(),
    Needed::of::<InitProducerIdRequest>(),
    Needed::of::<ListGroupsRequest>(),
    Needed::of::<ListOffsetsRequest>(),
    Needed::of::<OffsetCommitRequest>(),
    Needed::of::<OffsetFetchRequest>(),
    Needed::of::<ProduceRequest>(),
];

pub(super) async fn check_apis(kafka: &Kafka) -> Result {
    retry(async || kafka.require(&APIS).await).await
}

/// Returns a new producer's id and epoch.
pub(super) async fn new_producer(kafka: &Kafka) -> Result<(u64, u16)> {
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    retry(async || {
        let producer = kafka.call(&kafka.metadata(Some(&[])).await?.origin, &request).await?;
        kafka::check(producer.error_code, None, format_args!("the request for a producer id"))?;
        Ok((producer.producer_id.cast_unsigned(), producer.producer_epoch.cast_unsigned()))
    })
    .await
}

pub(super) async fn check(restore: &TopicRestore) -> Result {
    let TopicRestore { target, plan, groups, .. } = restore;
    if restore.phase() > Phase::Verified {
        return Ok(());
    }
    target.create(plan, true).await?;
    check_may_write(target).await?;
    if plan.replication_factor.is_some() {
        check_may_configure(target).await?;
    } else {
        check_settings(restore).await.map_err(suggesting_other_settings)?;
    }
    for group in groups.keys().chain([&target.progress_group()]) {
        check_may_commit(target, group).await?;
    }
    Ok(())
}

/// For a topic that exists.
async fn check_settings(restore: &TopicRestore) -> Result {
    let settings = TopicSettings(&restore.target);
    let mut progress = restore.progress.borrow().topic.clone();
    settings.validate(topic_settings::at_end(&progress)).await?;
    if progress.mode == Mode::Append || progress.phase == Phase::Verified {
        return Ok(());
    }
    match settings.validate(topic_settings::while_writing(&progress)).await {
        Err(error) if topic_settings::is_refusal(&error) && restore.may_keep_compaction() => {
            progress.keeps_compaction = true;
            settings.validate(topic_settings::while_writing(&progress)).await
        }
        result => result,
    }
}

/// Ignores every error but a denial, because the request was meant to fail.
pub(super) fn only_denial<T>(result: Result<T>) -> Result {
    match result {
        Err(error) if error.is_denied() => Err(error),
        _ => Ok(()),
    }
}

async fn check_may_write(target: &Target) -> Result {
    let partition = Partition::new(&target.name, NO_PARTITION);
    target
        .retry(async |metadata| {
            only_denial(topics::produce(&target.kafka, &metadata.origin, &partition, Bytes::new()).await)
        })
        .await
}

/// For a topic that doesn't exist yet.
async fn check_may_configure(target: &Target) -> Result {
    target
        .retry(async |metadata| {
            let broker = &metadata.origin;
            let names = std::slice::from_ref(&target.name);
            let mut described = topics::settings(&target.kafka, broker, names, |_, _| false).await?;
            only_denial(described.remove(&target.name).transpose())?;
            let change = Changes::from([(RETENTION_MS.to_owned(), None)]);
            only_denial(topics::alter(&target.kafka, broker, &target.name, &change, true).await)
        })
        .await
}

pub(super) async fn check_may_commit(target: &Target, group: &str) -> Result {
    let nothing = CommittedOffset { offset: Offset::ZERO, metadata: String::new() };
    let offsets = BTreeMap::from([(Partition::new(&target.name, NO_PARTITION), nothing)]);
    let commit = target.retry(async |metadata| {
        only_denial(Group::find(&target.kafka, &metadata, group).await?.commit(&offsets).await)
    });
    commit.await.map_err(|error| match error {
        Error::Kafka { code, reason, .. } => Error::Kafka {
            what: format!("a commit of group {group:?} in topic {}", target.name),
            code,
            reason,
        },
        error => error,
    })
}
