//! Limits the entries that a shard's leader has in flight. Appends that arrive at the limit share the next entry.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// Two entries keep the disk busy: one is synced while the next one fills. More would only make entries smaller.
const MAX_UNSYNCED: usize = 2;
/// The further entries cover the round trip to the followers. Entries that are acknowledged provisionally don't count.
const MAX_UNAPPLIED: u32 = 8;

#[derive(Debug, Clone)]
pub struct InFlight {
    unsynced: Arc<Semaphore>,
    unapplied: Arc<Semaphore>,
}

/// The right to have one entry in flight.
#[derive(Debug)]
pub struct Permit {
    unsynced: Option<OwnedSemaphorePermit>,
    _unapplied: OwnedSemaphorePermit,
}

impl InFlight {
    pub fn new() -> Self {
        Self {
            unsynced: Arc::new(Semaphore::new(MAX_UNSYNCED)),
            unapplied: Arc::new(Semaphore::new(MAX_UNAPPLIED as usize)),
        }
    }

    pub async fn acquire(&self) -> Permit {
        let unsynced = Arc::clone(&self.unsynced).acquire_owned().await.expect("it is never closed");
        let unapplied = Arc::clone(&self.unapplied).acquire_owned().await.expect("it is never closed");
        Permit { unsynced: Some(unsynced), _unapplied: unapplied }
    }

    /// Waits until no entry is in flight. Nothing is proposed while the result is held.
    pub async fn drain(&self) -> SemaphorePermit<'_> {
        self.unapplied.acquire_many(MAX_UNAPPLIED).await.expect("it is never closed")
    }
}

impl Permit {
    pub fn synced(&mut self) {
        self.unsynced = None;
    }
}
