//! Finds the stream restores that have copied deleted records after the checked time.

use std::collections::BTreeMap;

use duramen_archive::Floor;
use duramen_types::{BranchName, HybridTime, RestoreSpec, ShardId, shard_of};

use super::ErasureCause;
use super::deletions::Deletions;
use super::past::LaterRestores;
use crate::expiry::Inventory;
use crate::maintenance::Result;

pub(super) struct RestoreCheck<'a> {
    pub inventory: &'a Inventory,
    pub floor: &'a Floor,
    pub before: HybridTime,
    /// Those of every shard, because a restore to a new name may copy from another one.
    pub deletions: &'a BTreeMap<ShardId, Deletions>,
}

impl RestoreCheck<'_> {
    /// The branch's history must include the checked time.
    pub(super) async fn causes_in(&self, branch: &BranchName) -> Result<Vec<ErasureCause>> {
        let history = &self.inventory.history;
        let view = &self.inventory.branches[branch].view;
        let kept = self.floor.kept(view.branch());
        let mut causes = Vec::new();
        for shard in view.shard_ids() {
            let rows = view.shard(shard).await?;
            let tip = rows.tip();
            if tip.time <= self.before {
                continue;
            }
            let kept = kept.as_ref().map_or(tip.end, |kept| kept.end(shard));
            let restores = match Box::pin(LaterRestores::after(history, &rows, self.before, kept)).await {
                Err(error) if self.inventory.is_expected_loss(&error).await? => {
                    LaterRestores { specs: Vec::new(), unknown_until: Some(tip.time) }
                }
                restores => restores?,
            };
            let copying = restores.specs.iter().filter(|spec| self.copies_deleted_records(spec));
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
