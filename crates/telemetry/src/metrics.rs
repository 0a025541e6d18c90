//! The metrics of one node: handles that are registered once and cheap to use.

use std::fmt;
use std::sync::Arc;

use duramen_api::{Code, Error};
use duramen_types::Acknowledgement;
use metrics::{Counter, Gauge, Histogram, Label, Recorder as _, SharedString, Unit};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder};

use super::access::AccessMetrics;
use super::kafka::KafkaMetrics;
use super::names::{self, Metric, MetricType};
use super::requests::Requests;
use super::sampling::Observed;

/// The listener that accepted a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    Clients,
    Admin,
}

/// The connection metrics of one port.
#[derive(Debug, Clone)]
pub struct ConnectionMetrics {
    open: Gauge,
    accepted: Counter,
    failed: Counter,
}

impl ConnectionMetrics {
    pub(super) fn new(registry: &Registry, port: &'static str) -> Self {
        Self {
            open: registry.gauge(names::CONNECTIONS, &[port]),
            accepted: registry.counter(names::CONNECTIONS_ACCEPTED, &[port]),
            failed: registry.counter(names::CONNECTIONS_FAILED, &[port]),
        }
    }

    /// See [`Metrics::connection`].
    pub fn opened(&self) -> Gauged {
        self.accepted.increment(1);
        Gauged::new(&self.open)
    }

    /// See [`Metrics::connection_failed`].
    pub fn failed(&self) {
        self.failed.increment(1);
    }
}

/// Where a served batch was read from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadSource {
    /// In memory or in a local segment.
    Local,
    /// In the archive.
    Archive,
}

/// The metrics of one node.
///
/// Each instance has its own recorder, so several nodes in one process keep separate metrics. Recording a value costs an atomic operation
/// and is safe from any thread. Share the instance in an `Arc`.
pub struct Metrics {
    handle: PrometheusHandle,
    appends: [AppendMetrics; 3],
    /// Indexed by error code.
    errors: [Counter; Code::ALL.len()],
    /// Rejections of a clock that is too far ahead are counted separately, because they have their own alert.
    clock_refused: Counter,
    reads: Counter,
    read_records: [Counter; 2],
    read_bytes: [Counter; 2],
    read_duration: [Histogram; 2],
    followers: Gauge,
    connections: [ConnectionMetrics; 2],
    streams: Gauge,
    budget_used: Gauge,
    fsync_duration: Histogram,
    group_records: Histogram,
    wal_written: Counter,
    wal_segments: Gauge,
    wal_bytes: Gauge,
    disk_available: Gauge,
    disk_full: Gauge,
    checkpoint_failures: Counter,
    compaction_passes: Counter,
    compaction_removed: Counter,
    compaction_written: Counter,
    lag_entries: Gauge,
    lag_bytes: Gauge,
    lag: Gauge,
    uploads: [Counter; 2],
    uploaded: Counter,
    upload_duration: Histogram,
    clock_skew: Gauge,
    requests: Requests,
    observed: Observed,
    access: AccessMetrics,
    kafka: KafkaMetrics,
}

struct AppendMetrics {
    appends: Counter,
    records: Counter,
    bytes: Counter,
    duration: Histogram,
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

impl Metrics {
    /// A fresh set of metrics, all at zero.
    pub fn new() -> Self {
        let registry = Arc::new(Registry::new());
        let acknowledged = |level: &'static str| AppendMetrics {
            appends: registry.counter(names::APPENDS, &[level]),
            records: registry.counter(names::APPEND_RECORDS, &[level]),
            bytes: registry.counter(names::APPEND_BYTES, &[level]),
            duration: registry.histogram(names::APPEND_DURATION, &[level]),
        };
        let sources = ["local", "archive"];
        let ports = ["clients", "admin"];
        registry.gauge(names::BUILD_INFO, &[super::VERSION, super::Build::current().commit]).set(1.0);
        Self {
            appends: ["local", "quorum", "archived"].map(acknowledged),
            errors: std::array::from_fn(|at| registry.counter(names::ERRORS, &[Code::ALL[at].as_str()])),
            clock_refused: registry.counter(names::ERRORS, &["clock_refused"]),
            reads: registry.counter(names::READS, &[]),
            read_records: sources.map(|source| registry.counter(names::READ_RECORDS, &[source])),
            read_bytes: sources.map(|source| registry.counter(names::READ_BYTES, &[source])),
            read_duration: sources.map(|source| registry.histogram(names::READ_DURATION, &[source])),
            followers: registry.gauge(names::FOLLOWERS, &[]),
            connections: ports.map(|port| ConnectionMetrics::new(&registry, port)),
            streams: registry.gauge(names::STREAMS, &[]),
            budget_used: registry.gauge(names::BUDGET_USED, &[]),
            fsync_duration: registry.histogram(names::WAL_FSYNC_DURATION, &[]),
            group_records: registry.histogram(names::WAL_GROUP_RECORDS, &[]),
            wal_written: registry.counter(names::WAL_WRITTEN, &[]),
            wal_segments: registry.gauge(names::WAL_SEGMENTS, &[]),
            wal_bytes: registry.gauge(names::WAL_BYTES, &[]),
            disk_available: registry.gauge(names::DISK_AVAILABLE, &[]),
            disk_full: registry.gauge(names::DISK_FULL, &[]),
            checkpoint_failures: registry.counter(names::CHECKPOINT_FAILURES, &[]),
            compaction_passes: registry.counter(names::COMPACTION_PASSES, &[]),
            compaction_removed: registry.counter(names::COMPACTION_REMOVED, &[]),
            compaction_written: registry.counter(names::COMPACTION_WRITTEN, &[]),
            lag_entries: registry.gauge(names::ARCHIVE_LAG_ENTRIES, &[]),
            lag_bytes: registry.gauge(names::ARCHIVE_LAG_BYTES, &[]),
            lag: registry.gauge(names::ARCHIVE_LAG, &[]),
            uploads: ["ok", "failed"].map(|result| registry.counter(names::ARCHIVE_UPLOADS, &[result])),
            uploaded: registry.counter(names::ARCHIVE_UPLOADED, &[]),
            upload_duration: registry.histogram(names::ARCHIVE_UPLOAD_DURATION, &[]),
            clock_skew: registry.gauge(names::CLOCK_SKEW, &[]),
            handle: registry.recorder.handle(),
            requests: Requests::new(Arc::clone(&registry)),
            kafka: KafkaMetrics::new(Arc::clone(&registry)),
            observed: Observed::new(registry),
            access: AccessMetrics::new(),
        }
    }

    /// Renders the metrics in the Prometheus text format.
    pub fn render(&self) -> String {
        self.handle.run_upkeep();
        let mut text = self.handle.render();
        self.observed.write(&mut text);
        self.access.write(&mut text);
        self.kafka.write(&mut text);
        text
    }

    pub const fn kafka(&self) -> &KafkaMetrics {
        &self.kafka
    }

    pub const fn connections(&self, port: Port) -> &ConnectionMetrics {
        &self.connections[port as usize]
    }

    pub const fn access(&self) -> &AccessMetrics {
        &self.access
    }

    /// Requests by endpoint.
    pub const fn requests(&self) -> &Requests {
        &self.requests
    }

    /// The metrics that are sampled every few seconds.
    pub fn observed(&self) -> &Observed {
        &self.observed
    }

    /// Aggregates buffered histogram samples. Call it every few seconds, or their memory grows with the traffic.
    pub fn upkeep(&self) {
        self.handle.run_upkeep();
    }

    /// Records an acknowledged append: its acknowledgement level, its batch's records and encoded bytes, and the time since its admission.
    pub fn append_acknowledged(&self, level: Acknowledgement, records: u64, bytes: u64, seconds: f64) {
        let [local, quorum, archived] = &self.appends;
        let of = match level {
            Acknowledgement::Local => local,
            Acknowledgement::Quorum => quorum,
            Acknowledgement::Archived => archived,
        };
        of.appends.increment(1);
        of.records.increment(records);
        of.bytes.increment(bytes);
        of.duration.record(seconds);
    }

    /// Counts an error response. The gRPC and HTTP layers call it.
    pub fn failed(&self, error: &Error) {
        let is_of_clock = error.more.as_ref().is_some_and(|more| more.ahead.is_some());
        let counter = if is_of_clock { &self.clock_refused } else { &self.errors[error.code as usize] };
        counter.increment(1);
    }

    /// Counts the start of a read.
    pub fn read_begun(&self) {
        self.reads.increment(1);
    }

    /// Records how long a read took to get its first records.
    pub fn read_answered(&self, source: ReadSource, seconds: f64) {
        self.read_duration[source as usize].record(seconds);
    }

    /// Records a served batch: the number of its records that were requested, and its encoded bytes.
    pub fn read_served(&self, source: ReadSource, records: u64, bytes: u64) {
        self.read_records[source as usize].increment(records);
        self.read_bytes[source as usize].increment(bytes);
    }

    /// Counts a tailing reader until the result is dropped.
    pub fn follower(&self) -> Gauged {
        Gauged::new(&self.followers)
    }

    /// Counts an accepted connection, which counts as open until the result is dropped.
    pub fn connection(&self, port: Port) -> Gauged {
        self.connections(port).opened()
    }

    /// Counts a connection that was rejected or evicted, or that ended with a protocol error or a timeout.
    pub fn connection_failed(&self, port: Port) {
        self.connections(port).failed();
    }

    /// Sets the number of streams in all shards.
    pub fn streams(&self, streams: u64) {
        self.streams.set(float(streams));
    }

    /// Sets the used part of the byte budget.
    pub fn budget_used(&self, bytes: u64) {
        self.budget_used.set(float(bytes));
    }

    /// Records a group commit: the duration of its fsync, the number of WAL records that it made durable, and the size of its frame.
    pub fn wal_synced(&self, seconds: f64, records: u64, bytes: u64) {
        self.fsync_duration.record(seconds);
        self.group_records.record(float(records));
        self.wal_written(bytes);
    }

    /// Records the size of a WAL frame that was written without an fsync of its own.
    pub fn wal_written(&self, bytes: u64) {
        self.wal_written.increment(bytes);
    }

    /// Sets the number and total size of the WAL's segment files.
    pub fn wal_size(&self, segments: u64, bytes: u64) {
        self.wal_segments.set(float(segments));
        self.wal_bytes.set(float(bytes));
    }

    /// Sets the free bytes of the data directory's file system, and whether appends are rejected for lack of space.
    pub fn disk(&self, available_bytes: u64, full: bool) {
        self.disk_available.set(float(available_bytes));
        self.disk_full.set(if full { 1.0 } else { 0.0 });
    }

    /// Counts a failure to write a checkpoint or an index file.
    pub fn checkpoint_failed(&self) {
        self.checkpoint_failures.increment(1);
    }

    pub fn compaction_finished(&self, removed_records: u64) {
        self.compaction_passes.increment(1);
        self.compaction_removed.increment(removed_records);
    }

    pub fn compaction_wrote(&self, bytes: u64) {
        self.compaction_written.increment(bytes);
    }

    /// Sets the committed but unarchived entries and bytes of all shards. `seconds` is the age of the oldest such user entry.
    pub fn archive_lag(&self, entries: u64, bytes: u64, seconds: f64) {
        self.lag_entries.set(float(entries));
        self.lag_bytes.set(float(bytes));
        self.lag.set(seconds);
    }

    /// Records an uploaded object: its size, and the duration of the upload including retries.
    pub fn uploaded(&self, bytes: u64, seconds: f64) {
        self.uploads[0].increment(1);
        self.uploaded.increment(bytes);
        self.upload_duration.record(seconds);
    }

    /// Counts an upload that failed after all retries.
    pub fn upload_failed(&self) {
        self.uploads[1].increment(1);
    }

    /// Sets how far the hybrid time is ahead of the machine's clock.
    pub fn clock_skew(&self, seconds: f64) {
        self.clock_skew.set(seconds);
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

/// Adds one to a gauge until it is dropped.
pub struct Gauged(Gauge);

impl Gauged {
    fn new(gauge: &Gauge) -> Self {
        gauge.increment(1.0);
        Self(gauge.clone())
    }
}

impl Drop for Gauged {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

impl fmt::Debug for Gauged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Gauged")
    }
}

#[expect(clippy::cast_precision_loss, reason = "a gauge is a float; above 2^53 the last digits don't matter")]
pub(super) fn float(number: u64) -> f64 {
    number as f64
}

/// Registers metrics according to their declarations in `names.rs`.
pub(super) struct Registry {
    recorder: PrometheusRecorder,
}

impl Registry {
    fn new() -> Self {
        let mut builder = PrometheusBuilder::new();
        for metric in names::ALL {
            if let MetricType::Histogram(buckets) = metric.kind {
                builder = builder
                    .set_buckets_for_metric(Matcher::Full(metric.name.to_owned()), buckets)
                    .expect("every histogram is declared with at least one bucket");
            }
        }
        let recorder = builder.build_recorder();
        for metric in names::ALL {
            let name = metric.name.into();
            let help = SharedString::const_str(metric.help);
            let unit = Unit::from_string(metric.unit);
            match metric.kind {
                MetricType::Counter => recorder.describe_counter(name, unit, help),
                MetricType::Gauge => recorder.describe_gauge(name, unit, help),
                MetricType::Histogram(_) => recorder.describe_histogram(name, unit, help),
            }
        }
        Self { recorder }
    }

    /// The metric's key with these label values, in declaration order.
    fn key(metric: Metric, values: &[&'static str]) -> metrics::Key {
        debug_assert_eq!(metric.labels.len(), values.len(), "wrong number of labels for {}", metric.name);
        let labels = metric.labels.iter().zip(values);
        let labels: Vec<_> =
            labels.map(|((label, _), value)| Label::from_static_parts(label, value)).collect();
        metrics::Key::from_parts(metric.name, labels)
    }

    pub(super) fn counter(&self, metric: Metric, values: &[&'static str]) -> Counter {
        self.recorder.register_counter(&Self::key(metric, values), &METADATA)
    }

    pub(super) fn gauge(&self, metric: Metric, values: &[&'static str]) -> Gauge {
        self.recorder.register_gauge(&Self::key(metric, values), &METADATA)
    }

    /// The metric's key with values that are only known at run time.
    fn key_with(metric: Metric, values: &[&str]) -> metrics::Key {
        debug_assert_eq!(metric.labels.len(), values.len(), "wrong number of labels for {}", metric.name);
        let labels = metric.labels.iter().zip(values);
        let labels: Vec<_> =
            labels.map(|((label, _), value)| Label::new(*label, (*value).to_owned())).collect();
        metrics::Key::from_parts(metric.name, labels)
    }

    /// A counter whose labels have values that are only known at run time.
    pub(super) fn counter_with(&self, metric: Metric, values: &[&str]) -> Counter {
        self.recorder.register_counter(&Self::key_with(metric, values), &METADATA)
    }

    /// A gauge whose labels have values that are only known at run time.
    pub(super) fn gauge_with(&self, metric: Metric, values: &[&str]) -> Gauge {
        self.recorder.register_gauge(&Self::key_with(metric, values), &METADATA)
    }

    pub(super) fn histogram(&self, metric: Metric, values: &[&'static str]) -> Histogram {
        self.recorder.register_histogram(&Self::key(metric, values), &METADATA)
    }
}

static METADATA: metrics::Metadata<'static> =
    metrics::Metadata::new(module_path!(), metrics::Level::INFO, Some(module_path!()));
