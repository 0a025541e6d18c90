//! Reads a client's next chunks from the WAL while the client processes the last ones (ADR 41).
//!
//! The batch at an offset of a stream id never changes, so a prefetched chunk can be useless, but not outdated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use duramen_archive::Work;
use duramen_state::Layout;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::source::BatchSource;
use super::{Chunk, Reads, StreamKey};

/// The number of clients that may have a prefetch. More clients overlap with each other anyway.
const MAX_PREFETCHES: usize = 4;
/// A client that takes longer to come back gains nothing from its prefetch.
const MAX_AGE: Duration = Duration::from_secs(1);

/// Identifies a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PrefetchClient(u64);

/// Sources that have read their next batches.
#[derive(Debug, Default)]
pub struct Prefetched {
    sources: BTreeMap<StreamKey, BatchSource>,
    permit: Option<OwnedSemaphorePermit>,
}

impl Prefetched {
    /// The prefetched source that starts where `chunk` does, or else a new one.
    pub(super) fn source(&mut self, reads: &Arc<Reads>, chunk: &Chunk<'_>) -> BatchSource {
        let found = self
            .sources
            .remove(&chunk.key)
            .filter(|source| source.position() == chunk.offsets.start && source.piece().until == chunk.until);
        let mut source = found.unwrap_or_else(|| {
            reads
                .range_source(
                    chunk.shard.clone(),
                    chunk.name,
                    Layout::stored(chunk.key.1, chunk.until),
                    chunk.offsets.clone(),
                )
                .raw()
        });
        source.set_limits(u64::MAX, chunk.max_bytes as u64);
        source
    }
}

/// The prefetches of a node's clients.
#[derive(Debug)]
pub struct Prefetches {
    reads: Arc<Reads>,
    permits: Arc<Semaphore>,
    next_client: AtomicU64,
    started: Mutex<BTreeMap<PrefetchClient, (Instant, Work<Prefetched>)>>,
}

impl Prefetches {
    pub fn new(reads: Arc<Reads>) -> Self {
        let permits = Arc::new(Semaphore::new(MAX_PREFETCHES));
        Self { reads, permits, next_client: AtomicU64::new(0), started: Mutex::default() }
    }

    pub fn connect(&self) -> PrefetchClient {
        PrefetchClient(self.next_client.fetch_add(1, Ordering::Relaxed))
    }

    /// Starts to read `chunks` in order, until their buffers have `max_bytes`. `unused` is what remains of the client's last prefetch.
    pub fn start(
        &self,
        client: PrefetchClient,
        mut unused: Prefetched,
        chunks: &[Chunk<'_>],
        max_bytes: usize,
    ) {
        self.sweep();
        let permit = unused.permit.take().or_else(|| Arc::clone(&self.permits).try_acquire_owned().ok());
        if permit.is_none() || chunks.is_empty() {
            return;
        }
        let open = |chunk: &Chunk<'_>| (chunk.key, unused.source(&self.reads, chunk), chunk.offsets.end);
        let planned = Vec::from_iter(chunks.iter().map(open));
        let work = self.reads.local.blocking.start(move || {
            let mut sources = BTreeMap::new();
            let mut bytes = 0;
            for (key, mut source, tail) in planned {
                bytes += source.prefetch(tail);
                sources.insert(key, source);
                if bytes >= max_bytes {
                    break;
                }
            }
            Prefetched { sources, permit }
        });
        self.started.lock().insert(client, (Instant::now(), work));
    }

    /// Waits for the client's prefetch. The result is empty if there is none by the deadline.
    pub async fn take(&self, client: PrefetchClient, deadline: Instant) -> Prefetched {
        let Some((_, work)) = self.started.lock().remove(&client) else { return Prefetched::default() };
        timeout_at(deadline, work.finished()).await.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Frees the prefetches that nobody has asked for.
    pub fn sweep(&self) {
        self.started.lock().retain(|_, (started, _)| started.elapsed() < MAX_AGE);
    }
}
