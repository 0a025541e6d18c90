//! Tenants.

use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use duramen_api::{RestorePointInfo, TenantInfo};
use duramen_node::access::Guard;
use duramen_types::{RestorePointName, TenantName};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::{ErrorBody, Failure, JsonBody};
use super::mistakes::{Example, example};

/// A tenant to create.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!(example(NewTenantJson::EXAMPLE)))]
pub(crate) struct NewTenantJson {
    /// 1 to 63 of `a-z 0-9 -`.
    name: String,
}

impl Example for NewTenantJson {
    const EXAMPLE: &'static str = r#"{"name":"acme"}"#;
}

/// A tenant: a namespace with its own streams.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TenantJson {
    name: String,
    /// Hybrid time of the creation, microseconds since 1970; 0 for `default`, which always exists.
    created: u64,
}

impl From<TenantInfo> for TenantJson {
    fn from(info: TenantInfo) -> Self {
        Self { name: info.tenant.to_string(), created: info.created.as_micros() }
    }
}

/// All tenants, by name.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TenantsJson {
    tenants: Vec<TenantJson>,
}

/// Creates a tenant.
#[utoipa::path(
    post, path = "/v1/tenants", tag = "tenants",
    request_body = NewTenantJson,
    responses(
        (status = 201, description = "The tenant is there", body = TenantJson),
        (status = 409, description = "`tenant_exists`", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn create_tenant(
    Extension(guard): Extension<Guard>,
    JsonBody(tenant): JsonBody<NewTenantJson>,
) -> Result<impl IntoResponse, Failure> {
    let info = guard.create_tenant(TenantName::parse(&tenant.name)?).await?;
    Ok((StatusCode::CREATED, Json(TenantJson::from(info))))
}

/// Lists the tenants.
#[utoipa::path(
    get, path = "/v1/tenants", tag = "tenants",
    responses(
        (status = 200, description = "The tenants", body = TenantsJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn list_tenants(Extension(guard): Extension<Guard>) -> Result<Json<TenantsJson>, Failure> {
    let tenants = guard.tenants().await?;
    Ok(Json(TenantsJson { tenants: tenants.into_iter().map(Into::into).collect() }))
}

/// A new idempotent producer.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ProducerJson {
    /// Its epoch starts at 0, its sequence in each stream too.
    producer_id: u64,
}

/// Allocates an idempotent producer's id, which no other has or will have.
#[utoipa::path(
    post, path = "/v1/producers", tag = "producers",
    responses(
        (status = 201, description = "The producer", body = ProducerJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn allocate_producer(
    Extension(guard): Extension<Guard>,
) -> Result<impl IntoResponse, Failure> {
    let producer = guard.allocate_producer().await?;
    Ok((StatusCode::CREATED, Json(ProducerJson { producer_id: producer.get() })))
}

/// A restore point to create.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!(example(NewRestorePointJson::EXAMPLE)))]
pub(crate) struct NewRestorePointJson {
    /// By the rule of stream names.
    name: String,
}

impl Example for NewRestorePointJson {
    const EXAMPLE: &'static str = r#"{"name":"before-migration"}"#;
}

/// A named instant that a restore can go back to.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RestorePointJson {
    name: String,
    /// The hybrid time that it stands for, microseconds since 1970.
    time: u64,
    /// Until when it can be restored at least; absent where the archive is not known to expire.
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

/// All named restore points, by name.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RestorePointsJson {
    restore_points: Vec<RestorePointJson>,
}

/// Names the present instant, once every shard is closed through it.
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
) -> Result<impl IntoResponse, Failure> {
    let info = guard.create_restore_point(RestorePointName::parse(&point.name)?).await?;
    Ok((StatusCode::CREATED, Json(RestorePointJson::from(info))))
}

/// Lists the named restore points.
#[utoipa::path(
    get, path = "/v1/restore-points", tag = "restore points",
    responses(
        (status = 200, description = "The restore points", body = RestorePointsJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn list_restore_points(
    Extension(guard): Extension<Guard>,
) -> Result<Json<RestorePointsJson>, Failure> {
    let points = guard.restore_points().await?;
    Ok(Json(RestorePointsJson { restore_points: points.into_iter().map(Into::into).collect() }))
}
