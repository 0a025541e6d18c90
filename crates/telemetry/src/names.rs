//! Declares every metric of a node with its name, type, unit, labels and description. `docs/METRICS.md` is generated from this file.

/// The Prometheus type of a metric.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum MetricType {
    /// Only increases, and starts at 0 when the process starts.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Counts of observations in the given buckets, in the metric's unit.
    Histogram(&'static [f64]),
}

/// A metric's declaration.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Metric {
    pub(super) name: &'static str,
    pub(super) kind: MetricType,
    /// A base unit; empty for plain numbers.
    pub(super) unit: &'static str,
    /// Each label's name, with a description of its values.
    pub(super) labels: &'static [(&'static str, &'static str)],
    pub(super) help: &'static str,
}

/// Latency buckets in seconds, from an in-memory response to a typical client timeout.
const LATENCY_BUCKETS: &[f64] =
    &[0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
const UPLOAD_BUCKETS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0];
const GROUP_COMMIT_BUCKETS: &[f64] = &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0];

const ACK: (&str, &str) = ("ack", "the level acknowledged: `local`, `quorum`, `archived`");

const TENANT: (&str, &str) = ("tenant", "its name; `other` for all beyond the first 50 together");

const TLS_PORT: (&str, &str) = ("port", "`clients`, `admin` or `peers`");

const PEER: (&str, &str) = ("peer", "the other node's number");

const PROTOCOL: (&str, &str) = ("protocol", "`http` or `grpc`");

const ENDPOINT: (&str, &str) = (
    "endpoint",
    "the route, like `GET /v1/tenants/{tenant}/streams` or `duramen.v1.Log/Append`; `other` for none",
);

macro_rules! metrics {
    ($($constant:ident = $name:literal, $kind:expr, $unit:literal, [$($label:expr),*], $help:literal;)+) => {
        $(
            pub(super) const $constant: Metric =
                Metric { name: $name, kind: $kind, unit: $unit, labels: &[$($label),*], help: $help };
        )+
        /// All metrics, in the order of the reference page.
        pub(super) const ALL: &[Metric] = &[$($constant),+];
    };
}

metrics! {
    BUILD_INFO = "duramen_build_info", MetricType::Gauge, "",
        [("version", "of the program"), ("commit", "of its source")],
        "Always 1; the labels say what is running.";

    APPENDS = "duramen_appends_total", MetricType::Counter, "", [ACK],
        "Appends acknowledged, duplicates included.";
    APPEND_RECORDS = "duramen_append_records_total", MetricType::Counter, "", [ACK],
        "Records of acknowledged appends.";
    APPEND_BYTES = "duramen_append_bytes_total", MetricType::Counter, "bytes", [ACK],
        "Bytes of acknowledged batches, as encoded.";
    APPEND_DURATION = "duramen_append_duration_seconds", MetricType::Histogram(LATENCY_BUCKETS), "seconds", [ACK],
        "From an append's admission to its acknowledgement.";
    ERRORS = "duramen_errors_total", MetricType::Counter, "", [("code", "the stable error code")],
        "Operations answered with an error, on all interfaces.";

    REQUESTS = "duramen_requests_total", MetricType::Counter, "",
        [PROTOCOL, ENDPOINT,
         ("status", "HTTP's number, or the name of gRPC's code, like `NOT_FOUND`; `unanswered` where the client left before")],
        "Requests answered on both ports, followers and sessions when they end.";
    REQUESTS_IN_FLIGHT = "duramen_requests_in_flight", MetricType::Gauge, "", [PROTOCOL, ENDPOINT],
        "Requests that are being answered now, followers and sessions among them.";

    READS = "duramen_reads_total", MetricType::Counter, "", [],
        "Reads begun, followers included.";
    READ_RECORDS = "duramen_read_records_total", MetricType::Counter, "",
        [("source", "where they came from: `local` (memory and segments) or `archive`")],
        "Records served to readers.";
    READ_BYTES = "duramen_read_bytes_total", MetricType::Counter, "bytes",
        [("source", "where they came from: `local` (memory and segments) or `archive`")],
        "Bytes of batches served to readers, as encoded.";
    READ_DURATION = "duramen_read_duration_seconds", MetricType::Histogram(LATENCY_BUCKETS), "seconds",
        [("source", "where the records came from: `local` (memory and segments) or `archive`")],
        "From a read's beginning to its first records, without what a follower waits until there are any.";
    FOLLOWERS = "duramen_followers", MetricType::Gauge, "", [],
        "Reads that follow a stream now.";
    CONNECTIONS = "duramen_connections", MetricType::Gauge, "", [("port", "`clients` or `admin`")],
        "Connections open now.";
    CONNECTIONS_ACCEPTED = "duramen_connections_accepted_total", MetricType::Counter, "", [("port", "`clients` or `admin`")],
        "Connections accepted.";
    CONNECTIONS_FAILED = "duramen_connections_failed_total", MetricType::Counter, "", [("port", "`clients` or `admin`")],
        "Connections that ended with an error of the protocol or a time-out.";
    PROCESS_START = "duramen_process_start_time_seconds", MetricType::Gauge, "seconds", [],
        "When the process started, seconds since 1970.";
    PROCESS_CPU = "duramen_process_cpu_seconds_total", MetricType::Counter, "seconds", [],
        "Processor time that the process has used, over all cores.";
    PROCESS_FILES = "duramen_process_open_fds", MetricType::Gauge, "", [],
        "Files and sockets that the process has open.";
    PROCESS_FILES_LIMIT = "duramen_process_max_fds", MetricType::Gauge, "", [],
        "How many it may have open at once.";
    PROCESS_MEMORY = "duramen_process_resident_memory_bytes", MetricType::Gauge, "bytes", [],
        "Memory of the process that is in RAM.";
    STREAMS = "duramen_streams", MetricType::Gauge, "", [],
        "Streams alive in the shards that this node leads.";
    BUDGET_USED = "duramen_byte_budget_used_bytes", MetricType::Gauge, "bytes", [],
        "Bytes received and not yet acknowledged; at `log.byte_budget` appends are refused or wait.";

    TENANT_STREAMS = "duramen_tenant_streams", MetricType::Gauge, "", [TENANT],
        "Streams of the tenant.";
    TENANT_RECORDS = "duramen_tenant_records", MetricType::Gauge, "", [TENANT],
        "Records that can be read in the tenant's streams.";
    TENANT_CURSOR_LAG = "duramen_tenant_cursor_lag_records", MetricType::Gauge, "", [TENANT],
        "How many records the tenant's slowest cursor is behind its stream's tail.";

    CURSORS = "duramen_cursors", MetricType::Gauge, "", [],
        "Cursors of all streams.";
    CURSOR_LAG = "duramen_cursor_lag_records", MetricType::Gauge, "",
        [("tenant", "its name"), ("stream", "its name"), ("cursor", "the consumer's name for it")],
        "How many records a cursor is behind its stream's tail. Where more than `telemetry.cursor_series` cursors fit \
         `telemetry.cursors`, those furthest behind are here.";

    WAL_FSYNC_DURATION = "duramen_wal_fsync_duration_seconds", MetricType::Histogram(LATENCY_BUCKETS), "seconds", [],
        "Duration of a group commit's fsync.";
    WAL_GROUP_RECORDS = "duramen_wal_group_records", MetricType::Histogram(GROUP_COMMIT_BUCKETS), "", [],
        "Log records that one fsync made durable.";
    WAL_WRITTEN = "duramen_wal_written_bytes_total", MetricType::Counter, "bytes", [],
        "Bytes of frames written, padding included.";
    WAL_SEGMENTS = "duramen_wal_segments", MetricType::Gauge, "", [],
        "Segment files of the WAL.";
    WAL_BYTES = "duramen_wal_bytes", MetricType::Gauge, "bytes", [],
        "Bytes of the WAL's segment files.";
    WAL_READS = "duramen_wal_reads_total", MetricType::Counter, "",
        [("source", "where they were: `memory` or `file`")],
        "Entries read from the local log, for readers and the archiver.";
    LOCAL_DAMAGE = "duramen_local_damage_total", MetricType::Counter, "", [],
        "Reads that met damage in local files; they were served from the archive, or failed where it could not.";
    DISK_SIZE = "duramen_disk_size_bytes", MetricType::Gauge, "bytes", [],
        "Size of the file system that the log is on, less what only its administrator may use.";
    DISK_AVAILABLE = "duramen_disk_available_bytes", MetricType::Gauge, "bytes", [],
        "Free bytes of that file system.";
    DISK_FULL = "duramen_disk_full", MetricType::Gauge, "", [],
        "1 while appends are refused because only the reserve is left, else 0.";
    CHECKPOINT_FAILURES = "duramen_checkpoint_failures_total", MetricType::Counter, "", [],
        "Checkpoints and index files that could not be written; they are tried again, and until then a restart takes longer.";

    ARCHIVE_LAG_ENTRIES = "duramen_archive_lag_entries", MetricType::Gauge, "", [],
        "Entries committed and not yet archived. Before the archive was opened after a start, those of the local log \
         beyond the end that was known last (noted every minute and at a stop): never fewer than there are.";
    ARCHIVE_LAG_BYTES = "duramen_archive_lag_bytes", MetricType::Gauge, "bytes", [],
        "Bytes of those entries, without what frames add.";
    ARCHIVE_LAG = "duramen_archive_lag_seconds", MetricType::Gauge, "seconds", [],
        "Age of the oldest user entry among them, by its own time, also across restarts: what the loss of this disk would \
         cost now.";
    ARCHIVE_UPLOADS = "duramen_archive_uploads_total", MetricType::Counter, "",
        [("result", "`ok` or `failed` (after all retries)")],
        "Uploads of objects to the archive.";
    ARCHIVE_UPLOADED = "duramen_archive_uploaded_bytes_total", MetricType::Counter, "bytes", [],
        "Bytes of objects uploaded.";
    ARCHIVE_UPLOAD_DURATION = "duramen_archive_upload_duration_seconds", MetricType::Histogram(UPLOAD_BUCKETS), "seconds", [],
        "Duration of an upload with its retries.";

    ARCHIVE_REQUESTS = "duramen_archive_requests_total", MetricType::Counter, "",
        [("operation", "`create`, `read`, `stat`, `list` (once a listing) or `delete`"),
         ("result", "`answered` (also that it exists, or doesn't) or `failed`")],
        "Requests to the object store, each attempt counted.";
    ARCHIVE_RETRIES = "duramen_archive_retries_total", MetricType::Counter, "",
        [("operation", "`create`, `read`, `stat`, `list` or `delete`")],
        "Requests to the object store that were tried again, after a pause, because an attempt had failed.";
    ARCHIVE_CACHE = "duramen_archive_cache_lookups_total", MetricType::Counter, "", [("result", "`hit` or `miss`")],
        "Blocks and pages of archived segments that a cold read looked for in the block cache.";
    ARCHIVE_FAILING = "duramen_archive_failing", MetricType::Gauge, "", [],
        "1 while the archive isn't open, its store does not answer, or a part of archiving fails, else 0.";
    ARCHIVE_SEGMENT_AGE = "duramen_archive_segment_age_seconds", MetricType::Gauge, "seconds", [],
        "The setting `archive.segment_age`; 0 without an archive.";
    ARCHIVE_WINDOW = "duramen_archive_recovery_window_seconds", MetricType::Gauge, "seconds", [],
        "The setting `archive.recovery_window`; 0 without an archive.";
    ARCHIVE_CLOSED = "duramen_archive_closed_through_timestamp_seconds", MetricType::Gauge, "seconds", [],
        "The latest instant that can be restored, seconds since 1970; 0 before the process closed one.";
    ARCHIVE_SNAPSHOT = "duramen_archive_snapshot_timestamp_seconds", MetricType::Gauge, "seconds", [],
        "When a run of `archive.snapshot_schedule` last left every changed shard with a snapshot, seconds since 1970; \
         before the first run, when the archive was opened; 0 before that.";
    ARCHIVE_FLOOR = "duramen_archive_floor_seconds", MetricType::Gauge, "seconds", [],
        "The archive's floor, in seconds since 1970: earlier instants have expired. 0 where expiry has never run. Looked up on \
         `archive.snapshot_schedule`.";
    ARCHIVE_EXPIRED = "duramen_archive_expiry_timestamp_seconds", MetricType::Gauge, "seconds", [],
        "When expiry wrote that floor; 0 where it has never run.";
    ARCHIVE_VERIFIED = "duramen_archive_verification_timestamp_seconds", MetricType::Gauge, "seconds", [],
        "The time of the last full verification of the branch (`verify --full`, also with `--since`; a quick one does not count), \
         seconds since 1970, as of the last run of `archive.snapshot_schedule`; 0 if there was none.";
    ARCHIVE_FINDINGS = "duramen_archive_verification_findings", MetricType::Gauge, "", [],
        "Objects that a verification of the branch found altered or missing. They count until one at least as deep no longer \
         finds them: what `verify --full` found, a quick one does not take back.";

    CLUSTER_LEADERLESS = "duramen_cluster_shard_leaderless", MetricType::Gauge, "", [("shard", "its number")],
        "1 while this node hears of no leader for the shard that has a majority, else 0. A node without others has no series that \
         begin with `duramen_cluster_`.";
    CLUSTER_ELECTIONS = "duramen_cluster_elections_total", MetricType::Counter, "", [],
        "Elections of leaders that this node saw, over all shards.";
    CLUSTER_SILENT = "duramen_cluster_peer_silent_seconds", MetricType::Gauge, "seconds", [PEER],
        "For how long this node has not heard from the other one; since its own start if it never did.";
    CLUSTER_BEHIND = "duramen_cluster_peer_behind_entries", MetricType::Gauge, "", [PEER],
        "Entries that the other node lacks of the shards that this one leads.";
    CLUSTER_EXPECTED = "duramen_cluster_nodes_expected", MetricType::Gauge, "", [],
        "How many nodes `cluster.join` names.";
    CLUSTER_POSSIBLY_LOST = "duramen_cluster_possibly_lost_windows", MetricType::Gauge, "", [],
        "Terms of shards whose leader failed while it answered `local` ahead, and is not back. `duramenctl rescued` lists them.";
    CLUSTER_VOTERS = "duramen_cluster_voters", MetricType::Gauge, "", [],
        "Nodes that count for a majority, of the shard that has the fewest.";

    CERTIFICATE_EXPIRES = "duramen_certificate_expires_seconds", MetricType::Gauge, "seconds", [TLS_PORT],
        "Time left until the certificate that the port serves expires; negative afterwards. No series without TLS.";
    CERTIFICATE_FAILURES = "duramen_certificate_reload_failures_total", MetricType::Counter, "", [TLS_PORT],
        "Looks at changed certificate files that could not be used. The port goes on with the old certificate.";
    TOKEN_EXPIRES = "duramen_token_expires_seconds", MetricType::Gauge, "seconds", [("token", "its name")],
        "Time left for the token that expires next, of those that this process was shown within a week; 0 afterwards.";
    WOULD_REFUSE = "duramen_access_would_refuse_total", MetricType::Counter, "",
        [("reason", "`no_tls`, `no_token`, `unknown_token`, `revoked`, `expired` or `not_allowed`"), ("tenant", "the one asked for, if any"),
         ("host", "the client's address; beyond 250 series all labels are `other`")],
        "Requests that `access.tokens = accept` let in and `require` would refuse.";
    TENANT_LIMITED = "duramen_tenant_limited_total", MetricType::Counter, "",
        [("tenant", "its name; beyond 250 series all labels are `other`"), ("limit", "its name in `[limits]`")],
        "Times that a call was refused or slowed by a limit of its tenant.";
    AUDIT_FAILURES = "duramen_audit_failures_total", MetricType::Counter, "", [],
        "Attempts to append audit records that failed, and records that were dropped. Their lines are in the node's log.";

    CLOCK_SKEW = "duramen_hybrid_time_skew_seconds", MetricType::Gauge, "seconds", [],
        "How far the hybrid time is ahead of this machine's clock.";
}
