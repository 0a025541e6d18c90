//! Metrics of certificates, tokens, limits and the audit trail.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::exposition;
use super::names::{
    AUDIT_FAILURES, CERTIFICATE_EXPIRES, CERTIFICATE_FAILURES, Metric, TENANT_LIMITED, TOKEN_EXPIRES,
    WOULD_REFUSE,
};

/// The maximum number of series per metric. It bounds the cardinality, because clients choose the values of some labels.
const MAX_SERIES_PER_METRIC: usize = 250;

/// The series of one metric, keyed by their label values.
type Series = BTreeMap<Vec<String>, f64>;

#[derive(Debug)]
pub struct AccessMetrics(Mutex<BTreeMap<&'static str, Series>>);

impl AccessMetrics {
    pub(super) fn new() -> Self {
        let metrics = Self(Mutex::default());
        metrics.change(AUDIT_FAILURES, &[], |_| 0.0);
        metrics
    }

    fn change(&self, metric: Metric, labels: &[&str], to: impl FnOnce(f64) -> f64) {
        let mut labels: Vec<_> = labels.iter().map(|label| (*label).to_owned()).collect();
        let mut all = self.0.lock();
        let series = all.entry(metric.name).or_default();
        if series.len() >= MAX_SERIES_PER_METRIC && !series.contains_key(&labels) {
            labels.fill("other".to_owned());
        }
        let value = series.entry(labels).or_default();
        *value = to(*value);
    }

    pub fn certificate(&self, port: &str, seconds_left: f64, failures: u32) {
        self.change(CERTIFICATE_EXPIRES, &[port], |_| seconds_left);
        self.change(CERTIFICATE_FAILURES, &[port], |_| failures.into());
    }

    pub fn next_token_expires(&self, next: Option<(String, f64)>) {
        self.0
            .lock()
            .insert(TOKEN_EXPIRES.name, next.into_iter().map(|(name, left)| (vec![name], left)).collect());
    }

    /// Counts a request that would be rejected if tokens were required. The labels are the reason, the tenant and the host.
    pub fn would_refuse(&self, labels: [&str; 3]) {
        self.change(WOULD_REFUSE, &labels, |count| count + 1.0);
    }

    pub fn would_be_refused(&self) -> Series {
        self.0.lock().get(WOULD_REFUSE.name).cloned().unwrap_or_default()
    }

    pub fn limited(&self, tenant: &str, limit: &str) {
        self.change(TENANT_LIMITED, &[tenant, limit], |count| count + 1.0);
    }

    pub fn audit_failed(&self) {
        self.change(AUDIT_FAILURES, &[], |count| count + 1.0);
    }

    pub(super) fn write(&self, text: &mut String) {
        let all = self.0.lock();
        for metric in [
            CERTIFICATE_EXPIRES,
            CERTIFICATE_FAILURES,
            TOKEN_EXPIRES,
            WOULD_REFUSE,
            TENANT_LIMITED,
            AUDIT_FAILURES,
        ] {
            let series = all.get(metric.name).into_iter().flatten();
            exposition::write(
                text,
                metric,
                series.map(|(labels, value)| (labels.iter().map(String::as_str).collect(), *value)),
            );
        }
    }
}
