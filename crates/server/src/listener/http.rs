//! HTTP/1 and HTTP/2 on an accepted connection. HTTP/2 also carries gRPC.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, Request, Response, header};
use duramen_config::Listen;
use duramen_node::call::interruptible;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulConnection;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;
use tracing::{Instrument as _, Span};

use super::accept::{Accepted, Acceptor, ConnectionError, before_deadline};
use super::connections::Activity;
use super::request_body::{BudgetedBody, ReceiveBudget};
use super::response_body::{ChunkedBody, MAX_SEND_BUFFER_BYTES, UnwrittenBytes};
use crate::edge::Origin;

/// The connection preface that an HTTP/2 client sends first.
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The HTTP/2 flow-control windows of one stream and of a whole connection, in bytes.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 4 << 20;
/// The connection window if tokens are required. Unauthenticated clients then can't fill it, and `limits.calls` bounds the others. With
/// this size, 64 throttled sessions still leave room for the other calls on their connection.
const TRUSTED_WINDOW: u32 = 64 * STREAM_WINDOW + CONNECTION_WINDOW;
/// The largest HTTP/2 frame that a client may send. With the default of 16 KiB, a batch is processed in many small steps. The cost is that
/// each connection may buffer one incomplete frame.
const MAX_FRAME_BYTES: u32 = 256 << 10;
/// The maximum number of concurrent calls on one HTTP/2 connection.
const MAX_CONCURRENT_STREAMS: u32 = 1024;
/// How long a stopping node waits for an HTTP/2 client to close its side of a finished connection.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// The handlers of a port's requests.
#[derive(Clone)]
pub(super) struct Routers {
    pub(super) http: Router,
    pub(super) grpc: Option<Router>,
    pub(super) receive_budget: ReceiveBudget,
    pub(super) unwritten: UnwrittenBytes,
}

/// Whether a request is for gRPC rather than for HTTP/JSON.
fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

impl Routers {
    /// The router for a request, and whether it is the gRPC router.
    fn route(&self, headers: &HeaderMap) -> (Router, bool) {
        match &self.grpc {
            Some(grpc) if is_grpc(headers) => (grpc.clone(), true),
            _ => (self.http.clone(), false),
        }
    }
}

/// Serves HTTP on a port until it is stopped. `has_tokens` says that its requests need a token.
pub(super) async fn serve(acceptor: Acceptor, routers: Routers, has_tokens: bool) {
    let http = Arc::new(Http { routers, limits: acceptor.limits.clone(), has_tokens });
    acceptor.run(move |accepted| connection(Arc::clone(&http), accepted)).await;
}

struct Http {
    routers: Routers,
    limits: Listen,
    has_tokens: bool,
}

/// What the requests of one connection share.
#[derive(Clone)]
struct ConnectionContext {
    routers: Routers,
    origin: Origin,
    activity: Arc<Activity>,
}

async fn connection(http: Arc<Http>, accepted: Accepted) -> Result<(), ConnectionError> {
    let Accepted { mut stream, origin, activity, deadline, stop } = accepted;
    let first = before_deadline(&stop, deadline, first_bytes(&mut stream)).await?;
    let Some(first) = first.filter(|first| !first.is_empty()) else { return Ok(()) };
    let routers = Routers { unwritten: http.routers.unwritten.for_new_connection(), ..http.routers.clone() };
    let context = ConnectionContext { routers, origin, activity };
    let is_http2 = first == PREFACE;
    if !is_http2 {
        return http1_connection(rewound(first, stream), context, &http.limits, &stop).await;
    }
    http2_connection(rewound(first, &mut stream), context, &http, &stop).await?;
    if stop.is_cancelled() {
        // Closing now would reset the connection when the client next writes. The client would then drop the responses that it has not
        // read yet, and couldn't know the outcome of its appends.
        let _ =
            tokio::time::timeout(LINGER_TIMEOUT, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
    }
    Ok(())
}

/// Returns `stream` with the bytes that were already read from it put back in front.
fn rewound<S: AsyncRead + AsyncWrite + Send>(
    first: Vec<u8>,
    stream: S,
) -> TokioIo<impl AsyncRead + AsyncWrite + Unpin + Send> {
    let (read, write) = tokio::io::split(stream);
    TokioIo::new(tokio::io::join(io::Cursor::new(first).chain(read), write))
}

/// Reads enough bytes to tell whether the client speaks HTTP/2. The result is empty if the client disconnects first.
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

async fn handle_request(
    context: ConnectionContext,
    request: Request<Incoming>,
) -> Result<Response<ChunkedBody<Body>>, Infallible> {
    let ConnectionContext { routers, origin, activity } = context;
    let busy = activity.begin();
    let (router, is_grpc) = routers.route(request.headers());
    let (mut parts, body) = request.into_parts();
    let body = BudgetedBody::new(body, is_grpc, routers.receive_budget.clone());
    parts.extensions.insert(body.reservation());
    parts.extensions.insert(origin);
    let response = router.oneshot(Request::from_parts(parts, Body::new(body))).await?;
    Ok(response.map(|body| ChunkedBody::new(body, routers.unwritten).with_call(busy)))
}

async fn http1_connection<T>(
    io: TokioIo<T>,
    mut context: ConnectionContext,
    limits: &Listen,
    stop: &CancellationToken,
) -> Result<(), ConnectionError>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let headers = usize::try_from(limits.header_limit.as_u64()).unwrap_or(usize::MAX);
    // gRPC requires HTTP/2. A gRPC request over HTTP/1 comes from a web page, and only the HTTP/JSON router checks its origin.
    context.routers.grpc = None;
    let client = context.origin.client;
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.header_timeout)
        .max_buf_size(headers)
        .serve_connection(io, service_fn(move |request| handle_request(context.clone(), request)));
    interruptible(client, drive(connection, stop, GracefulConnection::graceful_shutdown))
        .await
        .map_err(|_| "timed out waiting for the client to read the response")??;
    Ok(())
}

async fn http2_connection<T>(
    io: TokioIo<T>,
    context: ConnectionContext,
    http: &Http,
    stop: &CancellationToken,
) -> Result<(), ConnectionError>
where
    T: AsyncRead + AsyncWrite + Unpin + Send,
{
    let limits = &http.limits;
    let client = context.origin.client;
    let connection = http2::Builder::new(CallExecutor { client, span: Span::current() })
        .timer(TokioTimer::new())
        .max_header_list_size(u32::try_from(limits.header_limit.as_u64()).unwrap_or(u32::MAX))
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(if http.has_tokens { TRUSTED_WINDOW } else { CONNECTION_WINDOW })
        .max_frame_size(MAX_FRAME_BYTES)
        .max_send_buf_size(MAX_SEND_BUFFER_BYTES)
        .keep_alive_interval(limits.keep_alive)
        .keep_alive_timeout(limits.keep_alive)
        .serve_connection(io, service_fn(move |request| handle_request(context.clone(), request)));
    Ok(drive(connection, stop, http2::Connection::graceful_shutdown).await?)
}

/// Spawns each HTTP/2 call as a task in the span of its connection, so that its log lines name the node.
#[derive(Debug, Clone)]
struct CallExecutor {
    client: SocketAddr,
    span: Span,
}

impl<F> hyper::rt::Executor<F> for CallExecutor
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, call: F) {
        // An interrupted call's stream is reset, which tells the client.
        duramen_handoff::spawn(interruptible(self.client, call).instrument(self.span.clone()));
    }
}

/// Runs a connection. After `stop` is cancelled, it finishes the requests in flight and accepts no new ones.
async fn drive<C: Future>(connection: C, stop: &CancellationToken, shut_down: fn(Pin<&mut C>)) -> C::Output {
    let mut connection = std::pin::pin!(connection);
    tokio::select! {
        result = connection.as_mut() => return result,
        () = stop.cancelled() => shut_down(connection.as_mut()),
    }
    connection.await
}

#[cfg(test)]
mod tests;
