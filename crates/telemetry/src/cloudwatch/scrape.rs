//! A snapshot of metric values, parsed from the node's own Prometheus text output.

use std::collections::BTreeMap;

use super::super::names::{Metric, MetricType};

/// The samples by metric name, each with its unparsed labels and its value.
#[derive(Debug, Default)]
pub(super) struct Scrape(BTreeMap<String, Vec<(String, f64)>>);

impl Scrape {
    pub(super) fn of(text: &str) -> Self {
        let mut samples: BTreeMap<String, Vec<(String, f64)>> = BTreeMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let Some((series, value)) = line.rsplit_once(' ') else { continue };
            let Ok(value) = value.parse() else { continue };
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            let labels = labels.trim_end_matches('}').to_owned();
            samples.entry(name.to_owned()).or_default().push((labels, value));
        }
        Self(samples)
    }

    /// The sum of the series whose first label has one of `values`, or of all series if `values` is empty.
    pub(super) fn sum(&self, metric: Metric, values: &[&str]) -> f64 {
        self.add_up(metric.name, |labels| has(labels, metric, values))
    }

    /// The maximum of a metric's series, which must not be negative.
    pub(super) fn max(&self, metric: Metric) -> f64 {
        self.0.get(metric.name).into_iter().flatten().fold(0.0, |highest, (_, value)| highest.max(*value))
    }

    fn add_up(&self, name: &str, wanted: impl Fn(&str) -> bool) -> f64 {
        let series = self.0.get(name).into_iter().flatten();
        // Fold from 0.0, because the sum of an empty iterator is -0.0.
        series.filter(|(labels, _)| wanted(labels)).fold(0.0, |sum, (_, value)| sum + value)
    }

    /// The 99th percentile of a histogram's observations after `before`, or `None` if there were none.
    ///
    /// Like Prometheus' `histogram_quantile`, it interpolates linearly within a bucket, and returns the highest finite bound for the
    /// overflow bucket.
    pub(super) fn p99_since(&self, before: &Self, metric: Metric, values: &[&str]) -> Option<f64> {
        let MetricType::Histogram(bounds) = metric.kind else { return None };
        let name = format!("{}_bucket", metric.name);
        let until = |scrape: &Self, bound: f64| {
            let of_the_bound = |labels: &str| {
                label(labels, "le").and_then(|le| le.parse().ok()) == Some(bound)
                    && has(labels, metric, values)
            };
            scrape.add_up(&name, of_the_bound)
        };
        let observed = |bound| until(self, bound) - until(before, bound);
        let all = observed(f64::INFINITY);
        if all <= 0.0 {
            return None;
        }
        let rank = 0.99 * all;
        let mut lower = 0.0;
        let mut below = 0.0;
        for &bound in bounds {
            let through = observed(bound);
            if through >= rank {
                return Some(lower + (bound - lower) * (rank - below) / (through - below));
            }
            lower = bound;
            below = through;
        }
        Some(lower)
    }
}

/// Whether the metric's first label has one of `values`. An empty list matches every series.
fn has(labels: &str, metric: Metric, values: &[&str]) -> bool {
    if values.is_empty() {
        return true;
    }
    let Some((name, _)) = metric.labels.first() else { return true };
    label(labels, name).is_some_and(|value| values.contains(&value))
}

/// The value of a label. It assumes that the value contains no commas or quotes, which holds for the labels used here.
fn label<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    let pairs = labels.split(',').filter_map(|pair| pair.split_once('='));
    pairs.into_iter().find(|(given, _)| *given == name).map(|(_, value)| value.trim_matches('"'))
}
