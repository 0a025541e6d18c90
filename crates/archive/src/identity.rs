//! `archive.json`: the archive's immutable identity.

use std::sync::Arc;

use bytes::Bytes;
use duramen_types::{ArchiveId, HybridTime, ShardId};
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};

use crate::descriptor::{Descriptor, Purpose};
use crate::second_archive::StateLog;
use crate::{AccessProblem, Error, Listed, ObjectKey, Result, Store, paths};

/// The maximum number of data shards in a cluster.
pub const MAX_SHARDS: u16 = 256;

/// The immutable properties of an archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    pub archive: ArchiveId,
    /// The number of data shards, not counting the meta shard 0.
    pub shards: u16,
    /// Microseconds since 1970.
    pub created: HybridTime,
}

impl Identity {
    /// Reads the identity of the archive in `store`.
    ///
    /// Fails with [`Error::NoArchive`] if there is no archive, and with [`Error::MissingIdentity`] if branches exist but `archive.json`
    /// does not. Fails with an [`AccessProblem`] if the store's key doesn't open the archive.
    pub async fn open(store: &Store) -> Result<Self> {
        match Self::read(store).await? {
            Some(identity) => Ok(identity),
            None => match Self::explain_absence(store).await? {
                // Another node may have created the archive and its branch since the first read.
                error @ Error::MissingIdentity { .. } => Self::read(store).await?.ok_or(error),
                error => Err(error),
            },
        }
    }

    /// Returns the error for a store without `archive.json`.
    pub(crate) async fn explain_absence(store: &Store) -> Result<Error> {
        let url = Arc::clone(store.url());
        let mut branches = store.list(paths::BRANCHES, None);
        while let Some(object) = branches.try_next().await? {
            if object.key.is_some() {
                return Ok(Error::MissingIdentity { url, found: object.path.into() });
            }
        }
        Ok(Error::NoArchive { url })
    }

    /// Reads the identity of the archive in `store`, or creates an archive with `shards` data shards if the prefix is empty.
    ///
    /// Rejects an archive with a different number of shards, and a prefix that holds anything other than an archive. If several callers
    /// race to create the archive, one wins and all receive the same identity.
    pub async fn open_or_create(store: &Store, shards: u16) -> Result<Self> {
        if !(1..=MAX_SHARDS).contains(&shards) {
            let problems = vec![format!("the shard count must be from 1 to {MAX_SHARDS}, not {shards}")];
            return Err(Error::Config { url: Arc::clone(store.url()), problems });
        }
        let identity = match Self::read(store).await? {
            Some(identity) => identity,
            None => Self::create(store, shards).await?,
        };
        if identity.shards == shards {
            Ok(identity)
        } else {
            Err(Error::ShardCount { url: Arc::clone(store.url()), expected: shards, found: identity.shards })
        }
    }

    /// The shards of the archive, the meta shard first.
    pub fn shard_ids(&self) -> impl DoubleEndedIterator<Item = ShardId> + use<> {
        (0..=self.shards).map(ShardId::new)
    }

    pub(crate) async fn create(store: &Store, shards: u16) -> Result<Self> {
        if let Some(found) = first_foreign_object(store).await? {
            // Another node may have created the archive and its branch since our first read.
            return Self::read(store)
                .await?
                .ok_or_else(|| Error::NotEmpty { url: Arc::clone(store.url()), found });
        }
        let archive = ArchiveId::from_random(store.random().bytes16());
        let identity = Self { archive, shards, created: store.clock().now() };
        let descriptor = store.keyring().describe_new(store, identity).await?;
        match store.create(&ObjectKey::Archive, descriptor.encode()).await {
            Ok(()) => store.keyring().unlock(store, descriptor).await.map(|()| identity),
            Err(Error::Exists(_)) => Self::open(store).await,
            Err(error) => Err(error),
        }
    }

    async fn read(store: &Store) -> Result<Option<Self>> {
        match Descriptor::read(store).await? {
            Some(found) => store.keyring().unlock(store, found).await.map(|()| Some(found.identity)),
            None => Box::pin(Self::read_pending(store)).await,
        }
    }

    /// Of all locations without `archive.json`, only an attached second archive has an identity.
    async fn read_pending(store: &Store) -> Result<Option<Self>> {
        let advice = match Descriptor::read_pending_with_purpose(store).await? {
            None => return Ok(None),
            Some((_, Purpose::Move)) => "run `duramen-archiver copy --finish`",
            Some((pending, Purpose::Follow)) => {
                store.keyring().unlock(store, pending).await?;
                if store.opens_seed() || StateLog::read(store).await?.state.is_some() {
                    return Ok(Some(pending.identity));
                }
                if StateLog::is_lost(store).await? {
                    let reason = "it is a copy that has lost its state; bring back the older versions of the objects under _copy/";
                    return Err(AccessProblem::CopyUnfinished.error(store, reason));
                }
                "let `duramen-archiver copy --follow` finish its initial transfer"
            }
        };
        let reason = format!("it is an unfinished copy; use the original archive, or {advice}");
        Err(AccessProblem::CopyUnfinished.error(store, reason))
    }

    /// Returns the `archive.json` of a plain archive.
    pub(crate) fn encode(&self) -> Bytes {
        Descriptor { identity: *self, key_id: None }.encode()
    }
}

/// Returns the path of an object that prevents the creation of an archive in `store`.
pub(crate) async fn first_foreign_object(store: &Store) -> Result<Option<String>> {
    let mut listed = store.list("", None);
    while let Some(Listed { path, key, .. }) = listed.try_next().await? {
        // A store check leaves its object behind if the credentials may not delete, and an interrupted creation leaves its wrapping.
        let is_leftover =
            path.starts_with(paths::CHECKS) || (store.key().is_some() && path.starts_with(paths::KEYS));
        if !is_leftover && key != Some(ObjectKey::Archive) {
            return Ok(Some(path));
        }
    }
    Ok(None)
}
