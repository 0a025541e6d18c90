//! What all branches and shards of one copy service share.

use duramen_archive::second_archive::StallCode;
use duramen_archive::{Blocking, Expired, History, HistoryOptions, Identity, ObjectKey, SegmentCache, Store};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::CopyMonitor;
use super::fault::Fault;
use crate::Error;

/// The total size of the segments in flight. Encryption needs as much memory again.
const MAX_BYTES_IN_FLIGHT: u32 = 96 << 20;
const CACHE_BYTES: usize = 8 << 20;
/// The decoded blocks that one rebuild keeps.
pub(super) const REBUILD_BLOCK_BYTES: usize = 32 << 20;

pub(super) struct Context {
    pub source: Store,
    pub copy: Store,
    pub identity: Identity,
    pub source_history: History,
    pub copy_history: History,
    pub blocking: Blocking,
    pub monitor: CopyMonitor,
    memory: Semaphore,
}

impl Context {
    pub(super) fn new(source: &Store, copy: &Store, identity: Identity, monitor: &CopyMonitor) -> Self {
        let blocking = Blocking::for_current_runtime();
        let history = |store: &Store| {
            let options =
                HistoryOptions { blocking, entries_bytes: REBUILD_BLOCK_BYTES, ..HistoryOptions::default() };
            History::new(store.clone(), identity.archive, SegmentCache::new(CACHE_BYTES), options)
        };
        Self {
            source: source.clone(),
            copy: copy.clone(),
            identity,
            source_history: history(source),
            copy_history: history(copy),
            blocking,
            monitor: monitor.clone(),
            memory: Semaphore::new(MAX_BYTES_IN_FLIGHT as usize),
        }
    }

    /// Like [`Fault::in_source`], but tells an expired segment from a lost one.
    pub(super) async fn source_fault(&self, error: impl Into<Error>) -> Fault {
        let error = error.into();
        if let Some(key) = error.object().and_then(ObjectKey::parse)
            && matches!(Expired::has(&self.source, &key).await, Ok(true))
        {
            let message =
                format!("{key} has expired before it was copied; start a new copy in an empty prefix");
            return Fault::Stall(StallCode::CopyFellBehind, message);
        }
        Fault::in_source(error)
    }

    /// Waits until `bytes` more may be in memory. A caller must hold only one permit at a time.
    pub(super) async fn reserve(&self, bytes: u64) -> SemaphorePermit<'_> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(MAX_BYTES_IN_FLIGHT);
        self.memory.acquire_many(bytes).await.expect("the semaphore is never closed")
    }
}
