//! `{branch}/owner.json`: the one cluster that may write a branch.

use std::sync::Arc;

use bytes::Bytes;
use duramen_types::{BranchName, ClusterId, HybridTime};
use serde::{Deserialize, Serialize};

use crate::document::{Document, MAX_DOCUMENT_BYTES};
use crate::second_archive::check_may_write;
use crate::{Branch, Error, FormatError, ObjectKey, Result, Store};

const DOCUMENT: Document = Document { format: "duramen-owner", oldest: 1, version: 1 };

/// The cluster that writes a branch. Ownership is permanent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Owner {
    pub cluster: ClusterId,
    /// When the branch was claimed, by the owner's wall clock.
    pub claimed: HybridTime,
}

impl Owner {
    /// The owner of a kept branch, on which no node may start. No cluster has this id, because theirs are random UUIDs.
    #[doc(hidden)]
    pub const KEPT: ClusterId = ClusterId::from_bytes([0; 16]);

    /// Claims `branch` for `cluster`. Succeeds if `cluster` already owns it.
    ///
    /// Fails with [`Error::Owned`] if another cluster owns the branch. Fails with [`Error::UnknownBranch`], without writing anything, if
    /// the branch has no owner and does not exist. Fails for a copied branch of a second archive that is still attached.
    ///
    /// The caller must persist `cluster` before this call, so that it retries with the same id after a crash.
    pub async fn claim(store: &Store, branch: &BranchName, cluster: ClusterId) -> Result<Self> {
        let (allowed, owner) = futures::join!(check_may_write(store, branch), Self::read(store, branch));
        allowed?;
        if let Some(owner) = owner? {
            return owner.check(store, branch, cluster);
        }
        Branch::open(store, branch).await?;
        let owner = Self { cluster, claimed: store.clock().now() };
        match store.create(&ObjectKey::Owner(branch.clone()), owner.encode()).await {
            Ok(()) => Ok(owner),
            Err(Error::Exists(at)) => match Self::read(store, branch).await? {
                Some(owner) => owner.check(store, branch, cluster),
                None => Err(Error::Missing(at)),
            },
            Err(error) => Err(error),
        }
    }

    /// Reads the branch's owner; `None` if the branch is unclaimed.
    pub async fn read(store: &Store, branch: &BranchName) -> Result<Option<Self>> {
        let key = ObjectKey::Owner(branch.clone());
        match store.get_if_present(&key, MAX_DOCUMENT_BYTES).await? {
            Some(bytes) => Self::decode(&bytes).map(Some).map_err(|error| store.unreadable(&key, error)),
            None => Ok(None),
        }
    }

    /// Stores the owner of a source's branch in its second archive.
    #[doc(hidden)]
    pub async fn write_copy(&self, store: &Store, branch: &BranchName) -> Result<()> {
        store.create(&ObjectKey::Owner(branch.clone()), self.encode()).await
    }

    fn check(self, store: &Store, branch: &BranchName, us: ClusterId) -> Result<Self> {
        if self.cluster == us {
            return Ok(self);
        }
        Err(Error::Owned { url: Arc::clone(store.url()), branch: branch.clone(), owner: self.cluster, us })
    }

    pub(crate) fn encode(&self) -> Bytes {
        DOCUMENT.encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        Ok(DOCUMENT.decode(bytes)?)
    }
}
