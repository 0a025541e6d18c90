//! Limits the warnings about rejected clients, which reconnect very often.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Within this time, each reason is logged once, up to a number of reasons.
const INTERVAL: Duration = Duration::from_secs(10);
const MAX_REASONS: usize = 20;

#[derive(Debug, Default)]
pub(crate) struct Warnings(Mutex<BTreeMap<String, Instant>>);

impl Warnings {
    /// Whether the caller should log this reason now.
    pub(crate) fn is_due(&self, reason: String) -> bool {
        let mut logged = self.0.lock();
        logged.retain(|_, since| since.elapsed() < INTERVAL);
        let is_due = logged.len() < MAX_REASONS && !logged.contains_key(&reason);
        if is_due {
            logged.insert(reason, Instant::now());
        }
        is_due
    }
}
