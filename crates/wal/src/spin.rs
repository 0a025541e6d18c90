//! Lets the writer thread spin briefly after a frame, because waking it can cost as much as an fsync.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::shared::Shared;

/// The largest frame after which the thread spins. After a larger frame, a wake-up is cheap compared with the write, and the CPU is needed
/// elsewhere.
const SMALL: u64 = 32 << 10;
/// The maximum number of frames without spinning, after repeated unsuccessful spins.
const LONGEST_REST: u32 = 64;
/// The number of frames without spinning after records arrived during a write. Several producers are then active and need the CPU.
const BUSY_REST: u32 = 8;
/// Bounds a spin in case the clock doesn't advance.
const LOOKS: u32 = 10_000;

/// Adaptive spinning. Each unsuccessful spin doubles the number of frames until the next attempt.
#[derive(Debug, Default)]
pub(crate) struct Spin {
    /// The total size of all frames at the last call.
    written: u64,
    rest: u32,
    rested: u32,
}

impl Spin {
    /// Returns when records are queued, or when the thread should sleep.
    pub(crate) fn after_frame(&mut self, shared: &Shared) {
        let before =
            std::mem::replace(&mut self.written, shared.counters.frame_bytes.load(Ordering::Relaxed));
        let submitted = || shared.counters.payload_bytes.load(Ordering::Relaxed);
        let seen = submitted();
        if shared.options.spin == Duration::ZERO || self.written - before > SMALL {
            return;
        }
        if shared.state.lock().urgent > 0 {
            (self.rest, self.rested) = (self.rest.max(BUSY_REST), 0);
            return;
        }
        if self.rested < self.rest {
            self.rested += 1;
            return;
        }
        let until = shared.clock.monotonic() + shared.options.spin;
        // Yield, so that other threads can use this core.
        let looks = (0..LOOKS).map(|_| std::thread::yield_now());
        let has_paid = looks.take_while(|()| shared.clock.monotonic() < until).any(|()| submitted() != seen);
        self.rest = if has_paid { 0 } else { (self.rest * 2).clamp(1, LONGEST_REST) };
        self.rested = 0;
    }
}
