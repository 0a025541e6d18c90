//! Keeps the transfers of archived records from crowding live requests out of the async runtime.
//!
//! Tokio has no priorities, and one poll of a transfer may copy megabytes. With hundreds of them in the run queue, each step of a live
//! request would wait for all. Here they queue outside the runtime instead, so a live request waits for at most one poll.

use std::pin::pin;
use std::task::Poll;

use tokio::sync::Semaphore;

#[derive(Debug)]
pub struct PollThrottle(Semaphore);

impl PollThrottle {
    /// At most `threads` futures are polled at once.
    pub(super) fn new(threads: usize) -> Self {
        Self(Semaphore::new(threads))
    }

    /// Lets the other tasks run before each poll of `work`. While `work` waits, it holds up no other future.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let turn = self.0.acquire().await;
            tokio::task::yield_now().await;
            if let Poll::Ready(output) = futures::poll!(&mut work) {
                return output;
            }
            drop(turn);
            // `work` has this task's waker.
            futures::pending!();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn other_tasks_overtake_and_a_stalled_transfer_blocks_nothing() {
        let throttle = Arc::new(PollThrottle::new(1));
        let polled = Arc::new(AtomicUsize::new(0));
        let spawn = |stalls: bool| {
            let throttle = Arc::clone(&throttle);
            let polled = Arc::clone(&polled);
            let work = async move {
                polled.fetch_add(1, Ordering::SeqCst);
                if stalls { std::future::pending().await } else { tokio::task::yield_now().await }
            };
            tokio::spawn(async move { throttle.run(work).await })
        };
        let _stalled = spawn(true);
        let transfers = Vec::from_iter((0..50).map(|_| spawn(false)));
        let seen = Arc::clone(&polled);
        assert!(tokio::spawn(async move { seen.load(Ordering::SeqCst) }).await.unwrap() <= 1);
        futures::future::try_join_all(transfers).await.unwrap();
        assert_eq!(polled.load(Ordering::SeqCst), 51);
    }
}
