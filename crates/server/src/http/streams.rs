//! Streams: create, describe, list, configure, trim, delete, fence.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use duramen_api::{StreamConfigPatch, StreamInfo, StreamRef};
use duramen_node::access::Guard;
use duramen_types::{
    Acknowledgement, Compression, FencingToken, HybridTime, Offset, RescuePolicy, RetentionPolicy,
    StreamConfig, StreamName, TenantName, TimestampPolicy,
};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::Committed;
use super::enum_schemas::{Ack, CompressionJson, RescueJson, TimestampsJson};
use super::error::{ErrorBody, HttpError, JsonBody, Path};
use super::json::parse_point_in_time;
use super::json_errors::{Example, example};
use super::query::Query;
use crate::edge::Edge;
use crate::request::{DEFAULT_PAGE_SIZE, MAX_PAGE_SIZE};

/// Parses the tenant and stream names of a request path.
pub(super) fn stream_ref(tenant: &str, stream: &str) -> Result<StreamRef, HttpError> {
    Ok(StreamRef { tenant: TenantName::parse(tenant)?, name: StreamName::parse(stream)? })
}

/// When to look.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct WhenQuery {
    /// Answer as of this instant, with what a node restored to it would say, even if the stream was deleted since: an RFC 3339
    /// time, microseconds since 1970 as `time` in answers, or relative to now such as `-15m`.
    as_of: Option<String>,
}

impl WhenQuery {
    pub(super) fn time(&self, edge: &Edge) -> Result<Option<HybridTime>, HttpError> {
        parse_as_of(edge, self.as_of.as_deref())
    }
}

/// Parses the point in time of an `as_of` parameter.
pub(super) fn parse_as_of(edge: &Edge, as_of: Option<&str>) -> Result<Option<HybridTime>, HttpError> {
    as_of.map(|text| parse_point_in_time("as_of", text, edge.wall_time())).transpose()
}

/// A stream's configuration; what is absent or null follows the cluster's default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!(example(ConfigJson::EXAMPLE)))]
pub(crate) struct ConfigJson {
    /// What appends wait for that don't say.
    #[schema(value_type = Option<Ack>)]
    acknowledgement: Option<Acknowledgement>,
    /// Seconds after its hybrid time that a record is kept; absent: for ever.
    retention_age_seconds: Option<u64>,
    /// Bytes of batches that are kept, newest first; absent: all.
    retention_bytes: Option<u64>,
    #[schema(value_type = Option<CompressionJson>)]
    compression: Option<Compression>,
    #[schema(value_type = Option<TimestampsJson>)]
    timestamps: Option<TimestampPolicy>,
    /// `separate` if absent.
    #[schema(value_type = Option<RescueJson>)]
    rescue: Option<RescuePolicy>,
}

impl Example for ConfigJson {
    const EXAMPLE: &'static str = r#"{"acknowledgement":"quorum","retention_age_seconds":604800}"#;
}

impl From<ConfigJson> for StreamConfig {
    fn from(config: ConfigJson) -> Self {
        Self {
            acknowledgement: config.acknowledgement,
            retention: RetentionPolicy {
                age_seconds: config.retention_age_seconds,
                bytes: config.retention_bytes,
            },
            compression: config.compression,
            timestamps: config.timestamps,
            rescue: config.rescue,
        }
    }
}

/// Distinguishes an absent field (`None`) from a null one (`Some(None)`).
#[expect(clippy::option_option, reason = "the three cases of a merge patch")]
fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

/// A change of a stream's configuration: absent fields stay as they are, null returns to the default.
#[derive(Debug, Clone, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[expect(clippy::option_option, reason = "the three cases of a merge patch")]
#[schema(example = json!(example(ConfigPatchJson::EXAMPLE)))]
pub(crate) struct ConfigPatchJson {
    #[serde(deserialize_with = "present")]
    #[schema(value_type = Option<Ack>)]
    acknowledgement: Option<Option<Acknowledgement>>,
    #[serde(deserialize_with = "present")]
    #[schema(value_type = Option<u64>)]
    retention_age_seconds: Option<Option<u64>>,
    #[serde(deserialize_with = "present")]
    #[schema(value_type = Option<u64>)]
    retention_bytes: Option<Option<u64>>,
    #[serde(deserialize_with = "present")]
    #[schema(value_type = Option<CompressionJson>)]
    compression: Option<Option<Compression>>,
    #[serde(deserialize_with = "present")]
    #[schema(value_type = Option<TimestampsJson>)]
    timestamps: Option<Option<TimestampPolicy>>,
    #[serde(deserialize_with = "present")]
    #[schema(value_type = Option<RescueJson>)]
    rescue: Option<Option<RescuePolicy>>,
}

impl Example for ConfigPatchJson {
    const EXAMPLE: &'static str = r#"{"retention_age_seconds":86400,"retention_bytes":null}"#;
}

impl From<ConfigPatchJson> for StreamConfigPatch {
    fn from(patch: ConfigPatchJson) -> Self {
        Self {
            acknowledgement: patch.acknowledgement,
            retention_age_seconds: patch.retention_age_seconds,
            retention_bytes: patch.retention_bytes,
            compression: patch.compression,
            timestamps: patch.timestamps,
            rescue: patch.rescue,
        }
    }
}

/// A stream as it is now.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct StreamJson {
    tenant: String,
    name: String,
    /// Its identity in its shard: another one after the stream was deleted and created again.
    id: u64,
    shard: u16,
    /// The configuration as it was set.
    config: ConfigJson,
    /// The configuration in force, defaults filled in.
    effective_config: ConfigJson,
    /// Hybrid time of the creation, microseconds since 1970.
    created: u64,
    /// Hybrid time of the last append, or of the creation, microseconds since 1970.
    last_append: u64,
    first_readable: u64,
    /// The offset that the next record gets.
    tail: u64,
    /// Bytes of all batches ever appended.
    appended_bytes: u64,
    /// Whether appends must carry a fencing token.
    fenced: bool,
    cursors: usize,
}

impl From<StreamInfo> for StreamJson {
    fn from(info: StreamInfo) -> Self {
        let set = ConfigJson {
            acknowledgement: info.config.acknowledgement,
            retention_age_seconds: info.config.retention.age_seconds,
            retention_bytes: info.config.retention.bytes,
            compression: info.config.compression,
            timestamps: info.config.timestamps,
            rescue: info.config.rescue,
        };
        let effective = ConfigJson {
            acknowledgement: Some(info.acknowledgement),
            compression: Some(info.compression),
            timestamps: Some(info.timestamps),
            rescue: Some(info.config.rescue_policy()),
            ..set.clone()
        };
        Self {
            tenant: info.stream.tenant.to_string(),
            name: info.stream.name.to_string(),
            id: info.id.get(),
            shard: info.shard.get(),
            config: set,
            effective_config: effective,
            created: info.created.as_micros(),
            last_append: info.last_append.as_micros(),
            first_readable: info.first.get(),
            tail: info.next.get(),
            appended_bytes: info.appended_bytes,
            fenced: info.fenced,
            cursors: info.cursors,
        }
    }
}

/// Creates a stream.
///
/// The body may be empty: the stream then follows the cluster's defaults.
#[utoipa::path(
    put, path = "/v1/tenants/{tenant}/streams/{stream}", tag = "streams",
    params(("tenant" = String, Path), ("stream" = String, Path)),
    request_body(content = Option<ConfigJson>, content_type = "application/json"),
    responses(
        (status = 201, description = "The stream is there", body = StreamJson),
        (status = 409, description = "`stream_exists`", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn create_stream(
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    JsonBody(config): JsonBody<Option<ConfigJson>>,
) -> Result<impl IntoResponse, HttpError> {
    let stream = stream_ref(&tenant, &stream)?;
    let info = guard.create_stream(&stream, config.unwrap_or_default().into()).await?;
    Ok((StatusCode::CREATED, Json(StreamJson::from(info))))
}

/// Describes a stream.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/streams/{stream}", tag = "streams",
    params(("tenant" = String, Path), ("stream" = String, Path), WhenQuery),
    responses(
        (status = 200, description = "The stream as it is now", body = StreamJson),
        (status = 404, description = "`unknown_stream` or `unknown_tenant`", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn describe_stream(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    Query(when): Query<WhenQuery>,
) -> Result<Json<StreamJson>, HttpError> {
    let stream = stream_ref(&tenant, &stream)?;
    let info = guard.describe_stream(&stream, when.time(&edge)?).await?;
    Ok(Json(info.into()))
}

/// Changes a stream's configuration (JSON merge patch).
#[utoipa::path(
    patch, path = "/v1/tenants/{tenant}/streams/{stream}", tag = "streams",
    params(("tenant" = String, Path), ("stream" = String, Path)),
    request_body = ConfigPatchJson,
    responses(
        (status = 200, description = "The stream as it is then", body = StreamJson),
        (status = 409, description = "`config_changed`: changed by another at the same time", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn configure_stream(
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    JsonBody(patch): JsonBody<ConfigPatchJson>,
) -> Result<Json<StreamJson>, HttpError> {
    let stream = stream_ref(&tenant, &stream)?;
    Ok(Json(guard.configure_stream(&stream, patch.into()).await?.into()))
}

/// Deletes a stream with its cursors; its past stays readable with `as_of` inside the recovery window.
#[utoipa::path(
    delete, path = "/v1/tenants/{tenant}/streams/{stream}", tag = "streams",
    params(("tenant" = String, Path), ("stream" = String, Path)),
    responses(
        (status = 204, description = "The stream is gone", headers(("duramen-committed" = u64, description = "When, microseconds since 1970"))),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn delete_stream(
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
) -> Result<Committed, HttpError> {
    let stream = stream_ref(&tenant, &stream)?;
    Ok(Committed(guard.delete_stream(&stream).await?))
}

/// Which streams to list.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ListQuery {
    /// Only names that begin with this.
    #[serde(default)]
    prefix: String,
    /// At most this many; 100 by default, 1,000 at most.
    limit: Option<usize>,
    /// The `next_page` of the previous page.
    page: Option<String>,
    /// The streams that there were at this instant, deleted ones too, as they were: an RFC 3339 time, microseconds since 1970 as `time`
    /// in answers, or relative to now such as `-15m` (with pages, an instant that stays the same).
    as_of: Option<String>,
}

/// A page of streams by name.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct StreamsJson {
    streams: Vec<StreamJson>,
    /// Pass it as `page` for the next page; null: this was the last.
    next_page: Option<String>,
}

/// Lists a tenant's streams by name, page by page.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/streams", tag = "streams",
    params(("tenant" = String, Path), ListQuery),
    responses(
        (status = 200, description = "A page", body = StreamsJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn list_streams(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path(tenant): Path<String>,
    Query(query): Query<ListQuery>,
) -> Result<Json<StreamsJson>, HttpError> {
    let tenant = TenantName::parse(&tenant)?;
    let after = query.page.as_deref().map(StreamName::parse).transpose()?;
    let limit = match query.limit {
        Some(0) => return Err(HttpError::invalid("limit is 0: ask for at least one stream")),
        limit => limit.unwrap_or(DEFAULT_PAGE_SIZE).min(MAX_PAGE_SIZE),
    };
    let (prefix, after) = (&*query.prefix, after.as_ref());
    let page = guard
        .list_streams(&tenant, prefix, after, limit, parse_as_of(&edge, query.as_of.as_deref())?)
        .await?;
    Ok(Json(StreamsJson {
        streams: page.streams.into_iter().map(Into::into).collect(),
        next_page: page.next.map(|name| name.to_string()),
    }))
}

/// Where a stream is to begin.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!(example(TrimJson::EXAMPLE)))]
pub(crate) struct TrimJson {
    /// The first offset to keep, at most the tail.
    to: u64,
}

impl Example for TrimJson {
    const EXAMPLE: &'static str = r#"{"to":7}"#;
}

/// Where a stream begins.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TrimmedJson {
    first_readable: u64,
    /// When the trim was committed, microseconds since 1970.
    time: u64,
}

/// Makes an offset the first readable one.
#[utoipa::path(
    post, path = "/v1/tenants/{tenant}/streams/{stream}/trim", tag = "streams",
    params(("tenant" = String, Path), ("stream" = String, Path)),
    request_body = TrimJson,
    responses(
        (status = 200, description = "Where the stream begins now", body = TrimmedJson),
        (status = 416, description = "`out_of_range`: beyond the tail, which is `tail`", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn trim_stream(
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    JsonBody(trim): JsonBody<TrimJson>,
) -> Result<Json<TrimmedJson>, HttpError> {
    let stream = stream_ref(&tenant, &stream)?;
    let (first, time) = guard.trim_stream(&stream, Offset::new(trim.to)).await?;
    Ok(Json(TrimmedJson { first_readable: first.get(), time: time.as_micros() }))
}

/// A compare-and-set of a stream's fencing token.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!(example(FenceJson::EXAMPLE)))]
pub(crate) struct FenceJson {
    /// The token that the stream must have now; null or absent: it must have none.
    #[serde(default)]
    expected: Option<String>,
    /// The new token; null or absent: appends need none from now on.
    #[serde(default)]
    token: Option<String>,
}

impl Example for FenceJson {
    const EXAMPLE: &'static str = r#"{"expected":null,"token":"writer-2"}"#;
}

/// Replaces a stream's fencing token if it is the expected one. Appends without the token are refused from then on.
#[utoipa::path(
    put, path = "/v1/tenants/{tenant}/streams/{stream}/fencing-token", tag = "streams",
    params(("tenant" = String, Path), ("stream" = String, Path)),
    request_body = FenceJson,
    responses(
        (status = 204, description = "The token is set", headers(("duramen-committed" = u64, description = "When, microseconds since 1970"))),
        (status = 412, description = "`fenced`: it is not the expected one", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn set_fencing_token(
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    JsonBody(fence): JsonBody<FenceJson>,
) -> Result<Committed, HttpError> {
    let stream = stream_ref(&tenant, &stream)?;
    let expected = fence.expected.as_deref().map(FencingToken::parse).transpose()?;
    let token = fence.token.as_deref().map(FencingToken::parse).transpose()?;
    Ok(Committed(guard.set_fencing_token(&stream, expected, token).await?))
}
