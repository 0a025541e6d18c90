//! `archive.json`: the archive's immutable identity.

use std::sync::Arc;

use bytes::Bytes;
use duramen_types::{ArchiveId, DecodeError, HybridTime, ShardId};
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};

use crate::document::{Document, MAX_DOCUMENT_BYTES};
use crate::{Error, FormatError, ObjectKey, Result, Store, paths};

const DOCUMENT: Document = Document { format: "duramen-archive", oldest: 1, version: 1 };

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
    /// does not.
    pub async fn open(store: &Store) -> Result<Self> {
        if let Some(identity) = Self::read(store).await? {
            return Ok(identity);
        }
        let url = Arc::clone(store.url());
        let mut branches = store.list(paths::BRANCHES, None);
        while let Some(object) = branches.try_next().await? {
            if object.key.is_some() {
                return Err(Error::MissingIdentity { url, found: object.path.into() });
            }
        }
        Err(Error::NoArchive { url })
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
        let mut listed = store.list("", None);
        while let Some(object) = listed.try_next().await? {
            // A store check leaves its object behind if the credentials may not delete.
            let ours = object.path.starts_with(paths::CHECKS) || object.key == Some(ObjectKey::Archive);
            if !ours {
                // Another node may have created the archive and its branch since our first read.
                let foreign = Error::NotEmpty { url: Arc::clone(store.url()), found: object.path };
                return Self::read(store).await?.ok_or(foreign);
            }
        }
        let archive = ArchiveId::from_random(store.random().bytes16());
        let identity = Self { archive, shards, created: store.clock().now() };
        match store.create(&ObjectKey::Archive, identity.encode()).await {
            Ok(()) => Ok(identity),
            Err(Error::Exists(_)) => Self::open(store).await,
            Err(error) => Err(error),
        }
    }

    async fn read(store: &Store) -> Result<Option<Self>> {
        match store.get_if_present(&ObjectKey::Archive, MAX_DOCUMENT_BYTES).await? {
            Some(bytes) => {
                Self::decode(&bytes).map(Some).map_err(|error| store.unreadable(&ObjectKey::Archive, error))
            }
            None => Ok(None),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        DOCUMENT.encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let identity: Self = DOCUMENT.decode(bytes)?;
        if (1..=MAX_SHARDS).contains(&identity.shards) {
            Ok(identity)
        } else {
            Err(DecodeError::invalid(DOCUMENT.format, format!("it has {} shards", identity.shards)).into())
        }
    }
}
