//! The jobs on `archive.snapshot_schedule`: snapshots of changed shards, and reading verification reports and the retention horizon.

use std::sync::Arc;
use std::time::Duration;

use duramen_config::Cron;
use duramen_types::HybridTime;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::OpenArchive;
use super::context::Context;
use super::cycles::Closing;
use super::errors::Activity;
use super::propagate_panic;
use super::reports::Reports;
use super::uploads::Uploads;

/// The longest sleep of the scheduler, because the machine's clock may be set in the meantime.
const MAX_SLEEP: Duration = Duration::from_secs(10);

/// The retry delay for failed snapshots. The next scheduled run may be far away.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The schedule, and the results of its runs.
#[derive(Debug)]
pub(super) struct Schedule {
    context: Arc<Context>,
    uploads: Arc<Uploads>,
    closing: Arc<Closing>,
    reports: Arc<Reports>,
    /// `archive.snapshot_schedule`, which may change while the node runs.
    cron: watch::Sender<String>,
    /// When a run last left every changed shard with a snapshot; before the first, when the archive was opened.
    last_complete: Mutex<Option<HybridTime>>,
}

impl Schedule {
    pub(super) fn new(
        context: Arc<Context>,
        uploads: Arc<Uploads>,
        closing: Arc<Closing>,
        reports: Arc<Reports>,
    ) -> Self {
        let cron = watch::Sender::new(context.settings.archive.snapshot_schedule.clone());
        Self { context, uploads, closing, reports, cron, last_complete: Mutex::default() }
    }

    /// Replaces the schedule, which must be a valid cron expression.
    pub(super) fn change(&self, cron: &str) {
        self.cron.send_if_modified(|running| {
            let other = running != cron;
            cron.clone_into(running);
            other
        });
    }

    pub(super) fn last_complete(&self) -> Option<HybridTime> {
        *self.last_complete.lock()
    }

    /// Runs the scheduled jobs until the archiver stops.
    pub(super) async fn run(self: Arc<Self>, opened: Arc<OpenArchive>) {
        let clock = Arc::clone(self.context.clock.wall());
        *self.last_complete.lock() = Some(clock.now());
        self.reports.refresh().await;
        let mut schedule = self.cron.subscribe();
        let running = Arc::new(tokio::sync::Mutex::new(()));
        let mut runs = JoinSet::new();
        let mut last = clock.now();
        loop {
            let Some(cron) = Cron::parse(&schedule.borrow_and_update()) else {
                tracing::error!(
                    "cannot schedule snapshots: archive.snapshot_schedule is not a cron expression"
                );
                self.context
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
                runs.spawn(Arc::clone(&self).run_once(Arc::clone(&opened), Arc::clone(&running)));
                continue;
            }
            let wait = next.map_or(MAX_SLEEP, |next| next.since(now).min(MAX_SLEEP));
            tokio::select! {
                changed = schedule.changed() => match changed {
                    Ok(()) => last = clock.now(),
                    Err(_) => return,
                },
                () = self.context.stopping.cancelled() => return,
                () = propagate_panic(&mut runs) => return,
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Runs the jobs once, unless the previous run is still in progress.
    async fn run_once(self: Arc<Self>, opened: Arc<OpenArchive>, running: Arc<tokio::sync::Mutex<()>>) {
        let Ok(_one_at_a_time) = running.try_lock() else { return };
        let taken = async {
            while !self.take_snapshots(&opened).await {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            self.closing.close_past_snapshots().await;
        };
        tokio::select! {
            () = taken => self.reports.refresh().await,
            () = self.context.stopping.cancelled() => {}
        }
    }

    /// Writes a snapshot of each changed shard. Returns false if one failed and should be retried.
    async fn take_snapshots(&self, opened: &OpenArchive) -> bool {
        if self.uploads.has_competing_writer() {
            return true;
        }
        let mut complete = true;
        for (shard, slot) in opened.archivers(&self.context.shards) {
            let mut slot = slot.lock().await;
            let archiver = self.uploads.led_archiver(opened, shard, &mut slot).await;
            complete &= archiver.is_ok();
            let Ok(Some(archiver)) = archiver else { continue };
            let changed = archiver.last_snapshot().is_none_or(|last| last < archiver.boundary().user_end());
            if !changed {
                continue;
            }
            let part = Activity::Snapshots(archiver.shard());
            match archiver.snapshot().await {
                Ok(_) => self.context.errors.succeeded(part),
                Err(error) => {
                    self.context.metrics.upload_failed();
                    self.context.errors.failed(part, error.to_string());
                    complete = false;
                }
            }
        }
        if complete {
            *self.last_complete.lock() = Some(self.context.clock.wall().now());
        }
        complete
    }
}
