//! Detects that a shard has lost its last manifests. Its history then looks whole, and only a closed timestamp refers to later entries.

use std::sync::Arc;

use duramen_types::{FeatureLevel, ShardId};

use super::BranchView;
use crate::{ClosedTimes, Error, ObjectKey, Result};

impl BranchView {
    /// Fails if the shard's last manifests are lost. Opens no other shard.
    #[doc(hidden)]
    pub async fn check_end_is_last(&self, shard: ShardId) -> Result<()> {
        match ClosedTimes::of_shard(self, shard).await?.beyond.get(&shard) {
            Some(later) => self.check_end_against(shard, later).await,
            None => Ok(()),
        }
    }

    /// Like [`Self::check_end_is_last`], given a closed timestamp `later` that refers to entries after the shard's known end.
    #[doc(hidden)]
    pub async fn check_end_against(&self, shard: ShardId, later: &ObjectKey) -> Result<()> {
        let number = self.log(shard).await?.next_number();
        let next = ObjectKey::Manifest { branch: self.branch().name.clone(), shard, number };
        if !self.is_claimed_manifest_lost(shard, &next).await? {
            return Ok(());
        }
        let url = Arc::clone(self.store().url());
        Err(Error::MissingManifest { key: next.to_string().into(), later: later.to_string().into(), url })
    }

    /// Whether `next`, the manifest after a shard's known end, is lost, given a closed timestamp that refers to later entries.
    ///
    /// From release 0.3.0, and so at feature level 2, a node writes a closed timestamp only after the manifests that it refers to.
    #[doc(hidden)]
    pub async fn is_claimed_manifest_lost(&self, shard: ShardId, next: &ObjectKey) -> Result<bool> {
        if self.highest_level(shard).await? == FeatureLevel::BASE {
            return Ok(false);
        }
        // It may have been committed since the view was read.
        Ok(self.store().size(next).await.is_err_and(|error| error.is_missing()))
    }
}
