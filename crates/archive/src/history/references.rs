//! Finds the instant restores after a position. They may refer to batches that the position itself no longer needs (ADR 52).

use duramen_state::{Reference, ShardState};
use duramen_types::{FeatureLevel, HybridTime, Index};

use super::{History, HistoryError, Result};
use crate::ShardView;

#[derive(Debug, Default)]
#[non_exhaustive]
pub struct LaterReferences {
    pub finished: Vec<Reference>,
    /// The jobs that are running at the end of the history. One whose pieces have expired will be cancelled.
    pub running: Vec<Reference>,
}

impl History {
    /// The restores that have finished from the entry at `cut` on, and the running ones.
    pub async fn references_from(&self, view: &ShardView, cut: Index) -> Result<LaterReferences> {
        if view.highest_level() < FeatureLevel::INSTANT_RESTORE {
            return Ok(LaterReferences::default());
        }
        let mut state = Box::pin(self.state_at(view, view.tip().end)).await?;
        let mut found =
            LaterReferences { finished: Vec::new(), running: running_in(&state, HybridTime::ZERO) };
        loop {
            found
                .finished
                .extend(state.references().list().filter(|reference| reference.index >= cut).cloned());
            let Some(evicted) = state.references().evicted().filter(|evicted| *evicted >= cut) else {
                return Ok(found);
            };
            if evicted.next() >= state.end() {
                let object = format!("the state of shard {} at index {}", view.shard(), state.end());
                return Err(HistoryError::Inconsistent {
                    object,
                    reason: "it has evicted a later restore".to_owned(),
                });
            }
            state = Box::pin(self.state_at(view, evicted.next())).await?;
        }
    }
}

/// The running jobs that restore the time `earliest` or a later one.
pub(super) fn running_in(state: &ShardState, earliest: HybridTime) -> Vec<Reference> {
    let jobs = state.restores().jobs().iter().filter(|(_, job)| job.spec.as_of >= earliest);
    jobs.filter_map(|(id, job)| Reference::of(Index::new(id.get()), &job.spec)).collect()
}
