//! Hosts the archive's daily maintenance run on the leader of shard 0, if the retention horizon asks for that.

use std::sync::Arc;
use std::time::Duration;

use duramen_api::Maintenance;
use duramen_archive::Branch;
use duramen_replication::time::rfc3339;
use duramen_tiering::expiry::{Error, Options};
use duramen_tiering::maintenance::{Trigger, maintain};
use duramen_types::ShardId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::context::Context;
use super::retention_horizon::Horizon;

const RUN_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The time without a completed run after which the health check fails.
const STALL_TIME: Duration = RUN_INTERVAL.saturating_mul(3);
/// The minimum time between two attempts, and the time that a starting node gets for an overdue run.
const RETRY_DELAY: Duration = Duration::from_secs(3600);
/// How often the clock and the leadership are checked. That sends no request.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Readers follow new bases at least this often, whatever `archive.snapshot_schedule` is.
const MAX_HORIZON_AGE: Duration = Duration::from_secs(6 * 3600);

#[derive(Debug)]
pub(super) struct MaintenanceHost {
    context: Arc<Context>,
    horizon: Arc<Horizon>,
    started: Instant,
    /// Why this node's last run failed, and the last completed run at that time.
    failure: Mutex<Option<(String, Option<u64>)>>,
}

impl MaintenanceHost {
    pub(super) fn new(context: Arc<Context>, horizon: Arc<Horizon>) -> Self {
        Self { context, horizon, started: Instant::now(), failure: Mutex::default() }
    }

    /// Starts a run whenever one is due. It never returns, and a run may be dropped at any point.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            sleep(POLL_INTERVAL).await;
            // Another node or a job may have run since the horizon was read.
            self.horizon.refresh(if self.is_due() { Duration::ZERO } else { MAX_HORIZON_AGE }).await;
            if self.is_due() {
                let failure = self.run_once().await;
                self.horizon.refresh(Duration::ZERO).await;
                let completed = self.status().finished;
                *self.failure.lock() = failure.clone().map(|failure| (failure, completed));
                if let Some(error) = failure {
                    tracing::warn!(error, "archive maintenance has failed");
                }
                // This also limits two hosts whose clocks differ by a day, and so always find a run due.
                sleep(RETRY_DELAY).await;
            }
        }
    }

    fn is_on_copy(&self) -> bool {
        Branch::is_copy(&self.context.settings.branch)
    }

    fn is_due(&self) -> bool {
        let now = self.context.clock.wall().now();
        let leads = self
            .context
            .shards
            .get(ShardId::META)
            .is_some_and(|shard| !shard.has_peers() || shard.is_leader());
        // A horizon from the future counts too, or one run with a wrong clock would stop all others.
        let is_stale = self.horizon.merging().is_some_and(|merging| {
            merging.is_hosted && now.since(merging.written).max(merging.written.since(now)) >= RUN_INTERVAL
        });
        is_stale && leads && self.context.settings.archive.maintenance && !self.is_on_copy()
    }

    /// Returns why the run has failed, if it has.
    async fn run_once(&self) -> Option<String> {
        tracing::info!("starting archive maintenance");
        let options = Options { delete: true, ..Options::default() };
        match maintain(&self.context.store, &options, Trigger::Node, &|_| {}).await {
            Ok(report) => {
                for branch in &report.expiry.lapsing {
                    tracing::info!(%branch, "a deleted branch or a copy has expired");
                }
                let merging = report.merging.unwrap_or_default();
                tracing::info!(
                    expired = report.expiry.deleted.segments,
                    rewritten = merging.rewritten.objects,
                    swept = merging.swept.objects,
                    objects = merging.stored.objects,
                    problems = merging.problems.len(),
                    "archive maintenance has ended"
                );
                merging.problems.into_iter().next()
            }
            Err(error @ Error::Overtaken(_)) => {
                tracing::info!(%error, "archive maintenance was overtaken");

                None
            }
            Err(error) => Some(error.to_string()),
        }
    }

    /// The state as of the last horizon that was read. It sends no request.
    pub(super) fn status(&self) -> Maintenance {
        let mut status = Maintenance::default();
        status.merging = self.horizon.is_known().then_some(false);
        if let Some(expiry) = self.horizon.expiry() {
            status.window_seconds = Some(expiry.window.as_secs());
            status.horizon = Some(expiry.earliest.as_micros());
        }
        let Some(merging) = self.horizon.merging() else { return status };
        status.erases = merging.erases;
        status.merging = Some(true);
        status.hosted = merging.is_hosted;
        if let Some(run) = merging.last_run {
            status.finished = Some(run.finished.as_micros());
            status.objects = Some(run.stored.objects);
            status.bytes = Some(run.stored.bytes);
            status.freed_objects = Some(run.freed.objects);
            status.freed_bytes = Some(run.freed.bytes);
        }
        status.error = self
            .failure
            .lock()
            .clone()
            .filter(|(_, completed)| *completed == status.finished)
            .map(|(error, _)| error);
        let is_catching_up =
            merging.is_hosted && status.error.is_none() && self.started.elapsed() < RETRY_DELAY;
        let now = self.context.clock.wall().now();
        status.stalled = now.since(merging.completed(now)) > STALL_TIME && !is_catching_up;
        status
    }

    /// The detail of the health check `maintenance`, if it fails.
    pub(super) fn problem(&self) -> Option<String> {
        let status = Some(self.status()).filter(|status| status.stalled && !self.is_on_copy())?;
        let since = rfc3339(self.horizon.merging()?.completed(self.context.clock.wall().now()));
        let cause = status.error.map(|error| format!(": {error}")).unwrap_or_default();
        Some(format!(
            "no maintenance run has completed since {since} (see \"Maintenance has stalled\" in the runbook){cause}"
        ))
    }
}
