//! The part of a port that is the same for every protocol: the connection limit, socket options, TLS and draining.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use duramen_config::Listen;
use duramen_config::tls::{Certificate, ClientCertificate, ClientRejection, Connection};
use duramen_telemetry::ConnectionMetrics;
use futures::future::OptionFuture;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, Span};

use super::connections::{Activity, ConnectionTable};
use crate::edge::Origin;
use crate::warnings::Warnings;

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;
/// The most unsent response bytes that the kernel buffers for a connection (`TCP_NOTSENT_LOWAT`).
#[cfg(target_os = "linux")]
const MAX_UNSENT_BYTES: u32 = 256 << 10;
/// The delay before `accept` is retried after an error, such as running out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Why a connection ended early. It is only logged.
pub(super) type ConnectionError = Box<dyn std::error::Error + Send + Sync>;

/// A listening socket, and the limits for its connections.
pub(super) struct Acceptor {
    pub(super) listener: TcpListener,
    pub(super) limits: Listen,
    /// How long a new connection may send nothing. `None` if that time counts towards `listen.header_timeout`.
    pub(super) quiet_timeout: Option<Duration>,
    pub(super) certificate: Option<Arc<Certificate>>,
    pub(super) metrics: ConnectionMetrics,
    /// Stops accepting, and tells each connection to close after its requests in flight.
    pub(super) stop: CancellationToken,
    pub(super) span: Span,
}

/// A connection as its protocol receives it: within the limit, and after the TLS handshake if there was one.
pub(super) struct Accepted {
    pub(super) stream: Connection,
    pub(super) origin: Origin,
    /// Where the protocol reports its open requests, so that the port closes idle connections first when it is full.
    pub(super) activity: Arc<Activity>,
    /// The client must have sent the first bytes of its protocol by then.
    pub(super) deadline: Instant,
    pub(super) stop: CancellationToken,
}

impl Acceptor {
    /// Serves each connection with `protocol`, until it is stopped and the last connection has ended. Dropping it closes them all.
    pub(super) async fn run<P, F>(self, protocol: P)
    where
        P: Fn(Accepted) -> F + Send + Sync + 'static,
        F: Future<Output = Result<(), ConnectionError>> + Send,
    {
        let Self { listener, limits, quiet_timeout, certificate, metrics, stop, span } = self;
        let mut table = ConnectionTable::new(limits.connections, limits.header_timeout);
        let shared = Arc::new((
            Handshake {
                limits,
                quiet_timeout,
                certificate,
                stop: stop.clone(),
                warnings: Warnings::default(),
            },
            protocol,
        ));
        let mut connections = JoinSet::new();
        loop {
            while connections.try_join_next().is_some() {}
            let accepted = async {
                let (stream, client) = listener.accept().await?;
                io::Result::Ok((stream, client, table.admit(client.ip()).await))
            };
            let (stream, client, slot) = match stop.run_until_cancelled(accepted).await {
                None => break,
                Some(Ok((stream, client, Some(slot)))) => (stream, client, slot),
                Some(Ok((.., None))) => {
                    metrics.failed();
                    continue;
                }
                Some(Err(error)) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let shared = Arc::clone(&shared);
            let metrics = metrics.clone();
            let connection = async move {
                let _open = metrics.opened();
                let (handshake, protocol) = &*shared;
                let serve = async {
                    match handshake.run(stream, client, Arc::clone(&slot.activity)).await? {
                        Some(accepted) => handshake.serve(accepted, protocol).await,
                        None => Ok(()),
                    }
                };
                let ended = tokio::select! {
                    ended = serve => ended,
                    () = slot.evicted() => Err("closed to make room for a new connection".into()),
                };
                if let Err(error) = ended {
                    metrics.failed();
                    tracing::debug!(%client, %error, "a connection failed");
                }
            };
            connections.spawn(duramen_handoff::host(connection.instrument(span.clone())));
        }
        // New connections are rejected from here on.
        drop(listener);
        while connections.join_next().await.is_some() {}
    }
}

/// Prepares a port's connections for their protocol.
struct Handshake {
    limits: Listen,
    quiet_timeout: Option<Duration>,
    certificate: Option<Arc<Certificate>>,
    stop: CancellationToken,
    warnings: Warnings,
}

impl Handshake {
    /// Serves a connection for as long as its client certificate, if it has one, is valid.
    async fn serve<F>(
        &self,
        mut accepted: Accepted,
        protocol: impl Fn(Accepted) -> F,
    ) -> Result<(), ConnectionError>
    where
        F: Future<Output = Result<(), ConnectionError>>,
    {
        let client = accepted.origin.client;
        let certificate = self
            .certificate
            .as_deref()
            .map_or(Ok(None), |port| ClientCertificate::of(port, &accepted.stream));
        let certificate = certificate.inspect_err(|rejection| self.warn(client, rejection))?;
        accepted.origin.certificate = certificate.as_ref().map(ClientCertificate::names);
        tokio::select! {
            biased;
            Some(rejection) = OptionFuture::from(certificate.map(ClientCertificate::rejected)) => {
                self.warn(client, &rejection);
                Err(rejection.into())
            }
            served = protocol(accepted) => served,
        }
    }

    fn warn(&self, client: SocketAddr, reason: &ClientRejection) {
        if self.warnings.is_due(format!("{} {reason}", client.ip())) {
            tracing::warn!(%client, %reason, "rejected a TLS connection");
        }
    }

    /// Sets the socket options, and completes TLS if the client starts it. `None` if the port was stopped meanwhile.
    async fn run(
        &self,
        stream: TcpStream,
        client: SocketAddr,
        activity: Arc<Activity>,
    ) -> Result<Option<Accepted>, ConnectionError> {
        let Self { limits, quiet_timeout, certificate, stop, .. } = self;
        stream.set_nodelay(true)?;
        // With TCP keepalive the kernel detects a dead peer on an idle connection, which HTTP/1 can't do by itself.
        SockRef::from(&stream).set_tcp_keepalive(
            &TcpKeepalive::new().with_time(limits.keep_alive).with_interval(limits.keep_alive),
        )?;
        // A small send buffer makes the progress of a slow client visible, and lets a stalled client hold less kernel memory.
        #[cfg(target_os = "linux")]
        SockRef::from(&stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES)?;

        if let Some(timeout) = *quiet_timeout
            && before_deadline(stop, Instant::now() + timeout, stream.peek(&mut [0])).await?.is_none()
        {
            return Ok(None);
        }
        let deadline = Instant::now() + limits.header_timeout;
        let secure = async {
            let mut byte = [0];
            stream.peek(&mut byte).await?;
            io::Result::Ok(match certificate {
                Some(certificate) if byte == [TLS_HANDSHAKE_BYTE] => {
                    let accepted = Box::pin(certificate.accept(stream)).await;
                    if let Some(rejection) = accepted.as_ref().err().and_then(ClientRejection::of_handshake) {
                        self.warn(client, &rejection);
                    }
                    (accepted?, false)
                }
                _ => (Connection::Left(stream), certificate.is_some()),
            })
        };
        let secured = before_deadline(stop, deadline, secure).await?;
        Ok(secured.map(|(stream, lacks_tls)| Accepted {
            stream,
            origin: Origin { client, lacks_tls, certificate: None },
            activity,
            deadline,
            stop: stop.clone(),
        }))
    }
}

/// Runs a step of a connection's start. `None` if the port was stopped meanwhile.
pub(super) async fn before_deadline<T>(
    stop: &CancellationToken,
    deadline: Instant,
    step: impl Future<Output = io::Result<T>>,
) -> Result<Option<T>, ConnectionError> {
    match stop.run_until_cancelled(timeout_at(deadline, step)).await {
        Some(result) => Ok(Some(result.map_err(|_| "timed out waiting for the client to send data")??)),
        None => Ok(None),
    }
}
