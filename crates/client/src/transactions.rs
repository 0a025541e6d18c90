//! Open Kafka transactions, which hold back every reader of their partitions.

use duramen_proto::v1;
use duramen_types::{HybridTime, Offset};
use serde::Serialize;

use crate::retry::Effect;
use crate::{Client, Error, Page};

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TransactionInfo {
    pub transactional_id: String,
    /// `Ongoing` until it is decided, and then `PrepareCommit` or `PrepareAbort` until every shard knows that.
    pub state: String,
    pub producer_id: u64,
    pub producer_epoch: u32,
    /// The age at which the cluster aborts it.
    pub timeout_ms: u32,
    /// The log time of its first write.
    pub started: HybridTime,
    pub partitions: Vec<TransactionPartition>,
    /// The groups whose offsets it moves.
    pub groups: Vec<String>,
}

/// A partition that has records of an open transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TransactionPartition {
    pub topic: String,
    pub partition: u32,
    /// The offset of the transaction's first record.
    pub first_offset: Offset,
    /// The number of offsets from there to the tail.
    pub held_records: u64,
}

impl Client {
    /// Lists the open transactions whose topics the token covers, sorted by id.
    pub async fn list_transactions(
        &self,
        page_size: u32,
        page: Option<&str>,
    ) -> Result<Page<TransactionInfo>, Error> {
        let page_token = page.unwrap_or_default().to_owned();
        let request =
            v1::ListTransactionsRequest { tenant: self.tenant().to_string(), page_size, page_token };
        let list = self.call("listing transactions", Effect::None, request, |mut log, request| async move {
            log.list_transactions(request).await
        });
        let list = list.await?;
        Ok(Page::new(list.transactions.into_iter().map(transaction_info).collect(), list.next_page_token))
    }

    /// Aborts an open transaction in all of its partitions, and fences its producer. Returns it as it was before.
    pub async fn abort_transaction(&self, transactional_id: &str) -> Result<TransactionInfo, Error> {
        let request = v1::AbortTransactionRequest {
            tenant: self.tenant().to_string(),
            transactional_id: transactional_id.to_owned(),
        };
        let aborted =
            self.call("aborting a transaction", Effect::Once, request, |mut log, request| async move {
                log.abort_transaction(request).await
            });
        aborted.await.map(transaction_info)
    }
}

fn transaction_info(info: v1::TransactionInfo) -> TransactionInfo {
    let partition = |v1::TransactionPartition { topic, partition, first_offset, held_records }| {
        TransactionPartition { topic, partition, first_offset: Offset::new(first_offset), held_records }
    };
    TransactionInfo {
        transactional_id: info.transactional_id,
        state: info.state,
        producer_id: info.producer_id,
        producer_epoch: info.producer_epoch,
        timeout_ms: info.timeout_ms,
        started: HybridTime::from_micros(info.started),
        partitions: info.partitions.into_iter().map(partition).collect(),
        groups: info.groups,
    }
}
