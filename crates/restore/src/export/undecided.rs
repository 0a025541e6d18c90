//! The transactions that were undecided when the period of an export began.
//!
//! An export of that time lacks their records, whose log times are too early for the next period. So the export that has the commit adds them.

use std::sync::Arc;

use duramen_archive::{BlockBatch, BranchView, Floor};
use duramen_state::{Settlement, ShardState, Stream};
use duramen_types::batch::producer_of;
use duramen_types::transaction::Aborted;
use duramen_types::{HybridTime, Offset, ShardId};

use crate::{Result, plan, point};

/// The settled states just before the period.
pub(super) struct EarlierStates<'a> {
    view: &'a BranchView,
    time: HybridTime,
    settlement: Settlement,
    has_expired: bool,
}

impl<'a> EarlierStates<'a> {
    pub(super) fn new(view: &'a BranchView, time: HybridTime) -> Self {
        Self { view, time, settlement: Settlement::default(), has_expired: false }
    }

    /// Returns the shard's settled state just before the period, or `None` if that time is before the retention horizon.
    pub(super) async fn load(&mut self, shard: ShardId) -> Result<Option<ShardState>> {
        if !self.has_expired && !self.is_retained().await? {
            tracing::warn!(
                "--since is before the retention horizon, so the export omits the earlier records of transactions that were open then"
            );
            self.has_expired = true;
        }
        if self.has_expired {
            return Ok(None);
        }
        let mut state = self.replay(shard).await?;
        for coordinator in Settlement::coordinators(&state) {
            if !self.settlement.has_shard(coordinator) {
                let decided = self.replay(coordinator).await?;
                self.settlement.add(&decided);
            }
        }
        self.settlement.end_transactions(&mut state);
        Ok(Some(state))
    }

    async fn is_retained(&self) -> Result<bool> {
        let Some(floor) = Floor::newest_readable(self.view.store()).await? else { return Ok(true) };
        Ok(floor.kept(self.view.branch()).is_some_and(|kept| kept.time <= self.time))
    }

    async fn replay(&self, shard: ShardId) -> Result<ShardState> {
        let rows = self.view.readable(shard).await?;
        let end = point::at_time(self.view, &rows, self.time).await?.end;
        let history = plan::history(self.view);
        Ok(history.state_at(&rows, end).await?)
    }
}

/// The batches of one stream that were undecided in an earlier state.
pub(super) struct Undecided {
    pub(super) first: Offset,
    /// The batches that the earlier state hides. They include those that were aborted by then, which no reader returns.
    hidden: Arc<Aborted>,
}

impl Undecided {
    /// Returns the stream's batches that were undecided in `earlier`, if there are any. The stream is looked up by name, because a revert
    /// changes the id but keeps offsets and log times.
    pub(super) fn of(earlier: &ShardState, stream: &Stream) -> Option<Self> {
        let (id, _) = earlier.find(&stream.tenant, &stream.name)?;
        let transactions = earlier.transactions();
        let first = *transactions.first_undecided.get(&id)?;
        Some(Self { first, hidden: Arc::clone(transactions.aborted.get(&id)?) })
    }

    pub(super) fn contains(&self, found: &BlockBatch) -> bool {
        producer_of(&found.batch).is_some_and(|producer| self.hidden.hides(producer, found.base))
    }
}
