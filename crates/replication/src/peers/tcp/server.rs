//! The server side of a peer connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::task::coop::unconstrained;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{Frame, Handshakes, IDLE_TIMEOUT};
use crate::peers::wire::is_replication;
use crate::peers::{Port, RequestHandler};

/// The number of requests per connection whose responses are not written yet. At this limit, reading pauses.
const MAX_PENDING_REQUESTS: usize = 4096;
/// The pause after a failed `accept`, for example when the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) struct Listener(pub(super) TcpListener, pub(super) Arc<Handshakes>);

impl Port for Listener {
    fn address(&self) -> String {
        self.0.local_addr().map(|address| address.to_string()).unwrap_or_default()
    }

    fn serve(
        self: Box<Self>,
        handler: Arc<dyn RequestHandler>,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        async move {
            let mut connections = JoinSet::new();
            let task = |connection| {
                duramen_handoff::host(serve(
                    connection,
                    Arc::clone(&self.1),
                    Arc::clone(&handler),
                    stop.clone(),
                ))
            };
            while let Some(accepted) = stop.run_until_cancelled(self.0.accept()).await {
                match accepted {
                    Ok((connection, _)) => drop(connections.spawn(task(connection))),
                    Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
                }
                while connections.try_join_next().is_some() {}
            }
            // Connections in the kernel's backlog also learn that none of their requests was read.
            while let Some(Ok((connection, _))) = self.0.accept().now_or_never() {
                connections.spawn(task(connection));
            }
            drop(self);
            while connections.join_next().await.is_some() {}
        }
        .boxed()
    }
}

async fn serve(
    connection: TcpStream,
    handshakes: Arc<Handshakes>,
    handler: Arc<dyn RequestHandler>,
    stop: CancellationToken,
) -> io::Result<()> {
    let (mut from, mut to) = handshakes.accept(connection).await?;
    let (owe, mut owed) = mpsc::channel(MAX_PENDING_REQUESTS);
    // Replication is handled in this task, so that pipelined requests reach their shard in order.
    let (enqueue, replication) = futures::channel::mpsc::unbounded();
    let replicating = replication.for_each_concurrent(None, unconstrained).map(Ok).boxed();
    let reading = async move {
        let mut taken = 0;
        while let Some(Ok(frame)) =
            stop.run_until_cancelled(timeout(IDLE_TIMEOUT, Frame::read(&mut from))).await
        {
            let Frame { number, limit, body } = frame?;
            let permit = owe.clone().reserve_owned().await.map_err(io::Error::other)?;
            let is_replication = is_replication(&body);
            let response = timeout(limit, handler.answer(body));
            let respond = async move {
                if let Ok(body) = response.await {
                    permit.send((number, body));
                }
            };
            if is_replication {
                enqueue.unbounded_send(respond).map_err(|error| io::Error::other(error.into_send_error()))?;
            } else {
                duramen_handoff::spawn(respond);
            }
            taken = number;
        }
        owe.send((taken, Bytes::new())).await.map_err(io::Error::other)?;
        drop((owe, enqueue));
        // Closing with unread bytes would reset the connection and lose the last responses.
        timeout(IDLE_TIMEOUT, tokio::io::copy(&mut from, &mut tokio::io::sink())).await?
    };
    let writing = async {
        while let Some((number, body)) = owed.recv().await {
            Frame::write(&mut to, number, Duration::ZERO, &[body]).await?;
            if owed.is_empty() {
                to.flush().await?;
            }
        }
        to.shutdown().await
    };
    futures::future::try_join3(reading, replicating, writing).await.map(drop)
}
