//! Lets the writer thread spin briefly after a frame, because waking it can cost as much as an fsync.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::shared::Shared;

/// The maximum number of frames without spinning, after repeated unsuccessful spins.
const MAX_BACKOFF_FRAMES: u32 = 64;
/// The number of frames without spinning after records arrived during a write. Several producers are then active and need the CPU.
const BUSY_BACKOFF_FRAMES: u32 = 8;
/// Bounds a spin in case the clock doesn't advance.
const MAX_POLLS: u32 = 10_000;

/// Adaptive spinning. Each unsuccessful spin doubles the number of frames until the next attempt.
#[derive(Debug, Default)]
pub(crate) struct Spin {
    backoff_frames: u32,
    skipped_frames: u32,
}

impl Spin {
    /// Returns when records are queued, or when the thread should sleep.
    pub(crate) fn after_frame(&mut self, shared: &Shared) {
        let submitted = || shared.counters.payload_bytes.load(Ordering::Relaxed);
        let seen = submitted();
        if shared.options.spin == Duration::ZERO {
            return;
        }
        if shared.state.lock().urgent > 0 {
            self.backoff_frames = self.backoff_frames.max(BUSY_BACKOFF_FRAMES);
            self.skipped_frames = 0;
            return;
        }
        if self.skipped_frames < self.backoff_frames {
            self.skipped_frames += 1;
            return;
        }
        let until = shared.clock.monotonic() + shared.options.spin;
        // Yield, so that other threads can use this core.
        let polls = (0..MAX_POLLS).map(|_| std::thread::yield_now());
        let got_records =
            polls.take_while(|()| shared.clock.monotonic() < until).any(|()| submitted() != seen);
        self.backoff_frames =
            if got_records { 0 } else { (self.backoff_frames * 2).clamp(1, MAX_BACKOFF_FRAMES) };
        self.skipped_frames = 0;
    }
}
