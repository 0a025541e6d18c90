//! Metrics whose series come and go, or whose counts have fractions: written by hand, as the library keeps whole counts, and each
//! series for ever.

use std::fmt::Write as _;

use super::names::{Kind, Metric};

/// Adds a metric with its series, each with the values of its labels, in Prometheus' text format.
pub(super) fn write<'a>(
    text: &mut String,
    metric: Metric,
    series: impl IntoIterator<Item = (Vec<&'a str>, f64)>,
) {
    let kind = if metric.kind == Kind::Counter { "counter" } else { "gauge" };
    let mut line = |line: std::fmt::Arguments<'_>| {
        text.write_fmt(line).expect("writing to a String can't fail");
    };
    line(format_args!("# HELP {0} {1}\n# TYPE {0} {kind}\n", metric.name, metric.help));
    for (values, value) in series {
        debug_assert_eq!(metric.labels.len(), values.len(), "{} has other labels", metric.name);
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

/// A label's value. None has a line break: names have no control characters.
fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"")
}
