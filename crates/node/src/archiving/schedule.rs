//! The jobs on `archive.snapshot_schedule`: snapshots of changed shards, and reading verification reports and the retention horizon.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_archive::{DrillReport, DrillStatus, Verdict};
use duramen_config::Cron;
use duramen_types::HybridTime;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::cycles::propagate_panic;
use super::errors::Activity;
use super::{OpenArchive, Shared};

/// The longest sleep of the scheduler, because the machine's clock may be set in the meantime.
const MAX_SLEEP: Duration = Duration::from_secs(10);

/// The retry delay for failed snapshots. The next scheduled run may be far away.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The schedule, and the results of its runs.
#[derive(Debug)]
pub(super) struct Schedule {
    /// `archive.snapshot_schedule`, which may change while the node runs.
    cron: watch::Sender<String>,
    pub(super) outcome: Mutex<Outcome>,
    /// The verification reports that were read, by id.
    verdicts: tokio::sync::Mutex<BTreeMap<uuid::Uuid, Verdict>>,
    /// See [`DrillStatus::read_cached`].
    passed_drills: tokio::sync::Mutex<BTreeMap<u64, DrillReport>>,
}

impl Schedule {
    pub(super) fn new(cron: &str) -> Self {
        Self {
            cron: watch::Sender::new(cron.to_owned()),
            outcome: Mutex::default(),
            verdicts: tokio::sync::Mutex::default(),
            passed_drills: tokio::sync::Mutex::default(),
        }
    }

    /// Replaces the schedule, which must be a valid cron expression.
    pub(super) fn change(&self, cron: &str) {
        self.cron.send_if_modified(|running| {
            let other = running != cron;
            cron.clone_into(running);
            other
        });
    }

    pub(super) fn outcome(&self) -> Outcome {
        self.outcome.lock().clone()
    }
}

/// The results of the runs so far.
#[derive(Debug, Clone, Default)]
pub(super) struct Outcome {
    /// When a run last left every changed shard with a snapshot; before the first, when the archive was opened.
    pub(super) snapshots: Option<HybridTime>,
    /// When the branch was last verified in full, by any process.
    pub(super) verified: Option<HybridTime>,
    /// The number of objects that were found altered or missing, and that no equally deep verification has cleared since.
    pub(super) findings: u64,
    pub(super) drills: DrillStatus,
    pub(super) expiry: Option<super::retention_horizon::Expiry>,
    pub(super) horizon_read_at: Option<HybridTime>,
}

/// Runs the scheduled jobs until the archiver stops.
pub(super) async fn run(shared: Arc<Shared>, opened: Arc<OpenArchive>) {
    let clock = Arc::clone(shared.clock.wall());
    shared.schedule.outcome.lock().snapshots = Some(clock.now());
    shared.refresh_reports().await;
    let mut schedule = shared.schedule.cron.subscribe();
    let running = Arc::new(tokio::sync::Mutex::new(()));
    let mut runs = JoinSet::new();
    let mut last = clock.now();
    loop {
        let Some(cron) = Cron::parse(&schedule.borrow_and_update()) else {
            tracing::error!("cannot schedule snapshots: archive.snapshot_schedule is not a cron expression");
            shared
                .errors
                .set(Activity::Schedule, "archive.snapshot_schedule is not a cron expression".to_owned());
            return;
        };
        let now = clock.now();
        // A clock that was set back is followed.
        last = last.min(now);
        let next = cron.next_after(last);
        if next.is_some_and(|next| next <= now) {
            last = now;
            // A separate task, so that a change of the schedule doesn't cancel it.
            runs.spawn(run_once(Arc::clone(&shared), Arc::clone(&opened), Arc::clone(&running)));
            continue;
        }
        let wait = next.map_or(MAX_SLEEP, |next| next.since(now).min(MAX_SLEEP));
        tokio::select! {
            changed = schedule.changed() => match changed {
                Ok(()) => last = clock.now(),
                Err(_) => return,
            },
            () = shared.stopping.cancelled() => return,
            () = propagate_panic(&mut runs) => return,
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// Runs the jobs once, unless the previous run is still in progress.
async fn run_once(shared: Arc<Shared>, opened: Arc<OpenArchive>, running: Arc<tokio::sync::Mutex<()>>) {
    let Ok(_one_at_a_time) = running.try_lock() else { return };
    let taken = async {
        while !shared.take_snapshots(&opened).await {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        shared.close_past_snapshots().await;
    };
    tokio::select! {
        () = taken => shared.refresh_reports().await,
        () = shared.stopping.cancelled() => {}
    }
}

impl Shared {
    /// Writes a snapshot of each changed shard. Returns false if one failed and should be retried.
    async fn take_snapshots(&self, opened: &OpenArchive) -> bool {
        if self.has_competing_writer() {
            return true;
        }
        let mut complete = true;
        for (shard, slot) in opened.archivers(&self.shards) {
            let mut slot = slot.lock().await;
            let archiver = self.led_archiver(opened, shard, &mut slot).await;
            complete &= archiver.is_ok();
            let Ok(Some(archiver)) = archiver else { continue };
            let changed = archiver.last_snapshot().is_none_or(|last| last < archiver.boundary().user_end());
            if !changed {
                continue;
            }
            let part = Activity::Snapshots(archiver.shard());
            match archiver.snapshot().await {
                Ok(_) => self.errors.succeeded(part),
                Err(error) => {
                    self.metrics.upload_failed();
                    self.errors.failed(part, error.to_string());
                    complete = false;
                }
            }
        }
        if complete {
            self.schedule.outcome.lock().snapshots = Some(self.clock.wall().now());
        }
        complete
    }

    /// Reads the retention horizon, the markers of a deletion or a move, and the reports that other binaries write.
    pub(super) fn refresh_reports(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.refresh_horizon(Duration::ZERO).await;
            self.refresh_verification().await;
            if let Err(error) = self.is_branch_deleted().await {
                tracing::warn!(%error, "failed to check whether the branch is deleted");
            }
            self.refresh_drills().await;
            self.refresh_fence().await;
        })
    }

    pub(super) async fn refresh_drills(&self) {
        let mut passed = self.schedule.passed_drills.lock().await;
        match DrillStatus::read_cached(&self.store, &self.settings.branch, &mut passed).await {
            Ok(drills) => self.schedule.outcome.lock().drills = drills,
            Err(error) => tracing::warn!(%error, "failed to read the last drill report"),
        }
    }

    /// Updates the branch's verification status, with one listing and a read of each new report since the last full verification.
    pub(super) async fn refresh_verification(&self) {
        let mut known = self.schedule.verdicts.lock().await;
        match Verdict::standing_with_ancestors(&self.store, &self.settings.branch, &mut known).await {
            Ok(standing) => {
                let mut outcome = self.schedule.outcome.lock();
                outcome.verified = standing.full;
                outcome.findings = u64::try_from(standing.findings.len()).unwrap_or(u64::MAX);
            }
            Err(error) => tracing::warn!(%error, "failed to read the last verification report"),
        }
    }
}
