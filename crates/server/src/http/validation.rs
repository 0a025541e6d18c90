//! Rejects a request with a query parameter that its route doesn't take, or with an unsupported content coding, and names the offender. All
//! HTTP routes of both ports pass through this layer, so no route can silently ignore either.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::body::HttpBody as _;
use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use url::form_urlencoded;
use utoipa::openapi::path::{Operation, ParameterIn};
use utoipa::openapi::{OpenApi, RefOr};

use super::coding::{self, Coding};
use super::error::{HttpError, quote_truncated};

/// The query parameters that each route takes. A route without an entry takes none.
#[derive(Debug, Default)]
pub(crate) struct RouteParameters(BTreeMap<String, Vec<(Method, BTreeSet<String>)>>);

impl RouteParameters {
    /// Collects the query parameters that the OpenAPI document declares.
    pub(super) fn of(document: &OpenApi) -> Self {
        let paths = document.paths.paths.iter().map(|(path, item)| {
            let operations = [
                (Method::GET, &item.get),
                (Method::PUT, &item.put),
                (Method::POST, &item.post),
                (Method::PATCH, &item.patch),
                (Method::DELETE, &item.delete),
            ];
            let each = operations.into_iter().filter_map(|(method, operation)| {
                operation.as_ref().map(|operation| (method, in_query(operation)))
            });
            (path.clone(), each.collect())
        });
        Self(paths.collect())
    }

    fn check_query(&self, path: &str, request: &Request) -> Result<(), HttpError> {
        let Some(query) = request.uri().query() else { return Ok(()) };
        let none = BTreeSet::new();
        let taken = match self.0.get(path) {
            None => &none,
            Some(methods) => {
                let method = if request.method() == Method::HEAD { &Method::GET } else { request.method() };
                // An unsupported method is rejected later, with 405.
                let Some((_, taken)) = methods.iter().find(|(taken, _)| taken == method) else {
                    return Ok(());
                };
                taken
            }
        };
        let unknown = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| !taken.contains(&**name));
        let Some((name, _)) = unknown else { return Ok(()) };
        let known = match taken.iter().map(String::as_str).collect::<Vec<_>>().join(", ") {
            none if none.is_empty() => "accepts no parameters".to_owned(),
            known => format!("accepts {known}"),
        };
        let name = quote_truncated(&name);
        let method = request.method();
        Err(HttpError::invalid(format!("unknown query parameter {name}; {method} {path} {known}")))
    }
}

fn in_query(operation: &Operation) -> BTreeSet<String> {
    let parameters = operation.parameters.iter().flatten().filter_map(|parameter| match parameter {
        RefOr::T(parameter) if parameter.parameter_in == ParameterIn::Query => Some(parameter.name.clone()),
        RefOr::T(_) | RefOr::Ref(_) => None,
    });
    parameters.collect()
}

/// Middleware that rejects unknown query parameters and unsupported content codings.
pub(crate) async fn validate_request(
    State(known): State<Arc<RouteParameters>>,
    request: Request,
    next: Next,
) -> Response {
    if let Some(path) = request.extensions().get::<MatchedPath>()
        && let Err(failure) = known.check_query(path.as_str(), &request)
    {
        return failure.into_response();
    }
    // Some clients send the header with requests that have no body.
    if !request.body().is_end_stream()
        && let Err(failure) = Coding::of(request.headers())
    {
        let mut response = failure.with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE).into_response();
        response
            .headers_mut()
            .insert(header::ACCEPT_ENCODING, HeaderValue::from_static(coding::SUPPORTED_CODINGS));
        return response;
    }
    next.run(request).await
}
