//! `{branch}/deleted.json`: marks a branch as deleted. Only expiry deletes the branch's segments, with its usual checks and delays.
//!
//! `{branch}/undeleted/{nonce}.json` cancels one marker permanently, because the recovery of a bucket can bring a removed marker back.

use std::collections::BTreeMap;

use bytes::Bytes;
use duramen_types::{BranchName, DecodeError, HybridTime, ManifestNumber, ShardId};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::document::{Document, MAX_DOCUMENT_BYTES};
use crate::paths::DocumentKey;
use crate::{
    BranchView, Expired, Floor, FormatError, History, HistoryError, MAX_PUT_BYTES, Owner, Result, Store,
    last_token_table,
};

const DOCUMENT: Document = Document { format: "duramen-deleted", oldest: 1, version: 1 };
const UNDELETION: Document = Document { format: "duramen-undeleted", oldest: 1, version: 1 };

/// The record that a deletion was undone. Only its existence counts.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Undeletion {
    /// The time in the cancelled marker, so that two commands write the same bytes.
    pub deleted: HybridTime,
}

impl Undeletion {
    pub(crate) fn encode(&self) -> Bytes {
        UNDELETION.encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        Ok(UNDELETION.decode(bytes)?)
    }
}

/// The record of a branch's deletion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct DeletionMarker {
    pub branch: BranchName,
    /// A random value that distinguishes two deletions of the same branch.
    pub nonce: Uuid,
    /// When the branch was deleted. It is never before the last expiry run, so that a slow clock can't shorten the branch's retention.
    pub deleted: HybridTime,
    /// The number of the branch's next manifest, indexed by shard number.
    pub(crate) manifests: Vec<ManifestNumber>,
    /// The number of the newest expiry note, for the branch and each of its ancestors, indexed by shard number.
    pub(crate) notes: BTreeMap<BranchName, Vec<u64>>,
    /// The last token table that the branch wrote. Restores need its revocations after the branch's segments are gone.
    pub tokens: Option<String>,
}

impl DeletionMarker {
    /// Builds the marker for the branch as `view` knows it. Writes nothing, and fails if the token table is corrupt.
    pub fn prepare<'a>(
        view: &'a BranchView,
        history: &'a History,
    ) -> BoxFuture<'a, Result<Self, HistoryError>> {
        Box::pin(async move {
            let store = view.store();
            let manifests = next_manifests(view).await?;
            let mut notes = BTreeMap::new();
            for branch in view.line().map(|branch| branch.name.clone()).collect::<Vec<_>>() {
                let mut numbers = Vec::new();
                for shard in view.shard_ids() {
                    numbers.push(Expired::of(store, &branch, shard).await?.number);
                }
                notes.insert(branch, numbers);
            }
            let tokens = match last_token_table(history, view).await {
                // A copy that has lapsed. Restores already do without its table.
                Err(error) if view.branch().lapses() && history.has_expired(&error).await? => None,
                tokens => tokens?,
            };
            let last_run = Floor::newest(store).await?.map_or(HybridTime::ZERO, |floor| floor.written);
            Ok(Self {
                branch: view.branch().name.clone(),
                nonce: Uuid::from_bytes(store.random().bytes16()),
                deleted: store.clock().now().max(last_run),
                manifests,
                notes,
                tokens,
            })
        })
    }

    /// Reads the branch's marker; `None` if the branch is not deleted. Costs one request, and another if there is a marker.
    pub async fn read(store: &Store, branch: &BranchName) -> Result<Option<Self>> {
        match Self::read_stored(store, branch).await? {
            Some(marker) if !marker.is_cancelled(store).await? => Ok(Some(marker)),
            _ => Ok(None),
        }
    }

    fn undeletion_key(&self) -> DocumentKey {
        DocumentKey::Undeletion { branch: self.branch.clone(), nonce: self.nonce }
    }

    async fn is_cancelled(&self, store: &Store) -> Result<bool> {
        Ok(store.read_document(&self.undeletion_key(), MAX_DOCUMENT_BYTES, |_| Ok(())).await?.is_some())
    }

    /// Like [`Self::read`], but also returns a cancelled marker.
    async fn read_stored(store: &Store, branch: &BranchName) -> Result<Option<Self>> {
        let decode = |bytes: &[u8]| match Self::decode(bytes)? {
            marker if marker.branch == *branch => Ok(marker),
            _ => Err(DecodeError::invalid(DOCUMENT.format, "its branch doesn't match its key").into()),
        };
        store.read_document(&DocumentKey::DeletionMarker(branch.clone()), MAX_PUT_BYTES, decode).await
    }

    /// Writes the marker. Fails with [`Error::Exists`](crate::Error::Exists) if the branch has another one.
    pub async fn write(&self, store: &Store) -> Result<()> {
        crate::check_not_moved(store).await?;
        Self::remove_if_cancelled(store, &self.branch).await?;
        store.create_document(&DocumentKey::DeletionMarker(self.branch.clone()), self.encode()).await
    }

    /// Removes a cancelled marker that has returned, because release 0.4.0 would obey it.
    #[doc(hidden)]
    pub async fn remove_if_cancelled(store: &Store, branch: &BranchName) -> Result<()> {
        match Self::read_stored(store, branch).await? {
            Some(marker) if marker.is_cancelled(store).await? => {
                store.delete_document(&DocumentKey::DeletionMarker(branch.clone())).await
            }
            _ => Ok(()),
        }
    }

    /// Cancels and removes the marker. The caller must have made sure that expiry has deleted none of the branch's data, and is not about
    /// to.
    pub async fn remove(&self, store: &Store) -> Result<()> {
        crate::check_not_moved(store).await?;
        // Older releases know only the marker, and a node's credentials can't delete it. So it is removed first, and the branch
        // is never undeleted for only some of the tools.
        store.delete_document(&DocumentKey::DeletionMarker(self.branch.clone())).await?;
        let record = Undeletion { deleted: self.deleted }.encode();
        store.create_document(&self.undeletion_key(), record).await
    }

    /// Returns whether the branch's manifests have changed since the deletion. A node is then still using it, and it must not expire.
    pub async fn is_suspended(&self, view: &BranchView) -> Result<bool> {
        Ok(next_manifests(view).await? != self.manifests)
    }

    /// Returns whether a cluster has ever owned the branch. Manifests prove that even if `owner.json` is lost.
    pub async fn was_owned(&self, store: &Store) -> Result<bool> {
        Ok(self.manifests.iter().any(|next| next.get() > 0)
            || Owner::read(store, &self.branch).await?.is_some())
    }

    /// Returns the number of the expiry note that was the newest at the deletion. No run that has seen this marker acts on an older one.
    pub fn note_number(&self, branch: &BranchName, shard: ShardId) -> u64 {
        self.notes.get(branch).and_then(|numbers| numbers.get(usize::from(shard.get()))).copied().unwrap_or(0)
    }

    pub(crate) fn encode(&self) -> Bytes {
        DOCUMENT.encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        Ok(DOCUMENT.decode(bytes)?)
    }
}

async fn next_manifests(view: &BranchView) -> Result<Vec<ManifestNumber>> {
    let mut numbers = Vec::new();
    for shard in view.shard_ids() {
        numbers.push(view.log(shard).await?.next_number());
    }
    Ok(numbers)
}
