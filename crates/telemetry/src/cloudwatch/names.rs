//! Declares every CloudWatch metric with its name, unit, source and description.

use super::super::names as prometheus;
use super::super::names::Metric;

/// A metric's declaration.
#[derive(Debug, Clone, Copy)]
pub(in super::super) struct CloudWatchMetric {
    pub(in super::super) name: &'static str,
    /// The unit in CloudWatch's spelling.
    pub(in super::super) unit: &'static str,
    pub(super) source: Source,
    pub(in super::super) scope: Scope,
    pub(in super::super) help: &'static str,
}

/// Which nodes report a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in super::super) enum Scope {
    AllNodes,
    /// Nodes that have an archive.
    Archive,
    /// Nodes that are part of a cluster.
    Cluster,
}

/// How a value is computed. A list of label values selects the matching series, and an empty list selects all series.
#[derive(Debug, Clone, Copy)]
pub(in super::super) enum Source {
    /// The current value.
    Now(Metric),
    /// The increase since the previous line.
    Increase(Metric, &'static [&'static str]),
    /// The 99th percentile of the observations since the previous line, estimated in the same way as in Prometheus.
    P99(Metric, &'static [&'static str]),
    /// The time elapsed since a timestamp. There is no value if the timestamp is 0, which means never.
    Age(Metric),
    /// The time since the archive was last verified, or since the node started if it has never been verified.
    VerificationAge,
    /// The maximum of the metric's series.
    Max(Metric),
    /// How far the first metric falls short of the second.
    Shortfall(Metric, Metric),
    /// The used disk space in percent.
    DiskUsed,
    /// 0 for ok, 1 for degraded, and 2 for unhealthy.
    Health,
}

/// The error codes that indicate a server-side failure, as opposed to a client error.
pub(super) const SERVER_ERROR_CODES: &[&str] =
    &["unavailable", "unknown_outcome", "resource_exhausted", "disk_full", "corruption", "internal"];

macro_rules! metrics {
    ($($name:literal, $unit:literal, $source:expr, $scope:expr, $help:literal;)+) => {
        /// All metrics, in the order of the reference page.
        pub(in super::super) const ALL: &[CloudWatchMetric] = &[$(CloudWatchMetric {
            name: $name, unit: $unit, source: $source, scope: $scope, help: $help,
        }),+];
    };
}

metrics! {
    "health", "None", Source::Health, Scope::AllNodes,
        "The node's health as reported by `/health`: 0 is ok, 1 is degraded, and 2 is unhealthy.";
    "appends", "Count", Source::Increase(prometheus::APPENDS, &[]), Scope::AllNodes,
        "Acknowledged appends.";
    "append_records", "Count", Source::Increase(prometheus::APPEND_RECORDS, &[]), Scope::AllNodes,
        "Records in acknowledged appends.";
    "append_bytes", "Bytes", Source::Increase(prometheus::APPEND_BYTES, &[]), Scope::AllNodes,
        "Encoded size of acknowledged batches.";
    "append_duration_p99", "Seconds", Source::P99(prometheus::APPEND_DURATION, &["local", "quorum"]), Scope::AllNodes,
        "99th percentile of the latency of `local` and `quorum` appends. `archived` appends are excluded, \
         because they wait for an upload.";
    "reads", "Count", Source::Increase(prometheus::READS, &[]), Scope::AllNodes,
        "Reads started.";
    "read_bytes", "Bytes", Source::Increase(prometheus::READ_BYTES, &[]), Scope::AllNodes,
        "Size of the batches served to readers.";
    "errors", "Count", Source::Increase(prometheus::ERRORS, SERVER_ERROR_CODES), Scope::AllNodes,
        "Operations that failed with a server-side error: `unavailable`, `unknown_outcome`, \
         `resource_exhausted`, `disk_full`, `corruption` or `internal`.";
    "corruption_errors", "Count", Source::Increase(prometheus::ERRORS, &["corruption"]), Scope::AllNodes,
        "Operations that failed with `corruption`.";
    "clock_refused_errors", "Count", Source::Increase(prometheus::ERRORS, &["clock_refused"]), Scope::AllNodes,
        "Operations that were rejected because their time was too far ahead of the node's clock.";
    "wal_fsync_duration_p99", "Seconds", Source::P99(prometheus::WAL_FSYNC_DURATION, &[]), Scope::AllNodes,
        "99th percentile of the WAL's fsync latency.";
    "disk_used", "Percent", Source::DiskUsed, Scope::AllNodes,
        "Used space on the file system of the data directory.";
    "disk_full", "None", Source::Now(prometheus::DISK_FULL), Scope::AllNodes,
        "1 while appends are rejected because only `wal.reserve` is left on the disk, otherwise 0.";
    "resident_memory", "Bytes", Source::Now(prometheus::PROCESS_MEMORY), Scope::AllNodes,
        "Resident memory of the process.";
    "archive_lag_entries", "Count", Source::Now(prometheus::ARCHIVE_LAG_ENTRIES), Scope::Archive,
        "Committed entries that are not archived yet.";
    "archive_lag_bytes", "Bytes", Source::Now(prometheus::ARCHIVE_LAG_BYTES), Scope::Archive,
        "Size of the committed entries that are not archived yet.";
    "archive_lag_age", "Seconds", Source::Now(prometheus::ARCHIVE_LAG), Scope::Archive,
        "Age of the oldest unarchived entry, which is the current recovery point (RPO) if the local data is lost.";
    "archive_segment_age", "Seconds", Source::Now(prometheus::ARCHIVE_SEGMENT_AGE), Scope::Archive,
        "The value of `archive.segment_age`, for comparison with `archive_lag_age`.";
    "archive_failing", "None", Source::Now(prometheus::ARCHIVE_FAILING), Scope::Archive,
        "1 while the archive is not open or the last attempt to archive has failed, otherwise 0.";
    "archive_upload_duration_p99", "Seconds", Source::P99(prometheus::ARCHIVE_UPLOAD_DURATION, &[]), Scope::Archive,
        "99th percentile of the upload duration, including retries.";
    "recovery_point_age", "Seconds", Source::Age(prometheus::ARCHIVE_CLOSED), Scope::Archive,
        "Age of the latest point in time that can be restored.";
    "snapshot_age", "Seconds", Source::Age(prometheus::ARCHIVE_SNAPSHOT), Scope::Archive,
        "Time since the last scheduled snapshot run that covered every changed shard.";
    "expiry_age", "Seconds", Source::Age(prometheus::ARCHIVE_EXPIRED), Scope::Archive,
        "Time since archive expiry last wrote a retention horizon. Omitted without a retention window.";
    "maintenance_age", "Seconds", Source::Age(prometheus::ARCHIVE_MAINTAINED), Scope::Archive,
        "Time since the last completed maintenance run, or since merging was enabled. Omitted if merging is off.";
    "verification_age", "Seconds", Source::VerificationAge, Scope::Archive,
        "Time since the last full verification of the branch, or since the node started if it knows of no verification.";
    "verification_findings", "Count", Source::Now(prometheus::ARCHIVE_FINDINGS), Scope::Archive,
        "Archive objects that a verification found altered or missing. They count until an equally \
         thorough verification finds them intact.";
    "drill_age", "Seconds", Source::Age(prometheus::ARCHIVE_DRILL), Scope::Archive,
        "Time since the branch's last restore drill that passed. Omitted if there was none.";
    "drill_failed", "None", Source::Now(prometheus::ARCHIVE_DRILL_FAILED), Scope::Archive,
        "1 if the branch's last restore drill failed, otherwise 0.";
    "archive_key_failing", "None", Source::Now(prometheus::ARCHIVE_KEY_FAILING), Scope::Archive,
        "1 if `archive.key` did not open the archive at its last check, otherwise 0.";
    "stream_restores_stalled", "None", Source::Now(prometheus::STREAM_RESTORES_STALLED), Scope::Archive,
        "Stream restore jobs in the shards that this node leads that are stopped by an error.";
    "shards_without_leader", "None", Source::Now(prometheus::CLUSTER_LEADERLESS), Scope::Cluster,
        "Shards for which this node knows of no leader that is supported by a majority.";
    "peer_silence", "Seconds", Source::Max(prometheus::CLUSTER_SILENT), Scope::Cluster,
        "The longest time since this node last heard from any one of its peers.";
    "peers_behind_entries", "None", Source::Now(prometheus::CLUSTER_BEHIND), Scope::Cluster,
        "Total replication lag of all peers in entries, for the shards that this node leads.";
    "possibly_lost_windows", "None", Source::Now(prometheus::CLUSTER_POSSIBLY_LOST), Scope::Cluster,
        "Provisional windows whose leader failed and has not returned, so that acknowledged `local` appends may be lost.";
    "voters_missing", "None", Source::Shortfall(prometheus::CLUSTER_VOTERS, prometheus::CLUSTER_EXPECTED), Scope::Cluster,
        "The number of nodes in `cluster.join` minus the number of voters.";
}
