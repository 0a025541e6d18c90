//! The archive's status and metrics.

use std::time::Duration;

use duramen_api::status::{ArchiveStatus, ArchivedShard};
use duramen_telemetry::{ArchiveUse, Observed};
use duramen_tiering::ShardArchiver;
use duramen_types::HybridTime;

use super::lag::Lag;
use super::{ArchiveTask, Shared, archived};

impl ArchiveTask {
    /// The current status. It sends no request.
    pub fn status(&self) -> ArchiveStatus {
        self.shared.status()
    }

    /// Whether each attempt to open the archive has failed since the start.
    pub fn fails_to_open(&self) -> bool {
        self.shared.errors.holds(super::errors::Activity::Opening)
    }

    /// The closed timestamp of each shard, as far as this node knows.
    pub fn closed(&self) -> Vec<HybridTime> {
        self.shared.closing.by_shard()
    }

    /// Merges the closed timestamps that another node reports.
    pub fn hear_closed(&self, closed: &[HybridTime]) {
        self.shared.closing.merge(closed);
    }

    /// Sets the archive's metrics. It sends no request.
    pub fn observe(&self, observed: &Observed) {
        let shared = &self.shared;
        let opened = shared.opening.opened();
        let seconds = |time: Option<HybridTime>| {
            time.map_or(0.0, |time| Duration::from_micros(time.as_micros()).as_secs_f64())
        };
        let (cache_hits, cache_misses) = opened.as_ref().map_or((0, 0), |o| o.history.cache().lookups());
        let schedule = shared.schedule.outcome();
        observed.archive(&ArchiveUse {
            failing: opened.is_none() || !shared.errors.is_empty(),
            segment_age_seconds: shared.settings.archive.segment_age.as_secs_f64(),
            recovery_window_seconds: shared.settings.archive.recovery_window.as_secs_f64(),
            closed_through: seconds(shared.closing.through()),
            snapshots: seconds(schedule.snapshots),
            verified: seconds(schedule.verified),
            floor: seconds(schedule.expiry.map(|expiry| expiry.floor)),
            expired: seconds(schedule.expiry.map(|expiry| expiry.written)),
            findings: schedule.findings,
            cache_hits,
            cache_misses,
        });
        shared.key.observe(observed);
        let passed = schedule.drills.last_passed.as_ref();
        observed.drill(
            seconds(passed.map(|drill| drill.time)),
            passed.map_or(0.0, |drill| Duration::from_millis(drill.took_ms).as_secs_f64()),
            schedule.drills.last.is_some_and(|drill| !drill.passed()),
        );
        for (operation, count) in shared.store.requests() {
            observed.archive_requests(operation.name(), count.answered, count.failed, count.retried);
        }
    }
}

impl Shared {
    fn status(&self) -> ArchiveStatus {
        let opened = self.opening.opened();
        let mut lag = Lag::default();
        let mut shards = Vec::with_capacity(self.shards.all().len());
        for (shard, pending) in self.backlogs() {
            let progress = shard.view.progress();
            lag = lag.and(self.lag(shard, pending));
            // The archiver is locked during an upload, so these numbers are missing until that ends.
            let archiver =
                opened.as_ref().and_then(|opened| opened.shards.get(&shard.id).map(|open| &open.archiver));
            let archiver = archiver.and_then(|archiver| archiver.try_lock().ok());
            let archiver = archiver.as_ref().and_then(|slot| slot.archiver.as_ref());
            shards.push(ArchivedShard {
                shard: shard.id.get(),
                archived: opened.as_ref().map(|_| archived(shard).get()),
                committed: progress.end.get(),
                manifest: archiver.and_then(ShardArchiver::manifest).map(|number| number.get()),
                snapshot: archiver.and_then(ShardArchiver::last_snapshot).map(|index| index.get()),
            });
        }
        ArchiveStatus {
            url: self.store.url().to_string(),
            branch: self.settings.branch.to_string(),
            reachable: opened.is_some() && self.errors.is_empty(),
            troubles: self.errors.list(),
            lag_entries: lag.entries,
            lag_bytes: lag.bytes,
            lag_seconds: lag.age.as_secs_f64(),
            closed_through: self.closing.through().map(|time| time.as_micros()),
            shards,
        }
    }
}
