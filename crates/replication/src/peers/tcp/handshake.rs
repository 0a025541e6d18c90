//! Sets up a peer connection, with mutual TLS if the nodes have certificates.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use duramen_config::tls::{Certificate, Connection};
use parking_lot::Mutex;
use tokio::io::{BufReader, BufWriter, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// The size of a connection's read buffer and of its write buffer. Larger frames bypass them.
const BUFFER_BYTES: usize = 16 << 10;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Beyond this many concurrent handshakes the oldest is dropped, so that unauthenticated clients can't exhaust file descriptors.
const MAX_HANDSHAKES: usize = 128;
/// The minimum time between two warnings about failed handshakes.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

pub(super) type Incoming = BufReader<ReadHalf<Connection>>;
pub(super) type Outgoing = BufWriter<WriteHalf<Connection>>;

#[derive(Debug, Default)]
pub(super) struct Handshakes {
    certificate: Option<Arc<Certificate>>,
    /// Dropping a sender cancels its handshake.
    in_progress: Mutex<VecDeque<oneshot::Sender<()>>>,
    last_warning: Mutex<Option<Instant>>,
}

impl Handshakes {
    pub(super) fn new(certificate: Option<Arc<Certificate>>) -> Self {
        Self { certificate, ..Self::default() }
    }

    pub(super) async fn connect(&self, connection: TcpStream) -> io::Result<(Incoming, Outgoing)> {
        connection.set_nodelay(true)?;
        let Some(certificate) = &self.certificate else { return Ok(split(Connection::Left(connection))) };
        self.finish(connection.peer_addr()?, certificate.connect(connection)).await
    }

    pub(super) async fn accept(&self, connection: TcpStream) -> io::Result<(Incoming, Outgoing)> {
        connection.set_nodelay(true)?;
        let Some(certificate) = &self.certificate else { return Ok(split(Connection::Left(connection))) };
        let (permit, lost) = oneshot::channel();
        {
            let mut in_progress = self.in_progress.lock();
            in_progress.retain(|permit| !permit.is_closed());
            in_progress.push_front(permit);
            in_progress.truncate(MAX_HANDSHAKES);
        }
        let address = connection.peer_addr()?;
        tokio::select! {
            done = self.finish(address, certificate.accept(connection)) => done,
            _ = lost => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    async fn finish(
        &self,
        address: SocketAddr,
        handshake: impl Future<Output = io::Result<Connection>>,
    ) -> io::Result<(Incoming, Outgoing)> {
        timeout(HANDSHAKE_TIMEOUT, handshake).await?.map(split).inspect_err(|error| {
            let mut last_warning = self.last_warning.lock();
            if last_warning.is_none_or(|at| at.elapsed() > WARNING_INTERVAL) {
                *last_warning = Some(Instant::now());
                tracing::warn!(
                    %address,
                    %error,
                    "TLS handshake with a peer failed; if the peer is a Duramen node, compare the [peers] \
                     settings of both nodes"
                );
            }
        })
    }
}

fn split(connection: Connection) -> (Incoming, Outgoing) {
    let (from, to) = tokio::io::split(connection);
    (BufReader::with_capacity(BUFFER_BYTES, from), BufWriter::with_capacity(BUFFER_BYTES, to))
}
