//! Declares every metric of a node with its type, unit, labels and description. `docs/reference/metrics.md` is generated from this file.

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

const ACK: (&str, &str) = ("ack", "the acknowledgement level (`local`, `quorum` or `archived`)");

const TENANT: (&str, &str) =
    ("tenant", "the tenant's name, or `other` for the total of all tenants after the first 50");

const TLS_PORT: (&str, &str) = ("port", "`clients`, `admin` or `peers`");

const PEER: (&str, &str) = ("peer", "the peer's node number");

const API: (&str, &str) = ("api", "the name of the Kafka API, such as `Produce`");

const COPY: (&str, &str) = ("copy", "the name that the copy service was given with `--report`");
const MIRROR: (&str, &str) = ("mirror", "the mirror's name");
const GROUP: (&str, &str) = ("group", "the consumer group's id");

const PROTOCOL: (&str, &str) = ("protocol", "`http` or `grpc`");

const ENDPOINT: (&str, &str) = (
    "endpoint",
    "the route, such as `GET /v1/tenants/{tenant}/streams` or `duramen.v1.Log/Append`, or `other` if no route matched",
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
        [("version", "the release"), ("commit", "the source commit")],
        "Always 1. The labels identify the running build.";
    LEVEL_ACTIVE = "duramen_feature_level_active", MetricType::Gauge, "", [],
        "The feature level whose formats and operations the cluster uses.";
    LEVEL_AVAILABLE = "duramen_feature_level_available", MetricType::Gauge, "", [],
        "The highest feature level that every node supports. If it is above the active level, \
         `duramenctl cluster finalize` activates it.";
    LEVEL_PINNED = "duramen_feature_level_pinned", MetricType::Gauge, "", [],
        "The feature level that a release must support to open this node's data directory.";

    APPENDS = "duramen_appends_total", MetricType::Counter, "", [ACK],
        "Acknowledged appends, including duplicates.";
    APPEND_RECORDS = "duramen_append_records_total", MetricType::Counter, "", [ACK],
        "Records in acknowledged appends.";
    APPEND_BYTES = "duramen_append_bytes_total", MetricType::Counter, "bytes", [ACK],
        "Encoded size of acknowledged batches.";
    APPEND_DURATION = "duramen_append_duration_seconds", MetricType::Histogram(LATENCY_BUCKETS), "seconds", [ACK],
        "Append latency, from admission to acknowledgement.";
    ERRORS = "duramen_errors_total", MetricType::Counter, "", [("code", "the error code")],
        "Operations that failed with an error, on all interfaces.";

    REQUESTS = "duramen_requests_total", MetricType::Counter, "",
        [PROTOCOL, ENDPOINT,
         ("status", "the HTTP status code, the gRPC code (such as `NOT_FOUND`), or `unanswered` if the \
             client disconnected before the response")],
        "Completed requests on the client port and the admin port. Tailing reads and append sessions are \
         counted when they end.";
    REQUESTS_IN_FLIGHT = "duramen_requests_in_flight", MetricType::Gauge, "", [PROTOCOL, ENDPOINT],
        "Requests in flight, including tailing reads and append sessions.";

    READS = "duramen_reads_total", MetricType::Counter, "", [],
        "Reads started, including tailing reads.";
    READ_RECORDS = "duramen_read_records_total", MetricType::Counter, "",
        [("source", "`local` (memory and WAL segments) or `archive`")],
        "Records served to readers.";
    READ_BYTES = "duramen_read_bytes_total", MetricType::Counter, "bytes",
        [("source", "`local` (memory and WAL segments) or `archive`")],
        "Encoded size of the batches served to readers.";
    READ_DURATION = "duramen_read_duration_seconds", MetricType::Histogram(LATENCY_BUCKETS), "seconds",
        [("source", "`local` (memory and WAL segments) or `archive`")],
        "Time from the start of a read to its first records. It excludes the time that a tailing reader \
         waits for new records.";
    FOLLOWERS = "duramen_followers", MetricType::Gauge, "", [],
        "Open tailing reads.";
    CONNECTIONS = "duramen_connections", MetricType::Gauge, "", [("port", "`clients`, `admin` or `kafka`")],
        "Open connections.";
    CONNECTIONS_ACCEPTED = "duramen_connections_accepted_total", MetricType::Counter, "", [("port", "`clients`, `admin` or `kafka`")],
        "Accepted connections.";
    CONNECTIONS_FAILED = "duramen_connections_failed_total", MetricType::Counter, "", [("port", "`clients`, `admin` or `kafka`")],
        "Connections that were closed because of a protocol error or a timeout.";
    PROCESS_START = "duramen_process_start_time_seconds", MetricType::Gauge, "seconds", [],
        "Start time of the process, as a Unix timestamp.";
    PROCESS_CPU = "duramen_process_cpu_seconds_total", MetricType::Counter, "seconds", [],
        "CPU time used by the process, summed over all cores.";
    PROCESS_FILES = "duramen_process_open_fds", MetricType::Gauge, "", [],
        "Open file descriptors of the process, including sockets.";
    PROCESS_FILES_LIMIT = "duramen_process_max_fds", MetricType::Gauge, "", [],
        "Maximum number of open file descriptors.";
    PROCESS_MEMORY = "duramen_process_resident_memory_bytes", MetricType::Gauge, "bytes", [],
        "Resident memory of the process.";
    STREAMS = "duramen_streams", MetricType::Gauge, "", [],
        "Streams in this node's shards, which are all shards unless the cluster has a replication factor.";
    STREAM_RESTORES = "duramen_stream_restores", MetricType::Gauge, "", [],
        "Stream restore jobs in the shards that this node leads.";
    STREAM_RESTORES_STALLED = "duramen_stream_restores_stalled", MetricType::Gauge, "", [],
        "Stream restore jobs in the shards that this node leads that are stopped by an error.";
    COMPACTION_PASSES = "duramen_compaction_passes_total", MetricType::Counter, "", [],
        "Compaction passes in which this node has finished an image.";
    COMPACTION_REMOVED = "duramen_compaction_removed_records_total", MetricType::Counter, "", [],
        "Overwritten records and expired tombstones that those passes have removed.";
    COMPACTION_WRITTEN = "duramen_compaction_written_bytes_total", MetricType::Counter, "bytes", [],
        "Bytes of images that this node has written, including those of abandoned passes.";
    COMPACTIONS_STALLED = "duramen_compactions_stalled", MetricType::Gauge, "", [],
        "Streams in the shards that this node leads whose compaction is stopped by an error.";
    BUDGET_USED = "duramen_byte_budget_used_bytes", MetricType::Gauge, "bytes", [],
        "Size of the appends that are received but not yet acknowledged. At `log.byte_budget`, further \
         appends are rejected or wait.";

    TENANT_STREAMS = "duramen_tenant_streams", MetricType::Gauge, "", [TENANT],
        "The tenant's streams in this node's shards.";
    TENANT_RECORDS = "duramen_tenant_records", MetricType::Gauge, "", [TENANT],
        "The tenant's readable records in this node's shards.";
    TENANT_CURSOR_LAG = "duramen_tenant_cursor_lag_records", MetricType::Gauge, "", [TENANT],
        "Consumer lag of the tenant's slowest cursor, in records.";

    CURSORS = "duramen_cursors", MetricType::Gauge, "", [],
        "Cursors in all streams.";
    CURSOR_LAG = "duramen_cursor_lag_records", MetricType::Gauge, "",
        [("tenant", "the tenant's name"), ("stream", "the stream's name"), ("cursor", "the cursor's name")],
        "Consumer lag: the number of records between a cursor and its stream's tail. If more than \
         `telemetry.cursor_series` cursors match `telemetry.cursors`, those with the highest lag are \
         reported.";

    KAFKA_REQUESTS = "duramen_kafka_requests_total", MetricType::Counter, "", [API],
        "Requests on the Kafka ports.";
    KAFKA_REQUEST_DURATION = "duramen_kafka_request_duration_seconds", MetricType::Histogram(LATENCY_BUCKETS), "seconds", [API],
        "Time from the arrival of a Kafka request until its response is ready. It includes the time that `Fetch` waits for records, \
         and that `JoinGroup` and `SyncGroup` wait for other members.";
    KAFKA_ERRORS = "duramen_kafka_errors_total", MetricType::Counter, "",
        [API, ("error", "the name of the Kafka error code, such as `NotLeaderOrFollower`")],
        "Error codes in Kafka responses, counted once for each partition, topic or group.";
    KAFKA_RECEIVED = "duramen_kafka_received_bytes_total", MetricType::Counter, "bytes", [],
        "Size of the Kafka requests.";
    KAFKA_SENT = "duramen_kafka_sent_bytes_total", MetricType::Counter, "bytes", [],
        "Size of the Kafka responses.";
    KAFKA_GROUPS = "duramen_kafka_groups", MetricType::Gauge, "",
        [("state", "`Empty`, `PreparingRebalance`, `CompletingRebalance`, `Reconciling` or `Stable`")],
        "Consumer groups that this node coordinates.";
    KAFKA_GROUP_MEMBERS = "duramen_kafka_group_members", MetricType::Gauge, "", [("tenant", "the tenant's name"), GROUP],
        "Members of a consumer group that this node coordinates. The 1,000 groups with the highest lag are reported.";
    KAFKA_GROUP_LAG = "duramen_kafka_group_lag_records", MetricType::Gauge, "",
        [("tenant", "the tenant's name"), GROUP, ("topic", "the topic's name")],
        "Consumer lag of a group that this node coordinates, summed over the topic's partitions in which it has committed an offset. \
         The 1,000 highest values are reported.";
    KAFKA_REBALANCES = "duramen_kafka_rebalances_total", MetricType::Counter, "", [],
        "Completed rebalances of the consumer groups that this node coordinates.";
    KAFKA_TRANSACTIONS = "duramen_kafka_transactions_total", MetricType::Counter, "",
        [("outcome", "`committed`, `aborted` or `timed_out`")],
        "Transactions with writes that this node has decided as their coordinator.";
    KAFKA_TRANSACTION_AGE = "duramen_kafka_open_transaction_age_seconds", MetricType::Gauge, "seconds",
        [("tenant", "the tenant's name"), ("transactional_id", "the producer's `transactional.id`, or its producer id if the coordinator is unavailable"),
         ("state", "`open`, or `overdue` if it has outlived its timeout or its coordinator is unavailable")],
        "Age of a transaction that has been holding back readers for over 10 seconds in a shard that this node leads. The 100 oldest are reported.";
    KAFKA_EARLY_EVICTIONS = "duramen_kafka_early_producer_evictions_total", MetricType::Counter, "", [],
        "Idempotent producers that were forgotten within 15 minutes of their last batch, because a shard had more than 500,000. A \
         retry of such a producer may be appended twice. Every node reports the cluster's total, which survives restarts.";
    MIRROR_SYNC_AGE = "duramen_mirror_sync_point_age_seconds", MetricType::Gauge, "seconds", [("tenant", "the tenant's name"), MIRROR],
        "Age of a mirror's sync point, or the time for which it has had none. Every node reports the mirrors that are not promoted.";
    MIRROR_RECOVERY_AGE = "duramen_mirror_recovery_point_age_seconds", MetricType::Gauge, "seconds", [("tenant", "the tenant's name"), MIRROR],
        "Age of a mirror's last sync point that is in the archive, or the time for which this node has known of none. It needs an archive.";
    MIRROR_PENDING = "duramen_mirror_pending_changes", MetricType::Gauge, "",
        [("tenant", "the tenant's name"), MIRROR, ("kind", "the kind of change, such as `deleted`, `trim` or `loss`")],
        "Changes on the source that wait for `duramenctl mirror accept`.";
    MIRROR_SKIPPED = "duramen_mirror_skipped", MetricType::Gauge, "", [("tenant", "the tenant's name"), MIRROR],
        "Topics and groups that a mirror can't copy.";
    MIRROR_LOST = "duramen_mirror_lost_offsets_total", MetricType::Counter, "", [("tenant", "the tenant's name"), MIRROR],
        "Offsets that the source removed before they were copied. The total survives restarts.";

    WAL_FSYNC_DURATION = "duramen_wal_fsync_duration_seconds", MetricType::Histogram(LATENCY_BUCKETS), "seconds", [],
        "Duration of the fsync of a WAL group commit. It is not measured if `wal.fsync` is `interval`.";
    WAL_GROUP_RECORDS = "duramen_wal_group_records", MetricType::Histogram(GROUP_COMMIT_BUCKETS), "", [],
        "WAL records made durable by one fsync. It is not measured if `wal.fsync` is `interval`.";
    WAL_WRITTEN = "duramen_wal_written_bytes_total", MetricType::Counter, "bytes", [],
        "Bytes written to the WAL, including padding.";
    WAL_SEGMENTS = "duramen_wal_segments", MetricType::Gauge, "", [],
        "Number of WAL segment files.";
    WAL_BYTES = "duramen_wal_bytes", MetricType::Gauge, "bytes", [],
        "Total size of the WAL segment files, including preallocated ones.";
    WAL_READS = "duramen_wal_reads_total", MetricType::Counter, "",
        [("source", "`memory` or `file`")],
        "Entries read from the WAL, for readers, replication and archiving.";
    LOCAL_DAMAGE = "duramen_local_damage_total", MetricType::Counter, "", [],
        "Reads that found corruption in local files. They were served from the archive if possible, and failed otherwise.";
    DISK_SIZE = "duramen_disk_size_bytes", MetricType::Gauge, "bytes", [],
        "Size of the WAL's file system, excluding the blocks that are reserved for root.";
    DISK_AVAILABLE = "duramen_disk_available_bytes", MetricType::Gauge, "bytes", [],
        "Free space on the WAL's file system.";
    DISK_FULL = "duramen_disk_full", MetricType::Gauge, "", [],
        "1 while appends are rejected because only `wal.reserve` is left on the disk, otherwise 0.";
    CHECKPOINT_FAILURES = "duramen_checkpoint_failures_total", MetricType::Counter, "", [],
        "Failed writes of checkpoints and index files. The node retries them, and a restart takes longer \
         until one succeeds.";

    ARCHIVE_LAG_ENTRIES = "duramen_archive_lag_entries", MetricType::Gauge, "", [],
        "Committed entries that are not archived yet. Between a restart and the opening of the archive, \
         this is an upper bound. It is then based on the last known end of the archive, which is saved \
         every minute and at shutdown.";
    ARCHIVE_LAG_BYTES = "duramen_archive_lag_bytes", MetricType::Gauge, "bytes", [],
        "Size of the committed entries that are not archived yet, excluding WAL framing.";
    ARCHIVE_LAG = "duramen_archive_lag_seconds", MetricType::Gauge, "seconds", [],
        "Age of the oldest unarchived user entry, which is the current recovery point (RPO) if the local \
         data is lost. It is based on the entry's own time, so a restart doesn't reset it.";
    ARCHIVE_UPLOADS = "duramen_archive_uploads_total", MetricType::Counter, "",
        [("result", "`ok`, or `failed` after all retries")],
        "Uploads of a shard's unarchived entries. `failed` also counts snapshots and closed timestamps.";
    ARCHIVE_UPLOADED = "duramen_archive_uploaded_bytes_total", MetricType::Counter, "bytes", [],
        "Size of the archive segments that this node has uploaded.";
    ARCHIVE_UPLOAD_DURATION = "duramen_archive_upload_duration_seconds", MetricType::Histogram(UPLOAD_BUCKETS), "seconds", [],
        "Duration of an upload, including retries.";

    ARCHIVE_REQUESTS = "duramen_archive_requests_total", MetricType::Counter, "",
        [("operation", "`create`, `read`, `stat`, `list` (counted once per listing) or `delete`"),
         ("result", "`answered` (which includes the responses 'already exists' and 'not found') or `failed`")],
        "Requests to the object store. Each attempt is counted.";
    ARCHIVE_RETRIES = "duramen_archive_retries_total", MetricType::Counter, "",
        [("operation", "`create`, `read`, `stat`, `list` or `delete`")],
        "Retries of failed requests to the object store.";
    ARCHIVE_CACHE = "duramen_archive_cache_lookups_total", MetricType::Counter, "", [("result", "`hit` or `miss`")],
        "Block cache lookups by reads from the archive.";
    ARCHIVE_FAILING = "duramen_archive_failing", MetricType::Gauge, "", [],
        "1 while the archive is not open, the object store is unreachable, or any part of archiving is \
         failing, otherwise 0.";
    ARCHIVE_SEGMENT_AGE = "duramen_archive_segment_age_seconds", MetricType::Gauge, "seconds", [],
        "The value of `archive.segment_age`, or 0 without an archive.";
    ARCHIVE_WINDOW = "duramen_archive_recovery_window_seconds", MetricType::Gauge, "seconds", [],
        "The value of `archive.recovery_window`, or 0 without an archive.";
    ARCHIVE_CLOSED = "duramen_archive_closed_through_timestamp_seconds", MetricType::Gauge, "seconds", [],
        "The closed timestamp, which is the latest point in time that can be restored, as a Unix \
         timestamp. It is 0 until this process first advances it.";
    ARCHIVE_SNAPSHOT = "duramen_archive_snapshot_timestamp_seconds", MetricType::Gauge, "seconds", [],
        "Time of the last run of `archive.snapshot_schedule` that covered every changed shard, as a Unix \
         timestamp. Before the first run, it is the time at which the archive was opened. It is 0 until \
         the archive is open.";
    ARCHIVE_FLOOR = "duramen_archive_floor_seconds", MetricType::Gauge, "seconds", [],
        "The archive's retention horizon, as a Unix timestamp. Earlier points in time have expired. It is \
         0 without a retention window, and is refreshed on `archive.snapshot_schedule`.";
    ARCHIVE_EXPIRED = "duramen_archive_expiry_timestamp_seconds", MetricType::Gauge, "seconds", [],
        "Time at which expiry last wrote the retention horizon, as a Unix timestamp. It is 0 without a retention window.";
    ARCHIVE_MAINTAINED = "duramen_archive_maintenance_timestamp_seconds", MetricType::Gauge, "seconds", [],
        "Time of the last maintenance run that completed without a problem, as a Unix timestamp. Before the \
         first, it is the time at which merging was enabled. It is 0 if merging is off.";
    ARCHIVE_OBJECTS = "duramen_archive_objects", MetricType::Gauge, "", [],
        "Objects in the whole archive after the last completed maintenance run. It is 0 before the first.";
    ARCHIVE_STORED = "duramen_archive_stored_bytes", MetricType::Gauge, "bytes", [],
        "Size of the whole archive after the last completed maintenance run, without old bucket versions.";
    ARCHIVE_FREED = "duramen_archive_maintenance_freed_bytes", MetricType::Gauge, "bytes", [],
        "Size of the expired and replaced objects that the last completed maintenance run deleted.";
    ARCHIVE_VERIFIED = "duramen_archive_verification_timestamp_seconds", MetricType::Gauge, "seconds", [],
        "Time of the branch's last full verification (`verify --full`, with or without `--since`), as a \
         Unix timestamp. Quick verifications don't count. It is 0 if there was none, and is refreshed on \
         `archive.snapshot_schedule`.";
    ARCHIVE_FINDINGS = "duramen_archive_verification_findings", MetricType::Gauge, "", [],
        "Archive objects that a verification of the branch found altered or missing. They count until an \
         equally thorough verification finds them intact, so a quick verification doesn't clear the \
         findings of `verify --full`. It includes what this node's reads have found, also before a restart.";
    ARCHIVE_DRILL = "duramen_archive_drill_timestamp_seconds", MetricType::Gauge, "seconds", [],
        "Time of the branch's last restore drill that passed, as a Unix timestamp. It is 0 if there was \
         none, and is refreshed on `archive.snapshot_schedule`.";
    ARCHIVE_DRILL_DURATION = "duramen_archive_drill_duration_seconds", MetricType::Gauge, "seconds", [],
        "Duration of the branch's last restore drill that passed, including the comparison. It is 0 if there was none.";
    ARCHIVE_DRILL_FAILED = "duramen_archive_drill_failed", MetricType::Gauge, "", [],
        "1 if the branch's last restore drill or its last sample drill failed, otherwise 0.";
    DRILL_WRITABLE = "duramen_drill_writable_seconds", MetricType::Gauge, "seconds", [],
        "Recovery time in the branch's last sample drill that passed: from the plan of a cluster restore until every shard \
         accepted an append. It is 0 if there was none.";
    SECOND_ARCHIVE_REPORTED = "duramen_second_archive_report_timestamp_seconds", MetricType::Gauge, "seconds", [COPY],
        "Time of a second archive's last report, as a Unix timestamp. Its service reports hourly, and the node reads the reports on \
         `archive.snapshot_schedule`.";
    SECOND_ARCHIVE_LAG = "duramen_second_archive_lag_seconds", MetricType::Gauge, "seconds", [COPY],
        "How far the second archive was behind at that time.";
    SECOND_ARCHIVE_FAILING = "duramen_second_archive_failing", MetricType::Gauge, "", [COPY],
        "1 if that report names a problem or is more than three hours old, otherwise 0.";
    ARCHIVE_RESTORED = "duramen_archive_restored_timestamp_seconds", MetricType::Gauge, "seconds", [],
        "Time at which a cluster restore created the node's branch, as a Unix timestamp. It is 0 on any other branch.";
    ARCHIVE_ENCRYPTED = "duramen_archive_encrypted", MetricType::Gauge, "", [],
        "1 if the node has an archive key, so that it writes only encrypted objects, otherwise 0.";
    ARCHIVE_KEY_FAILING = "duramen_archive_key_failing", MetricType::Gauge, "", [],
        "1 if `archive.key` is missing, is retired or did not open the archive at its last check, otherwise 0.";
    ARCHIVE_SINGLE_KEY = "duramen_archive_single_key", MetricType::Gauge, "", [],
        "1 if an encrypted archive has neither a spare key nor an exported recovery file, and \
         `archive.single_key` doesn't accept that, otherwise 0.";

    CLUSTER_LEADERLESS = "duramen_cluster_shard_leaderless", MetricType::Gauge, "", [("shard", "the shard number")],
        "1 while this node knows of no leader for the shard that is supported by a majority, otherwise 0.";
    CLUSTER_ELECTIONS = "duramen_cluster_elections_total", MetricType::Counter, "", [],
        "Leader elections that this node has seen, in all shards.";
    CLUSTER_PEER_INFO = "duramen_cluster_peer_info", MetricType::Gauge, "",
        [PEER, ("address", "the `host:port` of its peer port")],
        "Always 1. The labels map a peer's node number to its machine. It is absent while the address is unknown.";
    CLUSTER_SILENT = "duramen_cluster_peer_silent_seconds", MetricType::Gauge, "seconds", [PEER],
        "Time since this node last heard from the peer, or since this node started if it has never heard from the peer.";
    CLUSTER_BEHIND = "duramen_cluster_peer_behind_entries", MetricType::Gauge, "", [PEER],
        "The peer's replication lag in entries, for the shards that this node leads.";
    CLUSTER_EXPECTED = "duramen_cluster_nodes_expected", MetricType::Gauge, "", [],
        "Number of nodes listed in `cluster.join`, or the replication factor if there is one.";
    CLUSTER_POSSIBLY_LOST = "duramen_cluster_possibly_lost_windows", MetricType::Gauge, "", [],
        "Provisional windows whose leader failed and has not returned, so that acknowledged `local` \
         appends may be lost. `duramenctl cluster rescued` lists them.";
    CLUSTER_VOTERS = "duramen_cluster_voters", MetricType::Gauge, "", [],
        "Number of voting nodes in the shard that has the fewest voters.";
    PLACEMENT_SHARDS = "duramen_placement_shards", MetricType::Gauge, "", [("role", "`leader` or `follower`")],
        "With a replication factor: the data shards that this node serves.";
    PLACEMENT_MOVES = "duramen_placement_moves", MetricType::Gauge, "",
        [("state", "`running`, `queued`, `warming_up`, `paused`, `no_target`, `no_majority` or `failing`")],
        "With a replication factor: the shards that are moving or should move. Every node counts all of them.";
    LED_STREAMS = "duramen_placement_led_streams", MetricType::Gauge, "", [TENANT],
        "With a replication factor: the tenant's streams in the shards that this node leads. Sum it over the nodes.";
    LED_RECORDS = "duramen_placement_led_records", MetricType::Gauge, "", [TENANT],
        "With a replication factor: the tenant's readable records in the shards that this node leads. Sum it over the nodes.";

    CERTIFICATE_EXPIRES = "duramen_certificate_expires_seconds", MetricType::Gauge, "seconds", [TLS_PORT],
        "Time until the port's TLS certificate expires. It is negative after expiry, and absent without TLS.";
    CERTIFICATE_FAILURES = "duramen_certificate_reload_failures_total", MetricType::Counter, "", [TLS_PORT],
        "Failed attempts to reload a changed certificate. The port keeps using the old certificate.";
    TOKEN_EXPIRES = "duramen_token_expires_seconds", MetricType::Gauge, "seconds", [("token", "the token's name")],
        "Time until the next token expires, among the tokens that this process has seen in the last week. \
         It is 0 after expiry.";
    WOULD_REFUSE = "duramen_access_would_refuse_total", MetricType::Counter, "",
        [("reason", "`no_tls`, `no_token`, `no_certificate`, `unmapped_certificate`, \
            `unknown_token`, `revoked`, `expired` or `not_allowed`"), ("tenant", "the \
            requested tenant, if any"),
         ("host", "the client's address (after 250 series, all labels are `other`)")],
        "Requests that `access.tokens = accept` allowed and that `require` would reject.";
    TENANT_LIMITED = "duramen_tenant_limited_total", MetricType::Counter, "",
        [("tenant", "the tenant's name (after 250 series, all labels are `other`)"), ("limit", "the name \
            of the setting in `[limits]`")],
        "Times that a request was rejected or throttled by a tenant's quota.";
    AUDIT_FAILURES = "duramen_audit_failures_total", MetricType::Counter, "", [],
        "Failed attempts to append audit records, plus dropped audit records. The events are still written \
         to the server log.";

    CLOCK_SKEW = "duramen_hybrid_time_skew_seconds", MetricType::Gauge, "seconds", [],
        "How far the hybrid clock is ahead of this machine's wall clock.";
}
