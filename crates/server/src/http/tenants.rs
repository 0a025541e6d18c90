//! Creating and listing tenants.

use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use duramen_api::TenantInfo;
use duramen_node::access::Guard;
use duramen_types::TenantName;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::{ErrorBody, HttpError, JsonBody};
use super::json_errors::{Example, example};

/// A tenant to create.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!(example(NewTenantJson::EXAMPLE)))]
pub(crate) struct NewTenantJson {
    /// The tenant's name: 1 to 63 characters from `a-z 0-9 -`.
    name: String,
}

impl Example for NewTenantJson {
    const EXAMPLE: &'static str = r#"{"name":"acme"}"#;
}

/// A tenant: a namespace for streams.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TenantJson {
    name: String,
    /// The hybrid time at which the tenant was created, in microseconds since 1970. It is 0 for `default`, which always exists.
    created: u64,
}

impl From<TenantInfo> for TenantJson {
    fn from(info: TenantInfo) -> Self {
        Self { name: info.tenant.to_string(), created: info.created.as_micros() }
    }
}

/// All tenants, sorted by name.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TenantsJson {
    tenants: Vec<TenantJson>,
}

/// Creates a tenant.
#[utoipa::path(
    post, path = "/v1/tenants", tag = "tenants",
    request_body = NewTenantJson,
    responses(
        (status = 201, description = "The tenant was created", body = TenantJson),
        (status = 409, description = "`tenant_exists`", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn create_tenant(
    Extension(guard): Extension<Guard>,
    JsonBody(tenant): JsonBody<NewTenantJson>,
) -> Result<impl IntoResponse, HttpError> {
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
pub(super) async fn list_tenants(Extension(guard): Extension<Guard>) -> Result<Json<TenantsJson>, HttpError> {
    let tenants = guard.tenants().await?;
    Ok(Json(TenantsJson { tenants: tenants.into_iter().map(Into::into).collect() }))
}
