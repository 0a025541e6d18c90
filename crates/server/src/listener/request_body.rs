//! Enforces a shared byte budget and a minimum transfer rate on request bodies that are still arriving.
//!
//! A message is a whole HTTP body, or one message of a gRPC call (a 5-byte prefix with the length, then the payload). It counts against the
//! budget from its first byte until it is complete and consumed. A handler that polls for more data has consumed the previous message, and
//! a handler that won't poll again soon can release its [`Reservation`] explicitly. Later stages have their own budgets. A call may be idle
//! between two messages for any length of time.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{Code, Error};
use duramen_telemetry::Metrics;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep};
use tokio_util::sync::PollSemaphore;

/// The minimum average transfer rate of a message, in bytes per second. In addition, no pause may exceed the grace period.
pub(super) const MIN_BYTES_PER_SECOND: u64 = 64 << 10;
/// The length of a gRPC message's prefix: the compressed flag and the message length.
pub(crate) const GRPC_PREFIX_BYTES: usize = 5;

/// The byte budget that all incomplete messages share, and the grace period that a message gets before the minimum rate applies.
#[derive(Debug, Clone)]
pub(crate) struct ReceiveBudget {
    budget: Arc<Semaphore>,
    bytes: usize,
    grace: Duration,
    metrics: Arc<Metrics>,
}

impl ReceiveBudget {
    pub(super) fn new(bytes: usize, grace: Duration, metrics: Arc<Metrics>) -> Self {
        let bytes = bytes.min(Semaphore::MAX_PERMITS);
        Self { budget: Arc::new(Semaphore::new(bytes)), bytes, grace, metrics }
    }

    /// Reserves memory for a whole message. Returns `None` if that takes longer than the grace period.
    pub(super) async fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let permits = u32::try_from(bytes.min(self.bytes)).unwrap_or(u32::MAX);
        tokio::time::timeout(self.grace, Arc::clone(&self.budget).acquire_many_owned(permits))
            .await
            .ok()?
            .ok()
    }
}

/// Why a request body was aborted. The incomplete message had no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("the request body stalled or arrived too slowly (listen.header_timeout); send it without pauses")]
    TooSlow,
    #[error(
        "partly received requests have used up their share of log.byte_budget; retry with smaller or \
         fewer concurrent requests"
    )]
    OverBudget,
}

impl BodyError {
    /// Finds this error in the source chain of `error`.
    pub(crate) fn of(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        let mut next = Some(error);
        while let Some(error) = next {
            if let Some(cut) = error.downcast_ref() {
                return Some(*cut);
            }
            next = error.source();
        }
        None
    }
}

impl From<BodyError> for Error {
    fn from(cut: BodyError) -> Self {
        let code = match cut {
            BodyError::TooSlow => Code::Unavailable,
            BodyError::OverBudget => Code::ResourceExhausted,
        };
        Self::new(code, cut.to_string())
    }
}

/// The part of the receive budget that one body holds.
///
/// It is stored in the request's extensions, for handlers that consume a message long before they poll for the next one.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reservation(Arc<Mutex<ReservationState>>);

#[derive(Debug, Default)]
struct ReservationState {
    permit: Option<OwnedSemaphorePermit>,
    is_waived: bool,
}

impl Reservation {
    /// Releases the reserved bytes. The body reserves again when it is next polled.
    pub(crate) fn release(&self) {
        self.keep(0);
    }

    /// Releases the reserved bytes permanently, because the rest of the body is discarded as it arrives.
    pub(crate) fn waive(&self) {
        *self.0.lock() = ReservationState { permit: None, is_waived: true };
    }

    fn keep(&self, bytes: usize) {
        let mut held = self.0.lock();
        if let Some(permit) = held.permit.as_mut() {
            drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        }
    }

    /// How many more bytes must be reserved to hold `bytes`.
    fn shortfall(&self, bytes: usize) -> usize {
        let held = self.0.lock();
        let has = held.permit.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        if held.is_waived { 0 } else { bytes.saturating_sub(has) }
    }

    fn add(&self, more: OwnedSemaphorePermit) {
        let mut held = self.0.lock();
        match held.permit.as_mut() {
            Some(permit) => permit.merge(more),
            None => held.permit = Some(more),
        }
    }
}

/// How a body is divided into messages, and the position in the current message.
#[derive(Debug)]
enum Framing {
    /// The whole body is one message.
    Whole,
    /// Each message has a gRPC length prefix.
    Prefixed { prefix: [u8; GRPC_PREFIX_BYTES], have: usize, left: usize },
}

/// A request body that fails if it arrives too slowly, or waits too long for the receive budget.
#[derive(Debug)]
pub(super) struct BudgetedBody<B> {
    inner: B,
    receive_budget: ReceiveBudget,
    framing: Framing,
    /// The bytes received so far of the incomplete message.
    partial: usize,
    /// Covers the incomplete message, and complete messages until the body is polled again.
    reservation: Reservation,
    waiting: PollSemaphore,
    /// Data that has arrived and is waiting for budget.
    next: Option<Bytes>,
    /// The total time spent waiting for the current message. Time in which the handler is not reading doesn't count against the client.
    waited: Duration,
    since: Option<Instant>,
    /// The deadline of the current wait.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<B: Body> BudgetedBody<B> {
    pub(super) fn new(inner: B, is_grpc: bool, receive_budget: ReceiveBudget) -> Self {
        let framing = if is_grpc {
            Framing::Prefixed { prefix: [0; GRPC_PREFIX_BYTES], have: 0, left: 0 }
        } else {
            Framing::Whole
        };
        let waiting = PollSemaphore::new(Arc::clone(&receive_budget.budget));
        Self {
            inner,
            receive_budget,
            framing,
            partial: 0,
            reservation: Reservation::default(),
            waiting,
            next: None,
            waited: Duration::ZERO,
            since: None,
            deadline: None,
        }
    }

    pub(super) fn reservation(&self) -> Reservation {
        self.reservation.clone()
    }

    /// Advances the framing over `data`, and updates the size of the incomplete message.
    fn take(&mut self, data: &[u8]) {
        match &mut self.framing {
            Framing::Whole if self.inner.is_end_stream() => self.partial = 0,
            Framing::Whole => self.partial = self.partial.saturating_add(data.len()),
            Framing::Prefixed { prefix, have, left } => {
                let mut rest = data;
                while !rest.is_empty() {
                    let wanted = if *have < GRPC_PREFIX_BYTES {
                        GRPC_PREFIX_BYTES.saturating_sub(*have)
                    } else {
                        *left
                    };
                    let (taken, more) = rest.split_at(wanted.min(rest.len()));
                    rest = more;
                    self.partial = self.partial.saturating_add(taken.len());
                    if *have < GRPC_PREFIX_BYTES {
                        if let Some(place) = prefix.get_mut(*have..have.saturating_add(taken.len())) {
                            place.copy_from_slice(taken);
                        }
                        *have = have.saturating_add(taken.len());
                        if *have == GRPC_PREFIX_BYTES {
                            let [_, length @ ..] = *prefix;
                            *left = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
                        }
                    } else {
                        *left = left.saturating_sub(taken.len());
                    }
                    if *have == GRPC_PREFIX_BYTES && *left == 0 {
                        *have = 0;
                        self.partial = 0;
                        self.waited = Duration::ZERO;
                    }
                }
            }
        }
    }

    /// The total time that the current message may take.
    fn allowed(&self) -> Duration {
        let bytes = u64::try_from(self.partial).unwrap_or(u64::MAX);
        self.receive_budget.grace + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND)
    }

    /// Starts or continues waiting for the rest of a message. Returns whether the wait has timed out.
    fn waits_too_long(&mut self, context: &mut Context<'_>) -> bool {
        // A client that announces an HTTP body must send it, but a gRPC call may be idle between messages.
        let is_owed = self.partial > 0 || matches!(self.framing, Framing::Whole);
        if is_owed && self.since.is_none() {
            self.since = Some(Instant::now());
            let left = self.allowed().saturating_sub(self.waited).min(self.receive_budget.grace);
            self.deadline = Some(Box::pin(tokio::time::sleep(left)));
        }
        is_owed && self.is_late(context)
    }

    /// Ends the wait for the client. Returns whether the message as a whole is too slow.
    fn waited_too_long(&mut self) -> bool {
        self.waited += self.since.take().map_or(Duration::ZERO, |since| since.elapsed());
        self.deadline = None;
        self.waited > self.allowed()
    }

    /// Reserves the budget that the incomplete message still lacks.
    fn poll_reserve(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let lacking = self.reservation.shortfall(self.partial.min(self.receive_budget.bytes));
        let lacking = u32::try_from(lacking).unwrap_or(u32::MAX);
        if lacking == 0 {
            return Poll::Ready(());
        }
        match self.waiting.poll_acquire_many(context, lacking) {
            Poll::Ready(Some(more)) => {
                self.deadline = None;
                self.reservation.add(more);
                Poll::Ready(())
            }
            // The semaphore is never closed.
            Poll::Ready(None) => Poll::Ready(()),
            Poll::Pending => {
                let grace = self.receive_budget.grace;
                self.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(grace)));
                Poll::Pending
            }
        }
    }

    fn is_late(&mut self, context: &mut Context<'_>) -> bool {
        self.deadline.as_mut().is_some_and(|deadline| deadline.as_mut().poll(context).is_ready())
    }

    /// Releases the body's budget and builds the error that ends it, in the form that its protocol's handler expects.
    fn cut(&mut self, cut: BodyError) -> axum::BoxError {
        self.reservation.release();
        self.next = None;
        self.deadline = None;
        // Replacing the semaphore handle also leaves its wait queue.
        self.waiting = PollSemaphore::new(Arc::clone(&self.receive_budget.budget));
        match self.framing {
            Framing::Whole => cut.into(),
            Framing::Prefixed { .. } => {
                let error = Error::from(cut);
                self.receive_budget.metrics.failed(&error);
                crate::grpc::status(&error).into()
            }
        }
    }
}

impl<B> Body for BudgetedBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<axum::BoxError>,
{
    type Data = Bytes;
    type Error = axum::BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::BoxError>>> {
        let this = self.get_mut();
        if this.next.is_none() {
            // A handler that polls again has consumed the complete messages. Until then it may have been waiting for another budget.
            this.reservation.keep(this.partial);
            match Pin::new(&mut this.inner).poll_frame(context) {
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => {
                        let is_late = this.waited_too_long();
                        this.take(&data);
                        if is_late && this.partial > 0 {
                            return Poll::Ready(Some(Err(this.cut(BodyError::TooSlow))));
                        }
                        this.next = Some(data);
                    }
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error.into()))),
                Poll::Ready(None) => {
                    this.reservation.release();
                    return Poll::Ready(None);
                }
                Poll::Pending if this.waits_too_long(context) => {
                    return Poll::Ready(Some(Err(this.cut(BodyError::TooSlow))));
                }
                Poll::Pending => return Poll::Pending,
            }
        }
        match this.poll_reserve(context) {
            Poll::Ready(()) => Poll::Ready(this.next.take().map(|data| Ok(Frame::data(data)))),
            Poll::Pending if this.is_late(context) => Poll::Ready(Some(Err(this.cut(BodyError::OverBudget)))),
            Poll::Pending => Poll::Pending,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.next.is_none() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests;
