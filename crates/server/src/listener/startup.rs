//! Serves the admin port while the node can't start, because it is waiting to join its cluster or its files are corrupt.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use duramen_api::status::{Check, Condition, Health};
use duramen_api::{Code, Error};
use duramen_config::{Config, Tokens};
use duramen_node::StartupStatus;
use duramen_telemetry::{Metrics, Port};
use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::accept::Acceptor;
use super::http::{self, Routers};
use super::request_body::ReceiveBudget;
use super::response_body::UnwrittenBytes;
use super::{Listeners, files};
use crate::http::HttpError;
use crate::{browser, console};

/// How long connections are left in the kernel's backlog. A node that bootstraps with its peers has started by then, and serves them
/// normally.
const GRACE_PERIOD: Duration = Duration::from_secs(3);
/// No response needs the request's body.
const BODY_BUDGET: usize = 1 << 20;

impl Listeners {
    /// Responds to probes with the reason in `status`, once there is one. It runs until it is dropped.
    pub fn report_startup<'a>(
        &'a self,
        config: &'a Config,
        status: &'a StartupStatus,
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            status.blocked().await;
            tokio::time::sleep(GRACE_PERIOD).await;
            let socket = socket2::SockRef::from(&self.admin.0).try_clone()?;
            // Tokens can't be checked yet, so no details are disclosed if tokens are required.
            let status = (config.access.tokens != Some(Tokens::Require)).then(|| status.clone());
            let shared = Arc::new(config.clone());
            let console = console::assets(&shared);
            let respond = async move |request: Request| {
                browser::check(&shared, &request)
                    .map(|()| respond(request.uri().path(), status.as_ref().and_then(StartupStatus::reason)))
            };
            let metrics = Arc::new(Metrics::new());
            let [_, limits] = files::fit(&config.listen);
            let routers = Routers {
                http: console.fallback(respond),
                grpc: None,
                receive_budget: ReceiveBudget::new(
                    BODY_BUDGET,
                    config.listen.header_timeout,
                    Arc::clone(&metrics),
                ),
                unwritten: UnwrittenBytes::default(),
            };
            let acceptor = Acceptor {
                quiet_timeout: None,
                listener: TcpListener::from_std(socket.into())?,
                limits,
                certificate: self.certificate.clone(),
                metrics: metrics.connections(Port::Admin).clone(),
                stop: CancellationToken::new(),
                span: tracing::Span::current(),
            };
            http::serve(acceptor, routers, false).await;
            Ok(())
        })
    }
}

fn respond(path: &str, reason: Option<String>) -> Response {
    let reason = reason.unwrap_or_else(|| {
        "the node is waiting for its cluster; see the server log for the reason".to_owned()
    });
    match path {
        "/live" => Json(Health { condition: Condition::Ok, checks: Vec::new() }).into_response(),
        "/health" | "/ready" => {
            let condition = Condition::Unhealthy;
            let checks = vec![Check { name: "startup", condition, duration_seconds: 0.0, detail: reason }];
            (StatusCode::SERVICE_UNAVAILABLE, Json(Health { condition, checks })).into_response()
        }
        _ => HttpError::from(Error::new(Code::Unavailable, format!("this node has not started: {reason}")))
            .into_response(),
    }
}
