//! Room on the disk: sequencers ask for it where the log's runs out, and the archive gives back what it holds itself.

use std::time::Duration;

use duramen_wal::{Error, Keep, Reservation, Wal};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// How long an entry waits for room before it is refused: well below the time that an append may take.
const PATIENCE: Duration = Duration::from_secs(3);

/// Between those who need room and the one who makes it.
#[derive(Debug, Default)]
pub struct Room {
    /// Some would be good, and nobody waits for it.
    soon: Notify,
    /// How many have ever waited for room.
    waiting: watch::Sender<u64>,
    answered: watch::Sender<Answer>,
}

/// The latest answer to those who wait.
#[derive(Debug, Clone, Copy, Default)]
struct Answer {
    /// It is for the first so many.
    waiting: u64,
    freed: Freed,
}

/// What an attempt to make room came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Freed {
    /// The log has more room than before.
    Some,
    /// What could go is gone.
    Nothing,
    /// It fails, or takes long; or nobody makes room. Then nobody waits for it before an attempt has succeeded.
    #[default]
    Unknown,
}

impl Room {
    /// Disk space for an entry that leaves so much of the reserve; waits for what can be freed before it refuses.
    pub async fn reserve(&self, wal: &Wal, bytes: usize, keep: Keep) -> Result<Reservation, Error> {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let deadline = Instant::now() + PATIENCE;
        loop {
            match wal.reserve(bytes, keep) {
                Err(error) if error.is_disk_full() && self.made(deadline).await => {}
                Ok(place) => {
                    if place.is_tight() {
                        self.request();
                    }
                    return Ok(place);
                }
                refused => return refused,
            }
        }
    }

    /// Asks for room soon.
    pub fn request(&self) {
        self.soon.notify_one();
    }

    /// Asks for room now, and waits for it, at most until `deadline`; false where there is none to be had.
    async fn made(&self, deadline: Instant) -> bool {
        let mut answers = self.answered.subscribe();
        if answers.borrow().freed == Freed::Unknown {
            self.request();
            return false;
        }
        let mut number = 0;
        self.waiting.send_modify(|waiting| {
            *waiting += 1;
            number = *waiting;
        });
        let answer = answers.wait_for(|answer| answer.waiting >= number);
        if let Ok(answer) = tokio::time::timeout_at(deadline, answer).await {
            return answer.is_ok_and(|answer| answer.freed == Freed::Some);
        }
        self.answered.send_modify(|answer| answer.freed = Freed::Unknown);
        false
    }

    /// For the one who makes room: waits until somebody waits for it, or for at least `pause` and until some would be good. Gives
    /// for whom the next answer is.
    pub async fn wanted(&self, pause: Duration) -> u64 {
        let answered = self.answered.borrow().waiting;
        let mut waiting = self.waiting.subscribe();
        let soon = async {
            tokio::time::sleep(pause).await;
            self.soon.notified().await;
        };
        tokio::select! {
            biased;
            // The sender is held here.
            _ = waiting.wait_for(|waiting| *waiting > answered) => {}
            () = soon => {}
        }
        *self.waiting.borrow()
    }

    /// Tells the first `waiting` what came of it.
    pub fn answer(&self, waiting: u64, freed: Freed) {
        self.answered.send_replace(Answer { waiting, freed });
    }
}
