//! A minimal set of objects from which a view can be reopened.

use bytes::Bytes;

use super::BranchView;
use crate::{ObjectKey, Result};

/// The objects from which [`BranchView::open`] gives the same view in a store that has nothing else of the archive.
///
/// The reopened view is only for reading, because it cannot see manifests that are committed to the archive later.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outline {
    pub objects: Vec<(ObjectKey, Bytes)>,
    /// The keys of archive objects that must be copied unchanged.
    pub copies: Vec<ObjectKey>,
}

impl BranchView {
    /// Returns the view's current metadata objects, without segments and snapshots. Opens manifest logs as needed.
    pub async fn outline(&self) -> Result<Outline> {
        let branches = self.line().map(|branch| (ObjectKey::Branch(branch.name.clone()), branch.encode()));
        let mut outline = Outline { objects: branches.collect(), copies: Vec::new() };
        outline.objects.push((ObjectKey::Archive, self.identity().encode()));
        for shard in self.shard_ids() {
            for member in 0..self.inner.line.len() {
                self.member_log(member, shard).await?.add_to(&mut outline).await?;
            }
        }
        Ok(outline)
    }
}
