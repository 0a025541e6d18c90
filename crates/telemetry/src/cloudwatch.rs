//! Writes the node's metrics as log lines in CloudWatch's Embedded Metric Format (EMF).
//!
//! Each line is one JSON object. `_aws` declares which of its fields are metrics, with their units and dimensions:
//!
//! ```text
//! {"_aws": {"Timestamp": <ms since 1970>,
//!           "CloudWatchMetrics": [{"Namespace": "Duramen", "Dimensions": [["cluster", "node"]],
//!                                  "Metrics": [{"Name": "appends", "Unit": "Count"}, …]}]},
//!  "cluster": "duramen", "node": "1", "appends": 42, …}
//! ```
//!
//! CloudWatch bills for each metric, so only those that the alarms and the dashboard need are included. The values are derived from the
//! Prometheus output, so the two always agree. CloudWatch can't compute rates or histogram quantiles, so each line has the increases and
//! 99th percentiles since the previous line.

mod names;
mod scrape;

use std::time::Duration;

use duramen_api::status::Condition;
use duramen_config::CloudWatch;
use serde_json::{Map, Value, json};

use super::names as prometheus;
pub(super) use names::{ALL, Scope, Source};
use scrape::Scrape;

/// Produces the EMF lines of one node. Each line covers the time since the previous one.
#[derive(Debug)]
pub struct EmfLines {
    settings: CloudWatch,
    node: u64,
    before: Scrape,
}

impl EmfLines {
    /// The first line covers the time since the process started.
    pub fn new(settings: CloudWatch, node: u64) -> Self {
        Self { settings, node, before: Scrape::default() }
    }

    /// Returns the next line, without a newline. `text` is the output of [`super::Metrics::render`], and `now` is the time since the Unix
    /// epoch.
    ///
    /// A metric without a current value, such as the percentile of an idle interval, is omitted.
    pub fn next(&mut self, text: &str, health: Condition, now: Duration) -> String {
        let scrape = Scrape::of(text);
        let read = Reading { scrape: &scrape, before: &self.before, health, now: now.as_secs_f64() };
        let mut values = Map::new();
        let mut metrics = Vec::new();
        let archives = scrape.sum(prometheus::ARCHIVE_SEGMENT_AGE, &[]) > 0.0;
        let has_others = scrape.sum(prometheus::CLUSTER_VOTERS, &[]) > 0.0;
        let is_of_this_node = |scope: Scope| match scope {
            Scope::AllNodes => true,
            Scope::Archive => archives,
            Scope::Cluster => has_others,
        };
        for metric in ALL.iter().filter(|metric| is_of_this_node(metric.scope)) {
            let value = read.value(metric.source).and_then(serde_json::Number::from_f64);
            let Some(value) = value else { continue };
            values.insert(metric.name.to_owned(), Value::Number(value));
            metrics.push(json!({ "Name": metric.name, "Unit": metric.unit }));
        }
        values.insert("cluster".to_owned(), self.settings.cluster.clone().into());
        values.insert("node".to_owned(), self.node.to_string().into());
        let directive = json!({
            "Namespace": self.settings.namespace, "Dimensions": [["cluster", "node"]], "Metrics": metrics,
        });
        let millis = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        values.insert("_aws".to_owned(), json!({ "Timestamp": millis, "CloudWatchMetrics": [directive] }));
        self.before = scrape;
        Value::Object(values).to_string()
    }
}

/// The inputs of one line.
struct Reading<'a> {
    scrape: &'a Scrape,
    before: &'a Scrape,
    health: Condition,
    now: f64,
}

impl Reading<'_> {
    fn value(&self, source: Source) -> Option<f64> {
        match source {
            Source::Now(metric) => Some(self.scrape.sum(metric, &[])),
            Source::Increase(metric, labels) => {
                Some(self.scrape.sum(metric, labels) - self.before.sum(metric, labels))
            }
            Source::P99(metric, labels) => self.scrape.p99_since(self.before, metric, labels),
            Source::Age(metric) => {
                Some(self.scrape.sum(metric, &[])).filter(|at| *at > 0.0).map(|at| self.age(at))
            }
            Source::VerificationAge => {
                let verified = self.scrape.sum(prometheus::ARCHIVE_VERIFIED, &[]);
                let started = self.scrape.sum(prometheus::PROCESS_START, &[]);
                Some(self.age(if verified > 0.0 { verified } else { started }))
            }
            Source::Max(metric) => Some(self.scrape.max(metric)),
            Source::Shortfall(there, wanted) => {
                Some((self.scrape.sum(wanted, &[]) - self.scrape.sum(there, &[])).max(0.0))
            }
            Source::DiskUsed => {
                let size = self.scrape.sum(prometheus::DISK_SIZE, &[]);
                let available = self.scrape.sum(prometheus::DISK_AVAILABLE, &[]);
                (size > 0.0).then(|| 100.0 * (1.0 - available / size))
            }
            Source::Health => Some(match self.health {
                Condition::Ok => 0.0,
                Condition::Degraded => 1.0,
                Condition::Unhealthy => 2.0,
            }),
        }
    }

    fn age(&self, at: f64) -> f64 {
        (self.now - at).max(0.0)
    }
}

#[cfg(test)]
mod tests;
