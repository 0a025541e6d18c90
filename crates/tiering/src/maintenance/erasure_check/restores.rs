//! Finds the stream restores that have copied deleted records after the checked time.

use std::collections::BTreeMap;

use duramen_archive::{Floor, ShardView};
use duramen_types::{BranchName, HybridTime, Index, RestoreSpec, ShardId, shard_of};

use super::ErasureCause;
use super::deletions::Deletions;
use super::past::LaterRestores;
use crate::expiry::Inventory;
use crate::maintenance::Result;

pub(super) struct RestoreCheck<'a> {
    pub inventory: &'a Inventory,
    pub floor: &'a Floor,
    pub before: HybridTime,
    /// The deletions of every shard, because a restore to a new name may copy from another shard.
    pub deletions: &'a BTreeMap<ShardId, Deletions>,
}

impl RestoreCheck<'_> {
    /// Finds the branch's stream restores that may have copied deleted records. The branch's history must include the checked time.
    pub(super) async fn causes_in(&self, branch: &BranchName) -> Result<Vec<ErasureCause>> {
        let view = &self.inventory.branches[branch].view;
        let kept = self.floor.kept(view.branch());
        let mut causes = Vec::new();
        for shard in view.shard_ids() {
            let rows = view.shard(shard).await?;
            let kept = kept.as_ref().map_or(rows.tip().end, |kept| kept.end(shard));
            let restores = later_restores(self.inventory, &rows, self.before, kept).await?;
            let copying = restores.specs.values().filter(|spec| self.copies_deleted_records(spec));
            causes.extend(
                copying
                    .map(|spec| ErasureCause::Restored { stream: format!("{}/{}", spec.tenant, spec.name) }),
            );
            causes.extend(restores.unknown_until.map(|until| ErasureCause::UnknownRestores { until }));
        }
        Ok(causes)
    }

    fn copies_deleted_records(&self, spec: &RestoreSpec) -> bool {
        let source = shard_of(&spec.tenant, &spec.source_name, self.inventory.identity.shards);
        self.deletions[&source].are_copied_by(spec)
    }
}

/// The restores of one shard after `time`. `kept` is the branch's earliest retained position.
pub(super) async fn later_restores(
    inventory: &Inventory,
    rows: &ShardView,
    time: HybridTime,
    kept: Index,
) -> Result<LaterRestores> {
    let latest = rows.tip().time;
    if latest <= time {
        return Ok(LaterRestores { specs: BTreeMap::new(), unknown_until: None });
    }
    match Box::pin(LaterRestores::after(&inventory.history, rows, time, kept)).await {
        Err(error) if inventory.is_expected_loss(&error).await? => {
            Ok(LaterRestores { specs: BTreeMap::new(), unknown_until: Some(latest) })
        }
        restores => Ok(restores?),
    }
}
