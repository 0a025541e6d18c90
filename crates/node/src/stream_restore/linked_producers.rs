//! Fences the transactional producers of a linked rollback (ADR 59).
//!
//! An instance that assigns its partitions itself is no member of its group. If it kept running, its next commit would move the group past
//! the input whose output was discarded.

use duramen_api::{Code, Result};
use duramen_state::{LastDecision, Selection};
use duramen_types::transaction::{Cause, Footprint};
use duramen_types::{HybridTime, ShardId, TenantName};

use super::StreamRestores;
use crate::kafka::transactions::listing;
use crate::stream_history::just_before;

/// The most past states that one attempt loads. The ids that would need more are fenced.
const MAX_PAST_STATES: usize = 64;

pub(super) struct LinkedProducers<'a> {
    restores: &'a StreamRestores,
    tenant: &'a TenantName,
    footprint: &'a Footprint,
    /// The restored time.
    time: HybridTime,
    past_states: usize,
}

impl<'a> LinkedProducers<'a> {
    pub(super) const fn new(
        restores: &'a StreamRestores,
        tenant: &'a TenantName,
        footprint: &'a Footprint,
        time: HybridTime,
    ) -> Self {
        Self { restores, tenant, footprint, time, past_states: 0 }
    }

    /// Returns whether all are fenced. If not, one has just ended a transaction, and the caller must try again.
    ///
    /// The linked topics and groups must be blocked, so that no further commit can involve them.
    pub(super) async fn fence(mut self) -> Result<bool> {
        let restores = self.restores;
        let selection = Selection::Transactions(Some(self.tenant.clone()));
        let mut candidates = Vec::new();
        for state in restores.states().latest_of_all(selection).await? {
            let state = state.get();
            let own =
                state.transactions().decisions.iter().filter(|last| last.decision.id.tenant == *self.tenant);
            let unfenced = own.filter(|last| !last.is_retired && last.decision.cause != Cause::Forced);
            candidates.extend(unfenced.map(|last| (state.shard(), last.clone())));
        }
        let mut are_all_fenced = true;
        for (coordinator, last) in candidates {
            let key = last.decision.next_key();
            if self.is_linked(coordinator, last).await? {
                match listing::fence(&restores.directory, coordinator, key).await {
                    Err(error) if error.code == Code::InvalidArgument => are_all_fenced = false,
                    result => result?,
                }
            }
        }
        Ok(are_all_fenced)
    }

    /// Whether the id's last transaction with any writes has ended after the restored time, and has involved a linked topic or group.
    ///
    /// A coordinator stores only the last decision, which has no writes if the producer has started again since.
    async fn is_linked(&mut self, coordinator: ShardId, mut last: LastDecision) -> Result<bool> {
        while last.time > self.time {
            let Footprint { topics, groups } = &last.decision.footprint;
            if !topics.is_empty() || !groups.is_empty() {
                return Ok(!topics.is_disjoint(&self.footprint.topics)
                    || !groups.is_disjoint(&self.footprint.groups));
            }
            if last.decision.number == 0 {
                break;
            }
            if self.past_states == MAX_PAST_STATES {
                return Ok(true);
            }
            self.past_states += 1;
            let shard = self.restores.local.shards.route(coordinator);
            let selection = Selection::Transactions(Some(self.tenant.clone()));
            let past =
                self.restores.reads.as_of.state_at_log_time(shard, selection, just_before(last.time)).await?;
            let Some(previous) = past.transactions().decisions.get(&last.decision.id) else { break };
            last = previous.clone();
        }
        Ok(false)
    }
}
