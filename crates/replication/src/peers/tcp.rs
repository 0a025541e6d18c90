//! Messages between nodes over TCP. The bodies are those of [`super::wire`].
//!
//! ```text
//! frame = length u32 | number u64 | limit u32 | body
//! ```
//!
//! Big-endian. Requests are numbered from 1, and a response has the number of its request. `limit` is the caller's timeout in milliseconds.
//! A node that stops reading announces it with an empty frame, which has the number of the last request that it accepted.

mod client;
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
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};

use self::client::Call;
use self::handshake::{Handshakes, Incoming, Outgoing};
use super::{Network, Port, RpcError, Transport};

/// Larger requests have a connection of their own, so that no heartbeat or vote waits behind them.
const MAX_SMALL_REQUEST_BYTES: usize = 64 << 10;
/// The largest valid frame: the largest entry, plus the entries that were read with it.
const MAX_FRAME_BYTES: usize = duramen_wal::MAX_PAYLOAD_BYTES + (16 << 20);
/// A connection that receives nothing for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

struct Frame {
    number: u64,
    limit: Duration,
    body: Bytes,
}

impl Frame {
    async fn read(from: &mut Incoming) -> io::Result<Self> {
        let length = from.read_u32().await? as usize;
        if length > MAX_FRAME_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let (number, limit) = (from.read_u64().await?, from.read_u32().await?);
        let (mut body, mut rest) = (Vec::with_capacity(length), from.take(length as u64));
        while body.len() < length {
            if rest.read_buf(&mut body).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(Self { number, limit: Duration::from_millis(limit.into()), body: body.into() })
    }

    async fn write(&self, to: &mut Outgoing) -> io::Result<()> {
        to.write_u32(u32::try_from(self.body.len()).map_err(io::Error::other)?).await?;
        to.write_u64(self.number).await?;
        to.write_u32(u32::try_from(self.limit.as_millis()).unwrap_or(u32::MAX)).await?;
        to.write_all(&self.body).await
    }
}

/// The two connections to one peer. Each is opened when it is needed.
#[derive(Debug, Default)]
struct Link {
    small: Option<mpsc::UnboundedSender<Call>>,
    large: Option<mpsc::UnboundedSender<Call>>,
    /// Signalled by a connection that is found dead. No heartbeat watches the connection for large requests, so after a partition it
    /// would otherwise stay in TCP's retransmission backoff until its own requests time out.
    dead: watch::Sender<()>,
}

/// Connections to other nodes, by address.
#[derive(Debug, Default)]
pub struct Tcp(Mutex<HashMap<String, Link>>, Arc<Handshakes>);

impl Tcp {
    pub fn new(certificate: Option<Arc<Certificate>>) -> Self {
        Self(Mutex::default(), Arc::new(Handshakes::new(certificate)))
    }
}

impl Transport for Tcp {
    fn send(
        &self,
        address: &str,
        request: Bytes,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RpcError>> {
        let mut links = self.0.lock();
        let Link { small, large, dead } = links.entry(address.to_owned()).or_default();
        let connection = if request.len() <= MAX_SMALL_REQUEST_BYTES { small } else { large };
        let (reply, response) = oneshot::channel();
        let mut call = Call { request, limit, reply };
        let connect = || {
            let (calls, queue) = mpsc::unbounded_channel();
            tokio::spawn(client::run(address.to_owned(), Arc::clone(&self.1), queue, dead.clone()));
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
