//! What gRPC and HTTP share: the node behind them, time limits, errors as they travel, records out of batches.

mod auth;
mod linger;
mod records;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_config::Config;
use duramen_node::Node;
use duramen_telemetry::Metrics;
use duramen_types::HybridTime;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

pub(crate) use auth::{Origin, guarded};
pub(crate) use records::{Decompressed, Pieces, size};

/// Requests that were not let in and whose bodies are being discarded. They count against no other limit; further ones are cut off.
const STRANGERS: usize = 64;

/// A node as its interfaces see it. Shared by all connections.
#[derive(Debug)]
pub(crate) struct Edge {
    /// Private: a request reaches it through its guard alone.
    node: Node,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) config: Arc<Config>,
    /// Cancelled when the node is to stop: long-running calls then end.
    pub(crate) stopping: CancellationToken,
    pub(crate) decompressed: Decompressed,
    strangers: Semaphore,
    started: u64,
    requests: AtomicU64,
}

impl Edge {
    pub(crate) fn new(
        node: Node,
        config: Arc<Config>,
        metrics: Arc<Metrics>,
        stopping: CancellationToken,
    ) -> Self {
        Self {
            started: node.latest_time().as_micros(),
            requests: AtomicU64::new(0),
            node,
            metrics,
            config,
            stopping,
            decompressed: Decompressed::default(),
            strangers: Semaphore::new(STRANGERS),
        }
    }

    pub(crate) fn wall_time(&self) -> HybridTime {
        self.node.wall_time()
    }

    pub(crate) fn latest_time(&self) -> HybridTime {
        self.node.latest_time()
    }

    pub(crate) async fn observe_time(&self, seen: HybridTime) -> Result<()> {
        self.node.merge_client_time(seen).await
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.node.uptime()
    }

    pub(crate) fn leads(&self, stream: &StreamRef) -> bool {
        self.node.leads(stream)
    }

    /// An id for a request that brought none: unique in this process, and unlikely to be another's.
    fn request_id(&self) -> String {
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        format!("{:x}-{number:x}", self.started & 0xffff_ffff)
    }
}

/// Bounds an operation that changes something: beyond its limit its outcome is unknown.
pub(crate) async fn changing<T>(
    limit: Option<Duration>,
    operation: impl Future<Output = Result<T>>,
) -> Result<T> {
    within(limit, operation).await.unwrap_or_else(|limit| Err(unknown_outcome(limit)))
}

/// Bounds an operation that only looks.
pub(crate) async fn looking<T>(
    limit: Option<Duration>,
    operation: impl Future<Output = Result<T>>,
) -> Result<T> {
    within(limit, operation).await.unwrap_or_else(|limit| {
        let message = format!("no answer within the {limit:?} that the client allows; nothing was changed");
        Err(Error::new(Code::Unavailable, message))
    })
}

async fn within<T>(
    limit: Option<Duration>,
    operation: impl Future<Output = T>,
) -> std::result::Result<T, Duration> {
    match limit {
        Some(limit) => tokio::time::timeout(limit, operation).await.map_err(|_| limit),
        None => Ok(operation.await),
    }
}

/// What a time-out of a change is answered with.
pub(crate) fn unknown_outcome(limit: Duration) -> Error {
    let message = format!(
        "no answer within {limit:?}: it may have been done or may still be. Look before repeating it, or repeat it \
         with a producer stamp or match_offset"
    );
    Error::new(Code::UnknownOutcome, message)
}

/// How long a client should wait before it tries again; `None` where trying again makes no sense, or can be done at once.
pub(crate) fn retry_after(error: &Error) -> Option<Duration> {
    match error.code {
        Code::RateLimited => error.more().retry_after,
        // Freed as soon as what is in flight is acknowledged.
        Code::ResourceExhausted => Some(Duration::from_millis(100)),
        Code::DiskFull => Some(Duration::from_secs(1)),
        Code::InvalidArgument
        | Code::RecordTooLarge
        | Code::BatchTooLarge
        | Code::EmptyBatch
        | Code::UnknownTenant
        | Code::UnknownStream
        | Code::UnknownCursor
        | Code::UnknownRestorePoint
        | Code::StreamExists
        | Code::TenantExists
        | Code::RestorePointExists
        | Code::OffsetMismatch
        | Code::Fenced
        | Code::ProducerFenced
        | Code::OutOfOrderSequence
        | Code::UnknownProducer
        | Code::ConfigChanged
        | Code::OutOfRange
        | Code::LimitReached
        | Code::Unavailable
        | Code::UnknownOutcome
        | Code::NotCovered
        | Code::FutureTime
        | Code::Corruption
        | Code::Unimplemented
        | Code::Unauthenticated
        | Code::PermissionDenied
        | Code::Internal => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Option<Duration> = Some(Duration::from_millis(1));

    #[tokio::test]
    async fn beyond_its_deadline_a_change_has_an_unknown_outcome() {
        let error = changing(SHORT, std::future::pending::<Result<()>>()).await.unwrap_err();
        assert_eq!(error.code, Code::UnknownOutcome);
        assert!(error.code.may_have_had_effect());
    }

    #[tokio::test]
    async fn beyond_its_deadline_a_look_has_changed_nothing() {
        let error = looking(SHORT, std::future::pending::<Result<()>>()).await.unwrap_err();
        assert_eq!(error.code, Code::Unavailable);
        assert!(!error.code.may_have_had_effect());
    }

    #[tokio::test]
    async fn within_its_deadline_an_operation_keeps_its_answer() {
        assert_eq!(changing(Some(Duration::from_secs(60)), async { Ok(7) }).await.ok(), Some(7));
        assert_eq!(looking(None, async { Ok(7) }).await.ok(), Some(7));
    }
}
