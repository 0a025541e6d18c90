//! Key management. It also works on the destination of an unfinished copy. Nothing here deletes or replaces an object.

use duramen_types::{ArchiveId, HybridTime};
use futures::TryStreamExt as _;
use serde::Serialize;

use super::key_file::{Content, RECOVERY_NAME};
use super::key_source::WrappingKey;
use super::{ArchiveKey, KeyFile, KeyId, KeySource, Secret, Wrapping};
use crate::descriptor::Descriptor;
use crate::{AccessProblem, Identity, Result, Store};

/// The keys that an archive's wrappings name. Whether they still exist is unknown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct KeyList {
    pub archive: ArchiveId,
    /// `None` if the archive is not encrypted.
    pub key_id: Option<KeyId>,
    /// Oldest first.
    pub keys: Vec<KeyEntry>,
    /// The objects in `_keys/` that are corrupt or unknown.
    pub unreadable: Vec<String>,
    /// A recovery file was exported, or there are at least two keys.
    pub has_spare: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct KeyEntry {
    /// `key-file:FINGERPRINT`, `aws-kms:ARN` or `recovery-file`.
    pub key: String,
    pub added: HybridTime,
    /// The path of the wrapping.
    pub object: String,
    /// This is the key that the store was opened with.
    pub current: bool,
}

/// Lists the archive's keys. This needs no key, and sends no request to a KMS.
pub async fn list_keys(store: &Store) -> Result<KeyList> {
    let Descriptor { identity, key_id } = Descriptor::require(store).await?;
    let current = match &store.keyring().source {
        Some(source) => source.load(store).await.ok(),
        None => None,
    };
    let (mut keys, mut unreadable, mut wrappings) = (Vec::new(), Vec::new(), Wrapping::each(store));
    while let Some((object, wrapping)) = wrappings.try_next().await? {
        match wrapping {
            Some(found) if Some(found.key_id) == key_id => {
                let current = current.as_ref().is_some_and(|key| key.has_name(&found.key));
                keys.push(KeyEntry { key: found.key, added: found.created, object, current });
            }
            Some(_) => {}
            None => unreadable.push(object),
        }
    }
    keys.sort_by_key(|entry| entry.added);
    let has_spare = keys.iter().any(|entry| entry.key == RECOVERY_NAME || entry.key != keys[0].key);
    Ok(KeyList { archive: identity.archive, key_id, keys, unreadable, has_spare })
}

/// Checks that a new process with the store's key could open the archive, and returns its identity. If there is no archive, checks that
/// the key could create one.
pub async fn check_key(store: &Store) -> Result<Option<Identity>> {
    let found = Descriptor::read_any(store).await?;
    match (found, store.key()) {
        (Some(descriptor), _) => _ = store.keyring().unwrap(store, descriptor).await?,
        (None, Some(source)) => {
            store.keyring().check_may_create(store)?;
            wrap_test_key(store, &source.load(store).await?, ArchiveId::from_bytes([0; 16])).await?;
        }
        (None, None) => {}
    }
    Ok(found.map(|descriptor| descriptor.identity))
}

/// Lets `new` open the archive too. Returns false, and writes nothing, if it already does.
pub async fn add_key(store: &Store, new: &KeySource) -> Result<bool> {
    let (archive_key, new) = (archive_key(store).await?, new.load(store).await?);
    if Wrapping::find(store, &new, archive_key.descriptor()).await?.is_some() {
        return Ok(false);
    }
    let archive = archive_key.identity.archive;
    // AWS_ENDPOINT_URL may name the object store, which must not see the real key.
    wrap_test_key(store, &new, archive).await?;
    let wrapped = new.wrap(store, archive, &archive_key.secret).await?;
    Wrapping::write(store, archive_key.id(), new.name(), &wrapped).await.map(|()| true)
}

/// Returns the recovery file. Call [`record_export`] once it is stored durably.
pub async fn recovery_file(store: &Store) -> Result<KeyFile> {
    Ok(KeyFile(Content::Recovery(archive_key(store).await?.clone())))
}

/// Records in the archive that a recovery file exists.
pub async fn record_export(store: &Store) -> Result<()> {
    Wrapping::write(store, archive_key(store).await?.id(), RECOVERY_NAME.to_owned(), &[]).await
}

async fn wrap_test_key(store: &Store, key: &WrappingKey, archive: ArchiveId) -> Result<()> {
    key.wrap(store, archive, &Secret::generate()).await.map(drop)
}

async fn archive_key(store: &Store) -> Result<&ArchiveKey> {
    store.keyring().unlock(store, Descriptor::require(store).await?).await?;
    let reason = "it is not encrypted; move it to an encrypted archive with `duramen-archiver copy`";
    store.keyring().cached().ok_or_else(|| AccessProblem::NotEncrypted.error(store, reason))
}
