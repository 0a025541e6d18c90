//! The settings of topics, and the changes that a restore makes to a topic.

use std::collections::BTreeMap;

use bytes::Bytes;
use duramen_types::{Offset, StreamName};
use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request as incremental;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    AlterConfigsRequest, CreateTopicsRequest, DeleteRecordsRequest, DeleteTopicsRequest,
    DescribeConfigsRequest, IncrementalAlterConfigsRequest, ProduceRequest,
};

use super::{Kafka, Partition, check, offset, omitted, text, topic_name};
use crate::settings::{Changes, Settings, standard_value};
use crate::{Error, Result};

const TOPIC_RESOURCE: i8 = 2;
const SET_ON_TOPIC: i8 = 1;
const TOPICS_PER_REQUEST: usize = 200;
const TIMEOUT_MS: i32 = 30_000;
const SET: i8 = 0;
const DELETE: i8 = 1;
const ALL_REPLICAS: i16 = -1;

/// The effective settings for which `keep` is true. It gets each name, and whether the topic overrides the broker's value.
pub(crate) async fn settings(
    kafka: &Kafka,
    broker: &str,
    topics: &[StreamName],
    keep: fn(&str, bool) -> bool,
) -> Result<BTreeMap<StreamName, Result<Settings>>> {
    let resource = |name: &StreamName| {
        DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(text(name.as_str()))
            .with_configuration_keys(None)
    };
    let mut all = BTreeMap::new();
    for some in topics.chunks(TOPICS_PER_REQUEST) {
        let request = DescribeConfigsRequest::default().with_resources(some.iter().map(resource).collect());
        let results = kafka.call(broker, &request).await?.results;
        for name in some {
            let result = results
                .iter()
                .find(|result| result.resource_name.as_str() == name.as_str())
                .ok_or_else(|| omitted(name))?;
            let kept = result
                .configs
                .iter()
                .filter(|setting| keep(&setting.name, setting.config_source == SET_ON_TOPIC));
            let values = kept.filter_map(|setting| {
                let value = standard_value(&setting.name, setting.value.as_ref()?);
                Some((setting.name.to_string(), value.to_owned()))
            });
            let checked =
                check(result.error_code, None, format_args!("the request for the settings of topic {name}"));
            all.insert(name.clone(), checked.map(|()| values.collect()));
        }
    }
    Ok(all)
}

#[derive(Debug)]
pub(crate) struct NewTopic<'a> {
    pub(crate) name: &'a StreamName,
    pub(crate) partitions: u32,
    pub(crate) replication_factor: u16,
    pub(crate) settings: &'a Settings,
    pub(crate) dry_run: bool,
}

pub(crate) async fn create(kafka: &Kafka, controller: &str, new: &NewTopic<'_>) -> Result {
    let settings = new.settings.iter().map(|(name, value)| {
        CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
    });
    let topic = CreatableTopic::default()
        .with_name(topic_name(new.name))
        .with_num_partitions(new.partitions.cast_signed())
        .with_replication_factor(new.replication_factor.cast_signed())
        .with_configs(settings.collect());
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(TIMEOUT_MS)
        .with_validate_only(new.dry_run);
    let result = kafka.call(controller, &request).await?.topics.pop().ok_or_else(|| omitted(new.name))?;
    check(
        result.error_code,
        result.error_message.as_ref(),
        format_args!("the creation of topic {}", new.name),
    )
}

pub(crate) async fn delete(kafka: &Kafka, controller: &str, name: &StreamName) -> Result {
    let request =
        DeleteTopicsRequest::default().with_topic_names(vec![topic_name(name)]).with_timeout_ms(TIMEOUT_MS);
    let result = kafka.call(controller, &request).await?.responses.pop().ok_or_else(|| omitted(name))?;
    check(result.error_code, None, format_args!("the deletion of topic {name}"))
}

/// Names only the changed settings if the broker allows that, because hosted services reject even an unchanged value of some.
pub(crate) async fn alter(
    kafka: &Kafka,
    broker: &str,
    name: &StreamName,
    changes: &Changes,
    dry_run: bool,
) -> Result {
    let items = changes.iter().map(|(name, value)| {
        incremental::AlterableConfig::default()
            .with_name(text(name))
            .with_config_operation(if value.is_some() { SET } else { DELETE })
            .with_value(value.as_deref().map(text))
    });
    let resource = incremental::AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(name.as_str()))
        .with_configs(items.collect());
    let request =
        IncrementalAlterConfigsRequest::default().with_resources(vec![resource]).with_validate_only(dry_run);
    let result = match kafka.call(broker, &request).await {
        Err(Error::Unsupported { .. }) => {
            let mut own = settings(kafka, broker, std::slice::from_ref(name), |_, is_own| is_own).await?;
            let mut own = own.remove(name).ok_or_else(|| omitted(name))??;
            own.retain(|name, _| !changes.contains_key(name));
            own.extend(changes.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))));
            return replace_settings(kafka, broker, name, &own, dry_run).await;
        }
        response => response?.responses.pop().ok_or_else(|| omitted(name))?,
    };
    check(result.error_code, result.error_message.as_ref(), format_args!("the settings of topic {name}"))
}

async fn replace_settings(
    kafka: &Kafka,
    broker: &str,
    name: &StreamName,
    settings: &Settings,
    dry_run: bool,
) -> Result {
    let settings = settings
        .iter()
        .map(|(name, value)| AlterableConfig::default().with_name(text(name)).with_value(Some(text(value))));
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(name.as_str()))
        .with_configs(settings.collect());
    let request = AlterConfigsRequest::default().with_resources(vec![resource]).with_validate_only(dry_run);
    let result = kafka.call(broker, &request).await?.responses.pop().ok_or_else(|| omitted(name))?;
    check(result.error_code, result.error_message.as_ref(), format_args!("the settings of topic {name}"))
}

pub(crate) async fn delete_records(
    kafka: &Kafka,
    leader: &str,
    partition: &Partition,
    before: Offset,
) -> Result {
    let item = DeleteRecordsPartition::default()
        .with_partition_index(partition.number())
        .with_offset(before.get().cast_signed());
    let topic =
        DeleteRecordsTopic::default().with_name(topic_name(&partition.topic)).with_partitions(vec![item]);
    let response = kafka
        .call(leader, &DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(TIMEOUT_MS))
        .await?;
    let result = response
        .topics
        .first()
        .and_then(|topic| topic.partitions.first())
        .ok_or_else(|| omitted(partition))?;
    check(result.error_code, None, format_args!("the deletion of the records of {partition}"))
}

/// Returns the batch's first offset, unless the broker only knows that it is a duplicate.
pub(crate) async fn produce(
    kafka: &Kafka,
    leader: &str,
    partition: &Partition,
    batch: Bytes,
) -> Result<Option<Offset>> {
    let item = PartitionProduceData::default().with_index(partition.number()).with_records(Some(batch));
    let topic =
        TopicProduceData::default().with_name(topic_name(&partition.topic)).with_partition_data(vec![item]);
    let request = ProduceRequest::default()
        .with_acks(ALL_REPLICAS)
        .with_timeout_ms(TIMEOUT_MS)
        .with_topic_data(vec![topic]);
    let response = kafka.call(leader, &request).await?;
    let result = response
        .responses
        .first()
        .and_then(|topic| topic.partition_responses.first())
        .ok_or_else(|| omitted(partition))?;
    check(result.error_code, None, format_args!("records for {partition}"))
        .map(|()| offset(result.base_offset))
}
