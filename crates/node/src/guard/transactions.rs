//! Open transactions in the native interfaces. A token must cover all of a transaction's topics.

use duramen_api::{Code, Error, Result};
use duramen_kafka::transactions::listing;
use duramen_kafka::{TransactionInfo, TransactionList};
use duramen_types::TenantName;
use futures::future::BoxFuture;

use super::Right::{Admin, Read};
use super::{Entry, Guard};

impl Guard {
    /// Lists at most `limit` open transactions whose ids sort after `after`.
    pub fn list_transactions(
        &self,
        tenant: TenantName,
        after: String,
        limit: usize,
    ) -> BoxFuture<'_, Result<TransactionList>> {
        Box::pin(async move {
            self.check_tenant(&[Read, Admin], &tenant)?;
            self.count_call(&tenant)?;
            let mut transactions = self.transactional_ids(&tenant).await?;
            transactions.retain(|listed| listed.started.is_some() && listed.transactional_id > after);
            Ok(TransactionList::first_page(transactions, limit))
        })
    }

    /// Aborts the id's open transaction, and fences its producer. Returns the transaction as it was before.
    pub fn abort_transaction(
        &self,
        tenant: TenantName,
        id: String,
    ) -> BoxFuture<'_, Result<TransactionInfo>> {
        Box::pin(async move {
            let detail = Some(format!("transactional_id={:?}", format!("{id:.1000}")));
            let entry = Entry { tenant: Some(tenant.to_string()), detail, ..Entry::of("abort_transaction") };
            let abort = self.abort_matching(&tenant, |listed| listed.transactional_id == id);
            self.act(entry, Some(&tenant), self.check_tenant(&[Admin], &tenant), abort).await
        })
    }

    pub(super) async fn abort_matching(
        &self,
        tenant: &TenantName,
        is_wanted: impl Fn(&TransactionInfo) -> bool,
    ) -> Result<TransactionInfo> {
        let found = self
            .transactional_ids(tenant)
            .await?
            .into_iter()
            .find(|listed| listed.started.is_some() && is_wanted(listed));
        let found = found.ok_or_else(|| Error::new(Code::InvalidArgument, "no such transaction is open"))?;
        listing::abort(&self.node().0.kafka.directory, &found).await.map(|()| found)
    }

    /// The ids whose topics the token covers.
    pub(super) async fn transactional_ids(&self, tenant: &TenantName) -> Result<Vec<TransactionInfo>> {
        self.node().catalog().check_tenant(tenant).await?;
        let mut listed = listing::list(&self.node().0.kafka.directory, tenant).await?;
        listed.retain(|listed| listed.topics.iter().all(|topic| self.may_list(tenant, topic)));
        Ok(listed)
    }
}
