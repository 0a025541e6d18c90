//! Kafka consumer groups. A group's name is a query parameter, because browsers and proxies would rewrite a path such as `a/../b`.

use std::sync::Arc;

use axum::extract::State;
use axum::{Extension, Json};
use duramen_node::access::Guard;
use duramen_node::kafka::{GroupDescription, GroupList, GroupQuery, GroupReset, ResetRequest, ResetTarget};
use duramen_types::kafka::GroupId;
use duramen_types::{CursorName, StreamName, TenantName};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::error::{ErrorBody, HttpError, JsonBody, Path};
use super::json::parse_point_in_time;
use super::json_errors::{Example, example};
use super::query::Query;
use super::restores::{PointInTimeJson, parse_time};
use super::streams::page_size;
use crate::edge::Edge;

/// The query parameters of a list of groups.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ListParameters {
    /// Selects the groups of this topic, and counts only its records.
    topic: Option<String>,
    /// With `topic`: the log time from which `consumed_records` counts.
    since: Option<String>,
    /// The maximum number of groups. The default is 100 and the maximum is 1,000.
    limit: Option<usize>,
    /// The `next_page` of the previous response.
    page: Option<String>,
}

/// The query parameter that names a group.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct GroupParameter {
    /// The group's id.
    name: String,
}

impl GroupParameter {
    fn in_tenant(&self, tenant: &str) -> Result<GroupId, HttpError> {
        Ok(GroupId { tenant: TenantName::parse(tenant)?, name: CursorName::parse(&self.name)? })
    }
}

/// `time` and `timestamp` select the first record whose log time or timestamp is not earlier. `as_of` selects the group's own offsets.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum ResetTargetJson {
    Start,
    End,
    Time,
    Timestamp,
    AsOf,
}

/// A request to move a group's offsets.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!(example(ResetJson::EXAMPLE)))]
pub(crate) struct ResetJson {
    to: ResetTargetJson,
    /// The time to reset to. It is required unless `to` is `start` or `end`.
    time: Option<PointInTimeJson>,
    /// The default is all of the group's topics.
    topics: Option<Vec<String>>,
    /// The partitions to reset, if there is only one topic. The default is all.
    partitions: Option<Vec<u32>>,
    /// Only return the plan.
    #[serde(default)]
    dry_run: bool,
}

impl Example for ResetJson {
    const EXAMPLE: &'static str = r#"{"to":"as_of","time":"-15m","dry_run":true}"#;
}

/// The result of deleting a group.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct DeletedGroupJson {
    /// A reset `as_of` this time brings the group's offsets back.
    undo_as_of: u64,
}

/// Lists the consumer groups of one topic, or all whose topics the token covers.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/groups", tag = "groups",
    params(("tenant" = String, Path), ListParameters),
    responses(
        (status = 200, description = "A page of groups", body = GroupList),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn list_groups(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path(tenant): Path<String>,
    Query(parameters): Query<ListParameters>,
) -> Result<Json<GroupList>, HttpError> {
    let query = GroupQuery {
        topic: parameters.topic.as_deref().map(StreamName::parse).transpose()?,
        since: parameters
            .since
            .map(|text| parse_point_in_time("since", &text, edge.wall_time()))
            .transpose()?,
        after: parameters.page.unwrap_or_default(),
        limit: page_size(parameters.limit)?,
    };
    Ok(Json(guard.list_groups(TenantName::parse(&tenant)?, query).await?))
}

/// Returns a group's members and offsets.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/group", tag = "groups",
    params(("tenant" = String, Path), GroupParameter),
    responses(
        (status = 200, description = "The group", body = GroupDescription),
        (status = 404, description = "`unknown_cursor`: the group does not exist", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn describe_group(
    Extension(guard): Extension<Guard>,
    Path(tenant): Path<String>,
    Query(group): Query<GroupParameter>,
) -> Result<Json<GroupDescription>, HttpError> {
    Ok(Json(guard.describe_group(group.in_tenant(&tenant)?).await?))
}

/// Moves the offsets of a group that has no members.
///
/// After `unknown_outcome`, only some partitions may have moved, so send the request again.
#[utoipa::path(
    post, path = "/v1/tenants/{tenant}/group/reset", tag = "groups",
    params(("tenant" = String, Path), GroupParameter),
    request_body = ResetJson,
    responses(
        (status = 200, description = "The old and new offsets", body = GroupReset),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn reset_group(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path(tenant): Path<String>,
    Query(group): Query<GroupParameter>,
    JsonBody(body): JsonBody<ResetJson>,
) -> Result<Json<GroupReset>, HttpError> {
    if body.topics == Some(Vec::new()) || body.partitions == Some(Vec::new()) {
        return Err(HttpError::invalid("topics and partitions must not be empty; omit them to reset all"));
    }
    let request = ResetRequest {
        to: match (body.to, parse_time(&edge, "time", body.time)?) {
            (ResetTargetJson::Start, None) => ResetTarget::Start,
            (ResetTargetJson::End, None) => ResetTarget::End,
            (ResetTargetJson::Time, Some(time)) => ResetTarget::Time(time),
            (ResetTargetJson::Timestamp, Some(time)) => ResetTarget::Timestamp(time),
            (ResetTargetJson::AsOf, Some(time)) => ResetTarget::AsOf(time),
            (_, Some(_)) => return Err(HttpError::invalid("a reset to the start or the end takes no time")),
            (_, None) => return Err(HttpError::invalid("this kind of reset requires a time")),
        },
        topics: body.topics.iter().flatten().map(|name| StreamName::parse(name)).collect::<Result<_, _>>()?,
        partitions: body.partitions.into_iter().flatten().collect(),
        dry_run: body.dry_run,
    };
    Ok(Json(guard.reset_group(group.in_tenant(&tenant)?, request).await?))
}

/// Deletes a group that has no members, and its offsets.
#[utoipa::path(
    delete, path = "/v1/tenants/{tenant}/group", tag = "groups",
    params(("tenant" = String, Path), GroupParameter),
    responses(
        (status = 200, description = "The group was deleted", body = DeletedGroupJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn delete_group(
    Extension(guard): Extension<Guard>,
    Path(tenant): Path<String>,
    Query(group): Query<GroupParameter>,
) -> Result<Json<DeletedGroupJson>, HttpError> {
    Ok(Json(DeletedGroupJson { undo_as_of: guard.delete_group(group.in_tenant(&tenant)?).await? }))
}
