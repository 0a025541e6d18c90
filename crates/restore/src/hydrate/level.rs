//! The feature level at which a restored directory is pinned.

use duramen_archive::BranchView;
use duramen_types::FeatureLevel;

use crate::{Plan, Result, plan};

/// The highest level of any shard at the plan's restore position.
///
/// It replays only shards whose manifests leave a doubt. In a finalized archive, that is usually just the small meta shard.
pub(super) async fn at_restore_position(view: &BranchView, plan: &Plan) -> Result<FeatureLevel> {
    let history = plan::history(view);
    let mut level = FeatureLevel::BASE;
    for planned in &plan.shards {
        if view.highest_level(planned.shard).await? > level {
            let rows = view.readable(planned.shard).await?;
            level = level.max(history.state_at(&rows, planned.cut.end).await?.level());
        }
    }
    Ok(level)
}
