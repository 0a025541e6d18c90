//! Messages between nodes over TCP. The bodies are those of [`super::wire`].

mod client;
mod frame;
mod handshake;
mod server;

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_config::tls::Certificate;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};

use self::client::Call;
use self::frame::Frame;
use self::handshake::{Handshakes, Incoming, Outgoing};
use super::{Network, Port, RpcError, Transport};

/// Larger requests have a connection of their own, so that no heartbeat or vote waits behind them.
const MAX_SMALL_REQUEST_BYTES: usize = 64 << 10;
/// A connection that receives nothing for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Which of the connections to a peer a request takes.
#[derive(Debug, Clone, Copy)]
enum Traffic {
    Small,
    Large,
    ShardCalls,
}

/// The connections to one peer. Each is opened when it is needed.
#[derive(Debug, Default)]
struct Link {
    small: Option<mpsc::UnboundedSender<Call>>,
    large: Option<mpsc::UnboundedSender<Call>>,
    shard_calls: Option<mpsc::UnboundedSender<Call>>,
    /// Signalled by a connection that is found dead. No heartbeat watches the last two connections, so after a partition they
    /// would otherwise stay in TCP's retransmission backoff until their own requests time out.
    dead: watch::Sender<()>,
}

/// Connections to other nodes, by address.
#[derive(Debug, Default)]
pub struct Tcp(Mutex<HashMap<String, Link>>, Arc<Handshakes>);

impl Tcp {
    pub fn new(certificate: Option<Arc<Certificate>>) -> Self {
        Self(Mutex::default(), Arc::new(Handshakes::new(certificate)))
    }

    fn call(
        &self,
        address: &str,
        request: Vec<Bytes>,
        traffic: Traffic,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RpcError>> {
        let mut links = self.0.lock();
        let Link { small, large, shard_calls, dead } = links.entry(address.to_owned()).or_default();
        let connection = match traffic {
            Traffic::Small => small,
            Traffic::Large => large,
            Traffic::ShardCalls => shard_calls,
        };
        let (reply, response) = oneshot::channel();
        let mut call = Call { request, limit, reply };
        let connect = || {
            let (calls, queue) = mpsc::unbounded_channel();
            duramen_handoff::spawn(client::run(address.to_owned(), Arc::clone(&self.1), queue, dead.clone()));
            calls
        };
        // The second attempt uses a new connection.
        for _ in 0..2 {
            let Err(closed) = connection.get_or_insert_with(connect).send(call) else {
                return await_response(address.to_owned(), limit, response).boxed();
            };
            call = closed.0;
            *connection = None;
        }
        std::future::ready(Err(client::unreachable_error(address))).boxed()
    }
}

impl Transport for Tcp {
    fn send(
        &self,
        address: &str,
        request: Bytes,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RpcError>> {
        let traffic = if request.len() > MAX_SMALL_REQUEST_BYTES { Traffic::Large } else { Traffic::Small };
        self.call(address, vec![request], traffic, limit)
    }

    fn send_bulk(
        &self,
        address: &str,
        chunks: Vec<Bytes>,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RpcError>> {
        self.call(address, chunks, Traffic::Large, limit)
    }

    fn send_call(
        &self,
        address: &str,
        request: Bytes,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RpcError>> {
        self.call(address, vec![request], Traffic::ShardCalls, limit)
    }
}

async fn await_response(
    address: String,
    limit: Duration,
    response: oneshot::Receiver<Result<Bytes, RpcError>>,
) -> Result<Bytes, RpcError> {
    match tokio::time::timeout(limit, response).await {
        Ok(Ok(response)) => response,
        Ok(Err(_)) => Err(RpcError::Lost(format!("the connection to {address} was lost"))),
        Err(_) => Err(RpcError::Lost(format!("no response from {address} within {limit:?}"))),
    }
}

impl Network for Tcp {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Port>>> {
        async move {
            let listener = TcpListener::bind(address).await.map_err(|error| {
                let problem = match error.kind() {
                    io::ErrorKind::AddrInUse => format!(
                        "{address} (listen.peers) is in use by another process, possibly another node; \
                         stop that process, or choose"
                    ),
                    _ => format!("cannot listen on {address} (listen.peers): {error}; choose"),
                };
                io::Error::new(error.kind(), format!("{problem} another address with --peer-listen"))
            })?;
            Ok(Box::new(server::Listener(listener, Arc::clone(&self.1))) as Box<dyn Port>)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests;
