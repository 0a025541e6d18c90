//! Coordinates free disk space: sequencers request it when the WAL runs low, and local retention frees archived segments.

use std::time::Duration;

use duramen_wal::{Error, Keep, Reservation, Wal};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// How long an entry waits for space before it is rejected. It is well below the timeout of an append.
const SPACE_TIMEOUT: Duration = Duration::from_secs(3);

/// Connects the tasks that need disk space with the task that frees it.
#[derive(Debug, Default)]
pub struct DiskSpace {
    /// Space is getting low, but no task is waiting for it.
    soon: Notify,
    /// The total number of waits for space, which also numbers them.
    waiting: watch::Sender<u64>,
    last_attempt: watch::Sender<Attempt>,
}

/// The result of the latest attempt to free space.
#[derive(Debug, Clone, Copy, Default)]
struct Attempt {
    /// The number of the last wait that this attempt applies to.
    waiting: u64,
    freed: Freed,
}

/// The result of an attempt to free space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Freed {
    /// The WAL has more free space than before.
    Some,
    /// No more space can be freed.
    Nothing,
    /// Freeing space fails or is slow, or no task does it. Entries don't wait for space until an attempt has succeeded.
    #[default]
    Unknown,
}

impl DiskSpace {
    /// Reserves disk space for an entry, leaving `keep` of the reserve. If the disk is full, it waits for space to be freed before it
    /// fails.
    pub async fn reserve(&self, wal: &Wal, bytes: usize, keep: Keep) -> Result<Reservation, Error> {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let deadline = Instant::now() + SPACE_TIMEOUT;
        loop {
            match wal.reserve(bytes, keep) {
                Err(error) if error.is_disk_full() && self.wait_for_space(deadline).await => {}
                Ok(reservation) => {
                    if reservation.is_tight() {
                        self.request();
                    }
                    return Ok(reservation);
                }
                rejected => return rejected,
            }
        }
    }

    /// Requests space without waiting for it.
    pub fn request(&self) {
        self.soon.notify_one();
    }

    /// Requests space and waits for it until `deadline`. Returns false if none was freed.
    async fn wait_for_space(&self, deadline: Instant) -> bool {
        let mut attempts = self.last_attempt.subscribe();
        if attempts.borrow().freed == Freed::Unknown {
            self.request();
            return false;
        }
        let mut number = 0;
        self.waiting.send_modify(|waiting| {
            *waiting += 1;
            number = *waiting;
        });
        let next_attempt = attempts.wait_for(|attempt| attempt.waiting >= number);
        if let Ok(attempt) = tokio::time::timeout_at(deadline, next_attempt).await {
            return attempt.is_ok_and(|attempt| attempt.freed == Freed::Some);
        }
        self.last_attempt.send_modify(|attempt| attempt.freed = Freed::Unknown);
        false
    }

    /// For the task that frees space: waits until an entry is waiting, or until space is requested and `pause` has passed. Returns the
    /// number to pass to [`Self::answer`].
    pub async fn wanted(&self, pause: Duration) -> u64 {
        let last_attempt = self.last_attempt.borrow().waiting;
        let mut waiting = self.waiting.subscribe();
        let soon = async {
            tokio::time::sleep(pause).await;
            self.soon.notified().await;
        };
        tokio::select! {
            biased;
            // The sender is held here.
            _ = waiting.wait_for(|waiting| *waiting > last_attempt) => {}
            () = soon => {}
        }
        *self.waiting.borrow()
    }

    /// Reports the result to the waits up to number `waiting`.
    pub fn answer(&self, waiting: u64, freed: Freed) {
        self.last_attempt.send_replace(Attempt { waiting, freed });
    }
}
