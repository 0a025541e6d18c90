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
        "0 ok, 1 degraded, 2 unhealthy, as `/health` says.";
    "appends", "Count", Source::Increase(prometheus::APPENDS, &[]), Scope::AllNodes,
        "Appends acknowledged.";
    "append_records", "Count", Source::Increase(prometheus::APPEND_RECORDS, &[]), Scope::AllNodes,
        "Their records.";
    "append_bytes", "Bytes", Source::Increase(prometheus::APPEND_BYTES, &[]), Scope::AllNodes,
        "Their bytes, as encoded.";
    "append_duration_p99", "Seconds", Source::P99(prometheus::APPEND_DURATION, &["local", "quorum"]), Scope::AllNodes,
        "From an append's admission to its acknowledgement with `local` or `quorum`; `archived` waits for an upload.";
    "reads", "Count", Source::Increase(prometheus::READS, &[]), Scope::AllNodes,
        "Reads begun.";
    "read_bytes", "Bytes", Source::Increase(prometheus::READ_BYTES, &[]), Scope::AllNodes,
        "Bytes of batches served to readers.";
    "errors", "Count", Source::Increase(prometheus::ERRORS, SERVER_ERROR_CODES), Scope::AllNodes,
        "Operations answered with an error by which the node says that it can't: `unavailable`, `unknown_outcome`, \
         `resource_exhausted`, `disk_full`, `corruption`, `internal`.";
    "corruption_errors", "Count", Source::Increase(prometheus::ERRORS, &["corruption"]), Scope::AllNodes,
        "Those that met damaged bytes.";
    "clock_refused_errors", "Count", Source::Increase(prometheus::ERRORS, &["clock_refused"]), Scope::AllNodes,
        "Operations refused because their time was too far ahead of the node's.";
    "wal_fsync_duration_p99", "Seconds", Source::P99(prometheus::WAL_FSYNC_DURATION, &[]), Scope::AllNodes,
        "Duration of a group commit's fsync.";
    "disk_used", "Percent", Source::DiskUsed, Scope::AllNodes,
        "Of the data directory's file system.";
    "disk_full", "None", Source::Now(prometheus::DISK_FULL), Scope::AllNodes,
        "1 while appends are refused because only the reserve is left.";
    "resident_memory", "Bytes", Source::Now(prometheus::PROCESS_MEMORY), Scope::AllNodes,
        "Memory of the process that is in RAM.";
    "archive_lag_entries", "Count", Source::Now(prometheus::ARCHIVE_LAG_ENTRIES), Scope::Archive,
        "Entries committed and not yet archived.";
    "archive_lag_bytes", "Bytes", Source::Now(prometheus::ARCHIVE_LAG_BYTES), Scope::Archive,
        "Their bytes.";
    "archive_lag_age", "Seconds", Source::Now(prometheus::ARCHIVE_LAG), Scope::Archive,
        "Age of the oldest of them: what the loss of this disk would cost now (RPO).";
    "archive_segment_age", "Seconds", Source::Now(prometheus::ARCHIVE_SEGMENT_AGE), Scope::Archive,
        "The setting `archive.segment_age`, to compare that age with.";
    "archive_failing", "None", Source::Now(prometheus::ARCHIVE_FAILING), Scope::Archive,
        "1 while the archive isn't open or the last attempt to archive failed.";
    "archive_upload_duration_p99", "Seconds", Source::P99(prometheus::ARCHIVE_UPLOAD_DURATION, &[]), Scope::Archive,
        "Duration of an upload with its retries.";
    "recovery_point_age", "Seconds", Source::Age(prometheus::ARCHIVE_CLOSED), Scope::Archive,
        "How long ago the latest instant is that can be restored.";
    "snapshot_age", "Seconds", Source::Age(prometheus::ARCHIVE_SNAPSHOT), Scope::Archive,
        "Since every changed shard had a snapshot.";
    "expiry_age", "Seconds", Source::Age(prometheus::ARCHIVE_EXPIRED), Scope::Archive,
        "Since expiry last wrote a floor; absent where it has never run.";
    "verification_age", "Seconds", Source::VerificationAge, Scope::Archive,
        "Since the last full verification of the branch that the node knows of; before the first, since the node started.";
    "verification_findings", "Count", Source::Now(prometheus::ARCHIVE_FINDINGS), Scope::Archive,
        "Objects that were found altered or missing, until a verification at least as deep no longer finds them.";
    "shards_without_leader", "None", Source::Now(prometheus::CLUSTER_LEADERLESS), Scope::Cluster,
        "Shards for which this node hears of no leader that has a majority.";
    "peer_silence", "Seconds", Source::Max(prometheus::CLUSTER_SILENT), Scope::Cluster,
        "For how long the node that has been silent longest has not been heard here.";
    "peers_behind_entries", "None", Source::Now(prometheus::CLUSTER_BEHIND), Scope::Cluster,
        "Entries that other nodes lack of the shards that this one leads, all together.";
    "possibly_lost_windows", "None", Source::Now(prometheus::CLUSTER_POSSIBLY_LOST), Scope::Cluster,
        "Terms of shards whose leader failed while it answered `local` ahead, and is not back.";
    "voters_missing", "None", Source::Shortfall(prometheus::CLUSTER_VOTERS, prometheus::CLUSTER_EXPECTED), Scope::Cluster,
        "By how many the nodes that count for a majority are fewer than those that `cluster.join` names.";
}
