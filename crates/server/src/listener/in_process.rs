//! gRPC connections in memory, for the mirror of `duramen serve --mirror`. No other process can reach them, so they need no token or TLS.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::DuplexStream;
use tokio::runtime::Handle;
use tower::ServiceExt as _;

use crate::edge::Edge;

const BUFFER_BYTES: usize = 1 << 20;
/// The HTTP/2 flow-control window of a stream, and of a whole connection.
const WINDOW_BYTES: u32 = 16 << 20;

#[derive(Clone)]
pub struct InProcess {
    edge: Arc<Edge>,
    router: Router,
    /// The node's runtime, because the client has its own.
    runtime: Handle,
}

impl std::fmt::Debug for InProcess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InProcess").finish_non_exhaustive()
    }
}

impl InProcess {
    pub(super) fn new(edge: &Arc<Edge>, router: Router) -> Self {
        Self { edge: Arc::clone(edge), router, runtime: Handle::current() }
    }

    /// Returns the client's end of a new connection, which is served until that end is dropped.
    pub fn connect(&self) -> DuplexStream {
        let (client, server) = tokio::io::duplex(BUFFER_BYTES);
        let Self { edge, router, .. } = self.clone();
        let handle = service_fn(move |request: hyper::Request<Incoming>| {
            let mut request = request.map(Body::new);
            request.extensions_mut().insert(edge.enter_as_own_mirror());
            router.clone().oneshot(request)
        });
        self.runtime.spawn(async move {
            let served = http2::Builder::new(TokioExecutor::new())
                .initial_stream_window_size(WINDOW_BYTES)
                .initial_connection_window_size(WINDOW_BYTES)
                .serve_connection(TokioIo::new(server), handle);
            // The client sees the same error, and connects again.
            let _ = served.await;
        });
        client
    }
}
