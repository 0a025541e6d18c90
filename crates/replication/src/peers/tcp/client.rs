//! The client side of a peer connection.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use super::{Frame, Handshakes, IDLE_TIMEOUT, Incoming, Outgoing, RpcError};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection counts as dead if nothing arrives within a request's timeout, or within this time if that is longer.
const MIN_SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// A connection that got a response this recently is kept when its sibling is found dead: the peer is slow then, not unreachable, and
/// dropping the connection would leave the outcome of its requests unknown. Peers exchange their status once a second.
const RECENTLY_HEARD: Duration = Duration::from_secs(2);

type Reply = oneshot::Sender<Result<Bytes, RpcError>>;

#[derive(Debug)]
pub(super) struct Call {
    pub(super) request: Vec<Bytes>,
    pub(super) limit: Duration,
    pub(super) reply: Reply,
}

/// Requests that were sent and have no response yet.
#[derive(Default)]
struct PendingCalls {
    calls: BTreeMap<u64, Reply>,
    dead_at: Option<Instant>,
    /// When the connection was established or last got a response.
    heard: Option<Instant>,
}

pub(super) fn unreachable_error(address: &str) -> RpcError {
    RpcError::Unsent(format!("{address} is unreachable"))
}

/// Sends calls over one connection, and closes their queue when the connection ends.
///
/// `dead` is shared with the other connections to the same peer. A failure is signalled there. A close that the peer announced is
/// not, because the peer still sends the responses that it owes.
pub(super) async fn run(
    address: String,
    handshakes: Arc<Handshakes>,
    mut queue: mpsc::UnboundedReceiver<Call>,
    dead: watch::Sender<()>,
) {
    let open = Mutex::new(PendingCalls::default());
    // Here and below, the caller may have stopped waiting.
    let reject = |reply: Reply| drop(reply.send(Err(unreachable_error(&address))));
    let mut ending = None;
    if let Ok(Ok(connection)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(&address)).await
        && let Ok((mut from, to)) = handshakes.connect(connection).await
    {
        open.lock().heard = Some(Instant::now());
        let taken = tokio::select! {
            biased;
            taken = receive(&mut from, &open) => taken.ok(),
            // After a failed write there may still be responses to read.
            Ok(()) = send(to, &mut queue, &open) => None,
            () = watch(&open) => None,
            () = watch_sibling(dead.subscribe(), &open) => None,
        };
        if taken.is_none() {
            dead.send_replace(());
        }
        ending = taken.zip(Some(from));
    }
    queue.close();
    while let Some(call) = queue.recv().await {
        reject(call.reply);
    }
    if let Some((taken, mut from)) = ending {
        open.lock().calls.split_off(&taken.saturating_add(1)).into_values().for_each(reject);
        let _ = timeout(IDLE_TIMEOUT, receive(&mut from, &open)).await;
    }
}

async fn send(
    mut to: Outgoing,
    queue: &mut mpsc::UnboundedReceiver<Call>,
    open: &Mutex<PendingCalls>,
) -> io::Result<()> {
    let mut number = 0;
    while let Some(Call { request, limit, reply }) = queue.recv().await {
        if !reply.is_closed() {
            number += 1;
            {
                let mut open = open.lock();
                let due = Instant::now() + limit.max(MIN_SILENCE_TIMEOUT);
                open.calls.insert(number, reply);
                open.dead_at = Some(open.dead_at.map_or(due, |at| at.min(due)));
            }
            Frame::write(&mut to, number, limit, &request).await?;
        }
        if queue.is_empty() {
            to.flush().await?;
        }
    }
    Ok(())
}

/// Delivers responses until the peer stops reading. Returns the number of the last request that the peer accepted.
async fn receive(from: &mut Incoming, open: &Mutex<PendingCalls>) -> io::Result<u64> {
    loop {
        let Frame { number, body, .. } = Frame::read(from).await?;
        if body.is_empty() {
            return Ok(number);
        }
        let mut open = open.lock();
        open.dead_at = None;
        open.heard = Some(Instant::now());
        if let Some(reply) = open.calls.remove(&number) {
            let _ = reply.send(Ok(body));
        }
    }
}

/// Returns when the peer is silent. TCP takes minutes to report a connection whose packets are dropped.
async fn watch(open: &Mutex<PendingCalls>) {
    loop {
        tokio::time::sleep(MIN_SILENCE_TIMEOUT / 3).await;
        let mut open = open.lock();
        if open.dead_at.is_some_and(|at| at < Instant::now()) {
            return;
        }
        // A blocked write sets no deadline of its own.
        if !open.calls.is_empty() {
            open.dead_at.get_or_insert(Instant::now() + IDLE_TIMEOUT);
        }
        open.calls.retain(|_, reply| !reply.is_closed());
    }
}

/// Returns when another connection to the peer is found dead while this one is silent too.
async fn watch_sibling(mut dead: watch::Receiver<()>, open: &Mutex<PendingCalls>) {
    while dead.changed().await.is_ok() {
        if open.lock().heard.is_none_or(|at| at.elapsed() > RECENTLY_HEARD) {
            return;
        }
    }
}
