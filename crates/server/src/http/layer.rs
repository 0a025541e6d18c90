//! Middleware for every HTTP request. It opens the span, exchanges hybrid times with the client, and counts and logs errors.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use duramen_node::access::Guard;
use duramen_proto::TIME_HEADER;
use tracing::Instrument as _;

use super::error::{ErrorExtension, HttpError};
use crate::edge::Edge;
use crate::request::{seen, span};

/// The header in which a browser says how the requesting page is related to this origin.
const FETCH_SITE_HEADER: &str = "sec-fetch-site";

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
        let admitted = match reject_cross_site(&request).and_then(|()| Ok(seen(request.headers())?)) {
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

/// Rejects cross-site requests from browsers (CSRF). Any web page that is opened near a node can make the browser send it requests, and a
/// node without tokens has no other way to recognise them.
///
/// Safe methods are allowed. They may come from a link, and the browser hides their responses from a cross-site page.
fn reject_cross_site(request: &Request) -> Result<(), HttpError> {
    let header = |name| request.headers().get(name).map(HeaderValue::as_bytes);
    let is_ours = match (header(FETCH_SITE_HEADER), header(header::ORIGIN.as_str())) {
        _ if request.method().is_safe() => true,
        // Trust the browser's own comparison, which also works behind a proxy. Browsers send this header only over TLS or to a loopback
        // name, which can't be rebound.
        (Some(site), _) => matches!(site, b"same-origin" | b"none"),
        (None, Some(origin)) => {
            let host = header(header::HOST.as_str())
                .or(request.uri().authority().map(|host| host.as_str().as_bytes()));
            let origin = origin.split(|byte| *byte == b'/').nth(2);
            host.zip(origin).is_some_and(|(host, origin)| {
                host.eq_ignore_ascii_case(origin) && is_safe_from_rebinding(host)
            })
        }
        // Clients other than browsers send neither header.
        (None, None) => true,
    };
    if is_ours {
        return Ok(());
    }
    let what = "cross-site request rejected: a browser can't make changes from a page on another site, or \
         through a host name that is open to DNS rebinding. Use a client other than a browser, or a proxy \
         that authorises the request and removes the headers Origin and Sec-Fetch-Site";
    Err(HttpError::invalid(what).with_status(StatusCode::FORBIDDEN))
}

/// Whether a host is an IP address or `localhost`. Any other name may belong to an attacker, who can point it first at their own page and
/// then at this node (DNS rebinding).
fn is_safe_from_rebinding(host: &[u8]) -> bool {
    Authority::try_from(host).is_ok_and(|authority| {
        let host = authority.host();
        host.eq_ignore_ascii_case("localhost") || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    })
}
