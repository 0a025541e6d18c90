//! What each shard may have lost in the cluster restore that began this node's branch.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use duramen_api::Result;
use duramen_archive::{BranchView, ClosedTimes};
use duramen_types::{HybridTime, ShardId};

use super::ArchiveTask;

impl ArchiveTask {
    /// The times at which other shards may have entries, while this one has lost its own. They are empty after a point-in-time recovery.
    #[doc(hidden)]
    pub async fn lost_periods(&self) -> Result<BTreeMap<ShardId, RangeInclusive<HybridTime>>> {
        let (view, history) = self.cold.history().await?;
        let Some((cut, parent)) = view.branch().cut.as_ref().zip(view.branch().ancestry.last()) else {
            return Ok(BTreeMap::new());
        };
        let periods = async {
            let parent = BranchView::open(view.store(), &parent.branch).await?;
            let closed = ClosedTimes::of(&parent).await?.latest();
            let mut periods = BTreeMap::new();
            for (shard, end) in parent.shard_ids().zip(&cut.shards) {
                // A closed timestamp doesn't cover a position that omits archived entries.
                let omits = match history.cut_at_time(&parent.readable(shard).await?, cut.time).await {
                    // The position may have been chosen to avoid that damage.
                    Err(error) if error.is_damage() => true,
                    found => found? > end.end,
                };
                let complete_through = if omits { end.time } else { end.time.max(closed) };
                periods.insert(shard, complete_through.next()..=cut.time);
            }
            Ok(periods)
        };
        self.context.bounded(periods).await
    }
}
