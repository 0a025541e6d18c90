//! Serves the console's files, which are compiled into the binary. They hold no data, so they need no token.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Redirect};
use axum::routing::get;
use axum::{Extension, Router};
use duramen_config::Config;

use crate::browser;
use crate::edge::Origin;
use crate::http::{HttpError, not_found};

macro_rules! files {
    ($($name:literal),+ $(,)?) => {
        &[$(($name, include_str!(concat!("../../ui/src/", $name)))),+]
    };
}

const FILES: &[(&str, &str)] = files![
    "activity.js",
    "api.js",
    "components.css",
    "components.js",
    "dom.js",
    "format.js",
    "icon.svg",
    "index.html",
    "layout.css",
    "main.js",
    "pages/audit.js",
    "pages/backup_mirrors.js",
    "pages/backup_problems.js",
    "pages/backup_state.js",
    "pages/backups.js",
    "pages/consumers.js",
    "pages/group.js",
    "pages/group_reset.js",
    "pages/groups.js",
    "pages/mirrors.js",
    "pages/overview.js",
    "pages/placement.js",
    "pages/record_details.js",
    "pages/records.js",
    "pages/search.js",
    "pages/topic_records.js",
    "pages/transactions.js",
    "pages/restore.js",
    "pages/restore_confirmation.js",
    "pages/restore_options.js",
    "pages/restore_plan.js",
    "pages/restore_progress.js",
    "pages/sign_in.js",
    "pages/stream.js",
    "pages/streams.js",
    "pages/throughput.js",
    "paging.js",
    "route.js",
    "scheduler.js",
    "shell.js",
    "theme.css",
    "timeline.css",
    "timeline.js",
    "topics.js",
    "values.js",
];

const HEADERS: [(HeaderName, &str); 5] = [
    // Without any Trusted Types policy, the browser rejects every attempt to parse a string as markup or code.
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    // With `no-referrer`, a browser would send `Origin: null`, and a restore would look like a cross-site request.
    (header::REFERRER_POLICY, "same-origin"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    (header::CACHE_CONTROL, "no-cache"),
];

pub(crate) fn router(config: &Arc<Config>) -> Router {
    Router::new()
        // The location is relative, so that it keeps a proxy's path prefix.
        .route("/ui", get(async || Redirect::temporary("ui/")))
        .route("/ui/", get(file))
        .route("/ui/{*file}", get(file))
        .with_state(Arc::clone(config))
}

async fn file(
    State(config): State<Arc<Config>>,
    Extension(origin): Extension<Origin>,
    request: Request,
) -> Result<impl IntoResponse, HttpError> {
    browser::check(&config, &request)?;
    if config.listen.console == Some(false) {
        return Err(not_found(request.uri(), "the web console is disabled by listen.console"));
    }
    // The sign-in form would send the token in plain text.
    if origin.lacks_tls {
        return Err(HttpError::invalid("this port uses TLS; open the console with https://"));
    }
    let name =
        request.uri().path().strip_prefix("/ui/").filter(|name| !name.is_empty()).unwrap_or("index.html");
    let (_, content) = FILES
        .iter()
        .find(|(known, _)| *known == name)
        .ok_or_else(|| not_found(request.uri(), "the web console is at /ui/"))?;
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Ok((HEADERS, [(header::CONTENT_TYPE, content_type)], *content))
}
