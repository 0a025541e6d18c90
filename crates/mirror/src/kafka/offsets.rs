//! Where partitions and their leader epochs start and end.

use std::collections::BTreeMap;

use duramen_types::{Offset, StreamName};
use futures::future::{join_all, try_join_all};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{ListOffsetsRequest, OffsetForLeaderEpochRequest};

use super::{Connection, Kafka, Metadata, Partition, by_topic, check, offset, omitted};
use crate::{Error, Result};

/// The replica id of a client.
const CONSUMER: i32 = -1;

pub(crate) type Offsets = BTreeMap<Partition, Offset>;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Bound {
    Start = -2,
    /// The end of the replicated records, including those of open transactions.
    HighWatermark = -1,
}

/// Returns an offset for every partition, or fails.
pub(crate) async fn list(
    kafka: &Kafka,
    metadata: &Metadata,
    partitions: &[Partition],
    bound: Bound,
) -> Result<Offsets> {
    let mut by_leader = BTreeMap::<_, Vec<_>>::new();
    for partition in partitions {
        let leader = metadata.leader(partition)?;
        by_leader.entry(&leader.address).or_default().push((partition, leader.epoch));
    }
    let lists = by_leader.iter().map(|(address, led)| list_at(kafka, address, led, bound));
    Ok(try_join_all(lists).await?.into_iter().flatten().collect())
}

/// Like [`list`], for all partitions of these topics. An error affects only the topics that it concerns.
pub(crate) async fn list_by_topic<'a>(
    kafka: &Kafka,
    metadata: &Metadata,
    topics: impl IntoIterator<Item = &'a StreamName>,
    bound: Bound,
) -> (Offsets, BTreeMap<StreamName, Error>) {
    let mut failed = BTreeMap::new();
    let mut partitions = Vec::new();
    for name in topics {
        match metadata.partitions([name]) {
            Ok(own) => partitions.extend(own),
            Err(error) => _ = failed.insert(name.clone(), error),
        }
    }
    let mut by_leader = BTreeMap::<_, Vec<_>>::new();
    for partition in &partitions {
        match metadata.leader(partition) {
            Ok(leader) => by_leader.entry(&leader.address).or_default().push((partition, leader.epoch)),
            Err(error) => _ = failed.insert(partition.topic.clone(), error),
        }
    }
    let responses = join_all(by_leader.iter().map(|(address, led)| ask(kafka, address, led, bound))).await;
    let mut offsets = Offsets::new();
    for (led, mut response) in by_leader.values().zip(responses) {
        for (partition, _) in led {
            let found = response.as_mut().map_err(|error| error.clone()).and_then(|all| take(all, partition));
            match found {
                Ok(offset) => _ = offsets.insert((*partition).clone(), offset),
                Err(error) => _ = failed.insert(partition.topic.clone(), error),
            }
        }
    }
    offsets.retain(|partition, _| !failed.contains_key(&partition.topic));
    (offsets, failed)
}

/// Asks one broker for the offset of each partition at `bound`. Each partition comes with the epoch in which the broker must lead it.
pub(crate) async fn list_at(
    kafka: &Kafka,
    address: &str,
    partitions: &[(&Partition, i32)],
    bound: Bound,
) -> Result<Offsets> {
    let mut found = ask(kafka, address, partitions, bound).await?;
    partitions.iter().map(|&(partition, _)| Ok((partition.clone(), take(&mut found, partition)?))).collect()
}

fn take(response: &mut BTreeMap<Partition, Result<Offset>>, partition: &Partition) -> Result<Offset> {
    response.remove(partition).unwrap_or_else(|| Err(omitted(partition)))
}

async fn ask(
    kafka: &Kafka,
    address: &str,
    partitions: &[(&Partition, i32)],
    bound: Bound,
) -> Result<BTreeMap<Partition, Result<Offset>>> {
    let items = partitions.iter().map(|&(partition, epoch)| {
        let item = ListOffsetsPartition::default().with_partition_index(partition.number());
        (partition, item.with_current_leader_epoch(epoch).with_timestamp(bound as i64))
    });
    let topics = by_topic(items)
        .map(|(name, items)| ListOffsetsTopic::default().with_name(name).with_partitions(items));
    let request =
        ListOffsetsRequest::default().with_replica_id(CONSUMER.into()).with_topics(topics.collect());
    let mut found = BTreeMap::new();
    for topic in kafka.call(address, &request).await?.topics {
        for item in topic.partitions {
            let Some(partition) = Partition::parse(&topic.name, item.partition_index) else { continue };
            let result =
                check(item.error_code, None, format_args!("the request for the offsets of {partition}"))
                    .and_then(|()| offset(item.offset).ok_or_else(|| omitted(&partition)));
            found.insert(partition, result);
        }
    }
    Ok(found)
}

/// The leader's latest epoch that is not after the requested one, and its end. It is `None` if the leader knows no such epoch.
pub(crate) type EpochEnd = Option<(u32, Offset)>;

/// Asks a broker where a leader epoch ends in each partition. Each partition comes with its leader's current epoch and the requested one.
pub(crate) async fn epoch_ends(
    connection: &mut Connection,
    partitions: &[(&Partition, i32, u32)],
) -> Result<BTreeMap<Partition, Result<EpochEnd>>> {
    let items = partitions.iter().map(|&(partition, current, wanted)| {
        let item = OffsetForLeaderPartition::default().with_partition(partition.number());
        (partition, item.with_current_leader_epoch(current).with_leader_epoch(wanted.cast_signed()))
    });
    let topics = by_topic(items)
        .map(|(name, items)| OffsetForLeaderTopic::default().with_topic(name).with_partitions(items));
    let request =
        OffsetForLeaderEpochRequest::default().with_replica_id(CONSUMER.into()).with_topics(topics.collect());
    let mut ends = BTreeMap::new();
    for topic in connection.call(&request).await?.topics {
        for item in topic.partitions {
            let Some(partition) = Partition::parse(&topic.topic, item.partition) else { continue };
            let checked =
                check(item.error_code, None, format_args!("the request for the epochs of {partition}"));
            ends.insert(
                partition,
                checked.map(|()| u32::try_from(item.leader_epoch).ok().zip(offset(item.end_offset))),
            );
        }
    }
    Ok(ends)
}
