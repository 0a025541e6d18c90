//! The memory for read-ahead (`archive.read_ahead`). Tenants get equal shares of it, and so do the connections of a tenant.
//!
//! If the shares would be too small to be useful, connections queue for a minimum each. The tenants take turns in that queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_types::TenantName;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::pending::Pending;

/// The smallest share, and what a connection gets when its turn has come.
pub(super) const MIN_SHARE_BYTES: usize = 2 << 20;

#[derive(Debug)]
pub(super) struct Budget {
    total: usize,
    free: Arc<Semaphore>,
    tenants: Mutex<BTreeMap<TenantName, Tenant>>,
}

#[derive(Debug, Default)]
struct Tenant {
    accounts: usize,
    /// Held by the tenant's one connection that is in the queue of [`Budget::free`].
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Budget {
    pub(super) fn new(bytes: usize) -> Arc<Self> {
        let total = bytes.min(Semaphore::MAX_PERMITS);
        Arc::new(Self { total, free: Arc::new(Semaphore::new(total)), tenants: Mutex::default() })
    }

    /// Whether a connection is waiting for memory.
    pub(super) fn has_queue(&self) -> bool {
        self.tenants.lock().values().any(|tenant| tenant.turn.try_lock().is_err())
    }

    /// A block that is larger than the budget takes all of it.
    fn permits_for(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(self.total)).unwrap_or(u32::MAX)
    }
}

/// One connection's part in the budget.
#[derive(Debug)]
pub(super) struct Account {
    budget: Arc<Budget>,
    tenant: TenantName,
    changed: Arc<Notify>,
    queued: Option<Pending<OwnedSemaphorePermit>>,
    /// The rest of what the last turn has brought.
    credit: Option<OwnedSemaphorePermit>,
}

impl Account {
    /// `changed` is notified when the account's turn has come.
    pub(super) fn open(budget: Arc<Budget>, tenant: TenantName, changed: Arc<Notify>) -> Self {
        budget.tenants.lock().entry(tenant.clone()).or_default().accounts += 1;
        Self { budget, tenant, changed, queued: None, credit: None }
    }

    /// How many bytes the connection may hold.
    pub(super) fn share(&self) -> usize {
        let tenants = self.budget.tenants.lock();
        (self.budget.total / tenants.len() / tenants[&self.tenant].accounts).max(MIN_SHARE_BYTES)
    }

    /// If the account's turn has come, makes that memory available to [`Self::take`].
    pub(super) fn collect_credit(&mut self) {
        self.credit = self.queued.take_if(|queued| queued.is_done()).and_then(|queued| queued.take());
    }

    /// Reserves memory. If there is none, it returns `None` and queues for it.
    pub(super) fn take(&mut self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let permits = self.budget.permits_for(bytes);
        let taken = (self.credit.as_mut().and_then(|credit| credit.split(permits as usize)))
            .or_else(|| Arc::clone(&self.budget.free).try_acquire_many_owned(permits).ok());
        if taken.is_none() && self.queued.is_none() {
            self.queue(self.budget.permits_for(bytes.max(MIN_SHARE_BYTES)));
        }
        taken
    }

    fn queue(&mut self, permits: u32) {
        let turn = Arc::clone(&self.budget.tenants.lock()[&self.tenant].turn);
        let free = Arc::clone(&self.budget.free);
        let queued = self.queued.insert(Pending::new());
        Pending::start(&[&*queued], &self.changed, |mut promises| async move {
            let _turn = turn.lock().await;
            promises.remove(0).fulfil(free.acquire_many_owned(permits).await.expect("it is never closed"));
        });
    }

    /// Makes a waiting request plan again.
    pub(super) fn notify(&self) {
        self.changed.notify_waiters();
    }

    /// Returns what is left of the last turn.
    pub(super) fn return_credit(&mut self) {
        self.credit = None;
    }

    /// Gives up a turn that has come, but keeps a place in the queue.
    pub(super) fn skip_turn(&mut self) {
        self.queued.take_if(|queued| queued.is_done());
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        let mut tenants = self.budget.tenants.lock();
        let tenant = tenants.get_mut(&self.tenant).expect("a tenant stays while it has an account");
        tenant.accounts -= 1;
        if tenant.accounts == 0 {
            tenants.remove(&self.tenant);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn account(budget: &Arc<Budget>, tenant: &str) -> Account {
        Account::open(Arc::clone(budget), TenantName::parse(tenant).unwrap(), Arc::default())
    }

    async fn settle() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    #[test]
    fn tenants_get_equal_shares_whatever_their_connections() {
        let budget = Budget::new(128 << 20);
        let lone = account(&budget, "lone");
        let many: Vec<_> = (0..8).map(|_| account(&budget, "many")).collect();
        assert_eq!([lone.share(), many[0].share()], [64 << 20, 8 << 20]);
        drop(many);
        assert_eq!(lone.share(), 128 << 20);
    }

    #[tokio::test(start_paused = true)]
    async fn tenants_take_turns_in_the_queue() {
        let budget = Budget::new(MIN_SHARE_BYTES);
        let mut held = account(&budget, "many").take(usize::MAX).unwrap();
        let mut waiting =
            Vec::from(["many", "many", "many", "lone"].map(|tenant| (tenant, account(&budget, tenant))));
        for (_, account) in &mut waiting {
            assert!(account.take(1).is_none());
            settle().await;
        }
        let mut order = Vec::new();
        while !waiting.is_empty() {
            assert!(budget.has_queue());
            drop(held);
            settle().await;
            let take = |(position, (_, account)): (usize, &mut (_, Account))| {
                account.collect_credit();
                Some((position, account.take(MIN_SHARE_BYTES)?))
            };
            let position;
            (position, held) = waiting.iter_mut().enumerate().find_map(take).unwrap();
            order.push(waiting.remove(position).0);
        }
        assert_eq!(order, ["many", "lone", "many", "many"]);
        assert!(!budget.has_queue());
    }
}
