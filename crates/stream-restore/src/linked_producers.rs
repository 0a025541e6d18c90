//! Fences the transactional producers of a linked rollback (ADR 59).
//!
//! An instance that assigns its partitions itself is no member of its group. If it kept running, its next commit would move the group past
//! the input whose output was discarded.

use duramen_api::{Code, Result};
use duramen_kafka::transactions::listing;
use duramen_state::{LastDecision, Selection, ShardState};
use duramen_streams::topics::lookup::Directory;
use duramen_types::transaction::{Cause, Footprint};
use duramen_types::{HybridTime, TenantName};

/// Fences each id that [may be linked](may_be_linked), and returns whether all are fenced. If not, one has just ended a transaction, and
/// the caller must try again.
///
/// The linked topics and groups must be blocked, so that no further commit can involve them.
pub(super) async fn fence(
    directory: &Directory,
    tenant: &TenantName,
    linked: &Footprint,
    time: HybridTime,
) -> Result<bool> {
    let mut to_fence = Vec::new();
    for state in directory.states().latest_of_all(Selection::Transactions(Some(tenant.clone()))).await? {
        let state = state.get();
        for last in state.transactions().decisions.iter() {
            let is_fenced = last.is_retired || last.decision.cause == Cause::Forced;
            if last.decision.id.tenant == *tenant && !is_fenced && may_be_linked(&state, last, linked, time) {
                to_fence.push((state.shard(), last.decision.next_key()));
            }
        }
    }
    let mut are_all_fenced = true;
    for (coordinator, key) in to_fence {
        match listing::fence(directory, coordinator, key).await {
            Err(error) if error.code == Code::InvalidArgument => are_all_fenced = false,
            result => result?,
        }
    }
    Ok(are_all_fenced)
}

/// Whether the producer of this decision's id may continue from what the rollback of `linked` to `time` discards.
fn may_be_linked(state: &ShardState, last: &LastDecision, linked: &Footprint, time: HybridTime) -> bool {
    let history = state.is_linked_producer(&last.decision.id, linked, time);
    let Footprint { topics, groups } = &last.decision.footprint;
    let is_last_linked = !topics.is_disjoint(&linked.topics) || !groups.is_disjoint(&linked.groups);
    // A new instance may have read a linked group's offsets, although it has written nothing yet.
    let is_unknown = history.is_none() && topics.is_empty() && groups.is_empty();
    history == Some(true) || (last.time > time && (is_last_linked || is_unknown))
}
