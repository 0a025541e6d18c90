//! Producer ids for idempotent appenders. Each stream tracks a producer's sequence numbers separately, so one id can serve many streams,
//! but only one appender per stream.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};

use duramen_types::{ProducerId, StreamName, TenantName};
use tokio::sync::Mutex;

use crate::{Client, Error};

/// The maximum number of streams that share an id, which bounds the set that the client has to remember.
const MAX_STREAMS_PER_ID: usize = 10_000;

/// Hands out producer ids to a client's appenders.
#[derive(Debug, Default)]
pub(crate) struct Producers {
    last: Mutex<LastAllocation>,
    /// The number of failed allocations.
    failures: AtomicU64,
}

#[derive(Debug, Default)]
struct LastAllocation {
    id: Option<ProducerId>,
    /// The streams that have used `id`.
    streams: HashSet<(TenantName, StreamName)>,
    /// The error of the last failed allocation.
    error: Option<Error>,
}

impl Producers {
    /// Returns an id that has not been used with `stream`. Concurrent callers wait for a single allocation, and share its error if it
    /// fails.
    pub(crate) async fn id_for(&self, client: &Client, stream: &StreamName) -> Result<ProducerId, Error> {
        let stream = (client.tenant().clone(), stream.clone());
        let failures = self.failures.load(Ordering::Acquire);
        let mut last = self.last.lock().await;
        if let Some(id) = last.id
            && last.streams.len() < MAX_STREAMS_PER_ID
            && !last.streams.contains(&stream)
        {
            last.streams.insert(stream);
            return Ok(id);
        }
        if let Some(error) = &last.error
            && self.failures.load(Ordering::Acquire) > failures
        {
            return Err(error.clone());
        }
        match client.allocate_producer().await {
            Ok(id) => {
                *last = LastAllocation { id: Some(id), streams: HashSet::from([stream]), error: None };
                Ok(id)
            }
            Err(error) => {
                last.error = Some(error.clone());
                self.failures.fetch_add(1, Ordering::AcqRel);
                Err(error)
            }
        }
    }
}
