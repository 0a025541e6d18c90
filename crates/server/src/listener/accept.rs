//! One listener: accepts within a limit, tells TLS from plain text and HTTP/1 from HTTP/2, and closes connections that only hold a place.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, Response};
use duramen_config::Listen;
use duramen_config::tls::{Certificate, Connection};
use duramen_node::call::interruptible;
use duramen_telemetry::{Metrics, Port};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulConnection;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;
use tracing::{Instrument as _, Span};

use super::body::{Received, Receiving};
use super::crowd::{Activity, Crowd, Place};
use super::sending::{QUEUED, Sending, Unwritten};
use crate::edge::Origin;

/// What a client of HTTP/2 sends first.
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Bytes that a client may send ahead on one HTTP/2 stream, and on all of a connection.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 4 << 20;
/// With tokens required, strangers send nothing ahead and `limits.calls` bounds the others. Then 64 sessions that are slowed leave room for
/// the other calls of their connection.
const TRUSTED_WINDOW: u32 = 64 * STREAM_WINDOW + CONNECTION_WINDOW;
/// The first byte of TLS.
const HANDSHAKE: u8 = 0x16;
/// The largest HTTP/2 frame that a client may send. A batch in frames of the usual 16 KiB is handled piece by piece; each
/// connection may hold one frame that is not complete.
const FRAME: u32 = 256 << 10;
/// Bytes of answers that the kernel takes for a connection before it sends them.
#[cfg(target_os = "linux")]
const UNSENT: u32 = 256 << 10;
/// Calls at once on one HTTP/2 connection.
const STREAMS: u32 = 1024;
/// After `accept` failed for want of something (file descriptors), it is tried again after this.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Who answers the requests of a port.
#[derive(Clone)]
pub(super) struct Routers {
    pub(super) http: Router,
    pub(super) grpc: Option<Router>,
    pub(super) receiving: Receiving,
    pub(super) unwritten: Unwritten,
}

/// How a port treats its connections.
pub(super) struct Terms {
    pub(super) limits: Listen,
    pub(super) certificate: Option<Arc<Certificate>>,
    pub(super) has_tokens: bool,
}

/// A listener and all that its connections need.
pub(super) struct Acceptor {
    pub(super) listener: TcpListener,
    pub(super) routers: Routers,
    pub(super) port: Port,
    pub(super) metrics: Arc<Metrics>,
    pub(super) terms: Terms,
    /// Ends accepting, and each connection after the requests that it is at.
    pub(super) stop: CancellationToken,
    pub(super) span: Span,
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

impl Acceptor {
    /// Accepts and serves until it is stopped and the last connection has ended; dropping it cuts them off.
    pub(super) async fn run(self) {
        let terms = Arc::new(self.terms);
        let mut crowd = Crowd::new(terms.limits.connections, terms.limits.header_timeout);
        let mut connections = JoinSet::new();
        loop {
            while connections.try_join_next().is_some() {}
            let accepted = async {
                let (stream, client) = self.listener.accept().await?;
                io::Result::Ok((stream, client, crowd.admit(client.ip()).await))
            };
            let (metrics, port) = (Arc::clone(&self.metrics), self.port);
            let (stream, client, place) = match self.stop.run_until_cancelled(accepted).await {
                None => break,
                Some(Ok((stream, client, Some(place)))) => (stream, client, place),
                Some(Ok((.., None))) => {
                    metrics.connection_failed(port);
                    continue;
                }
                Some(Err(error)) => {
                    tracing::warn!(%error, "a connection could not be accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let routers =
                Routers { unwritten: self.routers.unwritten.of_connection(), ..self.routers.clone() };
            let link = Link {
                routers,
                origin: Origin { client, lacks_tls: false },
                activity: Arc::clone(&place.activity),
            };
            let (terms, stop) = (Arc::clone(&terms), self.stop.clone());
            let connection = async move {
                let _open = metrics.connection(port);
                if let Err(error) = connection_in(&place, stream, link, &terms, &stop).await {
                    metrics.connection_failed(port);
                    tracing::debug!(%client, %error, "a connection failed");
                }
            };
            connections.spawn(connection.instrument(self.span.clone()));
        }
        // New connections are refused from here on.
        drop(self.listener);
        while connections.join_next().await.is_some() {}
    }
}

/// What the requests of one connection share.
#[derive(Clone)]
struct Link {
    routers: Routers,
    origin: Origin,
    activity: Arc<Activity>,
}

/// Serves a connection for as long as it has its place.
async fn connection_in(
    place: &Place,
    stream: TcpStream,
    link: Link,
    terms: &Terms,
    stop: &CancellationToken,
) -> Result<(), Failure> {
    tokio::select! {
        ended = connection(stream, link, terms, stop) => ended,
        () = place.taken() => Err("another one needs its place".into()),
    }
}

/// Serves one connection to its end.
async fn connection(
    stream: TcpStream,
    mut link: Link,
    terms: &Terms,
    stop: &CancellationToken,
) -> Result<(), Failure> {
    let limits = &terms.limits;
    stream.set_nodelay(true)?;
    // A peer that vanished while nothing is sent is noticed by the kernel, also on HTTP/1.
    SockRef::from(&stream).set_tcp_keepalive(
        &TcpKeepalive::new().with_time(limits.keep_alive).with_interval(limits.keep_alive),
    )?;
    // A client that takes little by little is seen to go on, and a silent one holds less of the kernel's memory.
    #[cfg(target_os = "linux")]
    SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT)?;

    let begin = async {
        let mut byte = [0];
        stream.peek(&mut byte).await?;
        let mut stream = match &terms.certificate {
            Some(certificate) if byte == [HANDSHAKE] => Box::pin(certificate.accept(stream)).await?,
            certificate => {
                link.origin.lacks_tls = certificate.is_some();
                Connection::Left(stream)
            }
        };
        io::Result::Ok((first_bytes(&mut stream).await?, stream))
    };
    let (first, stream) = tokio::select! {
        () = stop.cancelled() => return Ok(()),
        begun = tokio::time::timeout(limits.header_timeout, begin) => {
            begun.map_err(|_| "the client sent nothing in time")??
        }
    };
    if first.is_empty() {
        return Ok(());
    }
    let is_http2 = first == PREFACE;
    let (read, write) = tokio::io::split(stream);
    let io = TokioIo::new(tokio::io::join(io::Cursor::new(first).chain(read), write));
    if is_http2 {
        http2_connection(io, link, terms, stop).await
    } else {
        http1_connection(io, link, limits, stop).await
    }
}

/// Reads until it is clear whether the client speaks HTTP/2; nothing, if it closes first.
async fn first_bytes(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(PREFACE.len());
    while bytes.len() < PREFACE.len() && PREFACE.starts_with(&bytes) {
        let missing = PREFACE.len().saturating_sub(bytes.len());
        let read =
            (&mut *stream).take(u64::try_from(missing).unwrap_or(u64::MAX)).read_buf(&mut bytes).await?;
        if read == 0 {
            return Ok(Vec::new());
        }
    }
    Ok(bytes)
}

async fn answer(link: Link, request: Request<Incoming>) -> Result<Response<Sending<Body>>, Infallible> {
    let Link { routers, origin, activity } = link;
    let busy = activity.begin();
    let (router, is_grpc) = routers.route(request.headers());
    let (mut parts, body) = request.into_parts();
    let body = Received::new(body, is_grpc, routers.receiving.clone());
    parts.extensions.insert(body.room());
    parts.extensions.insert(origin);
    let response = router.oneshot(Request::from_parts(parts, Body::new(body))).await?;
    Ok(response.map(|body| Sending::new(body, routers.unwritten).of(busy)))
}

async fn http1_connection<T>(
    io: TokioIo<T>,
    mut link: Link,
    limits: &Listen,
    stop: &CancellationToken,
) -> Result<(), Failure>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let headers = usize::try_from(limits.header_limit.as_u64()).unwrap_or(usize::MAX);
    // gRPC needs HTTP/2. Who asks for it here is a page in a browser, and only HTTP/JSON looks whose.
    link.routers.grpc = None;
    let client = link.origin.client;
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.header_timeout)
        .max_buf_size(headers)
        .serve_connection(io, service_fn(move |request| answer(link.clone(), request)));
    interruptible(client, drive(connection, stop))
        .await
        .map_err(|_| "the client takes nothing of its answer")??;
    Ok(())
}

async fn http2_connection<T>(
    io: TokioIo<T>,
    link: Link,
    terms: &Terms,
    stop: &CancellationToken,
) -> Result<(), Failure>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (limits, client) = (&terms.limits, link.origin.client);
    let connection = http2::Builder::new(Calls { client, span: Span::current() })
        .timer(TokioTimer::new())
        .max_header_list_size(u32::try_from(limits.header_limit.as_u64()).unwrap_or(u32::MAX))
        .max_concurrent_streams(STREAMS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(if terms.has_tokens { TRUSTED_WINDOW } else { CONNECTION_WINDOW })
        .max_frame_size(FRAME)
        .max_send_buf_size(QUEUED)
        .keep_alive_interval(limits.keep_alive)
        .keep_alive_timeout(limits.keep_alive)
        .serve_connection(io, service_fn(move |request| answer(link.clone(), request)));
    Ok(drive(connection, stop).await?)
}

/// Runs each of HTTP/2's calls by itself, and in the span of their connection, so that their log lines name the node.
#[derive(Debug, Clone)]
struct Calls {
    client: SocketAddr,
    span: Span,
}

impl<F> hyper::rt::Executor<F> for Calls
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, call: F) {
        // One that is interrupted is reset: the client learns it.
        tokio::spawn(interruptible(self.client, call).instrument(self.span.clone()));
    }
}

/// Runs a connection; once stopped it finishes the requests that it is at and takes no more.
async fn drive<C: GracefulConnection>(connection: C, stop: &CancellationToken) -> Result<(), C::Error> {
    let mut connection = std::pin::pin!(connection);
    tokio::select! {
        result = connection.as_mut() => return result,
        () = stop.cancelled() => connection.as_mut().graceful_shutdown(),
    }
    connection.await
}

#[cfg(test)]
mod tests;
