use std::time::Duration;

use duramen_types::{Clock, SystemClock};

/// The moment at which a test stops waiting and fails.
#[derive(Debug, Clone, Copy)]
pub struct Deadline {
    clock: SystemClock,
    allowed: Duration,
}

impl Deadline {
    /// Creates a deadline `allowed` from now. Be generous: only a failing test waits that long.
    pub fn after(allowed: Duration) -> Self {
        Self { clock: SystemClock::new(), allowed }
    }

    pub fn after_secs(seconds: u64) -> Self {
        Self::after(Duration::from_secs(seconds))
    }

    /// Returns the remaining time, or zero once the deadline has passed.
    pub fn left(&self) -> Duration {
        self.allowed.saturating_sub(self.clock.monotonic())
    }

    pub fn has_passed(&self) -> bool {
        self.left().is_zero()
    }

    /// Polls `look` until it succeeds. Returns its last error once the deadline has passed.
    pub fn wait<T>(&self, look: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
        loop {
            match look() {
                Err(_) if !self.has_passed() => std::thread::sleep(Duration::from_millis(50)),
                found => return found,
            }
        }
    }

    /// Returns the total time that the deadline allows.
    pub fn allowed(&self) -> Duration {
        self.allowed
    }
}
