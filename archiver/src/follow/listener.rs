//! `--listen`: serves the service's health and metrics.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use duramen_archive::second_archive::{BranchState, CopyState};
use duramen_archive::{Branch, Store};
use duramen_restore_core::copy_service::{CopyMonitor, CopyStatus};
use duramen_types::BranchName;
use metrics::{counter, describe_counter, describe_gauge, gauge};
use metrics_exporter_prometheus::PrometheusBuilder;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::time::sleep;

use super::evidence::{self, Gauges, seconds};
use super::health::Health;

const EVIDENCE_INTERVAL: Duration = Duration::from_secs(300);
const EVIDENCE_RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Listener(TcpListener);

struct Shared {
    copy: Store,
    monitor: CopyMonitor,
    evidence: Mutex<Gauges>,
}

impl Listener {
    pub(super) async fn bind(address: SocketAddr) -> anyhow::Result<Self> {
        let listener = TcpListener::bind(address).await;
        listener
            .map(Self)
            .with_context(|| format!("cannot listen on {address}; choose another address with --listen"))
    }

    pub(super) fn address(&self) -> std::io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// Returns only if the listener fails.
    pub(super) async fn serve(self, copy: &Store, monitor: &CopyMonitor) -> anyhow::Result<()> {
        let shared =
            Arc::new(Shared { copy: copy.clone(), monitor: monitor.clone(), evidence: Mutex::default() });
        let routes = Router::new()
            .route("/live", get(async || "ok\n"))
            .route("/health", get(async |shared: State<Arc<Shared>>| shared.health()))
            .route("/metrics", get(async |shared: State<Arc<Shared>>| shared.metrics()))
            .with_state(Arc::clone(&shared));
        tokio::select! {
            served = axum::serve(self.0, routes) => served.context("the listener has failed"),
            () = shared.watch_evidence() => Ok(()),
        }
    }
}

impl Shared {
    /// Refreshes the gauges periodically, and never returns. The last values stay if the copy is unreadable, which the health check reports.
    async fn watch_evidence(&self) {
        loop {
            let Some(branch) = self.monitor.status().state.as_ref().and_then(newest_branch) else {
                sleep(EVIDENCE_RETRY_INTERVAL).await;
                continue;
            };
            if let Ok(gauges) = Box::pin(evidence::read(&self.copy, &branch)).await {
                *self.evidence.lock() = gauges;
            }
            sleep(EVIDENCE_INTERVAL).await;
        }
    }

    fn health(&self) -> (StatusCode, Json<Health>) {
        let report = Health::of(&self.monitor.status(), &self.copy);
        (if report.healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, Json(report))
    }

    /// Each call has a new recorder, so the series of a removed branch disappears.
    fn metrics(&self) -> String {
        let recorder = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || self.record(&self.monitor.status()));
        recorder.handle().render()
    }

    fn record(&self, status: &CopyStatus) {
        let name = "duramen_copy_lag_seconds";
        describe_gauge!(name, "The time since the last complete pass began.");
        gauge!(name).set(status.lag(self.copy.clock().now()).as_secs_f64());
        let name = "duramen_copy_bytes_total";
        describe_counter!(name, "The bytes that this process has copied.");
        counter!(name).absolute(status.bytes);
        for (name, value, help) in self.evidence.lock().iter().copied() {
            describe_gauge!(name, help);
            gauge!(name).set(value);
        }
        let Some(state) = &status.state else { return };
        let name = "duramen_copy_restores_total";
        describe_counter!(name, "The cluster restores that were copied after the initial transfer.");
        counter!(name).absolute(state.restores);
        let name = "duramen_copy_recovery_point_timestamp_seconds";
        describe_gauge!(name, "The latest time to which the copy can restore the branch.");
        for (branch, known) in state.live_branches() {
            gauge!(name, "branch" => branch.to_string()).set(seconds(Some(known.recovery_point)));
        }
        let name = "duramen_copy_branches";
        describe_gauge!(name, "The source's branches, by their state in the copy.");
        gauge!(name, "state" => "waiting").set(state.waiting as f64);
        for wanted in ["following", "stalled", "deletion_differs", "deleted"] {
            let count = permanent_branches(state).filter(|(_, known)| label(known) == wanted).count();
            gauge!(name, "state" => wanted).set(count as f64);
        }
    }
}

fn label(branch: &BranchState) -> &'static str {
    if branch.open_stall().is_some() {
        "stalled"
    } else if branch.is_deleted_on_one_side() {
        "deletion_differs"
    } else if branch.deleted_in_source {
        "deleted"
    } else {
        "following"
    }
}

fn permanent_branches(state: &CopyState) -> impl Iterator<Item = (&BranchName, &BranchState)> {
    state.branches.iter().filter(|(name, _)| !Branch::is_copy(name))
}

/// The branch with the latest recovery point, which is the one that the source's cluster writes.
fn newest_branch(state: &CopyState) -> Option<BranchName> {
    state.live_branches().max_by_key(|(_, known)| known.recovery_point).map(|(name, _)| name.clone())
}
