//! The requests with which a client finds brokers, leaders and coordinators.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use duramen_node::kafka::{
    Client, ClusterMetadata, ErrorCode, KafkaResult, PartitionMetadata, TopicMetadata,
};
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{
    BrokerId, DescribeClusterRequest, DescribeClusterResponse, FindCoordinatorRequest,
    FindCoordinatorResponse, MetadataRequest, MetadataResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::Context;
use super::context::throttle_time_ms;
use super::request::ProtocolError;

const GROUP_KEY_TYPE: i8 = 0;
const TRANSACTION_KEY_TYPE: i8 = 1;
const BROKER_ENDPOINT_TYPE: i8 = 1;
/// A listing has no error code of its own. So that a failed listing doesn't look empty, it has one topic with this name and the error.
const UNREADABLE_TIME_TOPIC: &str = "cannot-read-the-time-in-the-client-id";
/// The entry that marks a listing as incomplete. No topic can have this name, so a client that asks for it creates nothing.
const INCOMPLETE_LIST_TOPIC: &str = "(this list is incomplete, because a shard is unavailable)";

pub(super) async fn metadata(
    cx: &Context,
    client: &Client<'_>,
    request: MetadataRequest,
) -> Result<MetadataResponse, ProtocolError> {
    // In version 0, an empty list selects all topics.
    let wanted = request.topics.filter(|topics| cx.version > 0 || !topics.is_empty());
    let ids: BTreeSet<_> =
        wanted.iter().flatten().map(|topic| topic.topic_id).filter(|id| !id.is_nil()).collect();
    let listed =
        if wanted.is_none() || !ids.is_empty() { client.list_topics().await } else { Ok(Default::default()) };
    let mut topics = Vec::new();
    let mut unknown_id = ErrorCode::UnknownTopicId;
    let listed = match listed {
        Ok(listed) => listed,
        // Most clients would ignore a failed entry, and take the rest for the whole list.
        Err(error) if error.code.is_transient() && wanted.is_none() => {
            let some = client.list_some_topics().await.ok_or(ProtocolError::UnknownTopics)?;
            topics.push(topic(cx, INCOMPLETE_LIST_TOPIC, Err(error.recoded(ErrorCode::LeaderNotAvailable))));
            some
        }
        Err(error) if error.code.is_transient() => {
            unknown_id = ErrorCode::LeaderNotAvailable;
            client.list_known_topics().await.unwrap_or_default()
        }
        Err(error) => {
            topics.push(topic(cx, UNREADABLE_TIME_TOPIC, Err(error)));
            Default::default()
        }
    };
    let mut names: Vec<&str> = listed
        .iter()
        .filter(|(id, _)| wanted.is_none() || ids.contains(id))
        .map(|(_, name)| name.as_str())
        .collect();
    names.sort_unstable();
    names.extend(
        wanted
            .iter()
            .flatten()
            .filter(|topic| topic.topic_id.is_nil())
            .filter_map(|topic| Some(topic.name.as_ref()?.as_str())),
    );
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(*name));
    let (cluster, results) = client
        .metadata(&names, request.allow_auto_topic_creation && wanted.is_some() && ids.is_empty())
        .await;
    // A listing omits a topic that was deleted just now.
    topics.extend(
        names
            .iter()
            .zip(results)
            .filter(|(_, result)| {
                wanted.is_some() || result.as_ref().err().is_none_or(|error| error.code.is_transient())
            })
            .map(|(name, result)| topic(cx, name, result)),
    );
    for id in ids.into_iter().filter(|id| !listed.contains_key(id)) {
        let unknown = topic(cx, "", Err(unknown_id.into())).with_topic_id(id);
        topics.push(if cx.version >= 12 { unknown.with_name(None) } else { unknown });
    }
    let brokers = cluster.brokers.iter().cloned().map(|broker| {
        MetadataResponseBroker::default()
            .with_node_id(broker.id.into())
            .with_host(broker.host.into())
            .with_port(broker.port.into())
            .with_rack(broker.rack.map(StrBytes::from))
    });
    Ok(MetadataResponse::default()
        .with_throttle_time_ms(throttle_time_ms(client))
        .with_brokers(brokers.collect())
        .with_cluster_id(Some(cluster_id(&cluster)))
        .with_controller_id(cluster.controller.into())
        .with_topics(topics))
}

fn topic(cx: &Context, name: &str, result: KafkaResult<TopicMetadata>) -> MetadataResponseTopic {
    let topic = MetadataResponseTopic::default()
        .with_name(Some(StrBytes::from(name.to_owned()).into()))
        .with_error_code(cx.code(&result));
    let Ok(found) = result else { return topic };
    let partition = |(index, PartitionMetadata { leader, leader_epoch, replicas, online, .. })| {
        MetadataResponsePartition::default()
            .with_partition_index(index)
            .with_error_code(cx.code(&leader.ok_or_else(|| ErrorCode::LeaderNotAvailable.into())))
            .with_leader_id(leader.unwrap_or(-1).into())
            .with_leader_epoch(leader_epoch.unwrap_or(-1))
            .with_offline_replicas(
                replicas.iter().copied().filter(|id| !online.contains(id)).map(BrokerId).collect(),
            )
            .with_replica_nodes(replicas.into_iter().map(BrokerId).collect())
            .with_isr_nodes(online.into_iter().map(BrokerId).collect())
    };
    topic
        .with_topic_id(found.id)
        .with_is_internal(found.is_internal)
        .with_partitions((0..).zip(found.partitions).map(partition).collect())
}

fn cluster_id(cluster: &ClusterMetadata) -> StrBytes {
    BASE64_URL_SAFE_NO_PAD.encode(cluster.id.as_bytes()).into()
}

pub(super) async fn describe_cluster(
    cx: &Context,
    client: &Client<'_>,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    if request.endpoint_type != BROKER_ENDPOINT_TYPE {
        let result: KafkaResult<()> =
            Err(ErrorCode::InvalidRequest.with("Duramen has no controller endpoints; use bootstrap.servers"));
        return DescribeClusterResponse::default()
            .with_error_code(cx.code(&result))
            .with_error_message(cx.message(&result));
    }
    let cluster = client.cluster();
    let brokers = cluster.brokers.iter().cloned().map(|broker| {
        DescribeClusterBroker::default()
            .with_broker_id(broker.id.into())
            .with_host(broker.host.into())
            .with_port(broker.port.into())
            .with_rack(broker.rack.map(StrBytes::from))
    });
    DescribeClusterResponse::default()
        .with_brokers(brokers.collect())
        .with_cluster_id(cluster_id(&cluster))
        .with_controller_id(cluster.controller.into())
}

pub(super) async fn find_coordinator(
    cx: &Context,
    client: &Client<'_>,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let keys = if cx.version >= 4 { request.coordinator_keys } else { vec![request.key] };
    let names = Vec::from_iter(keys.iter().map(StrBytes::as_str));
    let results = match request.key_type {
        GROUP_KEY_TYPE => client.find_coordinators(&names),
        TRANSACTION_KEY_TYPE => client.find_transaction_coordinators(&names),
        _ => vec![Err(ErrorCode::InvalidRequest.with("Duramen doesn't support share groups")); keys.len()],
    };
    let mut coordinators = keys.into_iter().zip(results).map(|(key, result)| {
        let coordinator = Coordinator::default()
            .with_key(key)
            .with_error_code(cx.code(&result))
            .with_error_message(cx.message(&result));
        let (id, host, port) =
            result.map_or((-1, String::new(), -1), |broker| (broker.id, broker.host, broker.port.into()));
        coordinator.with_node_id(id.into()).with_host(host.into()).with_port(port)
    });
    if cx.version >= 4 {
        return FindCoordinatorResponse::default().with_coordinators(coordinators.collect());
    }
    let Coordinator { node_id, host, port, error_code, error_message, .. } =
        coordinators.next().unwrap_or_default();
    FindCoordinatorResponse::default()
        .with_node_id(node_id)
        .with_host(host)
        .with_port(port)
        .with_error_code(error_code)
        .with_error_message(error_message)
}
