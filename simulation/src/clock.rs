//! The simulated machine's clock.

use std::time::Duration;

use duramen_types::{Clock, HybridTime};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The start time of every simulation: 2026-01-01 00:00:00 UTC, in microseconds since the Unix epoch.
const EPOCH: u64 = 1_767_225_600_000_000;

/// A clock that follows the runtime of the current process, and doesn't advance while no process runs.
#[derive(Debug, Default)]
pub struct SimClock {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Time that elapsed before the current process started.
    before: Duration,
    /// When the current process started, on its runtime's clock.
    process_start: Option<Instant>,
    /// Offset of the wall clock from the true time, in microseconds.
    offset_micros: i64,
}

impl Inner {
    fn elapsed(&self) -> Duration {
        self.before + self.process_start.map_or(Duration::ZERO, |process_start| process_start.elapsed())
    }
}

impl SimClock {
    /// Moves the wall clock forwards or backwards. Monotonic time is unaffected.
    pub fn jump(&self, micros: i64) {
        self.inner.lock().offset_micros += micros;
    }

    /// Undoes all jumps.
    pub fn set_right(&self) {
        self.inner.lock().offset_micros = 0;
    }

    /// Whether the wall clock shows the true time.
    pub fn is_right(&self) -> bool {
        self.inner.lock().offset_micros == 0
    }

    /// A clock that always shows the true time of a simulation of this age.
    pub(crate) fn stopped_at(age: Duration) -> Self {
        Self { inner: Mutex::new(Inner { before: age, process_start: None, offset_micros: 0 }) }
    }

    /// Returns an independent copy of the clock. Call it while no process runs.
    pub(crate) fn fork(&self) -> Self {
        let inner = self.inner.lock();
        Self {
            inner: Mutex::new(Inner {
                before: inner.elapsed(),
                process_start: None,
                offset_micros: inner.offset_micros,
            }),
        }
    }

    pub(crate) fn start_process(&self) {
        self.inner.lock().process_start = Some(Instant::now());
    }

    /// Attaches the clock to a new process's runtime when the machine's monotonic time is `age`.
    pub(crate) fn start_process_at(&self, age: Duration) {
        let mut inner = self.inner.lock();
        inner.before = age;
        inner.process_start = Some(Instant::now());
    }

    /// Converts the machine's monotonic time `age` to an `Instant` of the current process's runtime.
    pub(crate) fn instant(&self, age: Duration) -> Instant {
        let inner = self.inner.lock();
        inner.process_start.unwrap_or_else(Instant::now) + age.saturating_sub(inner.before)
    }

    pub(crate) fn end_process(&self) {
        let mut inner = self.inner.lock();
        inner.before = inner.elapsed();
        inner.process_start = None;
    }
}

impl Clock for SimClock {
    fn now(&self) -> HybridTime {
        let inner = self.inner.lock();
        let elapsed = u64::try_from(inner.elapsed().as_micros()).unwrap_or(u64::MAX);
        HybridTime::from_micros((EPOCH + elapsed).saturating_add_signed(inner.offset_micros))
    }

    fn monotonic(&self) -> Duration {
        self.inner.lock().elapsed()
    }
}
