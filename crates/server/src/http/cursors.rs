//! Cursors: named consumer positions.

use std::sync::Arc;

use axum::extract::State;
use axum::http::HeaderMap;
use axum::{Extension, Json};
use duramen_api::CursorInfo;
use duramen_node::access::Guard;
use duramen_types::{CursorName, Offset};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Committed;
use super::error::{ErrorBody, HttpError, JsonBody, Path};
use super::json_errors::{Example, example};
use super::query::Query;
use super::streams::{WhenQuery, stream_ref};
use crate::edge::Edge;
use crate::request::read_origin;

/// A cursor: a consumer's committed offset, with its lag.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct CursorJson {
    cursor: String,
    /// The offset of the next record to read.
    offset: u64,
    /// The hybrid time of the last commit, in microseconds since 1970.
    committed: u64,
    /// The number of records between the cursor and the tail.
    lag_records: u64,
    /// The age of the oldest unread record, or 0 if there is no lag.
    lag_seconds: f64,
}

impl From<CursorInfo> for CursorJson {
    fn from(info: CursorInfo) -> Self {
        Self {
            cursor: info.cursor.to_string(),
            offset: info.offset.get(),
            committed: info.committed.as_micros(),
            lag_records: info.lag_records,
            lag_seconds: info.lag.as_secs_f64(),
        }
    }
}

/// All cursors of a stream, sorted by name.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct CursorsJson {
    cursors: Vec<CursorJson>,
}

/// An offset to commit.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!(example(PositionJson::EXAMPLE)))]
pub(crate) struct PositionJson {
    /// The offset of the next record to read. It can be anything from 0 to the tail.
    offset: u64,
}

impl Example for PositionJson {
    const EXAMPLE: &'static str = r#"{"offset":7}"#;
}

/// Lists a stream's cursors.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/streams/{stream}/cursors", tag = "cursors",
    params(("tenant" = String, Path), ("stream" = String, Path), WhenQuery),
    responses(
        (status = 200, description = "The cursors", body = CursorsJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn list_cursors(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    Query(when): Query<WhenQuery>,
) -> Result<Json<CursorsJson>, HttpError> {
    let stream = stream_ref(&tenant, &stream)?;
    let cursors = guard.cursors(&stream, "", usize::MAX, when.time(&edge)?).await?;
    Ok(Json(CursorsJson { cursors: cursors.into_iter().map(Into::into).collect() }))
}

/// Returns a cursor's offset and lag.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/streams/{stream}/cursors/{cursor}", tag = "cursors",
    params(("tenant" = String, Path), ("stream" = String, Path), ("cursor" = String, Path), WhenQuery),
    responses(
        (status = 200, description = "The cursor", body = CursorJson),
        (status = 404, description = "`unknown_cursor`", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn get_cursor(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path((tenant, stream, cursor)): Path<(String, String, String)>,
    Query(when): Query<WhenQuery>,
) -> Result<Json<CursorJson>, HttpError> {
    let stream = stream_ref(&tenant, &stream)?;
    let cursor = CursorName::parse(&cursor)?;
    let info = guard.cursor(&stream, &cursor, when.time(&edge)?).await?;
    Ok(Json(info.into()))
}

/// Commits a cursor.
///
/// The cursor is created if it does not exist. It can also be moved backwards.
#[utoipa::path(
    put, path = "/v1/tenants/{tenant}/streams/{stream}/cursors/{cursor}", tag = "cursors",
    params(
        ("tenant" = String, Path), ("stream" = String, Path), ("cursor" = String, Path),
        ("duramen-stream-id" = Option<u64>, Header, description = "The same header from the response to your last read. If a restore has since made the offset invalid, the request fails with `unknown_stream`"),
        ("duramen-stream-epoch" = Option<u64>, Header, description = "The same header from the response to your last read. With it, a restore of the whole cluster is detected too"),
    ),
    request_body = PositionJson,
    responses(
        (status = 200, description = "The updated cursor", body = CursorJson),
        (status = 416, description = "`out_of_range`: the offset is beyond `tail`", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn commit_cursor(
    Extension(guard): Extension<Guard>,
    Path((tenant, stream, cursor)): Path<(String, String, String)>,
    headers: HeaderMap,
    JsonBody(position): JsonBody<PositionJson>,
) -> Result<Json<CursorJson>, HttpError> {
    let stream = stream_ref(&tenant, &stream)?;
    let cursor = CursorName::parse(&cursor)?;
    let offset = Offset::new(position.offset);
    let read_from = read_origin(&headers)?;
    Ok(Json(guard.commit_cursor_from(&stream, &cursor, offset, read_from).await?.into()))
}

/// Deletes a cursor.
#[utoipa::path(
    delete, path = "/v1/tenants/{tenant}/streams/{stream}/cursors/{cursor}", tag = "cursors",
    params(("tenant" = String, Path), ("stream" = String, Path), ("cursor" = String, Path)),
    responses(
        (status = 204, description = "The cursor was deleted", headers(("duramen-committed" = u64, description = "The commit time, in microseconds since 1970"))),
        (status = 404, description = "`unknown_cursor`", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn delete_cursor(
    Extension(guard): Extension<Guard>,
    Path((tenant, stream, cursor)): Path<(String, String, String)>,
) -> Result<Committed, HttpError> {
    let stream = stream_ref(&tenant, &stream)?;
    let cursor = CursorName::parse(&cursor)?;
    Ok(Committed(guard.delete_cursor(&stream, &cursor).await?))
}
