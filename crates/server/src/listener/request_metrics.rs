//! Records request metrics by endpoint. A request ends when its response body does.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::Router;
use axum::body::Body;
use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderMap, Method};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use bytes::Bytes;
use duramen_telemetry::{Asked, Ended, Endpoint, Metrics, Protocol};
use hyper::body::{Frame, SizeHint};
use tonic::Code;

/// Adds request metrics to `router`, including the requests that match no route.
pub(super) fn with_request_metrics(router: Router, protocol: Protocol, metrics: &Arc<Metrics>) -> Router {
    router.layer(from_fn_with_state((protocol, Arc::clone(metrics)), count))
}

/// The label of an HTTP method that some route uses. Clients can invent other methods, which must not become label values.
fn method_label(method: &Method) -> Option<&'static str> {
    ["GET", "POST", "PUT", "DELETE", "PATCH", "HEAD"].into_iter().find(|method_label| method == method_label)
}

async fn count(
    State((protocol, metrics)): State<(Protocol, Arc<Metrics>)>,
    request: Request,
    next: Next,
) -> Response {
    let route = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    let endpoint = match protocol {
        Protocol::Http => {
            method_label(request.method()).zip(route).map(|(method, route)| Endpoint::Http(method, route))
        }
        // A gRPC route covers a whole service, so the method comes from the path.
        Protocol::Grpc => crate::grpc::known_call(request.uri().path()).map(Endpoint::Grpc),
    };
    let mut measurement = metrics.requests().begin(endpoint.unwrap_or(Endpoint::Unknown(protocol)));
    let response = next.run(request).await;
    match protocol {
        Protocol::Http => measurement.ends(Ended::Http(response.status().as_u16())),
        Protocol::Grpc => {
            measurement.ends(Ended::Grpc(status(response.headers()).unwrap_or(Code::Cancelled)))
        }
    }
    response.map(|body| Body::new(MeasuredBody { body, measurement }))
}

/// The gRPC status code. It is in the headers of a response without messages, and in the trailers otherwise.
fn status(headers: &HeaderMap) -> Option<Code> {
    headers.get("grpc-status").map(|code| Code::from_bytes(code.as_bytes()))
}

/// A response body that ends its request's measurement when it is dropped.
struct MeasuredBody {
    body: Body,
    measurement: Asked,
}

impl hyper::body::Body for MeasuredBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(code) = frame.trailers_ref().and_then(status)
        {
            this.measurement.ends(Ended::Grpc(code));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
