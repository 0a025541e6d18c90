//! Sets the gauges every few seconds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::StreamRef;
use duramen_replication::shard::Shard;
use duramen_shards::archiving::ArchiveTask;
use duramen_shards::cluster::Cluster;
use duramen_shards::local::LocalNode;
use duramen_shards::query::compaction::count_stalled_compactions;
use duramen_telemetry::{CursorId, Look, ShownCursors, TenantUse};
use duramen_types::StreamId;

use crate::append::Appends;

/// How often the gauges are set.
const INTERVAL: Duration = Duration::from_secs(5);
/// The number of streams and cursors that are sampled under one lock, which blocks appends to their shard.
const SAMPLES_PER_LOCK: usize = 2000;

/// Samples the node for its metrics.
#[derive(Debug)]
pub struct Gauges {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    appends: Arc<Appends>,
}

impl Gauges {
    pub const fn new(local: Arc<LocalNode>, cluster: Arc<Cluster>, appends: Arc<Appends>) -> Self {
        Self { local, cluster, appends }
    }

    /// Keeps the gauges up to date. It never returns.
    pub async fn run(self, mut cursors: ShownCursors) {
        let now = Duration::from_micros(self.local.wall_time().as_micros());
        self.local.metrics.observed().started(now.saturating_sub(self.local.uptime()).as_secs_f64());
        loop {
            if let Some(archive) = &self.local.archive {
                archive.probe_in_time().await;
                // Other processes fill the disk too, and then no append would ask for free space in time.
                archive.look_at_room();
            }
            self.set_gauges();
            self.observe_usage(&mut cursors).await;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    fn set_gauges(&self) {
        let metrics = &self.local.metrics;
        let streams: usize = self
            .local
            .shards
            .serving_replicas()
            .map(|shard| shard.local_state().count_visible_streams())
            .sum();
        metrics.streams(u64::try_from(streams).unwrap_or(u64::MAX));
        let used = self.appends.budget_used();
        metrics.budget_used(u64::try_from(used).unwrap_or(u64::MAX));
        let space = self.local.wal.space();
        metrics.wal_size(u64::try_from(self.local.wal.segments().len()).unwrap_or(u64::MAX), space.used);
        metrics.disk(space.available, space.full);
        metrics.clock_skew(self.local.latest_time().since(self.local.clock.wall().now()).as_secs_f64());
        if let Some(status) = self.local.archive.as_ref().map(ArchiveTask::status) {
            metrics.archive_lag(status.lag_entries, status.lag_bytes, status.lag_seconds);
        }
        let now = self.local.clock.cluster_time();
        let recoveries = self.local.archive.as_ref().map(ArchiveTask::mirror_recovery).unwrap_or_default();
        let meta = self.local.shards.meta();
        metrics.kafka().sample_archived_mirrors(meta.local_state().mirrors().statuses(), &recoveries, now);
        let observed = metrics.observed();
        observed.process();
        let mut restores = 0;
        let mut stalled = 0;
        let mut stalled_compactions = 0;
        for shard in self.local.shards.data_replicas().iter().filter(|shard| shard.is_leader()) {
            stalled_compactions += count_stalled_compactions(&shard.local_state());
            for job in shard.local_state().restores().jobs().values() {
                restores += 1;
                stalled += u64::from(job.error.is_some());
            }
        }
        observed.stream_restores(restores, stalled);
        observed.compactions_stalled(stalled_compactions);
        if let Some(bytes) = file_system_size(&self.local.log_directory()) {
            observed.disk_size(bytes);
        }
        let log = self.local.wal.stats();
        observed.wal_reads(log.cache_hits, log.file_reads);
        if let Some(archive) = &self.local.archive {
            archive.observe(observed);
        }
        let levels = self.cluster.feature_levels();
        observed.feature_levels(levels.active, levels.available, self.cluster.own_levels().pinned.get());
        if let Some(cluster) = self.cluster.metrics() {
            observed.peer_addresses(self.cluster.peer_addresses());
            observed.cluster(cluster);
        }
    }

    /// Updates the usage metrics of each tenant, and the lag of the cursors that are furthest behind.
    async fn observe_usage(&self, cursors: &mut ShownCursors) {
        let mut tenants = BTreeMap::new();
        let mut look = cursors.look();
        let (led, followed): (Vec<_>, Vec<_>) =
            self.local.shards.serving_replicas().partition(|shard| shard.is_leader());
        sample_shards(led, &mut tenants, &mut look).await;
        if self.local.shards.placement().is_some() {
            let mut all = tenants.clone();
            for (tenant, _) in self.local.shards.meta().local_state().tenants() {
                all.entry(tenant.to_string()).or_default();
            }
            self.local.metrics.observed().placement.led_usage(&all);
        }
        sample_shards(followed, &mut tenants, &mut look).await;
        let found = look.found();
        let observed = self.local.metrics.observed();
        observed.tenants(&tenants);
        let all = found.cursors;
        cursors.update(found, |id| self.cursor_lag(id));
        observed.cursors(all, cursors.shown());
    }

    /// `None` if the cursor no longer exists.
    fn cursor_lag(&self, id: &CursorId) -> Option<u64> {
        let stream = StreamRef { tenant: id.tenant.clone(), name: id.stream.clone() };
        let state = self.local.shards.serving(self.local.shards.id_of_stream(&stream))?.local_state();
        let (stream, found) = state.find(&stream.tenant, &stream.name)?;
        found.cursors.get(&id.cursor).map(|cursor| state.layout(stream).count(cursor.offset..found.next))
    }
}

async fn sample_shards(
    shards: Vec<&Arc<Shard>>,
    tenants: &mut BTreeMap<String, TenantUse>,
    look: &mut Look<'_>,
) {
    for shard in shards {
        let mut next = Some(StreamId::ZERO);
        while let Some(from) = next {
            next = sample_streams(shard, from, tenants, look);
            tokio::task::yield_now().await;
        }
    }
}

/// Samples a bounded number of streams starting at `from`, and returns the stream to continue with.
fn sample_streams(
    shard: &Shard,
    from: StreamId,
    tenants: &mut BTreeMap<String, TenantUse>,
    look: &mut Look<'_>,
) -> Option<StreamId> {
    let state = shard.local_state();
    let mut sampled = 0;
    for (id, stream) in state.streams_from(from).filter(|(_, stream)| !stream.name.is_hidden()) {
        if sampled >= SAMPLES_PER_LOCK {
            return Some(id);
        }
        sampled += 1 + stream.cursors.len();
        if !tenants.contains_key(stream.tenant.as_str()) {
            tenants.insert(stream.tenant.to_string(), TenantUse::default());
        }
        let Some(tenant) = tenants.get_mut(stream.tenant.as_str()) else { continue };
        tenant.streams += 1;
        let layout = state.layout(id);
        tenant.records += layout.count(stream.trimmed..stream.next);
        let cursors =
            stream.cursors.iter().map(|(name, cursor)| (name, layout.count(cursor.offset..stream.next)));
        tenant.cursor_lag = cursors.clone().map(|(_, lag)| lag).max().unwrap_or(0).max(tenant.cursor_lag);
        look.see(&stream.tenant, &stream.name, cursors);
    }
    None
}

/// The capacity for unprivileged users of the file system that holds `directory`. `None` on a simulated disk.
fn file_system_size(directory: &std::path::Path) -> Option<u64> {
    let stat = rustix::fs::statvfs(directory).ok()?;
    let for_root_only = stat.f_bfree.saturating_sub(stat.f_bavail);
    stat.f_blocks.saturating_sub(for_root_only).checked_mul(stat.f_frsize)
}
