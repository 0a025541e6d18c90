//! Creating, growing, trimming and deleting topics. Replica assignments and replication factors change only what is reported.

use std::num::NonZeroU16;

use duramen_node::kafka::{Client, ErrorCode, KafkaResult, NewTopic, TopicChange, TopicPartition};
use duramen_types::Offset;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteRecordsRequest, DeleteRecordsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::Context;
use super::configs::{check_count, source};
use super::records::signed;

/// Admin clients retry for `NotController`, so a request that had no effect gets that code.
pub(super) fn for_controller<T>(result: KafkaResult<T>) -> KafkaResult<T> {
    result.map_err(|error| {
        if error.code == ErrorCode::NotLeaderOrFollower {
            error.recoded(ErrorCode::NotController)
        } else {
            error
        }
    })
}

pub(super) async fn create(
    cx: &Context,
    client: &Client<'_>,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let mut topics = Vec::new();
    let replicas = i16::try_from(client.cluster().replication_factor()).unwrap_or(i16::MAX);
    for topic in &request.topics {
        let result =
            match check_count(request.topics.len()).and_then(|()| new_topic(topic, request.validate_only)) {
                Ok(new) => for_controller(client.create_topic(&topic.name, &new).await),
                Err(error) => Err(error),
            };
        let mut response = CreatableTopicResult::default()
            .with_name(topic.name.clone())
            .with_error_code(cx.code(&result))
            .with_error_message(cx.message(&result));
        if let Ok(info) = result {
            let configs = info.settings.into_iter().map(|setting| {
                CreatableTopicConfigs::default()
                    .with_name(setting.name.into())
                    .with_config_source(source(&setting))
                    .with_value(Some(setting.value.into()))
            });
            let requested = replication_factor(topic).and_then(|factor| i16::try_from(factor.get()).ok());
            response = response
                .with_topic_id(info.id)
                .with_num_partitions(info.partitions.cast_signed())
                .with_replication_factor(requested.unwrap_or(replicas).min(replicas))
                .with_configs(Some(configs.collect()));
        }
        topics.push(response);
    }
    CreateTopicsResponse::default().with_topics(topics)
}

fn new_topic(topic: &CreatableTopic, dry_run: bool) -> KafkaResult<NewTopic> {
    if topic.replication_factor != -1 && topic.replication_factor < 1 {
        return Err(ErrorCode::InvalidReplicationFactor
            .with("the replication factor must be positive, or -1 for the default"));
    }
    let partitions = match (topic.num_partitions, topic.assignments.len()) {
        (-1, 0) => None,
        (-1, assigned) => Some(u32::try_from(assigned).unwrap_or(u32::MAX)),
        (count, _) => Some(u32::try_from(count).unwrap_or_default()),
    };
    let settings = topic
        .configs
        .iter()
        .filter_map(|config| Some((config.name.to_string(), config.value.as_ref()?.to_string())));
    let replication_factor = replication_factor(topic);
    Ok(NewTopic {
        partitions,
        settings: settings.collect(),
        replication_factor,
        dry_run,
        ..NewTopic::default()
    })
}

/// The factor that the request names, or that its assignments imply.
fn replication_factor(topic: &CreatableTopic) -> Option<NonZeroU16> {
    let implied = || u16::try_from(topic.assignments.first()?.broker_ids.len()).ok();
    u16::try_from(topic.replication_factor).ok().or_else(implied).and_then(NonZeroU16::new)
}

pub(super) async fn delete(
    cx: &Context,
    client: &Client<'_>,
    mut request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    request.topics.extend(
        request.topic_names.into_iter().map(|name| DeleteTopicState::default().with_name(Some(name))),
    );
    let has_ids = request.topics.iter().any(|topic| topic.name.is_none());
    let by_id = if has_ids { client.list_topics().await } else { Ok(Default::default()) };
    let mut responses = Vec::new();
    for DeleteTopicState { name, topic_id, .. } in request.topics {
        let name =
            name.or_else(|| Some(StrBytes::from(by_id.as_ref().ok()?.get(&topic_id)?.to_string()).into()));
        let result = match &name {
            Some(name) => {
                for_controller(client.delete_topic(name, (!topic_id.is_nil()).then_some(topic_id)).await)
            }
            None => for_controller(Err(by_id
                .as_ref()
                .err()
                .cloned()
                .unwrap_or_else(|| ErrorCode::UnknownTopicId.into()))),
        };
        responses.push(
            DeletableTopicResult::default()
                .with_name(name)
                .with_topic_id(topic_id)
                .with_error_code(cx.code(&result))
                .with_error_message(cx.message(&result)),
        );
    }
    DeleteTopicsResponse::default().with_responses(responses)
}

pub(super) async fn create_partitions(
    cx: &Context,
    client: &Client<'_>,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut results = Vec::new();
    for topic in request.topics {
        let change = TopicChange {
            partitions: Some(u32::try_from(topic.count).unwrap_or_default()),
            dry_run: request.validate_only,
            ..TopicChange::default()
        };
        let result = for_controller(client.alter_topic(&topic.name, &change).await);
        results.push(
            CreatePartitionsTopicResult::default()
                .with_name(topic.name)
                .with_error_code(cx.code(&result))
                .with_error_message(cx.message(&result)),
        );
    }
    CreatePartitionsResponse::default().with_results(results)
}

pub(super) async fn delete_records(
    cx: &Context,
    client: &Client<'_>,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let mut topics = Vec::new();
    for topic in request.topics {
        let mut partitions = Vec::new();
        for given in topic.partitions {
            // -1 is the tail, and any other negative offset is out of range.
            let to = (given.offset != -1).then(|| Offset::new(given.offset.cast_unsigned()));
            let result = client
                .delete_records(TopicPartition { topic: &topic.name, index: given.partition_index }, to)
                .await;
            partitions.push(
                DeleteRecordsPartitionResult::default()
                    .with_partition_index(given.partition_index)
                    .with_error_code(cx.code(&result))
                    .with_low_watermark(result.map_or(-1, signed)),
            );
        }
        topics.push(DeleteRecordsTopicResult::default().with_name(topic.name).with_partitions(partitions));
    }
    DeleteRecordsResponse::default().with_topics(topics)
}
