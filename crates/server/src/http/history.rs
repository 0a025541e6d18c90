//! The history of a stream, and the list of deleted streams.

use axum::{Extension, Json};
use duramen_api::{StreamEvent, StreamEvents};
use duramen_node::access::Guard;
use duramen_types::{HybridTime, Offset, StreamEventKind, TenantName};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::enum_schemas::EventKindJson;
use super::error::{ErrorBody, HttpError, Path};
use super::query::Query;
use super::restores::{PageQuery, RestoreJson};
use super::streams::{ConfigJson, page_size, stream_ref};

/// An event in a stream's history.
#[derive(Debug, Serialize, ToSchema)]
struct StreamEventJson {
    stream: String,
    /// The stream's id.
    id: u64,
    #[schema(value_type = EventKindJson)]
    kind: StreamEventKind,
    /// The hybrid time of the event, in microseconds since 1970.
    time: u64,
    /// The last hybrid time before the event. Use it as `as_of` to undo the event.
    just_before: u64,
    /// The first readable offset after the event, or before a deletion.
    first_readable: u64,
    tail: u64,
    /// For `trimmed`, the previous first readable offset.
    trimmed_from: Option<u64>,
    /// For `created` and `configured`, the new configuration.
    config: Option<ConfigJson>,
    /// For `restored` and `restore_cancelled`, the restore.
    restore: Option<RestoreJson>,
}

/// A page of events.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct StreamEventsJson {
    events: Vec<StreamEventJson>,
    /// Events before this hybrid time are not listed on any page. It is set only on the last page.
    complete_since: Option<u64>,
    /// The value of `page` for the next page. It is null on the last page.
    next_page: Option<String>,
}

impl From<StreamEvents> for StreamEventsJson {
    fn from(page: StreamEvents) -> Self {
        let event = |event: StreamEvent| StreamEventJson {
            stream: event.stream.into(),
            id: event.id.get(),
            kind: event.kind,
            time: event.time.as_micros(),
            just_before: event.just_before.as_micros(),
            first_readable: event.offsets.start.get(),
            tail: event.offsets.end.get(),
            trimmed_from: event.trimmed_from.map(Offset::get),
            config: event.config.as_ref().map(Into::into),
            restore: event.restore.map(Into::into),
        };
        Self {
            events: page.events.into_iter().map(event).collect(),
            complete_since: page.complete_since.map(HybridTime::as_micros),
            next_page: page.next,
        }
    }
}

/// Lists the events of a stream name within the recovery window, newest first.
///
/// Frequent trims are merged, and trims by stream retention are not recorded.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/streams/{stream}/history", tag = "restores",
    params(("tenant" = String, Path), ("stream" = String, Path), PageQuery),
    responses(
        (status = 200, description = "A page of events", body = StreamEventsJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn get_stream_history(
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    Query(query): Query<PageQuery>,
) -> Result<Json<StreamEventsJson>, HttpError> {
    let stream = stream_ref(&tenant, &stream)?;
    Ok(Json(guard.stream_history(&stream, query.page.as_deref(), page_size(query.limit)?).await?.into()))
}

/// The query parameters for listing deleted streams.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DeletedQuery {
    /// Lists only the streams whose names start with this prefix.
    #[serde(default)]
    prefix: String,
    /// The maximum number of streams. The default is 100 and the maximum is 1,000.
    limit: Option<usize>,
    /// The `next_page` of the previous page.
    page: Option<String>,
}

/// Lists the deletions within the recovery window that no restore has undone, sorted by stream name.
///
/// A page holds all deletions of its names, so it can exceed the limit.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/deleted-streams", tag = "restores",
    params(("tenant" = String, Path), DeletedQuery),
    responses(
        (status = 200, description = "A page of deletions", body = StreamEventsJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn list_deleted_streams(
    Extension(guard): Extension<Guard>,
    Path(tenant): Path<String>,
    Query(query): Query<DeletedQuery>,
) -> Result<Json<StreamEventsJson>, HttpError> {
    let (tenant, after) = (TenantName::parse(&tenant)?, query.page.unwrap_or_default());
    Ok(Json(guard.deleted_streams(&tenant, &query.prefix, &after, page_size(query.limit)?).await?.into()))
}
