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
    /// The producer id. Start with epoch 0, and with sequence 0 in each stream.
    producer_id: u64,
}

/// Allocates an id for an idempotent producer.
///
/// Ids are never reused.
#[utoipa::path(
    post, path = "/v1/producers", tag = "producers",
    responses(
        (status = 201, description = "The new producer id", body = ProducerJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn allocate_producer(
    Extension(guard): Extension<Guard>,
) -> Result<impl IntoResponse, HttpError> {
    let producer = guard.allocate_producer().await?;
    Ok((StatusCode::CREATED, Json(ProducerJson { producer_id: producer.get() })))
}
