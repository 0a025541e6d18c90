//! Creating, listing and deleting named restore points.

use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use duramen_api::RestorePointInfo;
use duramen_node::access::Guard;
use duramen_types::RestorePointName;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Committed;
use super::error::{ErrorBody, HttpError, JsonBody, Path};
use super::json_errors::{Example, example};

/// A restore point to create.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!(example(NewRestorePointJson::EXAMPLE)))]
pub(crate) struct NewRestorePointJson {
    /// The restore point's name. The rules for stream names apply.
    name: String,
}

impl Example for NewRestorePointJson {
    const EXAMPLE: &'static str = r#"{"name":"before-migration"}"#;
}

/// A named point in time that you can restore to.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RestorePointJson {
    name: String,
    /// The hybrid time of the restore point, in microseconds since 1970.
    time: u64,
    /// The restore point stays restorable at least until this time, which equals `time` if it has expired. Absent if the node knows of no
    /// archive expiry.
    #[serde(skip_serializing_if = "Option::is_none")]
    kept_until: Option<u64>,
}

impl From<RestorePointInfo> for RestorePointJson {
    fn from(info: RestorePointInfo) -> Self {
        Self {
            name: info.name.to_string(),
            time: info.time.as_micros(),
            kept_until: info.kept_until.map(|time| time.as_micros()),
        }
    }
}

/// All restore points, sorted by name.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RestorePointsJson {
    restore_points: Vec<RestorePointJson>,
}

/// Creates a restore point at the current time.
///
/// The request returns once the closed timestamp of every shard has reached that time.
#[utoipa::path(
    post, path = "/v1/restore-points", tag = "restore points",
    request_body = NewRestorePointJson,
    responses(
        (status = 201, description = "The restore point", body = RestorePointJson),
        (status = 409, description = "`restore_point_exists`", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn create_restore_point(
    Extension(guard): Extension<Guard>,
    JsonBody(point): JsonBody<NewRestorePointJson>,
) -> Result<impl IntoResponse, HttpError> {
    let info = guard.create_restore_point(RestorePointName::parse(&point.name)?).await?;
    Ok((StatusCode::CREATED, Json(RestorePointJson::from(info))))
}

/// Lists the restore points.
#[utoipa::path(
    get, path = "/v1/restore-points", tag = "restore points",
    responses(
        (status = 200, description = "The restore points", body = RestorePointsJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn list_restore_points(
    Extension(guard): Extension<Guard>,
) -> Result<Json<RestorePointsJson>, HttpError> {
    let points = guard.restore_points().await?;
    Ok(Json(RestorePointsJson { restore_points: points.into_iter().map(Into::into).collect() }))
}

/// Deletes a restore point.
///
/// That only removes the name, and the point in time stays restorable.
#[utoipa::path(
    delete, path = "/v1/restore-points/{name}", tag = "restore points",
    params(("name" = String, Path)),
    responses(
        (status = 204, description = "The restore point was deleted", headers(("duramen-committed" = u64, description = "The commit time, in microseconds since 1970"))),
        (status = 404, description = "`unknown_restore_point`", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn delete_restore_point(
    Extension(guard): Extension<Guard>,
    Path(name): Path<String>,
) -> Result<Committed, HttpError> {
    Ok(Committed(guard.delete_restore_point(&RestorePointName::parse(&name)?).await?))
}
