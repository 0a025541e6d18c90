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

/// The effective page size for a `limit` parameter.
pub(super) fn page_size(limit: Option<usize>) -> Result<usize, HttpError> {
    match limit {
        Some(0) => Err(HttpError::invalid("limit must be at least 1")),
        limit => Ok(limit.unwrap_or(DEFAULT_PAGE_SIZE).min(MAX_PAGE_SIZE)),
    }
}

/// The point in time of a query.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct WhenQuery {
    /// Returns the state at this point in time, as a node restored to it would, even if the stream has since been deleted. Accepts RFC
    /// 3339, microseconds since 1970 (like `time` in responses), or a relative time such as `-15m`.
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

/// A stream's configuration. Absent and null fields use the cluster's defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!(example(ConfigJson::EXAMPLE)))]
pub(crate) struct ConfigJson {
    /// The default acknowledgement level of appends.
    #[schema(value_type = Option<Ack>)]
    acknowledgement: Option<Acknowledgement>,
    /// How long to keep a record, in seconds from the hybrid time of its append. If absent, there is no age limit.
    retention_age_seconds: Option<u64>,
    /// How many bytes of the newest batches to keep. If absent, there is no size limit.
    retention_bytes: Option<u64>,
    #[schema(value_type = Option<CompressionJson>)]
    compression: Option<Compression>,
    #[schema(value_type = Option<TimestampsJson>)]
    timestamps: Option<TimestampPolicy>,
    /// The destination of rescued records. The default is `separate`.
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

impl From<&StreamConfig> for ConfigJson {
    fn from(config: &StreamConfig) -> Self {
        Self {
            acknowledgement: config.acknowledgement,
            retention_age_seconds: config.retention.age_seconds,
            retention_bytes: config.retention.bytes,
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

/// A change to a stream's configuration. An absent field keeps its value, and null resets it to the default.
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

/// A stream's configuration and state.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct StreamJson {
    tenant: String,
    name: String,
    /// The stream's id within its shard. A stream that is deleted and created again gets a new id.
    id: u64,
    shard: u16,
    /// The settings that were set explicitly.
    config: ConfigJson,
    /// The settings in effect, including the defaults.
    effective_config: ConfigJson,
    /// The hybrid time at which the stream was created, in microseconds since 1970.
    created: u64,
    /// The hybrid time of the last append, in microseconds since 1970. It equals `created` until the first append. From
    /// feature level 4, a revert leaves it unchanged, although it discards that append.
    last_append: u64,
    first_readable: u64,
    /// The offset that the next record will get.
    tail: u64,
    /// The total size of all batches ever appended, in bytes.
    appended_bytes: u64,
    /// Whether appends must carry a fencing token.
    fenced: bool,
    cursors: usize,
}

impl From<StreamInfo> for StreamJson {
    fn from(info: StreamInfo) -> Self {
        let set = ConfigJson::from(&info.config);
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
/// If the body is empty, the stream uses the cluster's defaults.
#[utoipa::path(
    put, path = "/v1/tenants/{tenant}/streams/{stream}", tag = "streams",
    params(("tenant" = String, Path), ("stream" = String, Path)),
    request_body(content = Option<ConfigJson>, content_type = "application/json"),
    responses(
        (status = 201, description = "The stream was created", body = StreamJson),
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
        (status = 200, description = "The stream's configuration and state", body = StreamJson),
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
        (status = 200, description = "The updated stream", body = StreamJson),
        (status = 409, description = "`config_changed`: another request changed the configuration concurrently", body = ErrorBody),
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

/// Deletes a stream and its cursors.
///
/// You can still read the stream with `as_of` within the recovery window.
#[utoipa::path(
    delete, path = "/v1/tenants/{tenant}/streams/{stream}", tag = "streams",
    params(("tenant" = String, Path), ("stream" = String, Path)),
    responses(
        (status = 204, description = "The stream was deleted", headers(("duramen-committed" = u64, description = "The commit time, in microseconds since 1970"))),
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

/// The query parameters for listing streams.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ListQuery {
    /// Lists only the streams whose names start with this prefix.
    #[serde(default)]
    prefix: String,
    /// The maximum number of streams. The default is 100 and the maximum is 1,000.
    limit: Option<usize>,
    /// The `next_page` of the previous page, or any stream name. The page starts after that name.
    page: Option<String>,
    /// Lists the streams as they were at this point in time, including those that have since been deleted. Accepts RFC 3339, microseconds
    /// since 1970 (like `time` in responses), or a relative time such as `-15m`. Use an absolute time when you paginate.
    as_of: Option<String>,
}

/// A page of streams, sorted by name.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct StreamsJson {
    streams: Vec<StreamJson>,
    /// The value of `page` for the next page. It is null on the last page.
    next_page: Option<String>,
}

/// Lists a tenant's streams, sorted by name.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/streams", tag = "streams",
    params(("tenant" = String, Path), ListQuery),
    responses(
        (status = 200, description = "A page of streams", body = StreamsJson),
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
    let limit = page_size(query.limit)?;
    let prefix = &*query.prefix;
    let after = after.as_ref();
    let page = guard
        .list_streams(&tenant, prefix, after, limit, parse_as_of(&edge, query.as_of.as_deref())?)
        .await?;
    Ok(Json(StreamsJson {
        streams: page.streams.into_iter().map(Into::into).collect(),
        next_page: page.next.map(|name| name.to_string()),
    }))
}

/// A request to remove a stream's oldest records.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!(example(TrimJson::EXAMPLE)))]
pub(crate) struct TrimJson {
    /// The first offset to keep. It must not be beyond the tail.
    to: u64,
}

impl Example for TrimJson {
    const EXAMPLE: &'static str = r#"{"to":7}"#;
}

/// The result of a trim.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TrimmedJson {
    first_readable: u64,
    /// The commit time of the trim, in microseconds since 1970.
    time: u64,
    /// The cursors that are now before the first readable offset, so that their consumers will miss records. It is absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    passed_cursors: Vec<String>,
}

/// Removes the records before an offset.
#[utoipa::path(
    post, path = "/v1/tenants/{tenant}/streams/{stream}/trim", tag = "streams",
    params(("tenant" = String, Path), ("stream" = String, Path)),
    request_body = TrimJson,
    responses(
        (status = 200, description = "The new first readable offset", body = TrimmedJson),
        (status = 416, description = "`out_of_range`: the offset is beyond `tail`", body = ErrorBody),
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
    let passed_cursors = guard.passed_cursors(&stream).await?.into_iter().map(Into::into).collect();
    Ok(Json(TrimmedJson { first_readable: first.get(), time: time.as_micros(), passed_cursors }))
}

/// A request to compare and set a stream's fencing token.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!(example(FenceJson::EXAMPLE)))]
pub(crate) struct FenceJson {
    /// The stream's current token. Use null or omit it if you expect the stream to have no token.
    #[serde(default)]
    expected: Option<String>,
    /// The new token. Use null or omit it to remove the token.
    #[serde(default)]
    token: Option<String>,
}

impl Example for FenceJson {
    const EXAMPLE: &'static str = r#"{"expected":null,"token":"writer-2"}"#;
}

/// Replaces a stream's fencing token with a compare-and-set.
///
/// While a stream has a fencing token, appends without that token are rejected.
#[utoipa::path(
    put, path = "/v1/tenants/{tenant}/streams/{stream}/fencing-token", tag = "streams",
    params(("tenant" = String, Path), ("stream" = String, Path)),
    request_body = FenceJson,
    responses(
        (status = 204, description = "The token was set", headers(("duramen-committed" = u64, description = "The commit time, in microseconds since 1970"))),
        (status = 412, description = "`fenced`: the current token is not the expected one", body = ErrorBody),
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
