//! Append sessions: many appends are in flight at once, and they are admitted and acknowledged in request order.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use duramen_api::{Appended, Code, Error, Result};
use duramen_node::access::{Guard, Session};
use duramen_proto::v1;
use futures::Stream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::Status;
use tracing::Instrument as _;

use super::framing::Incoming;
use super::{THROTTLE_NOTICE_INTERVAL, convert, error_status, wire_error};
use crate::edge::Edge;
use crate::listener::Reservation;

type PendingAck = Pin<Box<dyn Future<Output = Result<Appended>> + Send>>;

/// An entry in the ordered queue of what the session has yet to send to its client.
enum Pending {
    /// The pending result of the append with this client-chosen request number.
    Response(u64, PendingAck),
    /// The end of the call, with the status of a client error or of the node's shutdown.
    End(Status),
    /// A notice that the tenant's rate limit is delaying the next append.
    Throttled,
}

/// The response stream of a session.
///
/// A task admits up to `listen.session_appends` requests ahead of their responses. At that limit, or while the node's byte budget or the
/// tenant's rate is exhausted, the task stops reading, and HTTP/2 flow control applies backpressure to the client. Dropping the stream
/// aborts the task, but the appends that it has admitted still run.
pub(super) fn responses(
    edge: Arc<Edge>,
    guard: Guard,
    session: Session,
    requests: Incoming<v1::AppendSessionRequest>,
    reservation: Reservation,
    wants_notices: bool,
) -> impl Stream<Item = std::result::Result<v1::AppendSessionResponse, Status>> + Send {
    let (queue, mut pending) = mpsc::channel(edge.config.listen.session_appends);
    // Aborts its task when it is dropped.
    let mut admitting = JoinSet::new();
    admitting.spawn(duramen_handoff::host(
        admit(Arc::clone(&edge), guard.clone(), session, requests, reservation, queue, wants_notices)
            .in_current_span(),
    ));
    async_stream::stream! {
        while let Some(next) = pending.recv().await {
            match next {
                Pending::Response(request, result) => yield Ok(respond(&edge, request, result.await.map_err(|error| guard.disclose(error)))),
                Pending::Throttled => yield Ok(v1::AppendSessionResponse::default()),
                Pending::End(status) => {
                    yield Err(status);
                    break;
                }
            }
        }
        drop(admitting);
    }
}

fn respond(edge: &Edge, request: u64, result: Result<Appended>) -> v1::AppendSessionResponse {
    use v1::append_session_response::Outcome;
    let outcome = match result {
        Ok(appended) => Outcome::Ack(convert::ack(&appended)),
        Err(error) => {
            edge.metrics.failed(&error);
            Outcome::Error(wire_error(&error))
        }
    };
    let time = edge.latest_time().as_micros();
    v1::AppendSessionResponse { request, outcome: Some(outcome), time }
}

async fn admit(
    edge: Arc<Edge>,
    guard: Guard,
    mut session: Session,
    mut requests: Incoming<v1::AppendSessionRequest>,
    reservation: Reservation,
    queue: mpsc::Sender<Pending>,
    wants_notices: bool,
) {
    let notices = wants_notices.then_some(&queue);
    let mut is_first = true;
    loop {
        let next = async {
            wait_for_quota(&mut session, notices).await;
            let message = requests.next().await?;
            // Unless its token names a tenant, the session gets one from its first append.
            if std::mem::take(&mut is_first)
                && wants_notices
                && let Some(append) = message.as_ref().and_then(|message| message.append.as_ref())
                && let Ok(stream) = convert::stream_ref(&append.tenant, &append.stream)
            {
                session.assign(&stream).map_err(|error| error_status(&edge, &guard, error))?;
                wait_for_quota(&mut session, notices).await;
            }
            Ok(message)
        };
        let message = tokio::select! {
            () = edge.stopping.cancelled() => {
                let error = Error::new(Code::Unavailable, "the node is stopping; open a new session to continue");
                // Sending fails only if the client has disconnected.
                let _ = queue.send(Pending::End(error_status(&edge, &guard, error))).await;
                return;
            }
            message = next => message,
        };
        let pending = match message {
            Ok(None) => return,
            Err(status) => Pending::End(status),
            Ok(Some(v1::AppendSessionRequest { request, append })) => {
                let result = start(&guard, &mut session, append).await;
                // Release the receive budget now, because the next request may not be read until the client has read responses.
                reservation.release();
                Pending::Response(request, result)
            }
        };
        let last = matches!(pending, Pending::End(_));
        if queue.send(pending).await.is_err() || last {
            return;
        }
    }
}

/// Waits until the tenant's rate allows the next append, and sends throttle notices meanwhile.
async fn wait_for_quota(session: &mut Session, notices: Option<&mpsc::Sender<Pending>>) {
    let mut ready = std::pin::pin!(session.ready());
    let Some(queue) = notices else { return ready.await };
    while tokio::time::timeout(THROTTLE_NOTICE_INTERVAL, ready.as_mut()).await.is_err() {
        // If the queue is full, the client has other messages to read.
        let _ = queue.try_send(Pending::Throttled);
    }
}

/// Admits an append, which fixes its order in its stream. Returns a future that waits for the acknowledgement.
async fn start(guard: &Guard, session: &mut Session, append: Option<v1::AppendRequest>) -> PendingAck {
    let admitted = async {
        let append =
            append.ok_or_else(|| convert::invalid("the field `append` is required in a session request"))?;
        let append = convert::append(append, |stream| guard.encoder(stream))?;
        session.admit(append).await
    };
    match admitted.await {
        Ok(acknowledged) => Box::pin(acknowledged),
        Err(error) => Box::pin(std::future::ready(Err(error))),
    }
}
