//! Topics: create, describe, configure.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use duramen_api::{PartitionCompaction, TopicDescription};
use duramen_node::access::Guard;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::{ErrorBody, HttpError, JsonBody, Path};
use super::json_errors::{Example, example};
use super::query::Query;
use super::streams::{ConfigJson, StreamJson, WhenQuery, stream_ref};
use crate::edge::Edge;

/// A request to create a topic.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!(example(NewTopicJson::EXAMPLE)))]
pub(crate) struct NewTopicJson {
    /// The number of partitions, from 1 to 1,024. The default is `kafka.default_partitions`.
    partitions: Option<u32>,
    /// Topic settings of Apache Kafka. They take precedence over `config`.
    settings: BTreeMap<String, String>,
    /// The configuration of every partition.
    config: ConfigJson,
}

impl Example for NewTopicJson {
    const EXAMPLE: &'static str = r#"{"partitions":6,"settings":{"cleanup.policy":"compact"}}"#;
}

/// A change to a topic.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!(example(TopicPatchJson::EXAMPLE)))]
pub(crate) struct TopicPatchJson {
    /// The new number of partitions, which must be higher than the current number.
    partitions: Option<u32>,
    /// The Kafka settings to change. An absent setting keeps its value, and null resets it to the default.
    settings: BTreeMap<String, Option<String>>,
}

impl Example for TopicPatchJson {
    const EXAMPLE: &'static str = r#"{"partitions":12,"settings":{"cleanup.policy":null}}"#;
}

/// A topic's partitions and Kafka settings.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TopicJson {
    partitions: u32,
    /// The Kafka settings that were set explicitly. It is empty for a stream that was never created or changed as a topic.
    settings: BTreeMap<String, String>,
    /// The streams of the partitions, in order from partition 0. A partition that is still being created is omitted.
    streams: Vec<StreamJson>,
}

impl From<TopicDescription> for TopicJson {
    fn from(topic: TopicDescription) -> Self {
        let streams = topic.streams.into_iter().map(Into::into).collect();
        Self { partitions: topic.partitions, settings: topic.settings, streams }
    }
}

/// Creates a topic.
///
/// Partition 0 of topic `t` is the stream `t`, and partition `n` is the stream `t~n`. Appends, reads, trims and cursors address one
/// partition by that name. Configuring, deleting or restoring the stream `t` affects the whole topic.
#[utoipa::path(
    put, path = "/v1/tenants/{tenant}/topics/{stream}", tag = "topics",
    params(("tenant" = String, Path), ("stream" = String, Path)),
    request_body = NewTopicJson,
    responses(
        (status = 201, description = "The topic was created", body = TopicJson),
        (status = 409, description = "`stream_exists`", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn create_topic(
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    JsonBody(new): JsonBody<NewTopicJson>,
) -> Result<(StatusCode, Json<TopicJson>), HttpError> {
    let topic = stream_ref(&tenant, &stream)?;
    let created = guard.create_topic(&topic, new.partitions, new.settings, new.config.into()).await?;
    Ok((StatusCode::CREATED, Json(created.into())))
}

/// Describes a topic.
///
/// An ordinary stream is a topic with one partition.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/topics/{stream}", tag = "topics",
    params(("tenant" = String, Path), ("stream" = String, Path), WhenQuery),
    responses(
        (status = 200, description = "The topic's partitions and Kafka settings", body = TopicJson),
        (status = 404, description = "`unknown_stream` or `unknown_tenant`", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn describe_topic(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    Query(when): Query<WhenQuery>,
) -> Result<Json<TopicJson>, HttpError> {
    let topic = stream_ref(&tenant, &stream)?;
    Ok(Json(guard.describe_topic(&topic, when.time(&edge)?).await?.into()))
}

/// Adds partitions to a topic or to an ordinary stream, or changes its Kafka settings.
#[utoipa::path(
    patch, path = "/v1/tenants/{tenant}/topics/{stream}", tag = "topics",
    params(("tenant" = String, Path), ("stream" = String, Path)),
    request_body = TopicPatchJson,
    responses(
        (status = 200, description = "The updated topic", body = TopicJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn configure_topic(
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    JsonBody(patch): JsonBody<TopicPatchJson>,
) -> Result<Json<TopicJson>, HttpError> {
    let topic = stream_ref(&tenant, &stream)?;
    Ok(Json(guard.configure_topic(&topic, patch.partitions, patch.settings).await?.into()))
}

/// The compaction status of a topic.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct CompactionJson {
    /// In the order of their numbers.
    partitions: Vec<PartitionCompaction>,
}

/// Describes the compaction of a topic's partitions.
///
/// To switch compaction on or off, set the topic's `duramen.compaction` to `true` or `false`.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/topics/{stream}/compaction", tag = "topics",
    params(("tenant" = String, Path), ("stream" = String, Path), WhenQuery),
    responses(
        (status = 200, description = "The last pass of each partition", body = CompactionJson),
        (status = 404, description = "`unknown_stream` or `unknown_tenant`", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn describe_compaction(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    Query(when): Query<WhenQuery>,
) -> Result<Json<CompactionJson>, HttpError> {
    let topic = stream_ref(&tenant, &stream)?;
    Ok(Json(CompactionJson { partitions: guard.describe_compaction(&topic, when.time(&edge)?).await? }))
}
