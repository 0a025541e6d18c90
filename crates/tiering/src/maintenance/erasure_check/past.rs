//! Reads a shard's past states and restores, which may precede the retention horizon.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_archive::{History, HistoryError, ShardView};
use duramen_state::{Change, ShardState};
use duramen_types::{HybridTime, Index, RestoreSpec, StreamId};

/// The state at `time`, or the next one that has not expired. `kept` is the branch's earliest retained position.
pub(super) async fn state_from(
    history: &History,
    rows: &ShardView,
    time: HybridTime,
    kept: Index,
) -> Result<ShardState, HistoryError> {
    let exact = async { history.state_at(rows, history.cut_at_time(rows, time).await?).await };
    match exact.await {
        Err(error) if history.has_expired(&error).await? => {
            let mut snapshots = rows.snapshots().await?.into_iter();
            match snapshots.find(|snapshot| snapshot.row.time >= time && snapshot.row.index < kept) {
                Some(snapshot) => history.snapshot(&snapshot).await,
                None => Some(history.state_at(rows, kept).await?)
                    .filter(|state| state.time() >= time)
                    .ok_or(error),
            }
        }
        state => state,
    }
}

/// The stream restores that have ended after some time, or that are still running. A cancelled one has left its partial copy in the log.
pub(super) struct LaterRestores {
    /// The jobs by their id, which is also that of the restored stream.
    pub specs: BTreeMap<StreamId, RestoreSpec>,
    /// No state that remains has the events up to this time, so `specs` may be incomplete.
    pub unknown_until: Option<HybridTime>,
}

impl LaterRestores {
    /// Collects a shard's stream restores that ran after `time`. A journal is bounded, so this continues in the state just before its last
    /// evicted event. One entry can fill a whole journal, but the restores that it has ended are still running in that state.
    pub(super) async fn after(
        history: &History,
        rows: &ShardView,
        time: HybridTime,
        kept: Index,
    ) -> Result<Self, HistoryError> {
        let mut state = history.state_at(rows, rows.tip().end).await?;
        let mut specs = BTreeMap::new();
        loop {
            specs.extend(state.restores().jobs().iter().map(|(id, job)| (*id, job.spec.clone())));
            for event in state.journal().events().filter(|event| event.time > time) {
                if let Change::Restored(job) | Change::RestoreCancelled(job) = &event.change {
                    specs.insert(event.stream, job.spec.clone());
                }
            }
            let Some(evicted) = state.journal().evicted().filter(|evicted| *evicted > time) else {
                return Ok(Self { specs, unknown_until: None });
            };
            let just_before = evicted.before(Duration::from_micros(1));
            state = Box::pin(state_from(history, rows, just_before, kept)).await?;
            if state.journal().evicted() >= Some(evicted) {
                return Ok(Self { specs, unknown_until: Some(evicted) });
            }
        }
    }
}
