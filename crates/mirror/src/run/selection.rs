//! The dry run of a backup. It sends each kind of request that the backup needs, and changes nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_client::{Client, ErrorCode};
use duramen_types::{HybridTime, Offset, StreamName};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    DescribeConfigsRequest, FetchRequest, FindCoordinatorRequest, ListGroupsRequest, ListOffsetsRequest,
    OffsetFetchRequest,
};
use serde::Serialize;

use super::SourceGroups;
use crate::error::retry;
use crate::kafka::offsets::{self, Bound};
use crate::kafka::{Kafka, Metadata, Needed, Partition, fetch, topics};
use crate::{Config, Error, Result};

const CONCURRENT_TOPICS: usize = 4;

pub(super) const APIS: [Needed; 6] = [
    Needed::of::<DescribeConfigsRequest>(),
    Needed::of::<FetchRequest>(),
    Needed::of::<FindCoordinatorRequest>(),
    Needed::of::<ListGroupsRequest>(),
    Needed::of::<ListOffsetsRequest>(),
    Needed::of::<OffsetFetchRequest>(),
];

/// The topics and groups that a configuration selects.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Selection {
    pub cluster_id: String,
    /// Each with its number of partitions.
    pub topics: BTreeMap<StreamName, u32>,
    /// The consumer groups that have offsets in the selected topics.
    pub groups: Vec<String>,
    /// The selected groups that can't be copied, each with the reason.
    pub skipped: BTreeMap<String, String>,
    /// The topics that match the filters, but are left out because of their prefix.
    #[doc(hidden)]
    pub internal_topics: Vec<StreamName>,
}

/// Asks Kafka what [`run`](super::run) would copy, and fails if it couldn't.
pub async fn select(config: &Config) -> Result<Selection> {
    let kafka = Kafka::connect(&config.kafka).await?;
    retry(async || {
        kafka.require(&APIS).await?;
        let metadata = kafka.metadata(None).await?;
        let names = metadata.topics.keys().filter(|name| config.includes_topic(name.as_str()));
        let topics = names
            .map(|name| Ok((name.clone(), metadata.topic(name)?.partitions())))
            .collect::<Result<BTreeMap<_, _>>>()?;
        let names = Vec::from_iter(topics.keys().cloned());
        if let Some(pattern) =
            config.unused_patterns(&Vec::from_iter(names.iter().map(StreamName::as_str))).first()
        {
            return Err(Error::rejected(
                format!("Kafka lists no topic {pattern}"),
                "correct `topics`, or grant the permission Describe",
            ));
        }
        for settings in topics::settings(&kafka, &metadata.origin, &names, |_, _| false).await?.into_values()
        {
            settings?;
        }
        check_readable(&kafka, &metadata, &names).await?;
        let found = SourceGroups::read(&kafka, config, &metadata, &BTreeMap::new()).await?;
        let internal = metadata.topics.keys().filter(|name| config.omits_as_internal(name.as_str()));
        Ok(Selection {
            cluster_id: kafka.cluster_id().to_owned(),
            topics,
            groups: found.offsets.keys().map(ToString::to_string).collect(),
            skipped: found.skipped,
            internal_topics: internal.cloned().collect(),
        })
    })
    .await
}

/// Fetches the oldest batch of each topic's first partition, which shows a missing permission or an old message format.
async fn check_readable(kafka: &Kafka, metadata: &Metadata, topics: &[StreamName]) -> Result {
    let partitions = Vec::from_iter(topics.iter().map(|name| Partition::new(name, 0)));
    let starts = offsets::list(kafka, metadata, &partitions, Bound::Start).await?;
    let fetch_first = async |(partition, start): (Partition, Offset)| {
        let leader = metadata.leader(&partition)?;
        let request = fetch::request([(&partition, leader.epoch, start)], 1, Duration::ZERO);
        match fetch::parse(kafka.call(&leader.address, &request).await?)?.remove(&partition) {
            Some(Err(error @ Error::Batch(_))) => {
                Err(Error::rejected(format!("{partition}: {error}"), error.code_and_advice().1))
            }
            Some(Err(error)) if !error.is(ResponseError::OffsetOutOfRange) => Err(error),
            _ => Ok(()),
        }
    };
    stream::iter(starts).map(fetch_first).buffer_unordered(CONCURRENT_TOPICS).try_collect().await
}

/// Fails if the node would reject the client's token for this mirror.
#[doc(hidden)]
pub async fn check_token(client: &Client, config: &Config) -> Result {
    // An append of nothing needs every permission that the mirror needs, and they are checked before its generation.
    match client.append_mirrored(config.name()?, HybridTime::MAX, Vec::new()).await {
        Err(error) if error.code() != ErrorCode::Fenced => Err(error.into()),
        _ => Ok(()),
    }
}
