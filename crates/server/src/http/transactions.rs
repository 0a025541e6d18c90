//! Open Kafka transactions. An id is a query parameter, because it may contain any character.

use axum::{Extension, Json};
use duramen_node::access::Guard;
use duramen_node::kafka::{TransactionInfo, TransactionList};
use duramen_types::TenantName;
use serde::Deserialize;
use utoipa::IntoParams;

use super::error::{ErrorBody, HttpError, Path};
use super::query::Query;
use super::streams::page_size;

/// The query parameters of a list of transactions.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ListParameters {
    /// The maximum number of transactions. The default is 100 and the maximum is 1,000.
    limit: Option<usize>,
    /// The `next_page` of the previous response.
    page: Option<String>,
}

/// The query parameter that names a transaction.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TransactionParameter {
    /// The producer's `transactional.id`.
    name: String,
}

/// Lists the open Kafka transactions whose topics the token covers.
#[utoipa::path(
    get, path = "/v1/tenants/{tenant}/transactions", tag = "transactions",
    params(("tenant" = String, Path), ListParameters),
    responses(
        (status = 200, description = "A page of transactions", body = TransactionList),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn list_transactions(
    Extension(guard): Extension<Guard>,
    Path(tenant): Path<String>,
    Query(ListParameters { limit, page }): Query<ListParameters>,
) -> Result<Json<TransactionList>, HttpError> {
    Ok(Json(
        guard
            .list_transactions(TenantName::parse(&tenant)?, page.unwrap_or_default(), page_size(limit)?)
            .await?,
    ))
}

/// Aborts an open transaction in all of its partitions, and fences its producer.
#[utoipa::path(
    delete, path = "/v1/tenants/{tenant}/transaction", tag = "transactions",
    params(("tenant" = String, Path), TransactionParameter),
    responses(
        (status = 200, description = "The transaction, as it was before the abort", body = TransactionInfo),
        (status = "default", description = "Any error", body = ErrorBody),
    )
)]
pub(super) async fn abort_transaction(
    Extension(guard): Extension<Guard>,
    Path(tenant): Path<String>,
    Query(TransactionParameter { name }): Query<TransactionParameter>,
) -> Result<Json<TransactionInfo>, HttpError> {
    Ok(Json(guard.abort_transaction(TenantName::parse(&tenant)?, name).await?))
}
