//! The downtime of every cluster restore that led to this node's branch, as the archive shows it.
//!
//! A shard's state records a period exactly, but may lack it: below feature level 3, or if the shard had archived nothing before the next
//! restore. A cluster writes a closed timestamp soon after its first start, and that object is never deleted.

use std::ops::Range;

use duramen_api::Result;
use duramen_archive::Closed;
use duramen_types::HybridTime;

use super::ArchiveTask;

#[derive(Debug, Default)]
pub struct ArchivedDowntime {
    /// When the archive was created. It knows nothing of earlier restores. `None` if there is no archive.
    pub since: Option<HybridTime>,
    /// The periods from each restore's target to the first closed timestamp of its branch, oldest first. The last one ends at
    /// [`HybridTime::MAX`] until this cluster has written one.
    pub periods: Vec<Range<HybridTime>>,
}

impl ArchiveTask {
    #[doc(hidden)]
    pub async fn downtime(&self) -> Result<ArchivedDowntime> {
        let (view, _) = self.cold.history().await?;
        let ancestry = &view.branch().ancestry;
        let children = ancestry.iter().skip(1).map(|ancestor| (&ancestor.branch, ancestor.time));
        let children: Vec<_> = children.chain([(&view.branch().name, HybridTime::MAX)]).collect();
        let mut periods = Vec::new();
        for (parent, (branch, inherited_until)) in ancestry.iter().zip(children) {
            let first = async { Ok(Closed::first_since(view.store(), branch, parent.time).await?) };
            let started = self.context.bounded(first).await?.unwrap_or(HybridTime::MAX);
            periods.push(parent.time..started.min(inherited_until));
        }
        Ok(ArchivedDowntime { since: view.line().next().map(|root| root.created), periods })
    }
}
