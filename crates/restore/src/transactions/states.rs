//! The states that a restored cluster's readers would see.

use std::collections::BTreeSet;

use duramen_archive::{BranchView, EntryRow, History};
use duramen_state::{Settlement, ShardState};
use duramen_types::ShardId;

use super::{Cutoff, each_entry_after};
use crate::{Error, Plan, Result, point};

/// Loads the shards' states as a restored cluster's readers would see them. Other shards are replayed only for a state that has open
/// transactions or a rollback.
pub(crate) struct SettledStates<'a> {
    view: &'a BranchView,
    plan: &'a Plan,
    history: History,
    pub(crate) cutoff: Option<Cutoff>,
    settlement: Settlement,
}

impl<'a> SettledStates<'a> {
    pub(crate) async fn new(view: &'a BranchView, plan: &'a Plan, history: History) -> Result<Self> {
        Ok(Self {
            view,
            plan,
            history,
            cutoff: Cutoff::of(view, plan).await?,
            settlement: Settlement::default(),
        })
    }

    /// The shard's state at the plan's position, without open transactions.
    pub(crate) async fn load(&mut self, shard: ShardId) -> Result<ShardState> {
        let mut state = self.replay(shard).await?;
        self.learn(Settlement::coordinators(&state)).await?;
        self.settlement.end_transactions(&mut state);
        Ok(state)
    }

    /// Completes the rollbacks that were swapping their topics in.
    pub(crate) async fn finish_rollbacks(&mut self, state: &mut ShardState) -> Result<()> {
        if Settlement::may_swap(state) {
            self.learn(self.view.shard_ids().collect()).await?;
            self.settlement.finish_rollbacks(state);
        }
        Ok(())
    }

    async fn learn(&mut self, shards: BTreeSet<ShardId>) -> Result<()> {
        for shard in shards {
            if !self.settlement.has_shard(shard) {
                let state = self.replay(shard).await?;
                self.settlement.add(&state);
            }
        }
        Ok(())
    }

    async fn replay(&self, shard: ShardId) -> Result<ShardState> {
        let rows = self.view.readable(shard).await?;
        let end = self
            .plan
            .shards
            .iter()
            .find(|planned| planned.shard == shard)
            .expect("a plan has every shard")
            .cut;
        let Some(cutoff) = self.cutoff.filter(|cutoff| cutoff.unchanged_through() < end.time) else {
            return Ok(self.history.state_at(&rows, end.end).await?);
        };
        let unchanged = point::at_time(self.view, &rows, cutoff.unchanged_through()).await?;
        let mut state = self.history.state_at(&rows, unchanged.end).await?;
        // The original bytes extend the hash chain, so it proves that every entry was applied.
        let apply =
            |entry: &EntryRow| _ = state.apply(entry.id, &cutoff.rewrite(&entry.head), &entry.head_bytes);
        each_entry_after(self.view, shard, cutoff.unchanged_through(), end.end, apply).await?;
        if state.chain() != end.chain {
            return Err(Error::Position {
                reason: format!("the entries of shard {shard} before index {} don't match the plan", end.end),
            });
        }
        Ok(state)
    }
}
