//! The web console on the admin port: its files, and the part of the client API that it uses. Its source is in `crates/server/ui`.

mod assets;

use std::sync::Arc;

use axum::Router;
use axum::extract::{MatchedPath, Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use duramen_config::{Config, Tokens};
use tokio::sync::Semaphore;

pub(crate) use self::assets::router as assets;
use crate::edge::Edge;
use crate::http::HttpError;

/// The only routes through which the console changes anything.
const CHANGE_ROUTES: [&str; 4] = [
    "/v1/tenants/{tenant}/streams/{stream}/restore",
    "/v1/tenants/{tenant}/group",
    "/v1/tenants/{tenant}/group/reset",
    "/v1/tenants/{tenant}/transaction",
];
/// A request with `as_of` may replay every shard, so further ones wait, however many consoles are open.
const CONCURRENT_PAST_READS: usize = 2;

const NOT_SERVED: &str = "this admin port doesn't serve streams, because anyone who can reach it could read and restore them. For the \
    web console, require tokens or set listen.console = true. Applications use the client port (default 7700)";

#[derive(Debug)]
struct Admission {
    is_enabled: bool,
    past_reads: Semaphore,
}

/// The client API's routes for reads, restores, groups and transactions. They must be authenticated as on the client port, so that quotas apply.
pub(crate) fn api(edge: &Arc<Edge>) -> Router {
    if edge.config.listen.console == Some(false) {
        return Router::new();
    }
    let admission = Admission {
        is_enabled: serves_streams(&edge.config),
        past_reads: Semaphore::new(CONCURRENT_PAST_READS),
    };
    crate::http::router(edge).reset_fallback().route_layer(from_fn_with_state(Arc::new(admission), admit))
}

/// An upgrade must not expose records to a network that was given the admin port only for metrics.
fn serves_streams(config: &Config) -> bool {
    config
        .listen
        .console
        .unwrap_or(config.access.tokens == Some(Tokens::Require) || config.listen.admin.ip().is_loopback())
}

async fn admit(
    State(admission): State<Arc<Admission>>,
    route: MatchedPath,
    request: Request,
    next: Next,
) -> Result<Response, HttpError> {
    if !request.method().is_safe() && !CHANGE_ROUTES.contains(&route.as_str()) {
        return Err(crate::admin::unknown_path(request.uri().clone()).await);
    }
    if !admission.is_enabled {
        let error = duramen_api::Error::new(duramen_api::Code::Unimplemented, NOT_SERVED);
        return Err(HttpError::from(error).with_status(StatusCode::NOT_FOUND));
    }
    let query = request.uri().query().unwrap_or_default();
    let is_past = url::form_urlencoded::parse(query.as_bytes()).any(|(name, _)| name == "as_of");
    let _permit = if is_past { admission.past_reads.acquire().await.ok() } else { None };
    Ok(next.run(request).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_admin_port_serves_streams_only_on_request() {
        for (address, tokens, console, expected) in [
            ("127.0.0.1:1", None, None, true),
            ("0.0.0.0:1", None, None, false),
            ("0.0.0.0:1", Some(Tokens::Accept), None, false),
            ("0.0.0.0:1", Some(Tokens::Require), None, true),
            ("0.0.0.0:1", None, Some(true), true),
        ] {
            let mut config = Config::default();
            config.listen.admin = address.parse().unwrap();
            config.access.tokens = tokens;
            config.listen.console = console;
            assert_eq!(serves_streams(&config), expected, "{address} {tokens:?} {console:?}");
        }
    }
}
