//! Drives a node's WAL on the runtime's single thread.

use std::sync::Arc;
use std::time::Duration;

use duramen_node::LogDriver;
use duramen_wal::Progress;
use tokio::sync::Notify;

/// How long the WAL must be idle before it publishes its synced position. A real node uses the same delay.
const IDLE_DELAY: Duration = Duration::from_millis(100);

/// Returns a driver that writes the WAL whenever records are waiting. Each write takes `latency()`, so records submitted in the meantime
/// are grouped into one frame, as on a real disk.
pub fn driver(latency: impl Fn() -> Duration + Send + Sync + 'static) -> LogDriver {
    Box::new(move |wal| {
        Box::pin(async move {
            let work = Arc::new(Notify::new());
            let wake = Arc::clone(&work);
            wal.wake_with(move || wake.notify_one());
            loop {
                tokio::time::sleep(latency()).await;
                let progress = match wal.drive() {
                    // The WAL has stopped and has notified all waiters.
                    Err(_) => return,
                    Ok(progress) => progress,
                };
                match progress {
                    Progress::Wrote => {}
                    Progress::Blocked => tokio::time::sleep(IDLE_DELAY).await,
                    Progress::Idle => {
                        if tokio::time::timeout(IDLE_DELAY, work.notified()).await.is_err()
                            && wal.publish().is_ok_and(|progress| progress == Progress::Idle)
                        {
                            work.notified().await;
                        }
                    }
                }
            }
        })
    })
}
