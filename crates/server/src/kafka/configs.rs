//! The settings of topics, and the read-only broker settings that tools ask for.

use duramen_config::Config;
use duramen_node::kafka::{Client, ErrorCode, KafkaResult, Setting, SettingChange, SettingType, TopicChange};
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, alter_configs_response,
    incremental_alter_configs_request, incremental_alter_configs_response,
};

use super::Context;
use super::context::Results;
use super::topics::for_controller;

const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
const TOPIC_SOURCE: i8 = 1;
const NO_EFFECT: &str = "Duramen stores and reports this setting, but it has no effect.";
const DEFAULT_SOURCE: i8 = 5;
/// The most resources in a request whose response lists all settings of each. That takes about 10 KiB per resource.
const MAX_RESOURCES: usize = 10_000;

pub(super) fn check_count(resources: usize) -> KafkaResult<()> {
    if resources > MAX_RESOURCES {
        return Err(
            ErrorCode::InvalidRequest.with(format!("the request names more than {MAX_RESOURCES} topics"))
        );
    }
    Ok(())
}

pub(super) const fn source(setting: &Setting) -> i8 {
    if setting.is_default { DEFAULT_SOURCE } else { TOPIC_SOURCE }
}

pub(super) async fn describe(
    cx: &Context,
    client: &Client<'_>,
    request: DescribeConfigsRequest,
    config: &Config,
) -> DescribeConfigsResponse {
    let names: Vec<_> = request
        .resources
        .iter()
        .filter(|resource| resource.resource_type == TOPIC_RESOURCE)
        .map(|topic| topic.resource_name.as_str())
        .collect();
    let allowed = check_count(request.resources.len());
    let mut topics =
        Results::new(if allowed.is_ok() { client.describe_topics(&names).await } else { Ok(Vec::new()) });
    let results = request.resources.into_iter().map(|resource| {
        let result = allowed.clone().and_then(|()| match resource.resource_type {
            TOPIC_RESOURCE => topics.take().map(|topic| topic.settings),
            // The empty name stands for the cluster's dynamic defaults, of which there are none.
            BROKER_RESOURCE if resource.resource_name.is_empty() => Ok(Vec::new()),
            BROKER_RESOURCE => Ok(broker_settings(config, client.cluster().replication_factor())),
            _ => Err(ErrorCode::InvalidRequest.with("only topics and brokers have settings")),
        });
        let response = DescribeConfigsResult::default()
            .with_error_code(cx.code(&result))
            .with_error_message(cx.message(&result));
        let keys = resource.configuration_keys.unwrap_or_default();
        let selected = result
            .into_iter()
            .flatten()
            .filter(|setting| keys.is_empty() || keys.iter().any(|key| key == setting.name));
        let configs = selected.map(|setting| {
            let is_topic = resource.resource_type == TOPIC_RESOURCE;
            let is_documented = request.include_documentation && is_topic && setting.has_no_effect();
            describe_setting(&setting, request.include_synonyms)
                .with_read_only(!is_topic)
                .with_documentation(is_documented.then(|| NO_EFFECT.into()))
        });
        response
            .with_configs(configs.collect())
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
    });
    DescribeConfigsResponse::default().with_results(results.collect())
}

fn describe_setting(setting: &Setting, with_synonyms: bool) -> DescribeConfigsResourceResult {
    let own = DescribeConfigsSynonym::default()
        .with_name(setting.name.into())
        .with_value(Some(setting.value.clone().into()))
        .with_source(source(setting));
    DescribeConfigsResourceResult::default()
        .with_name(own.name.clone())
        .with_value(own.value.clone())
        .with_config_source(own.source)
        .with_config_type(setting.kind as i8)
        .with_synonyms(if with_synonyms { vec![own] } else { Vec::new() })
}

fn broker_settings(config: &Config, replicas: usize) -> Vec<Setting> {
    let setting =
        |name, kind, value: &dyn ToString| Setting { name, value: value.to_string(), kind, is_default: true };
    vec![
        setting("auto.create.topics.enable", SettingType::Boolean, &config.log.auto_create_streams),
        setting("default.replication.factor", SettingType::Int, &replicas),
        setting("delete.topic.enable", SettingType::Boolean, &true),
        setting("log.cleanup.policy", SettingType::List, &"delete"),
        setting("log.retention.bytes", SettingType::Long, &-1),
        setting("log.retention.ms", SettingType::Long, &-1),
        setting("message.max.bytes", SettingType::Int, &config.log.batch_limit.as_u64()),
        setting("min.insync.replicas", SettingType::Int, &(replicas / 2 + 1)),
        setting("num.partitions", SettingType::Int, &config.kafka.default_partitions),
        setting(
            "offsets.retention.minutes",
            SettingType::Int,
            &(config.kafka.offsets_retention.as_secs() / 60),
        ),
        setting(
            "transaction.max.timeout.ms",
            SettingType::Int,
            &config.kafka.transaction_max_timeout.as_millis(),
        ),
    ]
}

async fn change(
    client: &Client<'_>,
    resource_type: i8,
    name: &str,
    change: KafkaResult<TopicChange>,
) -> KafkaResult<()> {
    if resource_type != TOPIC_RESOURCE {
        return Err(ErrorCode::InvalidRequest
            .with("only the settings of topics can be changed; nodes are configured in duramen.toml"));
    }
    for_controller(client.alter_topic(name, &change?).await)
}

pub(super) async fn alter(
    cx: &Context,
    client: &Client<'_>,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let mut responses = Vec::new();
    for resource in request.resources {
        let settings = resource
            .configs
            .into_iter()
            .filter_map(|config| {
                Some((config.name.to_string(), SettingChange::Set(config.value?.to_string())))
            })
            .collect();
        let wanted =
            TopicChange { settings, resets_others: true, dry_run: request.validate_only, partitions: None };
        let result = change(client, resource.resource_type, &resource.resource_name, Ok(wanted)).await;
        let response = alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name);
        responses.push(response.with_error_code(cx.code(&result)).with_error_message(cx.message(&result)));
    }
    AlterConfigsResponse::default().with_responses(responses)
}

pub(super) async fn alter_incrementally(
    cx: &Context,
    client: &Client<'_>,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mut responses = Vec::new();
    for resource in request.resources {
        let settings = resource.configs.into_iter().map(setting_change).collect::<KafkaResult<_>>();
        let wanted = settings.map(|settings| TopicChange {
            settings,
            dry_run: request.validate_only,
            ..TopicChange::default()
        });
        let result = change(client, resource.resource_type, &resource.resource_name, wanted).await;
        let response = incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name);
        responses.push(response.with_error_code(cx.code(&result)).with_error_message(cx.message(&result)));
    }
    IncrementalAlterConfigsResponse::default().with_responses(responses)
}

fn setting_change(
    config: incremental_alter_configs_request::AlterableConfig,
) -> KafkaResult<(String, SettingChange)> {
    let change = match (config.config_operation, config.value.map(|value| value.to_string())) {
        (0, Some(value)) => SettingChange::Set(value),
        (1, _) => SettingChange::Delete,
        (2, Some(items)) => SettingChange::Append(items),
        (3, Some(items)) => SettingChange::Subtract(items),
        _ => {
            return Err(
                ErrorCode::InvalidRequest.with("the operation on a setting is unknown, or has no value")
            );
        }
    };
    Ok((config.name.to_string(), change))
}
