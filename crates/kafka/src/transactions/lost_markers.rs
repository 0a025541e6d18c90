//! Writes the commit markers again that `cluster recover` has lost.
//!
//! A coordinator remembers only an id's last decision, so it would report an earlier commit as aborted. But it never replaces a decision
//! whose marker is missing. At the time through which a recovered shard is complete, it therefore still had every decision that the shard
//! lacks. The resolver leaves such a shard alone until the recovery has finished.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_api::{Code, Result};
use duramen_replication::time::rfc3339;
use duramen_state::Selection;
use duramen_streams::read::Reads;
use duramen_streams::topics::lookup::Directory;
use duramen_types::transaction::{Marker, Step, TransactionKey};
use duramen_types::{HybridTime, ShardId};

use super::calls::commit_steps;

/// Returns the time through which the shard is then complete. That is earlier than `complete_through` only if the decisions are unknown,
/// because this time has left the recovery window, or the archive is corrupt there.
pub async fn repeat(
    directory: &Directory,
    reads: &Reads,
    shard: ShardId,
    complete_through: HybridTime,
) -> Result<HybridTime> {
    let shards = &directory.local.shards;
    let state = directory.states().latest(shards.route(shard), Selection::AllStreams).await?;
    let mut by_coordinator = BTreeMap::<ShardId, Vec<(TransactionKey, HybridTime)>>::new();
    for (key, open) in state.get().transactions().open.all() {
        if open.opened <= complete_through {
            by_coordinator.entry(open.coordinator).or_default().push((*key, open.opened));
        }
    }

    let mut result = complete_through;
    for (coordinator, open) in by_coordinator {
        let selection = Selection::Transactions(None);
        let past = match reads
            .as_of
            .state_at_log_time(shards.route(coordinator), selection, complete_through)
            .await
        {
            Err(error) if matches!(error.code, Code::NotCovered | Code::Corruption) => {
                let starts = open.iter().map(|(_, opened)| opened.before(Duration::from_micros(1)));
                result = starts.fold(result, HybridTime::min);
                let complete_through = rfc3339(result);
                tracing::warn!(%shard, complete_through, %error, "transactions after this time may be lost, because their outcomes are unknown");
                continue;
            }
            past => past?,
        };
        let markers = Vec::from_iter(open.iter().filter_map(|(key, _)| {
            let last = past.transactions().decisions.of_producer(key.producer)?;
            let time = last.verdict(*key, shard).committed()?;
            Some(Step::Mark(Marker { key: *key, coordinator, committed: Some(time) }))
        }));
        if !markers.is_empty() {
            commit_steps(directory, shard, &markers).await?.into_iter().collect::<Result<()>>()?;
            // A second recovery of this shard would look at a later time, which no longer has the decisions.
            directory.cluster.flush_everywhere().await?;
        }
    }
    Ok(result)
}
