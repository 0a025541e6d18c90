//! Code shared by gRPC and HTTP: access to the node, authentication, timeouts, retry hints, and decoding batches into records.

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
use duramen_node::access::{Caller, Entrance, Guard, Presented};
use duramen_scram::Proof;
use duramen_telemetry::Metrics;
use duramen_types::HybridTime;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::warnings::Warnings;

pub(crate) use auth::{Origin, with_authentication};
pub(crate) use records::{DecompressionCache, RecordChunks, size};

/// The most rejected requests whose bodies are drained at once. No other limit applies to them, so further ones are cut off without
/// draining.
const MAX_REJECTED_DRAINS: usize = 64;

/// The view of the node that request handlers have. Shared by all connections.
#[derive(Debug)]
pub(crate) struct Edge {
    /// Private, so that a handler can reach the node's data only through its request's `Guard`.
    node: Node,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) config: Arc<Config>,
    /// Cancelled when shutdown begins, which ends long-running calls.
    pub(crate) stopping: CancellationToken,
    pub(crate) decompressed: DecompressionCache,
    rejected_drains: Semaphore,
    warnings: Warnings,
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
            warnings: Warnings::default(),
            node,
            metrics,
            config,
            stopping,
            decompressed: DecompressionCache::default(),
            rejected_drains: Semaphore::new(MAX_REJECTED_DRAINS),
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

    /// Authenticates a Kafka connection, which counts as one call.
    pub(crate) async fn enter_connection(&self, origin: &Origin, token: Presented<'_>) -> Result<Guard> {
        let caller = Caller {
            from: origin.client,
            request_id: self.request_id(),
            entrance: Entrance::Clients,
            lacks_tls: origin.lacks_tls,
        };
        self.node.enter_as(caller, &token.with_certificate(origin.certificate.as_deref())).await
    }

    pub(crate) fn enter_as_own_mirror(&self) -> Guard {
        self.node.enter_as_own_mirror(self.request_id())
    }

    pub(crate) async fn verify_scram(
        &self,
        origin: &Origin,
        proof: &Proof,
    ) -> Result<(Presented<'static>, String)> {
        self.node.verify_scram(origin.client, proof).await
    }

    /// Generates an id for a request that has none. It is unique in this process, and unlikely to collide with the ids of another process.
    fn request_id(&self) -> String {
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        format!("{:x}-{number:x}", self.started & 0xffff_ffff)
    }
}

/// Runs a mutation with an optional timeout. If the timeout expires, the outcome is unknown.
pub(crate) async fn mutation_with_timeout<T>(
    limit: Option<Duration>,
    operation: impl Future<Output = Result<T>>,
) -> Result<T> {
    within(limit, operation).await.unwrap_or_else(|limit| Err(unknown_outcome(limit)))
}

/// Runs a read-only operation with an optional timeout. If the timeout expires, nothing has changed.
pub(crate) async fn query_with_timeout<T>(
    limit: Option<Duration>,
    operation: impl Future<Output = Result<T>>,
) -> Result<T> {
    within(limit, operation).await.unwrap_or_else(|limit| {
        let message = format!("the request exceeded the client's deadline of {limit:?}; nothing was changed");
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

/// The error for a mutation that timed out.
pub(crate) fn unknown_outcome(limit: Duration) -> Error {
    let message = format!(
        "the request timed out after {limit:?} and may still take effect; check its outcome before you \
         retry, unless it is an append with a producer id or match_offset"
    );
    Error::new(Code::UnknownOutcome, message)
}

/// How long a client should wait before it retries. `None` if a retry is pointless or needs no delay.
pub(crate) fn retry_after(error: &Error) -> Option<Duration> {
    match error.code {
        Code::RateLimited | Code::Unavailable => error.more().retry_after,
        // The byte budget is released as soon as the appends in flight are acknowledged.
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

    const SHORT_TIMEOUT: Option<Duration> = Some(Duration::from_millis(1));

    #[tokio::test]
    async fn timed_out_mutation_has_an_unknown_outcome() {
        let error =
            mutation_with_timeout(SHORT_TIMEOUT, std::future::pending::<Result<()>>()).await.unwrap_err();
        assert_eq!(error.code, Code::UnknownOutcome);
        assert!(error.code.may_have_had_effect());
    }

    #[tokio::test]
    async fn timed_out_query_has_no_effect() {
        let error =
            query_with_timeout(SHORT_TIMEOUT, std::future::pending::<Result<()>>()).await.unwrap_err();
        assert_eq!(error.code, Code::Unavailable);
        assert!(!error.code.may_have_had_effect());
    }

    #[tokio::test]
    async fn operation_within_its_deadline_returns_its_result() {
        assert_eq!(mutation_with_timeout(Some(Duration::from_secs(60)), async { Ok(7) }).await.ok(), Some(7));
        assert_eq!(query_with_timeout(None, async { Ok(7) }).await.ok(), Some(7));
    }
}
