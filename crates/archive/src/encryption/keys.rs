//! Key management. It also works on the destination of an unfinished copy. Nothing here deletes or replaces an object.

use duramen_types::ArchiveId;

use super::key_file::{Content, RECOVERY_NAME};
use super::key_source::WrappingKey;
use super::{ArchiveKey, KeyFile, KeySource, KeyState, Secret, Wrapping, list_keys};
use crate::descriptor::Descriptor;
use crate::{AccessProblem, Identity, Result, Store};

/// Why a key was not retired. No message quotes the key's name, which may be a secret that was pasted by mistake.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RetireError {
    #[error("the archive has no such key; use file:PATH, or a name that `duramen-archiver key list` shows")]
    Unknown,
    #[error("a key can't retire itself; pass a key that remains with --key, to show that it works")]
    Current,
    #[error("the given key is retired; pass a key that remains with --key, to show that it works")]
    CurrentIsRetired,
    #[error(transparent)]
    Archive(#[from] crate::Error),
}

/// Checks that a new process with the store's key could open the archive, and returns its identity. If there is no archive, checks that
/// the key could create one.
pub async fn check_key(store: &Store) -> Result<Option<Identity>> {
    let found = Descriptor::read_any(store).await?;
    match (found, store.key()) {
        (Some(descriptor), _) => _ = store.keyring().unwrap(store, descriptor).await?,
        (None, Some(source)) => {
            if let lost @ crate::Error::MissingIdentity { .. } = Identity::explain_absence(store).await?
                // Another node may have created the archive since the first read.
                && Descriptor::read_any(store).await?.is_none()
            {
                return Err(lost);
            }
            store.keyring().check_may_create(store)?;
            wrap_test_key(store, &source.load_new(store).await?, ArchiveId::from_bytes([0; 16])).await?;
        }
        (None, None) => {}
    }
    Ok(found.map(|descriptor| descriptor.identity))
}

/// Lets `new` open the archive too. Returns false, and writes nothing, if it already does and is [active](KeyState::Active).
pub async fn add_key(store: &Store, new: &KeySource) -> Result<bool> {
    let archive_key = archive_key(store).await?;
    let new = new.load_new(store).await?;
    let does_open = Wrapping::find(store, &new, archive_key.descriptor()).await?.is_some();
    if does_open && (new.has_name(RECOVERY_NAME) || list_keys(store).await?.is_active(&new)) {
        return Ok(false);
    }
    let archive = archive_key.identity.archive;
    // AWS_ENDPOINT_URL may name the object store, which must not see the real key.
    wrap_test_key(store, &new, archive).await?;
    let wrapped = new.wrap(store, archive, &archive_key.secret).await?;
    Wrapping::write(store, archive_key.id(), new.name(), &wrapped).await.map(|()| true)
}

/// Records that a key no longer counts as a way to open the archive. Returns false, and writes nothing, if it is retired already.
///
/// `key` is a [`KeySource`] as text, or a name from [`list_keys`]. The store's own key must be another one, so one working key remains.
pub async fn retire_key(store: &Store, key: &str) -> Result<bool, RetireError> {
    let key_id = archive_key(store).await?.id();
    let name = match key.parse::<KeySource>() {
        Ok(source) if source.path().is_some() || source.is_command() => source.load(store).await?.name(),
        _ => key.trim().to_owned(),
    };
    let list = list_keys(store).await?;
    match list.keys.iter().rfind(|entry| entry.key == name) {
        None => Err(RetireError::Unknown),
        Some(entry) if entry.state == KeyState::Retired => Ok(false),
        Some(entry) if entry.current => Err(RetireError::Current),
        Some(_) if list.is_current_retired() => Err(RetireError::CurrentIsRetired),
        Some(_) => {
            Wrapping::write_retirement(store, key_id, name).await?;
            Ok(true)
        }
    }
}

/// Returns the recovery file. Call [`record_export`] once it is stored durably.
///
/// If the archive key is in memory, this needs neither the user's key nor the store.
pub async fn recovery_file(store: &Store) -> Result<KeyFile> {
    let key = match store.keyring().cached() {
        Some(key) => key,
        None => archive_key(store).await?,
    };
    Ok(KeyFile(Content::Recovery(key.clone())))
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
