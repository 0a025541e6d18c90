//! Middleware for every HTTP request. It opens the span, exchanges hybrid times with the client, and counts and logs errors.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::HeaderValue;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use duramen_node::access::Guard;
use duramen_proto::TIME_HEADER;
use tracing::Instrument as _;

use super::error::{ErrorExtension, HttpError};
use crate::browser;
use crate::edge::Edge;
use crate::request::{seen, span};

/// Runs a request and adds `duramen-time` to the response.
pub(crate) async fn observe(
    State(edge): State<Arc<Edge>>,
    Extension(guard): Extension<Guard>,
    request: Request,
    next: Next,
) -> Response {
    let span = span(guard.request_id(), request.method(), request.headers());
    let mut segments = request.uri().path().split('/').skip(2);
    for (collection, name) in [("tenants", "tenant"), ("streams", "stream")] {
        if segments.next() == Some(collection)
            && let Some(value) = segments.next()
        {
            span.record(name, value);
        }
    }
    let mut response = async {
        let admitted =
            match browser::check(&edge.config, &request).and_then(|()| Ok(seen(request.headers())?)) {
                Ok(seen) => edge.observe_time(seen).await.map_err(HttpError::from),
                Err(failure) => Err(failure),
            };
        let response = match admitted {
            Ok(()) => next.run(request).await,
            Err(failure) => failure.into_response(),
        };
        if let Some(ErrorExtension(error)) = response.extensions().get() {
            edge.metrics.failed(error);
            let code = error.code;
            if response.status().is_server_error() {
                tracing::warn!(code = code.as_str(), status = response.status().as_u16(), "a request failed");
                return HttpError::from(guard.disclose(error.clone()))
                    .with_status(response.status())
                    .into_response();
            } else {
                tracing::debug!(
                    code = code.as_str(),
                    status = response.status().as_u16(),
                    "a request was rejected"
                );
            }
        }
        response
    }
    .instrument(span)
    .await;
    response.headers_mut().insert(TIME_HEADER, HeaderValue::from(edge.latest_time().as_micros()));
    response
}
