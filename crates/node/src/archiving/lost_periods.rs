//! What each shard may have lost in the cluster restore that began this node's branch.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use duramen_api::Result;
use duramen_archive::{BranchView, ClosedTimes};
use duramen_types::{HybridTime, ShardId};

use super::ArchiveTask;

impl ArchiveTask {
    /// The times at which other shards may have entries, while this one has lost its own. They are empty after a point-in-time recovery.
    pub(crate) async fn lost_periods(&self) -> Result<BTreeMap<ShardId, RangeInclusive<HybridTime>>> {
        let (view, _) = self.cold.history().await?;
        let Some((cut, parent)) = view.branch().cut.as_ref().zip(view.branch().ancestry.last()) else {
            return Ok(BTreeMap::new());
        };
        let closed = async {
            let parent = BranchView::open(view.store(), &parent.branch).await?;
            Ok(ClosedTimes::of(&parent).await?.latest())
        };
        let complete_through = self.context.bounded(closed).await?;
        let ends = (0..).map(ShardId::new).zip(&cut.shards);
        Ok(ends.map(|(shard, end)| (shard, end.time.max(complete_through).next()..=cut.time)).collect())
    }
}
