//! A restore that must abort incomplete transactions. Its branch starts before them, and the later entries are rewritten into its WAL.

use std::sync::Arc;

use duramen_archive::{BranchView, Store};
use duramen_types::FeatureLevel;
use duramen_wal::datadir::DataDir;
use serde::{Deserialize, Serialize};

use super::{Details, HydrateOptions};
use crate::tail_writer::TailWriter;
use crate::transactions::Cutoff;
use crate::{Plan, Position, PositionShard, Result, Target, plan, point};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RewrittenTail {
    pub(super) cutoff: Cutoff,
    /// The position that the user has asked for.
    pub(super) end: Plan,
}

impl RewrittenTail {
    /// Returns the start of the branch, and what follows it. Usually the branch starts at `end`.
    pub(super) async fn split(view: &BranchView, end: Plan) -> Result<(Plan, Option<Self>)> {
        let Some(cutoff) = Cutoff::of(view, &end).await? else { return Ok((end, None)) };
        let time = cutoff.unchanged_through();
        let mut start = Position { time: Some(time), ..Position::from(&end) };
        for planned in end.shards.iter().filter(|planned| planned.cut.time > time) {
            let point = point::at_time(view, &view.readable(planned.shard).await?, time).await?;
            start.shards.insert(planned.shard, PositionShard { end: point.end, chain: None });
        }
        let start = Plan { target: end.target.clone(), ..plan(view, &Target::Position(start)).await? };
        Ok((start, Some(Self { cutoff, end })))
    }

    /// Returns the feature level that the entries need.
    pub(super) async fn write(
        &self,
        store: &Store,
        dir: &DataDir,
        details: &Details,
        options: &HydrateOptions,
    ) -> Result<FeatureLevel> {
        let parent = BranchView::open(store, &details.parent).await?;
        let clock = Arc::clone(store.clock());
        let mut wal = TailWriter::create(
            dir,
            details.node,
            Some(self.cutoff),
            clock,
            store.random().clone(),
            options.blocking,
        )
        .await?;
        for (start, end) in details.plan.shards.iter().zip(&self.end.shards) {
            let mut writer = wal.shard(start.shard, start.cut, details.plan.time);
            writer.push_archived(&parent, end.cut.end).await?;
            writer.finish().await?;
        }
        wal.finish().await
    }
}
