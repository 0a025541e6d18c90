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

use super::Restore;
use super::target::{Phase, Target};
use crate::error::retry;
use crate::kafka::groups::Group;
use crate::kafka::{Needed, Partition, topics};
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

pub(super) async fn check_apis(target: &Target) -> Result {
    retry(async || target.kafka.require(&APIS).await).await
}

/// Also gets the producer id of a new restore.
pub(super) async fn check(restore: &mut Restore) -> Result {
    let Restore { target, plan, progress, groups, .. } = restore;
    target.create(plan, true).await?;
    check_may_write(target).await?;
    if plan.replication_factor.is_some() {
        check_may_configure(target).await?;
    } else if progress.phase == Phase::Records {
        let mut settings = plan.settings.clone();
        settings.extend(target.temporary_settings().await?);
        target
            .retry(async |metadata| {
                topics::configure(&target.kafka, &metadata.origin, &target.name, &settings, true).await
            })
            .await?;
    }
    for group in groups.keys().chain([&target.progress_group()]) {
        check_may_commit(target, group).await?;
    }
    if !plan.is_resumed {
        (progress.producer_id, progress.producer_epoch) = target.new_producer().await?;
    }
    Ok(())
}

/// Ignores every error but a denial, because the request was meant to fail.
fn only_denial<T>(result: Result<T>) -> Result {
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
            only_denial(target.settings_at(broker, |_, _| false).await)?;
            only_denial(topics::configure(&target.kafka, broker, &target.name, &BTreeMap::new(), true).await)
        })
        .await
}

async fn check_may_commit(target: &Target, group: &str) -> Result {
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
