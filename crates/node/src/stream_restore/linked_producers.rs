//! Fences the transactional producers of a linked rollback (ADR 59).
//!
//! An instance that assigns its partitions itself is no member of its group. If it kept running, its next commit would move the group past
//! the input whose output was discarded.

use duramen_api::{Code, Result};
use duramen_state::{LastDecision, Selection, ShardState};
use duramen_types::transaction::{Cause, Footprint};
use duramen_types::{HybridTime, TenantName};

use super::StreamRestores;
use crate::kafka::transactions::listing;

/// Fences each id that has changed a part of `linked` after `time`, and returns whether all are fenced. If not, one has just ended a
/// transaction, and the caller must try again.
///
/// The linked topics and groups must be blocked, so that no further commit can involve them.
pub(super) async fn fence(
    restores: &StreamRestores,
    tenant: &TenantName,
    linked: &Footprint,
    time: HybridTime,
) -> Result<bool> {
    let mut to_fence = Vec::new();
    for state in restores.states().latest_of_all(Selection::Transactions(Some(tenant.clone()))).await? {
        let state = state.get();
        for last in state.transactions().decisions.iter() {
            let is_fenced = last.is_retired || last.decision.cause == Cause::Forced;
            if last.decision.id.tenant == *tenant && !is_fenced && has_changed(&state, last, linked, time) {
                to_fence.push((state.shard(), last.decision.next_key()));
            }
        }
    }
    let mut are_all_fenced = true;
    for (coordinator, key) in to_fence {
        match listing::fence(&restores.directory, coordinator, key).await {
            Err(error) if error.code == Code::InvalidArgument => are_all_fenced = false,
            result => result?,
        }
    }
    Ok(are_all_fenced)
}

/// Whether the id of this decision has changed a part of `linked` after `time`. Below feature level 4, only that decision is known.
fn has_changed(state: &ShardState, last: &LastDecision, linked: &Footprint, time: HybridTime) -> bool {
    let Footprint { topics, groups } = &last.decision.footprint;
    let is_last_linked = !topics.is_disjoint(&linked.topics) || !groups.is_disjoint(&linked.groups);
    (last.time > time && is_last_linked) || state.may_have_committed_to(&last.decision.id, linked, time)
}
