//! The memory for the records in fetch responses that are being read or sent.
//!
//! A consumer may leave its response unread while it processes the last one. Responses therefore shrink as the memory fills, until they fit
//! in a socket's buffer and hold nothing, so that such consumers don't make the others wait.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most bytes of records in a response, unless its first batch is larger.
pub(super) const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// What a response may always have.
const MIN_RESPONSE_BYTES: usize = 128 << 10;
const LOCAL_BYTES: usize = 128 << 20;
/// The part of `LOCAL_BYTES` from which responses get their size. The rest is for small responses and oversized batches.
const BULK_BYTES: usize = 80 << 20;
const COLD_BYTES: usize = 64 << 20;
/// A response takes at most the free memory divided by this.
const SHARE_DIVISOR: usize = 6;

#[derive(Debug)]
pub(super) struct SendBudget {
    local: Arc<Semaphore>,
    bulk: Arc<Semaphore>,
    cold: Arc<Semaphore>,
}

impl SendBudget {
    pub(super) fn new() -> Self {
        let semaphore = |bytes| Arc::new(Semaphore::new(bytes));
        Self { local: semaphore(LOCAL_BYTES), bulk: semaphore(BULK_BYTES), cold: semaphore(COLD_BYTES) }
    }

    /// Whether unsent responses may be delaying other fetches.
    pub(super) fn is_short(&self) -> bool {
        self.local.available_permits().min(self.cold.available_permits()) < MAX_RESPONSE_BYTES
    }

    /// Reserves the largest response, because no limit bounds the first batch.
    pub(super) async fn reserve_local(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.local).acquire_many_owned(MAX_RESPONSE_BYTES as u32).await.ok()
    }

    /// Returns how many of the `wanted` local bytes a response may have, and their reservation. It never waits.
    pub(super) fn local_share(&self, wanted: usize) -> (usize, Option<OwnedSemaphorePermit>) {
        let bytes = wanted.min(share_of(&self.bulk));
        (bytes, Arc::clone(&self.bulk).try_acquire_many_owned(bytes as u32).ok())
    }

    pub(super) async fn reserve_cold(&self, ready: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.cold).acquire_many_owned(ready.min(MAX_RESPONSE_BYTES) as u32).await.ok()
    }

    pub(super) fn try_reserve_cold(&self, ready: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.cold).try_acquire_many_owned(ready.min(MAX_RESPONSE_BYTES) as u32).ok()
    }

    /// How many archived bytes a response may have. Call it after the reservation.
    pub(super) fn cold_share(&self) -> usize {
        share_of(&self.cold)
    }
}

fn share_of(memory: &Semaphore) -> usize {
    (memory.available_permits() / SHARE_DIVISOR).max(MIN_RESPONSE_BYTES)
}
