//! A timer for a timeout that starts again with every append, and almost never expires.

use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, Sleep};

/// Starting a new timer can cost a system call. This one keeps its earlier deadline instead, and moves it when that is reached.
pub(super) struct Timer(Pin<Box<Sleep>>);

impl Timer {
    pub(super) fn new() -> Self {
        Self(Box::pin(tokio::time::sleep(Duration::MAX)))
    }

    /// Like [`tokio::time::sleep`].
    pub(super) async fn sleep(&mut self, time: Duration) {
        let Some(due) = Instant::now().checked_add(time) else { return std::future::pending().await };
        if self.0.deadline() < due {
            self.0.as_mut().await;
        }
        self.0.as_mut().reset(due);
        self.0.as_mut().await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn cancelled_sleep_does_not_affect_the_next_one() {
        let mut timer = Timer::new();
        for seconds in [[1, 5], [5, 1], [u64::MAX, 2]] {
            let [cancelled, time] = seconds.map(Duration::from_secs);
            let started = Instant::now();
            assert_eq!(timer.sleep(cancelled).now_or_never(), None);
            timer.sleep(time).await;
            assert_eq!(started.elapsed(), time);
        }
    }
}
