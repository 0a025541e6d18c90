//! Generates `docs/reference/metrics.md` from the metrics' declarations.

use std::fmt::Write as _;

use super::cloudwatch;
use super::names::{ALL, MetricType};

const INTRODUCTION: &str = "\
# Metrics

`GET /metrics` on the admin port (7702 by default) returns the metrics below in the Prometheus text format. For dashboards and alerts,
see [Monitoring](../operations/monitoring.md).

- Values are in base units: seconds and bytes. Timestamps are in seconds since the Unix epoch.
- Counters start at 0 when the process starts.
- A histogram `x` has the series `x_bucket`, `x_sum` and `x_count`.
- A single node has none of the metrics that start with `duramen_cluster_`.

This page is generated from the declarations in `crates/telemetry`. To update it, run
`DURAMEN_REGENERATE_DOCS=1 cargo test -p duramen-telemetry`.

| Metric | Type | Unit | Labels | Description |
| --- | --- | --- | --- | --- |
";

/// `duramenctl` serves these metrics. A system test compares them with this list.
const TABLE_METRICS: &str = "
## Table followers

A [table service](../operations/table-service.md) has its own `/metrics`. Each series has the label `table`, which is the file's name
without its extension. The counters are stored in the file, and start at 0 after a rebuild.

| Metric | Type | Unit | Labels | Description |
| --- | --- | --- | --- | --- |
| `duramen_table_healthy` | gauge |  |  | 1 if the health check passes. |
| `duramen_table_state` | gauge |  | `state`: `starting`, `building`, `following`, `retrying`, `stale` or `failed` | 1 for the current state. |
| `duramen_table_lag_seconds` | gauge | seconds |  | The age of the oldest record that is not applied. While the cluster is unreachable, \
it is the time since the table was last current. |
| `duramen_table_lag_records` | gauge |  |  | Records that are not applied yet. It is absent while the cluster is unreachable. |
| `duramen_table_applied_records_total` | counter |  |  | Records that have set or deleted a key. |
| `duramen_table_rejected_records_total` | counter |  | `reason`: `no_key`, `not_json`, `wrong_type` (once for each column) or \
`invalid_expiry` | Records without a key are skipped. The others are applied with NULL columns or without an expiry. |
| `duramen_table_file_bytes` | gauge | bytes |  | The size of the file and its WAL. |
";

/// `duramen-archiver` serves these metrics. A system test compares them with this list.
const COPY_METRICS: &str = "
## Copy services

The service of a [second archive](../operations/second-archive.md) has its own `/metrics`. For the copy, it also has the nodes' metrics on the
retention horizon, maintenance, verifications and drills, which it refreshes every five minutes.

| Metric | Type | Unit | Labels | Description |
| --- | --- | --- | --- | --- |
| `duramen_copy_recovery_point_timestamp_seconds` | gauge | seconds | `branch` | The latest time to which the copy can restore the branch, as a \
Unix timestamp. It is absent during the initial transfer and for replaced branches, and doesn't advance while the source is idle. |
| `duramen_copy_lag_seconds` | gauge | seconds |  | The time since the last complete pass began, or else since the process started. |
| `duramen_copy_bytes_total` | counter | bytes |  | The bytes that this process has copied. |
| `duramen_copy_restores_total` | counter |  |  | The cluster restores that were copied after the initial transfer. The total survives restarts. |
| `duramen_copy_lock_extension_timestamp_seconds` | gauge | seconds |  | When `expire --extend-locks` last completed, as a Unix timestamp. \
It is 0 if it never has. |
| `duramen_copy_branches` | gauge |  | `state`: `following`, `waiting`, `stalled`, `deletion_differs` or `deleted` | The source's branches, \
without those whose names begin with `copy-`. |
";

const CLOUDWATCH_INTRODUCTION: &str = "
## CloudWatch

With `cloudwatch.emf = true`, the node writes one line in CloudWatch's Embedded Metric Format to standard output every
`cloudwatch.interval`. CloudWatch stores the metrics below in the namespace `cloudwatch.namespace`, with the dimensions `cluster` and
`node`. The Terraform module `terraform/modules/monitoring` creates alarms for them.

- Counts and bytes of traffic and errors cover one interval, so aggregate them with `Sum`.
- The 99th percentiles are estimated from the histograms above. Aggregate them with `Maximum`. They are omitted for an interval without
  observations.

| Metric | Unit | Only on a node with | Description |
| --- | --- | --- | --- |
";

/// The page that documents every metric, as Markdown.
pub fn metrics_reference() -> String {
    let mut page = INTRODUCTION.to_owned();
    for metric in ALL {
        let kind = match metric.kind {
            MetricType::Counter => "counter",
            MetricType::Gauge => "gauge",
            MetricType::Histogram(_) => "histogram",
        };
        let labels: Vec<_> =
            metric.labels.iter().map(|(label, about)| format!("`{label}`: {about}")).collect();
        writeln!(
            page,
            "| `{}` | {kind} | {} | {} | {} |",
            metric.name,
            metric.unit,
            labels.join("; "),
            metric.help
        )
        .expect("writing to a String can't fail");
    }
    page.push_str(TABLE_METRICS);
    page.push_str(COPY_METRICS);
    page.push_str(CLOUDWATCH_INTRODUCTION);
    for metric in cloudwatch::ALL {
        let scope = match metric.scope {
            cloudwatch::Scope::AllNodes => "",
            cloudwatch::Scope::Archive => "an archive",
            cloudwatch::Scope::Cluster => "other nodes",
        };
        writeln!(page, "| `{}` | {} | {scope} | {} |", metric.name, metric.unit, metric.help)
            .expect("writing to a String can't fail");
    }
    page
}
