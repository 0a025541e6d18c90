//! The archive's status and metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_api::MirrorRecovery;
use duramen_api::status::{ArchiveStatus, ArchivedShard};
use duramen_replication::shard::Shard;
use duramen_telemetry::{ArchiveUse, Observed};
use duramen_tiering::ShardArchiver;
use duramen_types::mirror::MirrorName;
use duramen_types::{HybridTime, TenantName};

use super::{ArchiveTask, archived};

/// How far a shard is archived. Its leader sends this to the other nodes.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ArchiveProgress {
    #[prost(uint64, tag = "1")]
    pub archived: u64,
    #[prost(uint64, tag = "2")]
    pub committed: u64,
    #[prost(uint64, tag = "3")]
    pub lag_entries: u64,
    #[prost(uint64, tag = "4")]
    pub lag_bytes: u64,
    #[prost(double, tag = "5")]
    pub lag_seconds: f64,
}

impl ArchiveTask {
    /// The current status of the shards that this node serves. It sends no request.
    pub fn status(&self) -> ArchiveStatus {
        let opened = self.context.opening.opened();
        let lag = self.lag.total();
        let mut shards = Vec::with_capacity(self.context.shards.replicas().len());
        for shard in self.context.shards.serving_replicas() {
            let progress = shard.view.progress();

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
            url: self.context.store.url().to_string(),
            branch: self.context.settings.branch.to_string(),
            reachable: opened.is_some() && self.context.errors.is_empty(),
            troubles: self.context.errors.list(),
            lag_entries: lag.entries,
            lag_bytes: lag.bytes,
            lag_seconds: lag.age.as_secs_f64(),
            closed_through: self.closing.through().map(|time| time.as_micros()),
            shards,
        }
    }

    /// What a shard's leader announces about its archive.
    pub(crate) fn progress_of(&self, shard: &Shard) -> ArchiveProgress {
        let lag = self.lag.lag(shard);
        ArchiveProgress {
            archived: archived(shard).get(),
            committed: shard.view.progress().end.get(),
            lag_entries: lag.entries,
            lag_bytes: lag.bytes,
            lag_seconds: lag.age.as_secs_f64(),
        }
    }

    /// Whether each attempt to open the archive has failed since the start.
    pub fn fails_to_open(&self) -> bool {
        self.context.errors.holds(super::errors::Activity::Opening)
    }

    /// The closed timestamp of each shard, as far as this node knows.
    pub fn closed(&self) -> Vec<HybridTime> {
        self.closing.by_shard()
    }

    /// Merges the closed timestamps that another node reports.
    pub fn hear_closed(&self, closed: &[HybridTime]) {
        self.closing.merge(closed);
    }

    /// What the archive has of each mirror. A sync point that no call has seen is skipped, so call this regularly.
    #[doc(hidden)]
    pub fn mirror_recovery(&self) -> BTreeMap<(TenantName, MirrorName), MirrorRecovery> {
        let closed = self.closing.through();
        let meta = self.context.shards.meta();
        // Locked first, so that the samples are in order.
        let mut sync_points = self.sync_points.lock();
        let state = meta.local_state();
        sync_points.sample(state.mirrors().statuses(), meta.view.user_time(&state), closed)
    }

    /// All current errors of this node's archiving in one line.
    #[doc(hidden)]
    pub fn error_summary(&self) -> Option<String> {
        self.context.errors.summary()
    }

    /// A time that no user entry of this node's replicas exceeds.
    pub(crate) fn last_change(&self) -> HybridTime {
        self.closing.last_change()
    }

    /// Takes the [`Self::last_change`] of another node.
    pub(crate) fn note_remote_change(&self, time: HybridTime) {
        self.closing.note_remote_change(time);
    }

    /// A description of the problem, if the archive retains less than the node promises.
    pub fn trouble_with_expiry(&self) -> Option<String> {
        self.horizon.expiry_error()
    }

    /// The time until which `time` can be restored at least. `None` if nothing is known to expire, and `time` itself if it has expired.
    pub fn kept_until(&self, time: HybridTime) -> Option<HybridTime> {
        self.horizon
            .expiry()
            .map(|expiry| if time < expiry.earliest { time } else { time.after(expiry.window) })
    }

    /// The earliest time that the node's branch can still restore, if the archive has a retention window.
    #[doc(hidden)]
    pub fn retention_horizon(&self) -> Option<HybridTime> {
        self.horizon.expiry().map(|expiry| expiry.earliest)
    }

    /// Sets the archive's metrics. It sends no request.
    pub fn observe(&self, observed: &Observed) {
        let opened = self.context.opening.opened();
        let seconds = |time: Option<HybridTime>| {
            time.map_or(0.0, |time| Duration::from_micros(time.as_micros()).as_secs_f64())
        };
        let (cache_hits, cache_misses) = opened.as_ref().map_or((0, 0), |o| o.history.cache().lookups());
        let reports = self.reports.outcome();
        let expiry = self.horizon.expiry();
        observed.archive(&ArchiveUse {
            failing: opened.is_none() || !self.context.errors.is_empty(),
            segment_age_seconds: self.context.settings.archive.segment_age.as_secs_f64(),
            recovery_window_seconds: self.context.settings.archive.recovery_window.as_secs_f64(),
            closed_through: seconds(self.closing.through()),
            snapshots: seconds(self.schedule.last_complete()),
            verified: seconds(reports.verified),
            floor: seconds(expiry.map(|expiry| expiry.floor)),
            expired: seconds(expiry.map(|expiry| expiry.written)),
            findings: reports.findings,
            cache_hits,
            cache_misses,
        });
        self.key.observe(observed);
        observed.second_archives(self.reports.second_archives());
        let merging = self.horizon.merging();
        let run = merging.and_then(|merging| merging.last_run).unwrap_or_default();
        observed.maintenance(
            seconds(merging.map(|merging| merging.completed(self.context.clock.wall().now()))),
            run.stored.objects,
            run.stored.bytes,
            run.freed.bytes,
        );
        let passed = reports.drills.last_passed.as_ref();
        observed.drill(
            seconds(passed.map(|drill| drill.time)),
            passed.map_or(0.0, |drill| Duration::from_millis(drill.took_ms).as_secs_f64()),
            reports.drills.has_failed() || reports.samples.has_failed(),
        );
        let writable = reports.samples.last_passed.map_or(0, |sample| sample.restore_ms);
        let restore =
            opened.as_ref().map(|opened| opened.view.branch()).filter(|branch| branch.restore.is_some());
        observed.cluster_restores(
            seconds(restore.map(|branch| branch.created)),
            Duration::from_millis(writable).as_secs_f64(),
        );
        for (operation, count) in self.context.store.requests() {
            observed.archive_requests(operation.name(), count.answered, count.failed, count.retried);
        }
    }
}
