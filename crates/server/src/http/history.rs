//! The history of a stream, the list of deleted streams, and a tenant's timeline.

use axum::{Extension, Json};
use duramen_api::{StreamEvent, StreamEvents};
use duramen_node::access::Guard;
use duramen_types::{HybridTime, Offset, StreamEventKind, StreamName, TenantName};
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
    /// The tail at the time of the event. For the deletion of a topic, `tail - first_readable` is the total of all partitions.
    tail: u64,
    /// In a history: the tail of the partition that `stream` names. Unlike `tail`, it is always an offset.
    #[serde(skip_serializing_if = "Option::is_none")]
    partition_tail: Option<u64>,
    /// In the list of deleted streams: whether the deletion precedes the archive's retention horizon, so that no restore can undo it.
    #[serde(skip_serializing_if = "Option::is_none")]
    expired: Option<bool>,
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

impl From<StreamEvent> for StreamEventJson {
    fn from(event: StreamEvent) -> Self {
        Self {
            stream: event.stream.into(),
            id: event.id.get(),
            kind: event.kind,
            time: event.time.as_micros(),
            just_before: event.just_before.as_micros(),
            first_readable: event.offsets.start.get(),
            tail: event.offsets.end.get(),
            partition_tail: None,
            expired: None,
            trimmed_from: event.trimmed_from.map(Offset::get),
            config: event.config.as_ref().map(Into::into),
            restore: event.restore.map(Into::into),
        }
    }
}

impl From<StreamEvents> for StreamEventsJson {
    fn from(page: StreamEvents) -> Self {
        Self {
            events: page.events.into_iter().map(Into::into).collect(),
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
    let (page, tails) = guard.topic_history(&stream, query.page.as_deref(), page_size(query.limit)?).await?;
    let mut page = StreamEventsJson::from(page);
    for (event, tail) in page.events.iter_mut().zip(tails) {
        event.partition_tail = Some(tail.get());
    }
    Ok(Json(page))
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
    let tenant = TenantName::parse(&tenant)?;
    let after = query.page.unwrap_or_default();
    let page = guard.deleted_streams(&tenant, &query.prefix, &after, page_size(query.limit)?).await?;
    let mut page = StreamEventsJson::from(page);
    let horizon = guard.retention_horizon().as_micros();
    for event in &mut page.events {
        event.expired = Some(event.just_before < horizon);
    }
    Ok(Json(page))
}

/// The query parameters of a timeline.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TimelineQuery {
    /// Lists only the events of this stream and its partitions.
    stream: Option<String>,
    /// The maximum number of events. The default is 100 and the maximum is 1,000.
    limit: Option<usize>,
}

/// The recent events of a tenant's streams.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TimelineJson {
    /// The start of the recovery window, in microseconds since 1970.
    earliest: u64,
    /// The cluster's current time, in microseconds since 1970.
    now: u64,
    events: Vec<StreamEventJson>,
    /// If it is set, events up to this time were left out. The history of each stream reaches further back.
    complete_since: Option<u64>,
}

/// Lists the most recent trims, deletions and restores of a tenant's streams, newest first.
///
/// It covers about the last thousand events of each shard, and never reads the archive.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/timeline", tag = "restores",
    params(("tenant" = String, Path), TimelineQuery),
    responses(
        (status = 200, description = "The timeline", body = TimelineJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn get_timeline(
    Extension(guard): Extension<Guard>,
    Path(tenant): Path<String>,
    Query(query): Query<TimelineQuery>,
) -> Result<Json<TimelineJson>, HttpError> {
    let tenant = TenantName::parse(&tenant)?;
    let stream = query.stream.as_deref().map(StreamName::parse).transpose()?;
    let timeline = guard.timeline(&tenant, stream.as_ref(), page_size(query.limit)?).await?;
    Ok(Json(TimelineJson {
        earliest: timeline.earliest.as_micros(),
        now: timeline.now.as_micros(),
        events: timeline.events.into_iter().map(Into::into).collect(),
        complete_since: timeline.complete_since.map(HybridTime::as_micros),
    }))
}
