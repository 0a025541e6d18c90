//! Allocating the ids of idempotent producers.

use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use duramen_node::access::Guard;
use serde::Serialize;
use utoipa::ToSchema;

use super::error::{ErrorBody, HttpError};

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
) -> Result<impl IntoResponse, HttpError> {
    let producer = guard.allocate_producer().await?;
    Ok((StatusCode::CREATED, Json(ProducerJson { producer_id: producer.get() })))
}
