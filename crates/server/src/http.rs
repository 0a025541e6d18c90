//! HTTP/JSON for clients: `/v1/…`, on the same port as gRPC. The contract is the OpenAPI document.

mod activity;
mod append;
mod body;
mod coding;
mod cursors;
mod enum_schemas;
mod error;
mod groups;
mod history;
mod json;
mod json_errors;
mod layer;
mod mirrors;
mod producers;
mod query;
mod read;
mod request_body;
mod restore_points;
mod restores;
mod search;
mod streams;
mod tenants;
mod text;
mod topics;
mod transactions;
mod validation;

use std::sync::{Arc, LazyLock};

use axum::http::StatusCode;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use duramen_api::{Code, Error};
use duramen_proto::COMMITTED_HEADER;
use duramen_types::HybridTime;
use duramen_types::access::redacted;
use utoipa::OpenApi;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::edge::Edge;

/// A 204 response to a mutation, with the commit time in a header.
pub(crate) struct Committed(pub(crate) HybridTime);

impl IntoResponse for Committed {
    fn into_response(self) -> Response {
        let time = [(COMMITTED_HEADER, self.0.as_micros().to_string())];
        (StatusCode::NO_CONTENT, time).into_response()
    }
}

pub(crate) use error::{HttpError, JsonBody, Path};
pub(crate) use json_errors::Example;
pub(crate) use layer::observe;
pub(crate) use validation::{RouteParameters, validate_request};

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Duramen",
        description = include_str!("http/interface.md"),
        license(name = "Apache-2.0", identifier = "Apache-2.0"),
    ),
    servers((url = "http://127.0.0.1:7700", description = "A node on this machine")),
    security((), ("token" = [])),
    tags(
        (name = "records", description = "Append and read records"),
        (name = "streams", description = "Named, totally ordered sequences of records"),
        (name = "topics", description = "Streams with partitions and Kafka settings"),
        (name = "cursors", description = "Committed consumer offsets"),
        (name = "groups", description = "Kafka consumer groups"),
        (name = "transactions", description = "Open Kafka transactions"),
        (name = "tenants", description = "Namespaces for streams"),
        (name = "producers", description = "Idempotent producers"),
        (name = "restores", description = "Undo a deletion, a trim or bad appends in the running cluster"),
        (name = "restore points", description = "Named points in time that you can restore to"),
    )
)]
struct Document;

fn parts() -> (Router<Arc<Edge>>, utoipa::openapi::OpenApi) {
    let mut document = Document::openapi();
    let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    document.components.get_or_insert_default().add_security_scheme("token", bearer);
    OpenApiRouter::with_openapi(document)
        .routes(routes!(append::append_records, read::read_records))
        .routes(routes!(
            streams::create_stream,
            streams::describe_stream,
            streams::configure_stream,
            streams::delete_stream
        ))
        .routes(routes!(streams::list_streams))
        .routes(routes!(streams::trim_stream))
        .routes(routes!(streams::set_fencing_token))
        .routes(routes!(topics::create_topic, topics::describe_topic, topics::configure_topic))
        .routes(routes!(topics::describe_compaction))
        .routes(routes!(search::search))
        .routes(routes!(search::read_newest))
        .routes(routes!(cursors::list_cursors))
        .routes(routes!(cursors::get_cursor, cursors::commit_cursor, cursors::delete_cursor))
        .routes(routes!(tenants::create_tenant, tenants::list_tenants))
        .routes(routes!(producers::allocate_producer))
        .routes(routes!(restore_points::create_restore_point, restore_points::list_restore_points))
        .routes(routes!(restore_points::delete_restore_point))
        .routes(routes!(
            restores::restore_stream,
            restores::get_stream_restore,
            restores::cancel_stream_restore
        ))
        .routes(routes!(restores::restore_tenant, restores::list_stream_restores))
        .routes(routes!(history::get_stream_history))
        .routes(routes!(history::list_deleted_streams))
        .routes(routes!(history::get_timeline))
        .routes(routes!(activity::get_activity))
        .routes(routes!(groups::list_groups))
        .routes(routes!(groups::describe_group, groups::delete_group))
        .routes(routes!(groups::reset_group))
        .routes(routes!(mirrors::list_mirrors))
        .routes(routes!(transactions::list_transactions))
        .routes(routes!(transactions::abort_transaction))
        .split_for_parts()
}

/// The OpenAPI document of the HTTP API as pretty-printed JSON. `/v1/openapi.json` serves the same document.
pub fn openapi() -> String {
    let (_, document) = parts();
    let mut text = document.to_pretty_json().expect("the document is serialisable as JSON");
    text.push('\n');
    text
}

/// The document that the node serves. It is built on first use, because it takes half a megabyte and most nodes are never asked for it.
static SERVED_DOCUMENT: LazyLock<utoipa::openapi::OpenApi> = LazyLock::new(|| parts().1);

/// The HTTP router of the client port.
pub(crate) fn router(edge: &Arc<Edge>) -> Router {
    let (routes, document) = parts();
    let known = Arc::new(RouteParameters::of(&document));
    routes
        .route("/v1/openapi.json", axum::routing::get(async || Json(&*SERVED_DOCUMENT)))
        .fallback(unknown_path)
        .method_not_allowed_fallback(unknown_method)
        .layer(from_fn_with_state(known, validate_request))
        .layer(from_fn_with_state(Arc::clone(edge), observe))
        .with_state(Arc::clone(edge))
}

/// Responds with 404 in the standard error format.
async fn unknown_path(uri: axum::http::Uri) -> HttpError {
    not_found(&uri, "see /v1/openapi.json for the available routes")
}

/// A 404 error for `uri`. `hint` tells the client where to look.
pub(crate) fn not_found(uri: &axum::http::Uri, hint: &str) -> HttpError {
    let message = format!("no route matches {}; {hint}", redacted(uri.path()));
    HttpError::from(Error::new(Code::Unimplemented, message)).with_status(StatusCode::NOT_FOUND)
}

/// Responds with 405 in the standard error format.
pub(crate) async fn unknown_method(method: axum::http::Method, uri: axum::http::Uri) -> HttpError {
    let message = format!("{} does not support the method {method}", redacted(uri.path()));
    HttpError::from(Error::new(Code::Unimplemented, message)).with_status(StatusCode::METHOD_NOT_ALLOWED)
}

#[cfg(test)]
mod tests;
