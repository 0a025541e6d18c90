//! Tracks the failures of a background job, a restore or a compaction pass, to decide when to retry it and when to report it as stalled.

use std::time::Duration;

use duramen_api::{Code, Error};
use tokio::time::Instant;

/// A report is stored in the shard's state, so its length is limited.
const MAX_REPORT_CHARS: usize = 1000;

/// The failures of a job since it last made progress.
#[derive(Debug, Clone, Copy, Default)]
pub struct Failures {
    since: Option<Instant>,
    /// The code of the error that this leader has reported. Messages vary, and each report is an entry in the Raft log.
    pub reported: Option<Code>,
}

impl Failures {
    /// Notes that an attempt which began at `started` has failed. Returns for how long the job has been failing, which is also how long
    /// its next attempt should wait, within the job's limits.
    pub fn note(&mut self, started: Instant) -> Duration {
        self.since.get_or_insert(started).elapsed()
    }
}

/// The text that the status of a stalled job shows for `error`.
pub fn stall_report(error: &Error) -> String {
    error.message.chars().take(MAX_REPORT_CHARS).collect()
}
