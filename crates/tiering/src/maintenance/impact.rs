//! Finds what users lose if the retention horizon moves to some time. It reads each branch's latest state, and writes nothing.

use std::collections::BTreeSet;

use duramen_archive::{Floor, Store};
use duramen_state::ShardState;
use duramen_types::{HybridTime, StreamEventKind};

use super::Result;
use crate::expiry::{AcceptedLosses, Inventory};

/// The losses on all branches that are neither copies nor deleted. Streams are named `TENANT/STREAM`.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Impact {
    /// The restore points that can no longer be restored.
    pub restore_points: BTreeSet<String>,
    /// The streams that can no longer be undeleted. Only recent deletions are known.
    pub deleted_streams: BTreeSet<String>,
    /// The cursors that may skip records, as `CURSOR of STREAM`, because they have not reached the end of a compaction pass.
    pub cursors: BTreeSet<String>,
}

impl Impact {
    pub async fn of(store: &Store, horizon: HybridTime) -> Result<Self> {
        let last = Floor::newest(store).await?;
        let lost = AcceptedLosses::new(store, last.as_ref(), &[]).await?;
        let inventory = Inventory::take(store, last.as_ref(), lost).await?;
        let mut impact = Self::default();
        for summary in inventory.branches.values().filter(|summary| summary.is_permanent()) {
            let kept = last.as_ref().and_then(|last| last.kept(summary.view.branch()));
            // A branch always keeps its latest state.
            let period = kept.unwrap_or_default().time..horizon.min(summary.latest);
            if period.is_empty() {
                continue;
            }
            for shard in summary.view.shard_ids() {
                let rows = summary.view.shard(shard).await?;
                impact.add(&inventory.history.state_at(&rows, rows.tip().end).await?, &period);
            }
        }
        Ok(impact)
    }

    /// Adds what one shard loses if the times in `period` are given up.
    fn add(&mut self, state: &ShardState, period: &std::ops::Range<HybridTime>) {
        for (name, time) in state.restore_points() {
            if period.contains(&time) {
                self.restore_points.insert(name.to_string());
            }
        }
        for event in state.journal().events() {
            // An undelete needs the time just before the deletion.
            let is_given_up = period.start < event.time && event.time <= period.end;
            if event.kind() == StreamEventKind::Deleted && is_given_up {
                self.deleted_streams.insert(format!("{}/{}", event.tenant, event.name.topic()));
            }
        }
        for (id, stream) in state.streams() {
            // The newest image reaches furthest, so it covers whichever one the horizon leaves.
            let Some(end) = state.compaction().image(id).map(|image| image.mark().end) else { continue };
            for (name, _) in stream.cursors.iter().filter(|(_, cursor)| cursor.offset < end) {
                self.cursors.insert(format!("{name} of {}/{}", stream.tenant, stream.name));
            }
        }
    }
}
