//! Replays the salvaged log, to find the topics whose shards disagree.

use std::error::Error;

use duramen_archive::BranchView;
use duramen_state::ShardState;
use duramen_types::ShardId;

use super::copy::{Tails, locations, next_batch, read_batch};
use super::survivor::Survivors;
use super::{SalvageOptions, SalvageReport};
use crate::{plan, topics};

/// A failure becomes a note, because it must not prevent the salvage.
pub(super) async fn check(
    report: &mut SalvageReport,
    archive: Option<&BranchView>,
    tails: &Tails,
    survivors: &Survivors,
    options: &SalvageOptions,
) {
    match Box::pin(replay(archive, tails, survivors, options)).await {
        Ok(states) => report.topic_disagreements = Some(topics::compare(&states)),
        Err(error) => report.notes.push(format!("failed to check whether the topics are whole: {error}")),
    }
}

async fn replay(
    archive: Option<&BranchView>,
    tails: &Tails,
    survivors: &Survivors,
    options: &SalvageOptions,
) -> Result<Vec<ShardState>, Box<dyn Error + Send + Sync>> {
    let mut states = Vec::new();
    for (base, selection) in tails.iter() {
        if base.shard == ShardId::META {
            continue;
        }
        let mut state = match archive {
            Some(view) => {
                let rows = view.readable(base.shard).await?;
                plan::history(view).state_at(&rows, base.point.end).await?
            }
            None => ShardState::new(base.shard),
        };
        let mut locations = locations(selection, survivors);
        while let Some(batch) = next_batch(&mut locations) {
            for (id, entry) in read_batch(batch, options).await? {
                state.apply(id, entry.head(), &entry.head_bytes())?;
            }
        }
        states.push(state);
    }
    Ok(states)
}
