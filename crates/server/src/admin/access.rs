//! The handlers of the admin routes for tokens and tenant limits.

use std::collections::BTreeMap;

use axum::{Extension, Json};
use duramen_node::access::{Guard, Limit, LimitChange, NewToken};
use duramen_types::{TenantName, TokenName};
use serde_json::Value;

use crate::http::{Example, HttpError, JsonBody, Path};

type JsonResult = Result<Json<Value>, HttpError>;
type LimitChanges = BTreeMap<Limit, LimitChange>;

impl Example for NewToken {
    const EXAMPLE: &'static str =
        r#"{"name":"shop","hash":"BLAKE3 of the token","allow":["read"],"tenant":"acme"}"#;
}

impl Example for LimitChanges {
    const EXAMPLE: &'static str = r#"{"append_rate":10485760,"streams":"none","calls":"default"}"#;
}

pub(super) async fn whoami(Extension(guard): Extension<Guard>) -> JsonResult {
    Ok(Json(guard.whoami()?))
}

pub(super) async fn list(Extension(guard): Extension<Guard>) -> JsonResult {
    Ok(Json(guard.tokens().await?))
}

pub(super) async fn create(
    Extension(guard): Extension<Guard>,
    JsonBody(new): JsonBody<NewToken>,
) -> JsonResult {
    Ok(Json(guard.create_token(new).await?))
}

pub(super) async fn revoke(Extension(guard): Extension<Guard>, Path(name): Path<String>) -> JsonResult {
    Ok(Json(guard.revoke_token(&TokenName::parse(&name)?).await?))
}

pub(super) async fn missing(Extension(guard): Extension<Guard>) -> JsonResult {
    Ok(Json(guard.missing()?))
}

pub(super) async fn accept_restored(Extension(guard): Extension<Guard>) -> JsonResult {
    Ok(Json(guard.accept_restored().await?))
}

pub(super) async fn limits(Extension(guard): Extension<Guard>, Path(tenant): Path<String>) -> JsonResult {
    Ok(Json(guard.limits(&TenantName::parse(&tenant)?).await?))
}

pub(super) async fn limit(
    Extension(guard): Extension<Guard>,
    Path(tenant): Path<String>,
    JsonBody(changes): JsonBody<LimitChanges>,
) -> JsonResult {
    Ok(Json(guard.limit_tenant(&TenantName::parse(&tenant)?, changes).await?))
}
