//! The authentication layer. Every request on either port and protocol passes it before its body is read, and receives its
//! [`Guard`](duramen_node::access::Guard).

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Router};
use duramen_api::Code;
use duramen_node::access::{Caller, Entrance, Presented};
use duramen_telemetry::{Port, Protocol};
use duramen_tls::ClientName;
use http_body_util::BodyExt as _;

use super::Edge;
use super::linger::UnreadBody;
use crate::http::HttpError;

/// The web console's `Authorization`, which leaves that header to a proxy's own login. Its value is `none` before the user signs in.
const CONSOLE_AUTHORIZATION_HEADER: &str = "x-duramen-authorization";
const REQUEST_ID_HEADER: &str = "x-request-id";
/// The maximum length of a client-supplied request id. A longer id is replaced, because a session keeps its id for as long as it is open.
const MAX_REQUEST_ID_BYTES: usize = 128;

/// The connection on which a request arrived.
#[derive(Debug, Clone)]
pub(crate) struct Origin {
    pub(crate) client: SocketAddr,
    /// The port has a certificate, but the client did not start TLS.
    pub(crate) lacks_tls: bool,
    /// The names in the verified client certificate.
    pub(crate) certificate: Option<Arc<[ClientName]>>,
}

/// Adds authentication to all routes of `router`, including its fallbacks.
pub(crate) fn with_authentication(
    router: Router,
    port: Port,
    protocol: Protocol,
    edge: &Arc<Edge>,
) -> Router {
    router.layer(from_fn_with_state((port, protocol, Arc::clone(edge)), enter))
}

async fn enter(
    State((port, protocol, edge)): State<(Port, Protocol, Arc<Edge>)>,
    Extension(Origin { client, lacks_tls, certificate }): Extension<Origin>,
    mut request: Request,
    next: Next,
) -> Response {
    let entrance = match (port, protocol, request.uri().path()) {
        (Port::Admin, _, "/live" | "/health" | "/ready")
        | (_, Protocol::Grpc, "/grpc.health.v1.Health/Check") => Entrance::Probe,
        (Port::Admin, ..) => Entrance::Operators,
        (Port::Clients, ..) => Entrance::Clients,
    };
    if entrance == Entrance::Probe {
        // Probes need no token, so their bodies must not use up the receive budget that clients need.
        request = request.map(|body| Body::new(http_body_util::Limited::new(body, 256)));
    }
    let id = request.headers().get(REQUEST_ID_HEADER).and_then(|id| id.to_str().ok());
    let request_id =
        id.filter(|id| id.len() <= MAX_REQUEST_ID_BYTES).map_or_else(|| edge.request_id(), str::to_owned);
    let echoed = if protocol == Protocol::Http { HeaderValue::from_str(&request_id).ok() } else { None };
    // Remove the headers, so that no later layer can log the token.
    let standard = request.headers_mut().remove(header::AUTHORIZATION);
    let console = request.headers_mut().remove(CONSOLE_AUTHORIZATION_HEADER);
    let is_console = console.is_some();
    let authorization = choose_authorization(standard, console);
    let caller = Caller { from: client, request_id, entrance, lacks_tls };
    let rest =
        (protocol == Protocol::Http && entrance != Entrance::Probe).then(|| UnreadBody::of(&mut request));
    let presented = Presented::header(authorization.as_ref().map(HeaderValue::as_bytes))
        .with_certificate(certificate.as_deref());
    let mut response = match edge.node.enter_as(caller, &presented).await {
        Ok(guard) => {
            request.extensions_mut().insert(guard.clone());
            // The call counts as open until its response body is dropped, so the body keeps the guard alive.
            let keep = move |error| {
                let _open = &guard;
                error
            };
            let response = next.run(request).await;
            if let Some(rest) = rest {
                rest.discard(&edge.stopping).await;
            }
            response.map(|body| Body::new(body.map_err(keep)))
        }
        Err(error) => {
            edge.metrics.failed(&error);
            // Only the node knows which name it has found in a certificate.
            if error.code == Code::Unauthenticated
                && edge.config.listen.client_ca.is_some()
                && edge.warnings.is_due(error.message.clone())
            {
                tracing::warn!(%client, reason = error.message, "rejected a client");
            }
            drop(request);
            if let (Some(rest), Ok(_permit)) = (rest, edge.rejected_drains.try_acquire()) {
                rest.discard(&edge.stopping).await;
            }
            match protocol {
                Protocol::Grpc => crate::grpc::status(&error).into_http(),
                // After a 401, the browser would forget its password for the proxy.
                Protocol::Http if is_console && error.code == Code::Unauthenticated => {
                    HttpError::from(error).with_status(StatusCode::FORBIDDEN).into_response()
                }
                Protocol::Http => HttpError::from(error).into_response(),
            }
        }
    };
    if let Some(id) = echoed {
        response.headers_mut().insert(REQUEST_ID_HEADER, id);
    }
    response
}

/// A token that a proxy has set takes precedence over the console's. Any other credentials were meant for the proxy.
fn choose_authorization(standard: Option<HeaderValue>, console: Option<HeaderValue>) -> Option<HeaderValue> {
    let has_token = |header: &HeaderValue| header.to_str().is_ok_and(|text| text.contains(" duramen_"));
    match console {
        Some(console) => standard.into_iter().chain([console]).find(has_token),
        None => standard,
    }
}
