//! The consumer protocol of KIP-848.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duramen_node::kafka::{Client, ConsumerGroupDescription, ConsumerHeartbeat, ErrorCode};
use duramen_types::kafka::{GroupMember, PartitionId, Subscription};
use kafka_protocol::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use kafka_protocol::messages::consumer_protocol_assignment::{ConsumerProtocolAssignment, TopicPartition};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, consumer_group_heartbeat_response as reply,
};
use kafka_protocol::protocol::{Encodable as _, StrBytes};
use uuid::Uuid;

use super::Context;
use super::groups::non_empty;

const CONSUMER_MEMBER_TYPE: i8 = 1;

fn by_topic<'a>(partitions: impl IntoIterator<Item = &'a PartitionId>) -> BTreeMap<Uuid, Vec<i32>> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    partitions
        .into_iter()
        .for_each(|(topic, index)| topics.entry(*topic).or_default().push(index.cast_signed()));
    topics
}

pub(super) async fn heartbeat(
    cx: &Context,
    client: &Client<'_>,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let owned = request.topic_partitions.map(|topics| {
        topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id, index.cast_unsigned())))
            .collect()
    });
    let heartbeat = ConsumerHeartbeat {
        member_id: request.member_id.to_string(),
        epoch: request.member_epoch,
        instance: non_empty(&request.instance_id).map(str::to_owned),
        rebalance_timeout_ms: request.rebalance_timeout_ms.try_into().ok(),
        topics: request
            .subscribed_topic_names
            .map(|names| names.iter().map(|name| name.to_string()).collect()),
        pattern: request.subscribed_topic_regex.map(|pattern| pattern.to_string()),
        assignor: non_empty(&request.server_assignor).map(str::to_owned),
        owned,
    };
    let result =
        client.consumer_heartbeat(&request.group_id, heartbeat).await.map_err(|error| match error.code {
            ErrorCode::CoordinatorLoadInProgress => error,
            _ => error.retried_as(ErrorCode::NotCoordinator),
        });
    let response = ConsumerGroupHeartbeatResponse::default()
        .with_error_code(cx.code(&result))
        .with_error_message(cx.message(&result));
    let Ok(replied) = result else { return response };
    let topic =
        |(id, partitions)| reply::TopicPartitions::default().with_topic_id(id).with_partitions(partitions);
    let topics = replied.assignment.map(|partitions| by_topic(&partitions).into_iter().map(topic).collect());
    // librdkafka 2.16 reads the id up to the next zero byte, so it would append a large epoch to it. From version 1 on, clients know their id.
    let needs_id = cx.version == 0 || request.member_id.is_empty();
    response
        .with_member_id(needs_id.then(|| replied.member_id.into()))
        .with_member_epoch(replied.epoch)
        .with_heartbeat_interval_ms(replied.interval.as_millis().try_into().unwrap_or(i32::MAX))
        .with_assignment(topics.map(|topics| reply::Assignment::default().with_topic_partitions(topics)))
}

pub(super) async fn describe(
    cx: &Context,
    client: &Client<'_>,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let mut groups = Vec::new();
    let mut seen = BTreeSet::new();
    for id in request.group_ids {
        if seen.insert(id.clone()) {
            let result = client.describe_consumer_group(&id).await;
            let code = match &result {
                // This is how clients learn that a group is classic, so it doesn't count as an error.
                Err(error) if error.code == ErrorCode::GroupIdNotFound => error.code as i16,
                result => cx.code(result),
            };
            let message = cx.message(&result);
            groups.push(
                result
                    .map(described)
                    .unwrap_or_default()
                    .with_group_id(id)
                    .with_error_code(code)
                    .with_error_message(message),
            );
        }
    }
    ConsumerGroupDescribeResponse::default().with_groups(groups)
}

fn described(group: ConsumerGroupDescription) -> DescribedGroup {
    let ConsumerGroupDescription { state, membership, target, .. } = group;
    let members = membership
        .members
        .into_iter()
        .map(|(id, member)| described_member(member, &target[&id]).with_member_id(id.into()));
    DescribedGroup::default()
        .with_group_state(state.as_str().into())
        .with_group_epoch(membership.generation)
        .with_assignment_epoch(membership.generation)
        .with_assignor_name(membership.protocol.into())
        .with_members(members.collect())
}

fn described_member(member: GroupMember, target: &BTreeSet<PartitionId>) -> Member {
    let consumer = member.consumer.unwrap_or_default();
    let subscription = &consumer.subscription;
    Member::default()
        .with_member_type(CONSUMER_MEMBER_TYPE)
        .with_instance_id(member.instance.map(StrBytes::from))
        .with_member_epoch(consumer.epoch)
        .with_client_id(member.client_id.into())
        .with_client_host(member.host.into())
        .with_subscribed_topic_names(
            subscription.names.iter().map(|name| StrBytes::from(name.to_string()).into()).collect(),
        )
        .with_subscribed_topic_regex(
            (!subscription.pattern.is_empty()).then(|| subscription.pattern.clone().into()),
        )
        .with_assignment(assignment(subscription, by_topic(consumer.assigned.keys())))
        .with_target_assignment(assignment(subscription, by_topic(target)))
}

fn assignment(subscription: &Subscription, mut partitions: BTreeMap<Uuid, Vec<i32>>) -> Assignment {
    let topics = subscription.topics.iter().filter_map(|(name, topic)| {
        let named = TopicPartitions::default()
            .with_topic_id(topic.id)
            .with_topic_name(StrBytes::from(name.to_string()).into());
        Some(named.with_partitions(partitions.remove(&topic.id)?))
    });
    Assignment::default().with_topic_partitions(topics.collect())
}

/// The partitions of a member of this protocol in the classic encoding, for monitoring tools that know only DescribeGroups.
pub(super) fn classic_assignment(member: &GroupMember) -> Bytes {
    let Some(consumer) = &member.consumer else { return Bytes::new() };
    let topics =
        assignment(&consumer.subscription, by_topic(consumer.assigned.keys())).topic_partitions.into_iter();
    let topics = topics.map(|topic| {
        TopicPartition::default().with_topic(topic.topic_name).with_partitions(topic.partitions)
    });
    // It starts with its version.
    let mut bytes = vec![0; 2];
    let encoded = ConsumerProtocolAssignment::default()
        .with_assigned_partitions(topics.collect())
        .encode(&mut bytes, 0);
    encoded.map(|()| bytes.into()).unwrap_or_default()
}
