//! The append activity of a tenant or a topic.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::{Extension, Json};
use duramen_api::Activity;
use duramen_node::access::Guard;
use duramen_types::{StreamName, TenantName};
use serde::Deserialize;
use utoipa::IntoParams;

use super::error::{ErrorBody, HttpError, Path};
use super::json::parse_point_in_time;
use super::query::Query;
use crate::edge::Edge;

/// The query parameters of append activity.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ActivityParameters {
    /// Counts only this stream and its partitions. The default is all streams that the token covers.
    stream: Option<String>,
    /// The earliest log time: RFC 3339, microseconds since 1970, or a relative time. The default is `-1h`.
    since: Option<String>,
    /// The log time at which to end. The default is now.
    before: Option<String>,
    /// The length of an interval, in seconds. Intervals start at its multiples, and there may be 1,000. The default is 60.
    step: Option<u64>,
}

/// Counts the records that were appended in each interval.
///
/// It reads only indexes. Records that were trimmed, deleted or rolled back since are counted, and the copies of a restore are not.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/activity", tag = "restores",
    params(("tenant" = String, Path), ActivityParameters),
    responses(
        (status = 200, description = "The latest intervals, or all of them if that takes under two seconds", body = Activity),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn get_activity(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path(tenant): Path<String>,
    Query(parameters): Query<ActivityParameters>,
) -> Result<Json<Activity>, HttpError> {
    let now = edge.wall_time();
    let stream = parameters.stream.as_deref().map(StreamName::parse).transpose()?;
    let since = parse_point_in_time("since", parameters.since.as_deref().unwrap_or("-1h"), now)?;
    let before = parameters.before.map_or(Ok(now), |text| parse_point_in_time("before", &text, now))?;
    let step = Duration::from_secs(parameters.step.unwrap_or(60));
    Ok(Json(guard.activity(TenantName::parse(&tenant)?, stream, since..before, step).await?))
}
