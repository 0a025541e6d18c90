//! Lists an archive's keys, and decides which of them count as a way to open it (ADR 39).

use duramen_types::{ArchiveId, HybridTime};
use futures::TryStreamExt as _;
use serde::Serialize;

use super::key_file::RECOVERY_NAME;
use super::key_source::WrappingKey;
use super::{KeyId, Wrapping};
use crate::descriptor::Descriptor;
use crate::{Result, Store};

/// The keys that an archive's wrappings name. Whether they still exist is unknown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct KeyList {
    pub archive: ArchiveId,
    /// `None` if the archive is not encrypted.
    pub key_id: Option<KeyId>,
    /// Oldest first. A key that was added again has several entries.
    pub keys: Vec<KeyEntry>,
    /// The objects in `_keys/` that are corrupt or unknown.
    pub unreadable: Vec<String>,
    /// The active keys include a recovery file, or there are at least two of them.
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
    pub state: KeyState,
}

/// Whether a key is believed to exist. A key opens the archive in any state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum KeyState {
    Active,
    /// The key was added before the store's own key, so a rotation may have destroyed it.
    Superseded,
    Retired,
}

impl KeyList {
    /// Whether the key that the store was opened with is retired.
    pub fn is_current_retired(&self) -> bool {
        let newest = self.keys.iter().rfind(|entry| entry.current);
        newest.is_some_and(|entry| entry.state == KeyState::Retired)
    }

    pub(super) fn is_active(&self, key: &WrappingKey) -> bool {
        self.keys.iter().any(|entry| entry.state == KeyState::Active && key.has_name(&entry.key))
    }
}

/// Lists the archive's keys. This needs no key, and sends no request to a KMS. Without a key, no entry is superseded.
pub async fn list_keys(store: &Store) -> Result<KeyList> {
    let Descriptor { identity, key_id } = Descriptor::require(store).await?;
    let current = match &store.keyring().source {
        Some(source) => source.load(store).await.ok(),
        None => None,
    };
    let mut wrappings = Vec::new();
    let mut unreadable = Vec::new();
    let mut objects = Wrapping::each(store);
    while let Some((object, wrapping)) = objects.try_next().await? {
        match wrapping {
            Some(found) if Some(found.key_id) == key_id => wrappings.push((object, found)),
            Some(_) => {}
            None => unreadable.push(object),
        }
    }
    let mut keys = entries(wrappings, current.as_ref());
    mark_superseded(&mut keys);
    let active: Vec<_> = keys.iter().filter(|entry| entry.state == KeyState::Active).collect();
    let has_spare = active.iter().any(|entry| entry.key == RECOVERY_NAME || entry.key != active[0].key);
    Ok(KeyList { archive: identity.archive, key_id, keys, unreadable, has_spare })
}

/// Replays the additions and retirements in their order.
fn entries(mut wrappings: Vec<(String, Wrapping)>, current: Option<&WrappingKey>) -> Vec<KeyEntry> {
    wrappings.sort_by_key(|(_, wrapping)| (wrapping.created, wrapping.is_retirement()));
    let mut keys: Vec<KeyEntry> = Vec::new();
    for (object, wrapping) in wrappings {
        if wrapping.is_retirement() {
            for entry in keys.iter_mut().filter(|entry| entry.key == wrapping.key) {
                entry.state = KeyState::Retired;
            }
        } else {
            let current = current.is_some_and(|key| key.has_name(&wrapping.key));
            keys.push(KeyEntry {
                key: wrapping.key,
                added: wrapping.created,
                object,
                current,
                state: KeyState::Active,
            });
        }
    }
    keys
}

/// A recovery file takes no part in rotations, so it neither supersedes a key nor is superseded.
fn mark_superseded(keys: &mut [KeyEntry]) {
    let is_rotated = |entry: &KeyEntry| entry.state == KeyState::Active && entry.key != RECOVERY_NAME;
    let own = keys.iter().position(|entry| entry.current && is_rotated(entry));
    for entry in keys.iter_mut().take(own.unwrap_or(0)).filter(|entry| is_rotated(entry)) {
        entry.state = KeyState::Superseded;
    }
}
