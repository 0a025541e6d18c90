//! The status of the mirrors of Kafka clusters.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::{Extension, Json};
use duramen_api::TopicFilter;
use duramen_node::access::Guard;
use duramen_types::mirror::acl_topic;
use duramen_types::{HybridTime, TenantName};
use serde::Serialize;
use utoipa::ToSchema;

use super::error::{ErrorBody, HttpError, Path};
use super::query::Query;
use super::streams::WhenQuery;
use crate::edge::Edge;

/// A tenant's mirrors.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct MirrorsJson {
    mirrors: Vec<MirrorJson>,
}

/// The mirror of a Kafka cluster. Times are in microseconds since 1970.
#[derive(Debug, Serialize, ToSchema)]
struct MirrorJson {
    name: String,
    /// `running`, `stopped`, `paused` or `promoted`.
    state: &'static str,
    /// Everything that Kafka had committed at this time is copied, except for reported losses and skipped topics.
    sync_point: Option<u64>,
    /// The last sync point that is in the archive. It is null for a past time, and without an archive.
    recovery_point: Option<u64>,
    /// What the next sync point is waiting for.
    waiting_for: Option<String>,
    topics: Vec<String>,
    /// The topics that the mirror's last cycle has not covered, and for which it is still waiting.
    behind: Vec<BehindTopicJson>,
    /// The number of ACL bindings in the copy. It is null until the mirror has asked Kafka for them.
    acls: Option<u64>,
    /// Why Kafka's ACLs can't be copied.
    acl_error: Option<String>,
    pending: Vec<PendingChangeJson>,
    /// The topics and groups that can't be mirrored, each with the reason.
    skipped: BTreeMap<String, String>,
    /// The number of offsets that Kafka removed before they were copied.
    lost_offsets: u64,
}

/// A topic that is behind. Restores take all group offsets from before `since`.
#[derive(Debug, Serialize, ToSchema)]
struct BehindTopicJson {
    topic: String,
    /// `delayed`, or `stalled` if it needs an operator.
    state: String,
    since: u64,
    /// The topic's own last sync point.
    sync_point: Option<u64>,
    reason: String,
}

/// A change on the source that waits for `duramenctl mirror accept`.
#[derive(Debug, Serialize, ToSchema)]
struct PendingChangeJson {
    topic: String,
    /// `deleted`, `recreated`, `diverged`, `excluded`, `trim`, `settings`, `loss` or `tombstones`.
    kind: String,
    since: u64,
    detail: String,
}

/// Lists the mirrors of Kafka clusters. The token must cover all streams of the tenant.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/mirrors", tag = "topics",
    params(("tenant" = String, Path), WhenQuery),
    responses(
        (status = 200, description = "The mirrors, with their topics and pending changes", body = MirrorsJson),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn list_mirrors(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    Path(tenant): Path<String>,
    Query(when): Query<WhenQuery>,
) -> Result<Json<MirrorsJson>, HttpError> {
    let tenant = TenantName::parse(&tenant)?;
    let as_of = when.time(&edge)?;
    let list = guard.describe_mirrors(tenant.clone(), as_of).await?;
    let archive = match as_of {
        Some(_) => None,
        None => guard.describe_mirror_archive(tenant.clone(), false).await?,
    };
    let recovery_points = archive.unwrap_or_default().recovery_points;
    let mut mirrors = Vec::new();
    for (name, status) in list.mirrors {
        let mut topics =
            guard.describe_topic_copies(tenant.clone(), TopicFilter::MirroredBy(name.clone()), as_of).await?;
        topics.remove(&acl_topic(&name));
        let behind = status.cycles.counting().map(|(topic, behind)| BehindTopicJson {
            topic: topic.to_string(),
            state: behind.lag.to_string(),
            since: behind.counts_since.as_micros(),
            sync_point: behind.sync_point.map(HybridTime::as_micros),
            reason: behind.reason.clone(),
        });
        let acls = status.cycles.acls.as_ref();
        let pending = status.pending.iter().map(|((topic, kind), change)| PendingChangeJson {
            topic: topic.to_string(),
            kind: kind.to_string(),
            since: change.since.as_micros(),
            detail: change.detail.clone(),
        });
        mirrors.push(MirrorJson {
            recovery_point: recovery_points.get(&name).map(|point| point.as_micros()),
            name: name.into(),
            state: status.state(list.time, list.history_start),
            sync_point: status.sync_point.map(HybridTime::as_micros),
            topics: topics.into_keys().map(Into::into).collect(),
            behind: behind.collect(),
            acls: acls.map(|acls| acls.bindings),
            acl_error: acls.map(|acls| acls.problem.clone()).filter(|problem| !problem.is_empty()),
            pending: pending.collect(),
            lost_offsets: status.lost_offsets(),
            waiting_for: Some(status.delay).filter(|delay| !delay.is_empty()),
            skipped: status.skipped,
        });
    }
    Ok(Json(MirrorsJson { mirrors }))
}
