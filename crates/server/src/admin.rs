//! The HTTP API of the admin port: health, metrics, status, tokens and archive operations.

mod access;
mod placement;
mod recovery_file;
#[cfg(test)]
mod reference;
mod routes;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router};
use duramen_api::status::{
    AcceptedTailLoss, ArchiveStatus, ClusterReport, ClusterStatus, Condition, Finalization, Health, Status,
    WindowStatus,
};
use duramen_api::{ArchiveBranch, ClusterErasure, Encryption, Recovery};
use duramen_node::access::Guard;
use serde::Serialize;
use serde_json::Value;

use crate::edge::Edge;
use crate::http::{HttpError, Path, RouteParameters, not_found, observe, unknown_method, validate_request};

/// The content type of the Prometheus text format.
const PROMETHEUS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The router of the admin port.
pub(crate) fn router(edge: &Arc<Edge>) -> Router {
    routes::router()
        .fallback(unknown_path)
        .method_not_allowed_fallback(unknown_method)
        // No admin route takes query parameters.
        .layer(from_fn_with_state(Arc::new(RouteParameters::default()), validate_request))
        .layer(from_fn_with_state(Arc::clone(edge), observe))
        .with_state(Arc::clone(edge))
}

/// Responds with 404. The message points to the OpenAPI document, which the client port serves.
pub(crate) async fn unknown_path(uri: axum::http::Uri) -> HttpError {
    not_found(
        &uri,
        "this is the admin port, which serves /health, /ready, /live, /metrics, /status, /ui and /admin/. The API for \
         streams is on the client port (default 7700), which describes it at /v1/openapi.json",
    )
}

const fn http_status(condition: Condition) -> StatusCode {
    match condition {
        Condition::Ok | Condition::Degraded => StatusCode::OK,
        Condition::Unhealthy => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// The body of a health response: the node's version and uptime, and the results of its checks.
#[derive(Debug, Serialize)]
struct HealthResponse {
    /// The worst condition of all checks, under the field name that most monitoring tools expect.
    status: Condition,
    version: &'static str,
    uptime_seconds: f64,
    #[serde(flatten)]
    health: Option<Health>,
}

/// Builds a health response. A caller without the `observe` right gets only the overall condition.
fn health_response(edge: &Edge, guard: &Guard, health: Option<Health>) -> Response {
    let status = health.as_ref().map_or(Condition::Ok, |health| health.condition);
    if !guard.observes() {
        return Json(Health { condition: status, checks: Vec::new() }).into_response();
    }
    let uptime_seconds = edge.uptime().as_secs_f64();
    Json(HealthResponse {
        status,
        version: duramen_telemetry::Build::current().version,
        uptime_seconds,
        health,
    })
    .into_response()
}

/// The liveness probe, which runs no checks. A problem that a restart can't fix, such as a full or read-only disk, must not get the process
/// killed.
async fn live(State(edge): State<Arc<Edge>>, Extension(guard): Extension<Guard>) -> Response {
    health_response(&edge, &guard, None)
}

/// Runs the node's health checks. Responds with 503 only if the node is unhealthy.
async fn health(State(edge): State<Arc<Edge>>, Extension(guard): Extension<Guard>) -> (StatusCode, Response) {
    let health = guard.refreshed_health().await;
    (http_status(health.condition), health_response(&edge, &guard, Some(health)))
}

/// Like [`health`], but also responds with 503 once shutdown has begun, so that the node gets no new requests.
async fn ready(State(edge): State<Arc<Edge>>, Extension(guard): Extension<Guard>) -> (StatusCode, Response) {
    let health = guard.health().await;
    let status = if edge.stopping.is_cancelled() {
        StatusCode::SERVICE_UNAVAILABLE
    } else {
        http_status(health.condition)
    };
    (status, health_response(&edge, &guard, Some(health)))
}

async fn metrics(Extension(guard): Extension<Guard>) -> Result<impl IntoResponse, HttpError> {
    Ok(([(header::CONTENT_TYPE, PROMETHEUS_CONTENT_TYPE)], guard.metrics()?))
}

async fn status(Extension(guard): Extension<Guard>) -> Result<Json<Status>, HttpError> {
    Ok(Json(guard.status().await?))
}

async fn cluster(Extension(guard): Extension<Guard>) -> Result<Json<ClusterReport>, HttpError> {
    Ok(Json(guard.cluster_report()?))
}

async fn accept_tail_loss(Extension(guard): Extension<Guard>) -> Result<Json<AcceptedTailLoss>, HttpError> {
    Ok(Json(guard.accept_tail_loss().await?))
}

async fn finalize(Extension(guard): Extension<Guard>) -> Result<Json<Finalization>, HttpError> {
    Ok(Json(guard.finalize().await?))
}

async fn erasure(Extension(guard): Extension<Guard>) -> Result<Json<ClusterErasure>, HttpError> {
    Ok(Json(guard.erasure().await?))
}

async fn check_finalize(Extension(guard): Extension<Guard>) -> Result<Json<Finalization>, HttpError> {
    Ok(Json(guard.check_finalize().await?))
}

async fn config(Extension(guard): Extension<Guard>) -> Result<impl IntoResponse, HttpError> {
    Ok(Json(guard.config()?))
}

async fn profile(
    Extension(guard): Extension<Guard>,
    Path((kind, seconds)): Path<(String, u64)>,
) -> Result<String, HttpError> {
    Ok(guard.profile(crate::profile::take(&kind, seconds)).await?)
}

async fn leave(
    Extension(guard): Extension<Guard>,
    Path(node): Path<u64>,
) -> Result<Json<ClusterStatus>, HttpError> {
    Ok(Json(guard.remove_node(node).await?))
}

async fn rescued(Extension(guard): Extension<Guard>) -> Result<Json<Vec<WindowStatus>>, HttpError> {
    Ok(Json(guard.rescued().await?))
}

async fn give_up(
    Extension(guard): Extension<Guard>,
    Path(node): Path<u64>,
) -> Result<Json<Vec<WindowStatus>>, HttpError> {
    Ok(Json(guard.give_up_on(node).await?))
}

/// Returns the metrics as a JSON object that maps each series to its value.
async fn stats(Extension(guard): Extension<Guard>) -> Result<Json<BTreeMap<String, f64>>, HttpError> {
    Ok(Json(series(&guard.metrics()?)))
}

/// Parses the series of the Prometheus text format, except for histogram buckets.
fn series(text: &str) -> BTreeMap<String, f64> {
    text.lines()
        .filter(|line| !line.starts_with('#') && !line.contains("le=\""))
        .filter_map(|line| line.rsplit_once(' '))
        .filter_map(|(series, value)| Some((series.to_owned(), value.parse().ok()?)))
        .collect()
}

async fn snapshot(Extension(guard): Extension<Guard>) -> Result<Json<Value>, HttpError> {
    Ok(Json(guard.snapshot().await?))
}

/// [`ArchiveStatus`] is released, and can't get another field.
#[derive(serde::Serialize)]
struct ArchiveOverview {
    #[serde(flatten)]
    status: ArchiveStatus,
    maintenance: duramen_api::Maintenance,
    second_archives: Vec<duramen_api::SecondArchive>,
}

async fn archive_status(Extension(guard): Extension<Guard>) -> Result<Json<ArchiveOverview>, HttpError> {
    let (status, maintenance) = tokio::try_join!(guard.archive_status(), guard.archive_maintenance())?;
    Ok(Json(ArchiveOverview { status, maintenance, second_archives: guard.second_archives()? }))
}

async fn archive_recovery(Extension(guard): Extension<Guard>) -> Result<Json<Recovery>, HttpError> {
    Ok(Json(guard.archive_recovery().await?))
}

async fn archive_encryption(Extension(guard): Extension<Guard>) -> Result<Json<Encryption>, HttpError> {
    Ok(Json(guard.archive_encryption().await?))
}

async fn archive_branches(Extension(guard): Extension<Guard>) -> Result<Json<Vec<ArchiveBranch>>, HttpError> {
    Ok(Json(guard.archive_branches().await?))
}

async fn archive_flush(Extension(guard): Extension<Guard>) -> Result<Json<ArchiveStatus>, HttpError> {
    Ok(Json(guard.archive_flush().await?))
}

async fn archive_check(Extension(guard): Extension<Guard>) -> Result<Json<Value>, HttpError> {
    Ok(Json(guard.archive_check().await?))
}

#[cfg(test)]
mod tests {
    use duramen_telemetry::Metrics;

    use super::*;

    #[test]
    fn stats_hold_counters_gauges_and_sums_but_no_buckets() {
        let metrics = Metrics::new();
        metrics.append_acknowledged(duramen_types::Acknowledgement::Local, 2, 30, 0.5);
        let stats = series(&metrics.render());
        assert_eq!(stats["duramen_append_records_total{ack=\"local\"}"], 2.0);
        assert_eq!(stats["duramen_append_duration_seconds_sum{ack=\"local\"}"], 0.5);
        assert!(stats.keys().all(|series| !series.contains("_bucket")), "{stats:?}");
    }
}
