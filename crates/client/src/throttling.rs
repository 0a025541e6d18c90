//! Lets the calls of one client share their tenant's quotas, so that they slow down instead of failing.

use std::sync::Arc;
use std::time::Duration;

use duramen_types::Clock;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{Error, ErrorCode};

/// How long a throttle notice or a rejection counts as current. A node repeats its notice every second.
const SIGNAL_LIFETIME: Duration = Duration::from_secs(5);
/// The time that a node gets to notice that a call has ended, before another call tries to take its place.
const HANDOVER_DELAY: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct Throttling {
    clock: Arc<dyn Clock>,
    times: Mutex<Times>,
    call_ended: Notify,
}

/// Monotonic times.
#[derive(Debug, Default)]
struct Times {
    /// When a call last succeeded, or was confirmed to be queued on the node.
    progress: Duration,
    notified_until: Duration,
    rejected_until: Duration,
}

/// Whether the call would be accepted if the client's other calls used less of a quota. A quota of zero blocks the tenant instead.
fn is_contention(error: &Error) -> bool {
    error.node().is_some_and(|error| error.code == Some(ErrorCode::RateLimited) && error.limit != Some(0))
}

impl Throttling {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, times: Mutex::default(), call_ended: Notify::new() }
    }

    pub(crate) fn is_throttled(&self) -> bool {
        self.is_contended() || self.clock.monotonic() < self.times.lock().notified_until
    }

    /// Whether rejected calls are waiting for their turn. Append sessions then end early to make room for them.
    pub(crate) fn is_contended(&self) -> bool {
        self.clock.monotonic() < self.times.lock().rejected_until
    }

    pub(crate) fn note_progress(&self) {
        self.times.lock().progress = self.clock.monotonic();
    }

    /// Records that the node is delaying a streaming call because of a rate limit.
    pub(crate) fn note_notice(&self) {
        let now = self.clock.monotonic();
        let mut times = self.times.lock();
        times.progress = now;
        times.notified_until = now + SIGNAL_LIFETIME;
    }

    /// Wakes the rejected call that has waited longest, because a call that the node had accepted has ended.
    pub(crate) fn note_call_ended(&self) {
        if self.is_contended() {
            self.call_ended.notify_one();
        }
    }

    /// Waits long enough for a woken call to go first.
    pub(crate) async fn give_way(&self) {
        if self.is_contended() {
            tokio::time::sleep(HANDOVER_DELAY * 3).await;
        }
    }

    /// Returns how much of its retry time a call has used, if it began to fail at `since`. Waiting for a quota doesn't count while the
    /// client makes progress, so this may advance `since`.
    pub(crate) fn time_spent(&self, since: &mut Duration, error: &Error) -> Duration {
        if is_contention(error) {
            *since = self.times.lock().progress.max(*since);
        }
        self.clock.monotonic().saturating_sub(*since)
    }

    /// Waits before a retry, for `backoff` or for as long as the node has asked. A call that is waiting for a quota is woken earlier if
    /// another call ends.
    pub(crate) async fn wait(&self, error: &Error, backoff: Duration) {
        let delay = backoff.max(error.retry_after().unwrap_or_default());
        if !is_contention(error) {
            return tokio::time::sleep(delay).await;
        }
        {
            let mut times = self.times.lock();
            times.rejected_until = times.rejected_until.max(self.clock.monotonic() + delay + SIGNAL_LIFETIME);
        }
        if tokio::time::timeout(delay, self.call_ended.notified()).await.is_ok() {
            tokio::time::sleep(HANDOVER_DELAY).await;
        }
    }
}
