//! Metrics that are sampled every few seconds instead of being recorded as events happen: the process, the disk, tenants, the cluster and
//! the archive.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use duramen_api::SecondArchive;
use metrics::{Counter, Gauge};
use parking_lot::Mutex;

use super::cursors::CursorId;
use super::metrics::{Registry, float};
use super::{PlacementMetrics, exposition, names, process};

/// The most tenants that get their own series. The others share one, so that users can't make a scrape arbitrarily large.
pub(crate) const MAX_TENANT_SERIES: usize = 50;
/// The label value that the remaining tenants share.
pub(crate) const OTHER_TENANTS_LABEL: &str = "other";

/// The usage of one tenant.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TenantUse {
    pub streams: u64,
    /// The records between the trim point and the tail, summed over the tenant's streams.
    pub records: u64,
    /// The largest lag among the tenant's cursors, in records.
    pub cursor_lag: u64,
}

/// The state of the archive. Times are in seconds since the Unix epoch, and 0 means never.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct ArchiveUse {
    pub failing: bool,
    pub segment_age_seconds: f64,
    pub recovery_window_seconds: f64,
    pub closed_through: f64,
    pub snapshots: f64,
    pub verified: f64,
    pub floor: f64,
    pub expired: f64,
    pub findings: u64,
    pub cache_hits: u64,
    pub cache_misses: u64,
}

/// This node's view of its cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ClusterUse {
    /// For each shard, whether it has no leader.
    pub leaderless: BTreeMap<u16, bool>,
    /// The sum of the shards' Raft terms, which grows by one with each election. It is 0 until this node has learned the terms.
    pub terms: u64,
    pub peers: BTreeMap<u64, PeerUse>,
    pub expected: u64,
    pub voters: u64,
    pub possibly_lost: u64,
}

/// This node's view of one peer.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct PeerUse {
    pub silent_seconds: f64,
    /// The entries that the peer is missing in the shards that this node leads. `None` if this node leads no shard.
    pub behind: Option<u64>,
}

/// Sampled gauges, and copies of counters that other components maintain.
pub struct Observed {
    registry: Arc<Registry>,
    start: Gauge,
    memory: Gauge,
    open_files: Gauge,
    open_files_limit: Gauge,
    disk_size: Gauge,
    level_active: Gauge,
    level_available: Gauge,
    level_pinned: Gauge,
    wal_reads: [Counter; 2],
    local_damage: Counter,
    failing: Gauge,
    segment_age: Gauge,
    window: Gauge,
    closed: Gauge,
    snapshots: Gauge,
    verified: Gauge,
    floor: Gauge,
    expired: Gauge,
    findings: Gauge,
    drill: Gauge,
    drill_duration: Gauge,
    drill_failed: Gauge,
    drill_writable: Gauge,
    cluster_restore: Gauge,
    maintained: Gauge,
    objects: Gauge,
    stored: Gauge,
    freed: Gauge,
    encrypted: Gauge,
    key_failing: Gauge,
    single_key: Gauge,
    stream_restores: Gauge,
    stream_restores_stalled: Gauge,
    compactions_stalled: Gauge,
    cache: [Counter; 2],
    tenants: Mutex<BTreeMap<String, TenantGauges>>,
    all_cursors: Gauge,
    cursors: Mutex<BTreeMap<CursorId, u64>>,
    /// The latest view of the cluster, and the first nonzero sum of terms, from which elections are counted.
    cluster: Mutex<Option<(ClusterUse, u64)>>,
    peer_addresses: Mutex<BTreeMap<u64, String>>,
    second_archives: Mutex<Vec<SecondArchive>>,
    pub placement: PlacementMetrics,
}

struct TenantGauges {
    streams: Gauge,
    records: Gauge,
    cursor_lag: Gauge,
}

impl fmt::Debug for Observed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observed").finish_non_exhaustive()
    }
}

impl Observed {
    pub(super) fn new(registry: Arc<Registry>) -> Self {
        Self {
            start: registry.gauge(names::PROCESS_START, &[]),
            memory: registry.gauge(names::PROCESS_MEMORY, &[]),
            open_files: registry.gauge(names::PROCESS_FILES, &[]),
            open_files_limit: registry.gauge(names::PROCESS_FILES_LIMIT, &[]),
            disk_size: registry.gauge(names::DISK_SIZE, &[]),
            level_active: registry.gauge(names::LEVEL_ACTIVE, &[]),
            level_available: registry.gauge(names::LEVEL_AVAILABLE, &[]),
            level_pinned: registry.gauge(names::LEVEL_PINNED, &[]),
            wal_reads: ["memory", "file"].map(|source| registry.counter(names::WAL_READS, &[source])),
            local_damage: registry.counter(names::LOCAL_DAMAGE, &[]),
            failing: registry.gauge(names::ARCHIVE_FAILING, &[]),
            segment_age: registry.gauge(names::ARCHIVE_SEGMENT_AGE, &[]),
            window: registry.gauge(names::ARCHIVE_WINDOW, &[]),
            closed: registry.gauge(names::ARCHIVE_CLOSED, &[]),
            snapshots: registry.gauge(names::ARCHIVE_SNAPSHOT, &[]),
            verified: registry.gauge(names::ARCHIVE_VERIFIED, &[]),
            floor: registry.gauge(names::ARCHIVE_FLOOR, &[]),
            expired: registry.gauge(names::ARCHIVE_EXPIRED, &[]),
            findings: registry.gauge(names::ARCHIVE_FINDINGS, &[]),
            drill: registry.gauge(names::ARCHIVE_DRILL, &[]),
            drill_duration: registry.gauge(names::ARCHIVE_DRILL_DURATION, &[]),
            drill_failed: registry.gauge(names::ARCHIVE_DRILL_FAILED, &[]),
            drill_writable: registry.gauge(names::DRILL_WRITABLE, &[]),
            cluster_restore: registry.gauge(names::ARCHIVE_RESTORED, &[]),
            maintained: registry.gauge(names::ARCHIVE_MAINTAINED, &[]),
            objects: registry.gauge(names::ARCHIVE_OBJECTS, &[]),
            stored: registry.gauge(names::ARCHIVE_STORED, &[]),
            freed: registry.gauge(names::ARCHIVE_FREED, &[]),
            encrypted: registry.gauge(names::ARCHIVE_ENCRYPTED, &[]),
            key_failing: registry.gauge(names::ARCHIVE_KEY_FAILING, &[]),
            single_key: registry.gauge(names::ARCHIVE_SINGLE_KEY, &[]),
            stream_restores: registry.gauge(names::STREAM_RESTORES, &[]),
            stream_restores_stalled: registry.gauge(names::STREAM_RESTORES_STALLED, &[]),
            compactions_stalled: registry.gauge(names::COMPACTIONS_STALLED, &[]),
            cache: ["hit", "miss"].map(|result| registry.counter(names::ARCHIVE_CACHE, &[result])),
            tenants: Mutex::default(),
            all_cursors: registry.gauge(names::CURSORS, &[]),
            cursors: Mutex::default(),
            cluster: Mutex::default(),
            peer_addresses: Mutex::default(),
            second_archives: Mutex::default(),
            placement: PlacementMetrics::default(),
            registry,
        }
    }

    /// Sets the start time of the process, in seconds since the Unix epoch.
    pub fn started(&self, time: f64) {
        self.start.set(time);
    }

    /// Samples the process's memory and open files from the kernel. A gauge is left unchanged if its value can't be read.
    pub fn process(&self) {
        let read = [
            (&self.memory, process::resident_bytes()),
            (&self.open_files, process::open_files()),
            (&self.open_files_limit, process::open_files_limit()),
        ];
        for (gauge, value) in read {
            if let Some(value) = value {
                gauge.set(float(value));
            }
        }
    }

    /// Sets the total number of cursors, and the lag in records of each cursor that has its own series.
    pub fn cursors(&self, all: u64, shown: &BTreeMap<CursorId, u64>) {
        self.all_cursors.set(float(all));
        self.cursors.lock().clone_from(shown);
    }

    /// Appends the metrics that the Prometheus exporter can't represent.
    pub(super) fn write(&self, text: &mut String) {
        let cpu = process::cpu_seconds().map(|seconds| (Vec::new(), seconds));
        exposition::write(text, names::PROCESS_CPU, cpu);
        let cursors = self.cursors.lock();
        let series = cursors
            .iter()
            .map(|(id, lag)| (vec![id.tenant.as_str(), id.stream.as_str(), id.cursor.as_str()], float(*lag)));
        exposition::write(text, names::CURSOR_LAG, series);
        self.write_cluster(text);
        self.write_peer_addresses(text);
        self.write_second_archives(text);
        self.placement.write(text);
    }

    #[doc(hidden)]
    pub fn second_archives(&self, reports: Vec<SecondArchive>) {
        *self.second_archives.lock() = reports;
    }

    fn write_second_archives(&self, text: &mut String) {
        let reports = self.second_archives.lock();
        let series = |value: fn(&SecondArchive) -> f64| {
            reports.iter().map(move |report| (vec![report.name.as_str()], value(report)))
        };
        exposition::write(
            text,
            names::SECOND_ARCHIVE_REPORTED,
            series(|report| float(report.reported) / 1e6),
        );
        exposition::write(text, names::SECOND_ARCHIVE_LAG, series(|report| float(report.lag_seconds)));
        exposition::write(
            text,
            names::SECOND_ARCHIVE_FAILING,
            series(|report| f64::from(report.overdue || report.problem.is_some())),
        );
    }

    /// Sets this node's view of its cluster. A single node never calls it, and so has no cluster series.
    pub fn cluster(&self, of: ClusterUse) {
        let mut known = self.cluster.lock();
        let first = known.as_ref().map(|(_, first)| *first).filter(|first| *first > 0).unwrap_or(of.terms);
        *known = Some((of, first));
    }

    /// Sets the addresses of this node's peers, by node number.
    pub fn peer_addresses(&self, addresses: BTreeMap<u64, String>) {
        *self.peer_addresses.lock() = addresses;
    }

    fn write_peer_addresses(&self, text: &mut String) {
        let addresses = self.peer_addresses.lock();
        let peers: Vec<_> = addresses.iter().map(|(peer, address)| (peer.to_string(), address)).collect();
        let series = peers.iter().map(|(peer, address)| (vec![peer.as_str(), address.as_str()], 1.0));
        exposition::write(text, names::CLUSTER_PEER_INFO, series);
    }

    fn write_cluster(&self, text: &mut String) {
        let known = self.cluster.lock();
        let of = known.as_ref().map(|(of, _)| of);
        let number = |value: u64| (Vec::new(), float(value));
        let labels = |of: &dyn ToString| of.to_string();
        let shards: Vec<_> = of
            .iter()
            .flat_map(|of| &of.leaderless)
            .map(|(shard, leaderless)| (labels(shard), f64::from(u8::from(*leaderless))))
            .collect();
        let peers: Vec<_> =
            of.iter().flat_map(|of| &of.peers).map(|(peer, known)| (labels(peer), *known)).collect();
        exposition::write(
            text,
            names::CLUSTER_LEADERLESS,
            shards.iter().map(|(shard, value)| (vec![shard.as_str()], *value)),
        );
        let elections = known.as_ref().map(|(of, first)| number(of.terms.saturating_sub(*first)));
        exposition::write(text, names::CLUSTER_ELECTIONS, elections);
        let silent = peers.iter().map(|(peer, known)| (vec![peer.as_str()], known.silent_seconds));
        exposition::write(text, names::CLUSTER_SILENT, silent);
        let behind = peers
            .iter()
            .filter_map(|(peer, known)| known.behind.map(|lacks| (vec![peer.as_str()], float(lacks))));
        exposition::write(text, names::CLUSTER_BEHIND, behind);
        exposition::write(text, names::CLUSTER_EXPECTED, of.map(|of| number(of.expected)));
        exposition::write(text, names::CLUSTER_POSSIBLY_LOST, of.map(|of| number(of.possibly_lost)));
        exposition::write(text, names::CLUSTER_VOTERS, of.map(|of| number(of.voters)));
    }

    /// Sets the cluster's active and available feature levels, and this node's pinned level.
    pub fn feature_levels(&self, active: u16, available: u16, pinned: u16) {
        self.level_active.set(active);
        self.level_available.set(available);
        self.level_pinned.set(pinned);
    }

    /// Sets the Unix time and the duration in seconds of the last restore drill that passed, and whether a later drill has failed.
    pub fn drill(&self, time: f64, seconds: f64, has_failed: bool) {
        self.drill.set(time);
        self.drill_duration.set(seconds);
        self.drill_failed.set(u8::from(has_failed));
    }

    /// Sets the Unix time of the cluster restore that created the node's branch, and the seconds that the last rehearsal of one took.
    #[doc(hidden)]
    pub fn cluster_restores(&self, time: f64, writable_seconds: f64) {
        self.cluster_restore.set(time);
        self.drill_writable.set(writable_seconds);
    }

    /// Sets the Unix time of the last completed maintenance run, the archive's size after it, and the bytes that it freed.
    pub fn maintenance(&self, time: f64, objects: u64, stored_bytes: u64, freed_bytes: u64) {
        self.maintained.set(time);
        self.objects.set(objects as f64);
        self.stored.set(stored_bytes as f64);
        self.freed.set(freed_bytes as f64);
    }

    /// Sets whether the archive is encrypted, whether its key failed its last check, and whether a spare key is lacking.
    pub fn archive_key(&self, is_encrypted: bool, is_failing: bool, lacks_spare: bool) {
        self.encrypted.set(u8::from(is_encrypted));
        self.key_failing.set(u8::from(is_failing));
        self.single_key.set(u8::from(lacks_spare));
    }

    /// Sets the number of stream restore jobs in the shards that this node leads, and how many of them are stopped by an error.
    pub fn stream_restores(&self, jobs: u64, stalled: u64) {
        self.stream_restores.set(float(jobs));
        self.stream_restores_stalled.set(float(stalled));
    }

    /// Sets the number of streams in the shards that this node leads whose compaction is stopped by an error.
    pub fn compactions_stalled(&self, streams: u64) {
        self.compactions_stalled.set(float(streams));
    }

    /// Sets the size of the data directory's file system.
    pub fn disk_size(&self, bytes: u64) {
        self.disk_size.set(float(bytes));
    }

    /// Sets how many entries the WAL has served from memory and from files since it was opened.
    pub fn wal_reads(&self, memory: u64, file: u64) {
        self.wal_reads[0].absolute(memory);
        self.wal_reads[1].absolute(file);
    }

    /// Counts a read that found corruption in a local file.
    pub fn local_damage(&self) {
        self.local_damage.increment(1);
    }

    /// Sets the total object store requests of one operation: those that got a response, those that failed, and retries.
    pub fn archive_requests(&self, operation: &'static str, answered: u64, failed: u64, retried: u64) {
        for (result, count) in [("answered", answered), ("failed", failed)] {
            self.registry.counter(names::ARCHIVE_REQUESTS, &[operation, result]).absolute(count);
        }
        self.registry.counter(names::ARCHIVE_RETRIES, &[operation]).absolute(retried);
    }

    /// Sets the metrics of the archive's state.
    pub fn archive(&self, of: &ArchiveUse) {
        self.failing.set(if of.failing { 1.0 } else { 0.0 });
        self.segment_age.set(of.segment_age_seconds);
        self.window.set(of.recovery_window_seconds);
        self.closed.set(of.closed_through);
        self.snapshots.set(of.snapshots);
        self.verified.set(of.verified);
        self.floor.set(of.floor);
        self.expired.set(of.expired);
        self.findings.set(float(of.findings));
        self.cache[0].absolute(of.cache_hits);
        self.cache[1].absolute(of.cache_misses);
    }

    /// Sets the current usage of each tenant. The first tenants that are seen keep their own series until the process exits.
    pub fn tenants(&self, uses: &BTreeMap<String, TenantUse>) {
        let mut series = self.tenants.lock();
        let mut shown: BTreeMap<&str, TenantUse> = BTreeMap::new();
        for (name, tenant) in uses {
            let own = series.contains_key(name) || series.len() < MAX_TENANT_SERIES;
            let label = if own { name.as_str() } else { OTHER_TENANTS_LABEL };
            series.entry(label.to_owned()).or_insert_with(|| self.tenant_gauges(label));
            let sum = shown.entry(label).or_default();
            sum.streams += tenant.streams;
            sum.records += tenant.records;
            sum.cursor_lag = sum.cursor_lag.max(tenant.cursor_lag);
        }
        for (label, gauges) in &*series {
            let tenant = shown.get(label.as_str()).copied().unwrap_or_default();
            gauges.streams.set(float(tenant.streams));
            gauges.records.set(float(tenant.records));
            gauges.cursor_lag.set(float(tenant.cursor_lag));
        }
    }

    fn tenant_gauges(&self, tenant: &str) -> TenantGauges {
        TenantGauges {
            streams: self.registry.gauge_with(names::TENANT_STREAMS, &[tenant]),
            records: self.registry.gauge_with(names::TENANT_RECORDS, &[tenant]),
            cursor_lag: self.registry.gauge_with(names::TENANT_CURSOR_LAG, &[tenant]),
        }
    }
}

#[cfg(test)]
mod tests {
    use duramen_types::{CursorName, StreamName, TenantName};

    use super::*;
    use crate::Metrics;

    #[test]
    fn tenants_over_the_limit_are_aggregated_as_other() {
        let metrics = Metrics::new();
        let one = TenantUse { streams: 1, records: 10, cursor_lag: 0 };
        let mut uses: BTreeMap<String, TenantUse> =
            (0..60).map(|n| (format!("tenant-{n:02}"), one)).collect();
        uses.insert("tenant-59".to_owned(), TenantUse { cursor_lag: 7, ..one });
        metrics.observed().tenants(&uses);
        let text = metrics.render();
        let series = text.lines().filter(|line| line.starts_with("duramen_tenant_streams{")).count();
        assert_eq!(series, MAX_TENANT_SERIES + 1);
        for line in [
            "duramen_tenant_streams{tenant=\"tenant-49\"} 1",
            "duramen_tenant_streams{tenant=\"other\"} 10",
            "duramen_tenant_records{tenant=\"other\"} 100",
            "duramen_tenant_cursor_lag_records{tenant=\"other\"} 7",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
        uses.remove("tenant-07");
        metrics.observed().tenants(&uses);
        let text = metrics.render();
        assert!(text.contains("duramen_tenant_streams{tenant=\"tenant-07\"} 0"), "{text}");
        assert!(text.contains("duramen_tenant_streams{tenant=\"other\"} 10"), "the others stay together");
    }

    #[test]
    fn cluster_series_exist_only_for_current_cluster_members() {
        let metrics = Metrics::new();
        let series = |text: &str| {
            let mut lines: Vec<_> =
                text.lines().filter(|line| line.starts_with("duramen_cluster_")).collect();
            lines.sort_unstable();
            lines.join("\n")
        };
        assert_eq!(series(&metrics.render()), "");
        metrics.observed().cluster(ClusterUse::default());
        let peer = PeerUse { silent_seconds: 0.5, behind: Some(7) };
        let mut of = ClusterUse {
            possibly_lost: 1,
            leaderless: [(0, false), (1, true)].into(),
            terms: 9,
            peers: [(2, peer), (3, PeerUse { silent_seconds: 12.0, behind: None })].into(),
            expected: 3,
            voters: 2,
        };
        metrics.observed().cluster(of.clone());
        assert!(metrics.render().contains("duramen_cluster_elections_total 0\n"), "those before don't count");
        of.terms = 11;
        of.peers.remove(&3);
        metrics.observed().cluster(of);
        let expected = "duramen_cluster_elections_total 2\n\
                        duramen_cluster_nodes_expected 3\n\
                        duramen_cluster_peer_behind_entries{peer=\"2\"} 7\n\
                        duramen_cluster_peer_silent_seconds{peer=\"2\"} 0.5\n\
                        duramen_cluster_possibly_lost_windows 1\n\
                        duramen_cluster_shard_leaderless{shard=\"0\"} 0\n\
                        duramen_cluster_shard_leaderless{shard=\"1\"} 1\n\
                        duramen_cluster_voters 2";
        assert_eq!(series(&metrics.render()), expected);
    }

    #[test]
    fn only_currently_selected_cursors_have_series() {
        let metrics = Metrics::new();
        let id = |cursor| CursorId {
            tenant: TenantName::parse("acme").unwrap(),
            stream: StreamName::parse("orders").unwrap(),
            cursor: CursorName::parse(cursor).unwrap(),
        };
        metrics.observed().cursors(7, &[(id("a \"b\\c\""), 12)].into());
        let text = metrics.render();
        let series = r#"duramen_cursor_lag_records{tenant="acme",stream="orders",cursor="a \"b\\c\""} 12"#;
        assert!(text.contains(series) && text.contains("duramen_cursors 7\n"), "{text}");
        metrics.observed().cursors(7, &[(id("d"), 13)].into());
        let series =
            metrics.render().lines().filter(|line| line.starts_with("duramen_cursor_lag_records{")).count();
        assert_eq!(series, 1);
    }
}
