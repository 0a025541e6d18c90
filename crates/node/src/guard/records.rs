//! Appends and reads.

use duramen_api::{AppendRequest, Appended, Encoder, ReadRequest, Result, StreamRef};
use duramen_streams::access_control::LIMIT_POLL_INTERVAL;
use duramen_streams::access_control::Throttle;
use duramen_streams::append::PendingAppend;
use duramen_streams::read::trace::ReadTrace;
use duramen_streams::read::{ReadSession, ViewRequest};
use duramen_telemetry::traced_step;
use duramen_types::{ProducerId, TenantName};
use tracing::Instrument as _;

use super::{Guard, Limit, Right, named};

/// The minimum size for which an append is charged. A smaller one costs the node about as much.
pub(super) const MIN_CHARGED_BYTES: u64 = 1 << 10;

/// The appends of one session. A rate limit throttles them and never rejects one, because a rejection would break their order.
#[derive(Debug)]
pub struct Session {
    guard: Guard,
    throttle: Option<Throttle>,
}

impl Guard {
    pub fn encoder(&self, stream: StreamRef) -> Encoder {
        self.node().encoder(stream)
    }

    /// Checks whether an append to the stream would be allowed, before its records are received.
    pub fn may_append(&self, stream: &StreamRef) -> Result<()> {
        if self.enforced().is_some() {
            self.check_stream(&[Right::Append], stream)?;
        }
        Ok(())
    }

    /// A single append. It is rejected if it would have to wait.
    pub async fn append(&self, request: AppendRequest) -> Result<Appended> {
        self.check_stream(&[Right::Append], &request.stream)?;
        self.count_call(&request.stream.tenant)?;
        let throttle = self.node().access().quotas.throttle(&request.stream.tenant, Limit::AppendRate);
        let bytes = cost(&request);
        throttle.take(bytes)?;
        let reservation = self.node().access().quotas.reserve_stream(&request.stream).await?;
        let pending = self.node().append_within_quota(request, false, reservation).await?;
        acknowledged(pending, throttle, bytes).await
    }

    pub fn session(&self) -> Result<Session> {
        self.check_appender()?;
        let tenant = self.enforced().and_then(|token| token.tenant.as_ref());
        Ok(Session {
            guard: self.clone(),
            throttle: tenant.map(|tenant| self.node().access().quotas.throttle(tenant, Limit::AppendRate)),
        })
    }

    pub async fn allocate_producer(&self) -> Result<ProducerId> {
        self.check_appender()?;
        // The request names no tenant.
        let tenant =
            self.token().and_then(|token| token.tenant.clone()).or(TenantName::parse("default").ok());
        if let Some(tenant) = tenant
            && !self.token().is_some_and(|token| token.is_full_admin())
        {
            self.node().access().quotas.throttle(&tenant, Limit::OperationRate).take(1)?;
        }
        self.node().allocate_producer().await
    }

    pub async fn read(&self, request: ReadRequest) -> Result<ReadSession> {
        self.read_view(request, ViewRequest::default()).await
    }

    pub async fn read_view(&self, request: ReadRequest, view: ViewRequest) -> Result<ReadSession> {
        self.check_read(&[Right::Read], &request.stream, request.as_of)?;
        let throttle = self.node().access().quotas.throttle(&request.stream.tenant, Limit::ReadRate);
        let trace = ReadTrace::start(&request.stream);
        let opening = trace.span.in_scope(|| traced_step!("open"));
        let mut session = self.node().read_view(request, view).instrument(opening).await?;
        session.trace = trace;
        session.throttle = Some(throttle);
        Ok(session)
    }

    fn check_appender(&self) -> Result<()> {
        self.check(None, |token| token.has_any(&[Right::Append]), || named(&[Right::Append]))
    }
}

impl Session {
    /// Waits until the next request may be read. Meanwhile the session holds nothing that other tenants need.
    pub async fn ready(&mut self) {
        if let Some(throttle) = &mut self.throttle {
            throttle.wait().await;
        }
    }

    /// Counts the session as a call of the stream's tenant, unless it already has a tenant. If the tenant has too many open calls, this
    /// fails, whereas [`admit`](Self::admit) would wait. A missing permission is left for `admit` to report.
    pub fn assign(&mut self, stream: &StreamRef) -> Result<()> {
        if self.throttle.is_none() && self.guard.may_append(stream).is_ok() {
            self.guard.count_call(&stream.tenant)?;
            self.throttle =
                Some(self.guard.node().access().quotas.throttle(&stream.tenant, Limit::AppendRate));
        }
        Ok(())
    }

    /// Admits an append, which fixes its order in the stream. The returned future waits for the acknowledgement.
    pub async fn admit(
        &mut self,
        request: AppendRequest,
    ) -> Result<impl Future<Output = Result<Appended>> + use<>> {
        let node = self.guard.node();
        let tenant = &request.stream.tenant;
        let bytes = cost(&request);
        self.guard.check_stream(&[Right::Append], &request.stream)?;
        let throttle = match &mut self.throttle {
            Some(throttle) if throttle.name == *tenant => throttle,
            other => {
                while self.guard.count_call(tenant).is_err() {
                    tokio::time::sleep(LIMIT_POLL_INTERVAL).await;
                }
                let throttle = other.insert(node.access().quotas.throttle(tenant, Limit::AppendRate));
                throttle.wait().await;
                throttle
            }
        };
        throttle.charge(bytes);
        let reservation = node.access().quotas.reserve_stream(&request.stream).await?;
        Ok(acknowledged(node.append_within_quota(request, true, reservation).await?, throttle.clone(), bytes))
    }
}

fn cost(request: &AppendRequest) -> u64 {
    (request.payload.bytes() as u64).max(MIN_CHARGED_BYTES)
}

/// Waits for the acknowledgement. A duplicate gets half of its cost refunded: it is not the producer's fault, but the log stores it anyway.
async fn acknowledged(pending: PendingAppend, throttle: Throttle, bytes: u64) -> Result<Appended> {
    // Boxed, so that the many appends that are queued in a session stay small until their turn.
    let appended = Box::pin(pending.acknowledged()).await?;
    if appended.duplicate {
        throttle.refund(bytes / 2);
    }
    Ok(appended)
}
