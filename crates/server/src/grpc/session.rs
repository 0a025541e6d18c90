//! An append session: requests are admitted in their order, answered in their order, many at once.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use duramen_api::{Appended, Code, Error, Result};
use duramen_node::access::{Guard, Session};
use duramen_proto::v1;
use futures::{FutureExt as _, Stream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::Status;
use tracing::Instrument as _;

use super::framing::Incoming;
use super::{convert, refuse, wire_error};
use crate::edge::Edge;
use crate::listener::Room;

type Answer = Pin<Box<dyn Future<Output = Result<Appended>> + Send>>;

/// One thing that the session owes its client, in order.
enum Owed {
    /// The answer to the append that the client gave this number.
    Answer(u64, Answer),
    /// The end of the call, with the client's own or the node's status.
    End(Status),
}

/// The answers of a session.
///
/// A task admits requests ahead of the answers, at most `listen.session_appends` of them; beyond that, or while the
/// node's byte budget or the tenant's rate is used up, it stops reading and HTTP/2's flow control holds the client back. Dropping the
/// stream ends the task; what it admitted is carried out all the same.
pub(super) fn answers(
    edge: Arc<Edge>,
    guard: Guard,
    session: Session,
    requests: Incoming<v1::AppendSessionRequest>,
    room: Room,
) -> impl Stream<Item = std::result::Result<v1::AppendSessionResponse, Status>> + Send {
    let (owe, mut owed) = mpsc::channel(edge.config.listen.session_appends);
    // Aborts its task when it is dropped.
    let mut admitting = JoinSet::new();
    admitting.spawn(admit(Arc::clone(&edge), guard.clone(), session, requests, room, owe).in_current_span());
    async_stream::stream! {
        while let Some(next) = owed.recv().await {
            match next {
                Owed::Answer(request, answer) => yield Ok(respond(&edge, request, answer.await.map_err(|error| guard.disclose(error)))),
                Owed::End(status) => {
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
    room: Room,
    owe: mpsc::Sender<Owed>,
) {
    loop {
        let message = tokio::select! {
            () = edge.stopping.cancelled() => {
                let error = Error::new(Code::Unavailable, "the node is stopping: go on in a new session");
                // The client is gone where this can't be sent; so below.
                let _ = owe.send(Owed::End(refuse(&edge, &guard, error))).await;
                return;
            }
            message = session.ready().then(|()| requests.next()) => message,
        };
        let owed = match message {
            Ok(None) => return,
            Err(status) => Owed::End(status),
            Ok(Some(v1::AppendSessionRequest { request, append })) => {
                let answer = start(&guard, &mut session, append).await;
                // The next one may not be asked for until the client has read answers.
                room.release();
                Owed::Answer(request, answer)
            }
        };
        let last = matches!(owed, Owed::End(_));
        if owe.send(owed).await.is_err() || last {
            return;
        }
    }
}

/// Gives an append its place in its stream's order; the answer is what waits for the acknowledgement.
async fn start(guard: &Guard, session: &mut Session, append: Option<v1::AppendRequest>) -> Answer {
    let admitted = async {
        let append = append.ok_or_else(|| convert::invalid("a request of a session needs its append"))?;
        let append = convert::append(append, |stream| guard.encoder(stream))?;
        session.admit(append).await
    };
    match admitted.await {
        Ok(acknowledged) => Box::pin(acknowledged),
        Err(error) => Box::pin(std::future::ready(Err(error))),
    }
}
