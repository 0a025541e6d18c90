//! Benchmark results, rendered as tables or as JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use comfy_table::{ContentArrangement, Table, presets};
use duramen_types::{Clock as _, SystemClock};
use serde::Serialize;

use crate::ceiling::{Ceilings, Echo};
use crate::latency::{Latencies, Summary};
use crate::node::Target;
use crate::usage;

const MIB: f64 = 1_048_576.0;

/// One workload's outcome.
#[derive(Debug, Clone, Serialize)]
pub struct Measurement {
    pub workload: String,
    /// The workload's parameters: connections, streams and sizes.
    pub setting: String,
    pub seconds: f64,
    /// The number of records, and the total size of their values.
    pub records: u64,
    pub bytes: u64,
    pub records_per_second: f64,
    pub mib_per_second: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency: Option<Summary>,
    /// The producers' full histogram, kept so that it can be merged with those of other turns.
    #[serde(skip)]
    pub latencies: Option<Latencies>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<Usage>,
    pub client: Usage,
    /// Additional figures. Each name includes its unit.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub found: BTreeMap<&'static str, f64>,
    /// The result as a ratio of each relevant ceiling. A latency ratio is normally above 1.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub of_ceiling: BTreeMap<&'static str, f64>,
}

/// The resources that a process used during a workload.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Usage {
    /// Average CPU use in cores: 2 means that two cores were busy throughout.
    pub cores: f64,
    /// CPU time per MiB of values. `None` if no values were transferred.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_ms_per_mib: Option<f64>,
    pub resident_mib: f64,
    pub peak_mib: f64,
}

/// A measurement in progress.
#[derive(Debug)]
pub struct Meter<'t> {
    target: Option<&'t Target>,
    clock: SystemClock,
    server_cpu: Option<Duration>,
    client_cpu: Duration,
}

/// The totals that a workload counts itself.
#[derive(Debug, Clone, Copy, Default)]
pub struct Totals {
    pub records: u64,
    pub bytes: u64,
    pub latency: Option<Summary>,
}

impl<'t> Meter<'t> {
    /// Starts measuring. `target` is the node whose resource use is recorded.
    pub fn begin(target: Option<&'t Target>) -> Self {
        let me = std::process::id();
        if let Some(pid) = target.and_then(|target| target.pid) {
            usage::reset_peak(pid);
        }
        usage::reset_peak(me);
        Self {
            target,
            clock: SystemClock::new(),
            server_cpu: target.and_then(Target::cpu),
            client_cpu: usage::cpu(me).unwrap_or_default(),
        }
    }

    /// Stops measuring and computes the rates and resource use.
    #[expect(clippy::cast_precision_loss, reason = "a report has fewer digits than that")]
    pub fn end(self, workload: &str, setting: String, counted: Totals) -> Measurement {
        let took = self.clock.monotonic();
        let seconds = took.as_secs_f64();
        let mib = counted.bytes as f64 / MIB;
        let me = std::process::id();
        let used = |cpu: Duration, memory: usage::Memory| Usage {
            cores: cpu.as_secs_f64() / seconds,
            cpu_ms_per_mib: (counted.bytes > 0).then(|| cpu.as_secs_f64() * 1e3 / mib),
            resident_mib: memory.resident as f64 / MIB,
            peak_mib: memory.peak as f64 / MIB,
        };
        let server = self.target.and_then(|target| {
            let cpu = target.cpu()?.saturating_sub(self.server_cpu?);
            Some(used(cpu, target.memory()?))
        });
        let client = usage::cpu(me).unwrap_or_default().saturating_sub(self.client_cpu);
        Measurement {
            workload: workload.to_owned(),
            setting,
            seconds,
            records: counted.records,
            bytes: counted.bytes,
            records_per_second: counted.records as f64 / seconds,
            mib_per_second: mib / seconds,
            latency: counted.latency,
            latencies: None,
            server,
            client: used(client, usage::memory(me).unwrap_or_default()),
            found: BTreeMap::new(),
            of_ceiling: BTreeMap::new(),
        }
    }
}

impl Measurement {
    /// Adds a further figure. `name` includes the unit.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: f64) -> Self {
        self.found.insert(name, value);
        self
    }

    /// Adds the ratio of `value` to `ceiling`, if the ceiling was measured.
    #[must_use]
    pub fn share(mut self, name: &'static str, value: f64, ceiling: Option<f64>) -> Self {
        if let Some(ceiling) = ceiling.filter(|ceiling| *ceiling > 0.0) {
            self.of_ceiling.insert(name, value / ceiling);
        }
        self
    }

    /// Adds the ratios of the p50 and p99 latencies to those of a gRPC echo, if both were measured.
    #[must_use]
    pub fn compare_with_echo(self, echo: Option<Echo>) -> Self {
        let Some(own) = self.latency else { return self };
        let of = |latency: fn(&Summary) -> f64| echo.as_ref().map(|echo| latency(&echo.latency));
        self.share("p50 of gRPC echo's", own.p50, of(|latency| latency.p50)).share(
            "p99 of gRPC echo's",
            own.p99,
            of(|latency| latency.p99),
        )
    }
}

/// The complete results of one run.
#[derive(Debug, Serialize)]
pub struct Report {
    /// Version and commit.
    pub version: &'static str,
    /// The command line.
    pub options: Vec<String>,
    pub machine: Machine,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ceilings: Option<Ceilings>,
    pub measurements: Vec<Measurement>,
}

/// A description of the machine. Values that can't be read are empty or zero.
#[derive(Debug, Serialize)]
pub struct Machine {
    pub processor: String,
    pub cores: usize,
    pub memory_mib: u64,
    pub kernel: String,
}

impl Machine {
    pub fn here() -> Self {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        let after = |text: &str, name: &str| {
            let line = text.lines().find(|line| line.starts_with(name)).unwrap_or_default();
            line.split_once(':').map(|(_, value)| value.trim().to_owned()).unwrap_or_default()
        };
        let memory = after(&read("/proc/meminfo"), "MemTotal");
        Self {
            processor: after(&read("/proc/cpuinfo"), "model name"),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            memory_mib: memory.split(' ').next().and_then(|kib| kib.parse().ok()).unwrap_or(0_u64) / 1024,
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
        }
    }
}

/// Renders the measurements as a table.
pub fn table(measurements: &[Measurement]) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header([
        "WORKLOAD",
        "RECORDS/S",
        "MIB/S",
        "P50 MS",
        "P99 MS",
        "P99.9 MS",
        "SERVER CORES",
        "CPU MS/MIB",
        "CLIENT CPU MS/MIB",
        "RSS MIB",
        "ALSO",
    ]);
    for each in measurements {
        let latency = |value: fn(&Summary) -> f64| {
            each.latency.as_ref().map_or(String::new(), |latency| format_significant(value(latency)))
        };
        let server = |value: fn(&Usage) -> f64| {
            each.server.as_ref().map_or(String::new(), |usage| format_significant(value(usage)))
        };
        let also = each
            .found
            .iter()
            .map(|(name, value)| format!("{name} {}", format_significant(*value)))
            .chain(each.of_ceiling.iter().map(|(name, share)| format!("{name} {:.0} %", share * 100.0)));
        table.add_row(vec![
            format!("{}\n{}", each.workload, each.setting),
            format_nonzero(each.records_per_second),
            format_nonzero(each.mib_per_second),
            latency(|latency| latency.p50),
            latency(|latency| latency.p99),
            latency(|latency| latency.p999),
            server(|usage| usage.cores),
            server(|usage| usage.cpu_ms_per_mib.unwrap_or_default()),
            each.client.cpu_ms_per_mib.map_or(String::new(), format_significant),
            server(|usage| usage.peak_mib),
            also.collect::<Vec<_>>().join("\n"),
        ]);
    }
    table.to_string()
}

/// Formats a number, leaving the cell empty for zero, which marks a figure that doesn't apply to the workload.
fn format_nonzero(value: f64) -> String {
    if value == 0.0 { String::new() } else { format_significant(value) }
}

/// Formats a number with about three significant digits.
fn format_significant(value: f64) -> String {
    match value.abs() {
        size if size >= 100.0 => format!("{value:.0}"),
        size if size >= 10.0 => format!("{value:.1}"),
        size if size >= 1.0 => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}
