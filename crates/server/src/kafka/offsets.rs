//! The committed offsets of groups.

use std::collections::BTreeSet;

use duramen_node::kafka::{Client, ErrorCode, MemberRef, OffsetCommit, TopicPartition};
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse, OffsetFetchRequest,
    OffsetFetchResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use super::Context;
use super::context::Results;
use super::groups::non_empty;
use super::records::{isolation, signed};

/// Goes with `UNSTABLE_OFFSET_COMMIT`. If its assignment has changed meanwhile, librdkafka starts at the returned offset despite that error.
/// For -1 it would apply `auto.offset.reset`, and could skip records. This value is its `OFFSET_STORED`, which makes it ask again.
const ASK_AGAIN: i64 = -1000;

pub(super) async fn commit(
    cx: &Context,
    client: &Client<'_>,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let member = MemberRef {
        id: &request.member_id,
        instance: non_empty(&request.group_instance_id),
        generation: request.generation_id_or_member_epoch,
    };
    let mut offsets = Vec::new();
    for topic in &request.topics {
        offsets.extend(topic.partitions.iter().map(|given| {
            let metadata = given.committed_metadata.as_deref().unwrap_or_default().to_owned();
            (
                TopicPartition { topic: &topic.name, index: given.partition_index },
                OffsetCommit {
                    offset: given.committed_offset,
                    leader_epoch: given.committed_leader_epoch,
                    metadata,
                },
            )
        }));
    }
    let mut results = Results::new(client.commit_offsets(&request.group_id, member, offsets).await);
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|given| {
            OffsetCommitResponsePartition::default()
                .with_partition_index(given.partition_index)
                .with_error_code(cx.code(&results.take()))
        });
        OffsetCommitResponseTopic::default().with_partitions(partitions.collect()).with_name(topic.name)
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

pub(super) async fn fetch(
    cx: &Context,
    client: &Client<'_>,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    if cx.version >= 8 {
        let mut groups = Vec::new();
        let mut seen = BTreeSet::new();
        for group in request.groups {
            if seen.insert(group.group_id.clone()) {
                let wanted = group.topics.map(|topics| {
                    topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)).collect()
                });
                let id = group.member_id.as_deref().unwrap_or_default();
                let member = MemberRef { id, instance: None, generation: group.member_epoch };
                let member = (cx.version >= 9).then_some(member);
                groups.push(
                    fetch_group(cx, client, &group.group_id, member, wanted, request.require_stable)
                        .await
                        .with_group_id(group.group_id),
                );
            }
        }
        return OffsetFetchResponse::default().with_groups(groups);
    }
    let wanted = request
        .topics
        .map(|topics| topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)).collect());
    let group = fetch_group(cx, client, &request.group_id, None, wanted, request.require_stable).await;
    let topics = group.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|found| {
            OffsetFetchResponsePartition::default()
                .with_partition_index(found.partition_index)
                .with_committed_offset(found.committed_offset)
                .with_committed_leader_epoch(found.committed_leader_epoch)
                .with_metadata(found.metadata)
                .with_error_code(found.error_code)
        });
        OffsetFetchResponseTopic::default().with_name(topic.name).with_partitions(partitions.collect())
    });
    OffsetFetchResponse::default().with_error_code(group.error_code).with_topics(topics.collect())
}

async fn fetch_group(
    cx: &Context,
    client: &Client<'_>,
    group: &str,
    member: Option<MemberRef<'_>>,
    wanted: Option<Vec<(TopicName, Vec<i32>)>>,
    requires_stable: bool,
) -> OffsetFetchResponseGroup {
    let partitions = wanted.as_ref().map(|topics| {
        topics
            .iter()
            .flat_map(|(topic, indexes)| indexes.iter().map(|&index| TopicPartition { topic, index }))
            .collect()
    });
    let result = client.fetch_offsets_as(group, member, partitions, isolation(requires_stable)).await;
    let response = OffsetFetchResponseGroup::default().with_error_code(cx.code(&result));
    let absent = |index, code| {
        OffsetFetchResponsePartitions::default()
            .with_partition_index(index)
            .with_committed_offset(-1)
            .with_error_code(code)
    };
    let topic =
        |name, partitions| OffsetFetchResponseTopics::default().with_name(name).with_partitions(partitions);
    let Ok(offsets) = result else {
        // Version 1 has no error code for the group, and some clients ignore it in later versions.
        let topics = wanted
            .into_iter()
            .flatten()
            .map(|(name, indexes)| {
                topic(name, indexes.into_iter().map(|index| absent(index, response.error_code)).collect())
            })
            .collect();
        return response.with_topics(topics);
    };
    let topics = offsets.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().map(|(index, result)| match result {
            Ok(Some(found)) => absent(index, 0)
                .with_committed_offset(signed(found.committed.offset))
                .with_committed_leader_epoch(if cx.version >= 5 {
                    found.leader_epoch.unwrap_or(-1)
                } else {
                    -1
                })
                .with_metadata(Some(found.committed.metadata.into())),
            Err(error) if error.code == ErrorCode::UnstableOffsetCommit => {
                absent(index, cx.error(&error)).with_committed_offset(ASK_AGAIN)
            }
            result => absent(index, cx.code(&result)),
        });
        topic(StrBytes::from(name).into(), partitions.collect())
    });
    response.with_topics(topics.collect())
}

pub(super) async fn delete(
    cx: &Context,
    client: &Client<'_>,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let mut partitions = Vec::new();
    for topic in &request.topics {
        partitions.extend(
            topic
                .partitions
                .iter()
                .map(|given| (TopicPartition { topic: &topic.name, index: given.partition_index }, ())),
        );
    }
    let mut results = match client.delete_offsets(&request.group_id, partitions).await {
        Err(error) => return OffsetDeleteResponse::default().with_error_code(cx.error(&error)),
        results => Results::new(results),
    };
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|given| {
            OffsetDeleteResponsePartition::default()
                .with_partition_index(given.partition_index)
                .with_error_code(cx.code(&results.take()))
        });
        OffsetDeleteResponseTopic::default().with_partitions(partitions.collect()).with_name(topic.name)
    });
    OffsetDeleteResponse::default().with_topics(topics.collect())
}
