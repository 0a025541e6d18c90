//! Writes the Prometheus text format for metrics whose series can disappear or whose counters are fractional. The exporter library supports
//! only integer counters, and never removes a series.

use std::fmt::Write as _;

use super::names::{Metric, MetricType};

/// Appends a metric to `text`. Each series is given as its label values and its value.
pub(super) fn write<'a>(
    text: &mut String,
    metric: Metric,
    series: impl IntoIterator<Item = (Vec<&'a str>, f64)>,
) {
    let kind = if metric.kind == MetricType::Counter { "counter" } else { "gauge" };
    let mut line = |line: std::fmt::Arguments<'_>| {
        text.write_fmt(line).expect("writing to a String can't fail");
    };
    line(format_args!("# HELP {0} {1}\n# TYPE {0} {kind}\n", metric.name, metric.help));
    for (values, value) in series {
        debug_assert_eq!(metric.labels.len(), values.len(), "wrong number of labels for {}", metric.name);
        let labels = metric.labels.iter().zip(values);
        let labels: Vec<_> =
            labels.map(|((label, _), value)| format!("{label}=\"{}\"", escaped(value))).collect();
        match labels.as_slice() {
            [] => line(format_args!("{} {value}\n", metric.name)),
            labels => line(format_args!("{}{{{}}} {value}\n", metric.name, labels.join(","))),
        }
    }
    text.push('\n');
}

/// Escapes a label value.
fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}
