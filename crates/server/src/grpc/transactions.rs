//! The gRPC methods for open Kafka transactions.

use duramen_api::Result;
use duramen_node::access::Guard;
use duramen_node::kafka::{TransactionInfo, TransactionPartition};
use duramen_proto::v1;

use super::convert::tenant;
use super::page;

pub(super) async fn list_transactions(
    guard: Guard,
    message: v1::ListTransactionsRequest,
) -> Result<v1::ListTransactionsResponse> {
    let list = guard
        .list_transactions(tenant(&message.tenant)?, message.page_token, page::size(message.page_size))
        .await?;
    Ok(v1::ListTransactionsResponse {
        transactions: list.transactions.into_iter().map(transaction_info).collect(),
        next_page_token: list.next_page.unwrap_or_default(),
    })
}

pub(super) async fn abort_transaction(
    guard: Guard,
    message: v1::AbortTransactionRequest,
) -> Result<v1::TransactionInfo> {
    guard.abort_transaction(tenant(&message.tenant)?, message.transactional_id).await.map(transaction_info)
}

fn transaction_info(info: TransactionInfo) -> v1::TransactionInfo {
    let partition = |TransactionPartition { topic, partition, first_offset, held_records, .. }| {
        v1::TransactionPartition { topic, partition, first_offset, held_records }
    };
    v1::TransactionInfo {
        transactional_id: info.transactional_id,
        state: info.state.to_owned(),
        producer_id: info.producer_id,
        producer_epoch: info.producer_epoch.into(),
        timeout_ms: info.timeout_ms,
        started: info.started.unwrap_or_default(),
        partitions: info.partitions.into_iter().map(partition).collect(),
        groups: info.groups.into_iter().collect(),
    }
}
