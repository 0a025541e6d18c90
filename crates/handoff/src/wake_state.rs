//! Decides which thread polls a task, and which one schedules it. `model.rs` checks the interleavings of these steps.

use std::sync::atomic::Ordering;

use super::AtomicU8;

const IDLE: u8 = 0;
const WOKEN: u8 = 1;
const RUNNING: u8 = 2;

/// Invariant: if the state is exactly `WOKEN`, one thread has been told to schedule the task, or the task is new.
pub(crate) struct WakeState(AtomicU8);

impl WakeState {
    /// The state of a task that has not been polled yet.
    pub(crate) fn new() -> Self {
        Self(AtomicU8::new(WOKEN))
    }

    /// Returns whether the caller must schedule the task.
    #[must_use]
    pub(crate) fn wake(&self) -> bool {
        self.0.fetch_or(WOKEN, Ordering::AcqRel) == IDLE
    }

    /// Returns whether the caller must poll the task: it was woken, and no other thread is polling it.
    #[must_use]
    pub(crate) fn begin_poll(&self) -> bool {
        self.0.compare_exchange(WOKEN, RUNNING, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Returns whether the caller must schedule the task, because it was woken during the poll.
    #[must_use]
    pub(crate) fn end_poll(&self) -> bool {
        self.0.fetch_and(!RUNNING, Ordering::AcqRel) & WOKEN != 0
    }
}
