//! A timer that keeps a schedule to within a few microseconds. Tokio's timers tick once per millisecond, so requests would go out in bursts
//! and the wait for the tick would be counted as the node's latency.

use std::time::Duration;

use anyhow::{Context, Result};
use duramen_types::{Clock, SystemClock};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::io::unix::AsyncFd;

/// Waits for scheduled times on the runtime's event loop.
#[derive(Debug)]
pub struct Pacer {
    timer: AsyncFd<std::os::fd::OwnedFd>,
    clock: SystemClock,
}

impl Pacer {
    /// Must be called within a tokio runtime.
    #[expect(
        deprecated,
        reason = "the replacement is unsafe, because the caller must keep the descriptor open; an owned descriptor stays open"
    )]
    pub fn new(clock: SystemClock) -> Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags).context("the pacing timer failed")?;
        Ok(Self { timer: AsyncFd::new(timer).context("the pacing timer failed")?, clock })
    }

    /// Waits until the clock reaches `moment`. Yields once if that time has already passed.
    pub async fn until(&self, moment: Duration) -> Result<()> {
        let left = moment.saturating_sub(self.clock.monotonic());
        if left.is_zero() {
            tokio::task::yield_now().await;
            return Ok(());
        }
        let spec = Itimerspec {
            it_interval: Timespec { tv_sec: 0, tv_nsec: 0 },
            it_value: Timespec {
                tv_sec: i64::try_from(left.as_secs()).unwrap_or(i64::MAX),
                tv_nsec: left.subsec_nanos().into(),
            },
        };
        timerfd_settime(self.timer.get_ref(), TimerfdTimerFlags::empty(), &spec)
            .context("the pacing timer failed")?;
        loop {
            let mut ready = self.timer.readable().await.context("the pacing timer failed")?;
            let mut expirations = [0; 8];
            match ready.try_io(|timer| Ok(rustix::io::read(timer.get_ref(), &mut expirations)?)) {
                Ok(read) => return read.map(drop).context("the pacing timer failed"),
                Err(_) => continue,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pacer_never_wakes_early() {
        let clock = SystemClock::new();
        let pacer = Pacer::new(clock).unwrap();
        for step in 1..=50_u32 {
            let moment = Duration::from_micros(300) * step;
            pacer.until(moment).await.unwrap();
            assert!(clock.monotonic() >= moment);
        }
    }
}
