//! Stream restores: start, describe, list, cancel.

use std::num::NonZeroU64;
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use duramen_api::{CursorChange, RestoreRequest, StreamRestore, TenantRestoreRequest};
use duramen_node::access::Guard;
use duramen_types::{
    HybridTime, Offset, Partitioner, RestoreMode, RestoreState, StreamId, StreamName, TenantName,
};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::enum_schemas::{PartitionerJson, RestoreModeJson, RestoreStateJson};
use super::error::{ErrorBody, HttpError, JsonBody, Path};
use super::json::parse_point_in_time;
use super::json_errors::{Example, example};
use super::query::Query;
use super::streams::{ConfigJson, page_size, stream_ref};
use crate::edge::Edge;

/// A point in time: microseconds since 1970 (like the times in responses), RFC 3339, or a relative time such as `-15m`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(untagged, expecting = "expected a time as a string, or as microseconds since 1970")]
pub(super) enum PointInTimeJson {
    Micros(u64),
    Text(String),
}

pub(super) fn parse_time(
    edge: &Edge,
    field: &str,
    time: Option<PointInTimeJson>,
) -> Result<Option<HybridTime>, HttpError> {
    let text = time.map(|time| match time {
        PointInTimeJson::Micros(micros) => micros.to_string(),
        PointInTimeJson::Text(text) => text,
    });
    text.map(|text| parse_point_in_time(field, &text, edge.wall_time())).transpose()
}

/// A request to restore a stream.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!(example(NewRestoreJson::EXAMPLE)))]
pub(crate) struct NewRestoreJson {
    /// The time to restore. The default is just before the stream's last deletion, or just before its last trim for `untrim`. The modes
    /// `replace` and `revert` have no default.
    as_of: Option<PointInTimeJson>,
    /// The default is `copy` if there is a `new_name`, and otherwise `undelete`.
    #[schema(value_type = Option<RestoreModeJson>)]
    mode: Option<RestoreMode>,
    /// The name of the copy.
    new_name: Option<String>,
    /// The first offset to restore. The default is the first readable offset at `as_of`.
    from_offset: Option<u64>,
    /// The maximum number of bytes to copy per second, or 0 for no limit. The default is 100 MiB. A limit makes the restore copy the
    /// records, even if it could be instant.
    rate: Option<u64>,
    /// Only return the plan.
    dry_run: bool,
    /// For `undelete`: if the stream was created again, appends its new records to the restored ones. Requires feature level 3.
    keep_new: bool,
    /// The partitioner for those records. By default, it is inferred from the restored records.
    #[schema(value_type = Option<PartitionerJson>)]
    partitioner: Option<Partitioner>,
    /// For `replace`: gives cursors and consumer groups their offsets of the restored time. Requires feature level 3.
    restore_cursors: bool,
    /// For a rollback: also rolls back the topics and groups that Kafka transactions have linked to this topic since the restored time.
    linked: bool,
    /// For a rollback: takes back only this topic's part of such transactions. Without either option, they make the request fail.
    split_transactions: bool,
}

impl Example for NewRestoreJson {
    const EXAMPLE: &'static str = r#"{"as_of":"-15m","mode":"replace","dry_run":true}"#;
}

/// A restore of one stream. Times are hybrid times, in microseconds since 1970.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RestoreJson {
    /// The name of the restored stream.
    stream: String,
    /// The name of the source. It differs only for a copy.
    source: String,
    /// The id of the restore, which becomes the id of the stream. It is null in a dry run.
    id: Option<u64>,
    #[schema(value_type = RestoreModeJson)]
    mode: RestoreMode,
    /// The restore is a revert. Its `mode` is then `replace`, and its `tail` is the start of the gap.
    revert: bool,
    #[schema(value_type = RestoreStateJson)]
    state: RestoreState,
    as_of: u64,
    /// The first readable offset of the restored stream.
    first_readable: u64,
    /// The tail of the restored stream.
    tail: u64,
    /// The records before this offset have been copied.
    position: u64,
    /// The number of partitions that the restore covers. With more than one, the offsets have no meaning of their own:
    /// `tail - first_readable`, `position - first_readable` and `discarded_records` are the totals of all partitions.
    partitions: u32,
    /// The size of the batches. It is an estimate until the restore has finished.
    bytes: u64,
    /// The first offset of the replaced stream that is discarded.
    discarded_from: u64,
    discarded_records: u64,
    /// The maximum number of bytes copied per second, or null for no limit.
    rate: Option<u64>,
    config: ConfigJson,
    started: Option<u64>,
    ended: Option<u64>,
    /// The error that has stalled the restore.
    error: Option<String>,
    /// The new fencing token, if the restore has created one.
    fencing_token: Option<String>,
}

impl From<StreamRestore> for RestoreJson {
    fn from(restore: StreamRestore) -> Self {
        Self {
            stream: restore.stream.name.into(),
            source: restore.source.into(),
            id: restore.id.map(StreamId::get),
            mode: restore.mode.released(),
            revert: restore.mode == RestoreMode::Revert,
            state: restore.state,
            as_of: restore.as_of.as_micros(),
            first_readable: restore.offsets.start.get(),
            tail: restore.offsets.end.get(),
            position: restore.position.get(),
            partitions: restore.partitions,
            bytes: restore.bytes,
            discarded_from: restore.discarded.start.get(),
            discarded_records: restore.discarded.end.since(restore.discarded.start),
            rate: restore.rate.map(NonZeroU64::get),
            config: (&restore.config).into(),
            started: restore.started.map(HybridTime::as_micros),
            ended: restore.ended.map(HybridTime::as_micros),
            error: restore.error,
            fencing_token: restore.fencing_token.map(Into::into),
        }
    }
}

/// A cursor that a restore creates, moves or removes. An offset is null if the cursor doesn't exist then.
#[derive(Debug, Serialize, ToSchema)]
struct CursorChangeJson {
    cursor: String,
    before: Option<u64>,
    after: Option<u64>,
}

impl From<CursorChange> for CursorChangeJson {
    fn from(change: CursorChange) -> Self {
        Self {
            cursor: change.cursor.into(),
            before: change.before.map(Offset::get),
            after: change.after.map(Offset::get),
        }
    }
}

/// A change to a cursor in one partition.
#[derive(Debug, Serialize, ToSchema)]
struct PartitionCursorJson {
    partition: u32,
    #[serde(flatten)]
    change: CursorChangeJson,
}

/// The effects of a restore.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RestorePlanJson {
    restore: RestoreJson,
    /// The restore of the stream's `~rescued` stream, if that is missing too.
    rescued: Option<RestoreJson>,
    /// The changed cursors of partition 0.
    cursors: Vec<CursorChangeJson>,
    /// The changed cursors of all partitions. A warning says so if there are too many to list.
    partition_cursors: Vec<PartitionCursorJson>,
    /// The restore copies no restored record, so its duration doesn't depend on their size.
    instant: bool,
    /// The other topics that `linked` rolls back.
    linked_topics: Vec<String>,
    /// The groups that it takes back to their offsets of the restored time.
    linked_groups: Vec<String>,
    /// The number of new records that `keep_new` appends, when the restore was planned. The restore's offsets include them.
    kept_records: u64,
    /// How many of a single partition's restored offsets are in the gaps of earlier reverts. The totals of a topic omit them already.
    reverted_offsets: u64,
    /// The partitioner for those records.
    #[schema(value_type = Option<PartitionerJson>)]
    partitioner: Option<Partitioner>,
    /// Consequences that a person should know about.
    warnings: Vec<String>,
}

const fn start_status(dry_run: bool) -> StatusCode {
    if dry_run { StatusCode::OK } else { StatusCode::ACCEPTED }
}

/// Starts to restore a stream to an earlier time, with its offsets, cursors and settings.
///
/// An empty body undeletes the stream. The cluster copies the records in the background, and appends to the stream fail with `unavailable`
/// until it has finished. If the same restore is already running, the response describes that restore.
#[utoipa::path(
    post, path = "/v1/tenants/{tenant}/streams/{stream}/restore", tag = "restores",
    params(("tenant" = String, Path), ("stream" = String, Path)),
    request_body(content = Option<NewRestoreJson>, content_type = "application/json"),
    responses(
        (status = 200, description = "The plan of a dry run", body = RestorePlanJson),
        (status = 202, description = "The restore has begun", body = RestorePlanJson),
        (status = 409, description = "`stream_exists`: the name is taken, or a different restore is running", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn restore_stream(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    JsonBody(body): JsonBody<Option<NewRestoreJson>>,
) -> Result<(StatusCode, Json<RestorePlanJson>), HttpError> {
    let mut request = RestoreRequest::new(stream_ref(&tenant, &stream)?);
    let body = body.unwrap_or_default();
    request.as_of = parse_time(&edge, "as_of", body.as_of)?;
    request.new_name = body.new_name.as_deref().map(StreamName::parse).transpose()?;
    request.from_offset = body.from_offset.map(Offset::new);
    request.mode = body.mode;
    request.rate = body.rate;
    request.dry_run = body.dry_run;
    request.keep_new = body.keep_new;
    request.partitioner = body.partitioner;
    request.restore_cursors = body.restore_cursors;
    request.linked = body.linked;
    request.split_transactions = body.split_transactions;
    let topic = guard.restore_topic(&request).await?;
    let cursors = topic
        .partition_cursors
        .into_iter()
        .map(|(partition, change)| PartitionCursorJson { partition, change: change.into() });
    let plan = RestorePlanJson {
        restore: topic.plan.restore.into(),
        rescued: topic.plan.rescued.map(Into::into),
        cursors: topic.plan.cursors.into_iter().map(Into::into).collect(),
        partition_cursors: cursors.collect(),
        kept_records: topic.kept_records,
        reverted_offsets: topic.reverted_offsets,
        instant: topic.instant,
        linked_topics: topic.linked_topics,
        linked_groups: topic.linked_groups,
        partitioner: topic.partitioner,
        warnings: topic.plan.warnings,
    };
    Ok((start_status(request.dry_run), Json(plan)))
}

/// Selects one of a stream's restores.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RestoreQuery {
    /// The id of the restore. The default is the stream's latest restore.
    id: Option<u64>,
}

/// Describes a stream's latest restore, even if it has ended.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/streams/{stream}/restore", tag = "restores",
    params(("tenant" = String, Path), ("stream" = String, Path), RestoreQuery),
    responses(
        (status = 200, description = "The restore", body = RestoreJson),
        (status = 404, description = "`unknown_stream`: the recovery window has no such restore", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn get_stream_restore(
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    Query(query): Query<RestoreQuery>,
) -> Result<Json<RestoreJson>, HttpError> {
    Ok(Json(guard.stream_restore(&stream_ref(&tenant, &stream)?, query.id.map(StreamId::new)).await?.into()))
}

/// Cancels a running restore, which leaves the stream as it was.
#[utoipa::path(
    delete, path = "/v1/tenants/{tenant}/streams/{stream}/restore", tag = "restores",
    params(("tenant" = String, Path), ("stream" = String, Path), RestoreQuery),
    responses(
        (status = 200, description = "The cancelled restore", body = RestoreJson),
        (status = 404, description = "`unknown_stream`: no such restore is running", body = ErrorBody),
        (status = "default", description = "Any other error", body = ErrorBody),
    )
)]
pub(super) async fn cancel_stream_restore(
    Extension(guard): Extension<Guard>,
    Path((tenant, stream)): Path<(String, String)>,
    Query(query): Query<RestoreQuery>,
) -> Result<Json<RestoreJson>, HttpError> {
    Ok(Json(
        guard
            .cancel_stream_restore(&stream_ref(&tenant, &stream)?, query.id.map(StreamId::new))
            .await?
            .into(),
    ))
}

/// Selects a page of a list.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct PageQuery {
    /// The maximum number of items. The default is 100 and the maximum is 1,000.
    pub(super) limit: Option<usize>,
    /// The `next_page` of the previous page.
    pub(super) page: Option<String>,
}

/// A page of running restores, sorted by stream name.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RestoresJson {
    restores: Vec<RestoreJson>,
    /// The value of `page` for the next page. It is null on the last page.
    next_page: Option<String>,
}

/// Lists a tenant's running restores.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/restores", tag = "restores",
    params(("tenant" = String, Path), PageQuery),
    responses(
        (status = 200, description = "A page of restores", body = RestoresJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn list_stream_restores(
    Extension(guard): Extension<Guard>,
    Path(tenant): Path<String>,
    Query(query): Query<PageQuery>,
) -> Result<Json<RestoresJson>, HttpError> {
    let tenant = TenantName::parse(&tenant)?;
    let after = query.page.unwrap_or_default();
    let (restores, next_page) = guard.stream_restores(&tenant, &after, page_size(query.limit)?).await?;
    Ok(Json(RestoresJson { restores: restores.into_iter().map(Into::into).collect(), next_page }))
}

/// A request to undelete a tenant's missing streams.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!(example(NewTenantRestoreJson::EXAMPLE)))]
pub(crate) struct NewTenantRestoreJson {
    /// Restores only the streams whose names start with this prefix.
    prefix: String,
    /// Restores the streams that existed at this time, as they were then. By default, each deleted stream is restored as it was just
    /// before its deletion. Use an absolute time when you paginate.
    as_of: Option<PointInTimeJson>,
    /// Restores only the streams that were deleted at or after this time. It can't be combined with `as_of`.
    deleted_since: Option<PointInTimeJson>,
    /// The maximum number of bytes that each restore copies per second, or 0 for no limit. The default is 100 MiB.
    rate: Option<u64>,
    /// Only return the plans.
    dry_run: bool,
    /// The `next_page` of the previous response.
    page: Option<String>,
}

impl Example for NewTenantRestoreJson {
    const EXAMPLE: &'static str = r#"{"deleted_since":"-1h","dry_run":true}"#;
}

/// A stream whose restore could not start.
#[derive(Debug, Serialize, ToSchema)]
struct SkippedStreamJson {
    stream: String,
    /// The error code. It is `stream_exists` if the stream was deleted and then created again.
    code: &'static str,
    message: String,
}

/// One page of a tenant restore.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TenantRestoreJson {
    restores: Vec<RestoreJson>,
    skipped: Vec<SkippedStreamJson>,
    /// The value of `page` that starts the next restores. It is null on the last page.
    next_page: Option<String>,
    /// Sentences about the records and streams that may not come back.
    warnings: Vec<String>,
}

/// Starts to undelete a tenant's missing streams.
///
/// Each request starts one page of restores.
#[utoipa::path(
    post, path = "/v1/tenants/{tenant}/restores", tag = "restores",
    params(("tenant" = String, Path)),
    request_body = NewTenantRestoreJson,
    responses(
        (status = 200, description = "The plans of a dry run", body = TenantRestoreJson),
        (status = 202, description = "The restores have begun", body = TenantRestoreJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn restore_tenant(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path(tenant): Path<String>,
    JsonBody(body): JsonBody<NewTenantRestoreJson>,
) -> Result<(StatusCode, Json<TenantRestoreJson>), HttpError> {
    let mut request = TenantRestoreRequest::new(TenantName::parse(&tenant)?);
    request.as_of = parse_time(&edge, "as_of", body.as_of)?;
    request.deleted_since = parse_time(&edge, "deleted_since", body.deleted_since)?;
    request.after = body.page.as_deref().map(StreamName::parse).transpose()?;
    request.prefix = body.prefix;
    request.rate = body.rate;
    request.dry_run = body.dry_run;
    let page = guard.restore_tenant(&request).await?;
    let skipped = page.skipped.into_iter().map(|(stream, error)| SkippedStreamJson {
        stream: stream.into(),
        code: error.code.as_str(),
        message: error.message,
    });
    let restores = page.restores.into_iter().map(Into::into).collect();
    Ok((
        start_status(request.dry_run),
        Json(TenantRestoreJson {
            restores,
            skipped: skipped.collect(),
            next_page: page.next.map(Into::into),
            warnings: page.warnings,
        }),
    ))
}
