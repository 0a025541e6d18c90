//! The handlers of the admin routes that export the archive key.

use axum::http::header;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use duramen_api::Encryption;
use duramen_node::access::Guard;
use serde::Deserialize;

use crate::http::{Example, HttpError, JsonBody};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ExportRequest {
    proof: Option<String>,
}

impl Example for ExportRequest {
    const EXAMPLE: &'static str = "{}";
}

pub(super) async fn export(
    Extension(guard): Extension<Guard>,
    JsonBody(request): JsonBody<ExportRequest>,
) -> Result<impl IntoResponse, HttpError> {
    let file = guard.export_key(request.proof.as_deref()).await?;
    Ok(([(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")], file))
}

pub(super) async fn confirm(
    Extension(guard): Extension<Guard>,
    JsonBody(request): JsonBody<ExportRequest>,
) -> Result<Json<Encryption>, HttpError> {
    Ok(Json(guard.confirm_key_export(request.proof.as_deref()).await?))
}
