//! Rebuilds a lost `archive.json`.
//!
//! An encrypted archive's recovery file has every field. A plain archive has its id in each segment and snapshot, and its shard count in
//! each restored branch. Its creation time is replaced by that of the oldest branch.

use duramen_types::{ArchiveId, ShardId};
use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use serde::Serialize;

use crate::descriptor::Descriptor;
use crate::encryption::KeyId;
use crate::paths::{self, ShardFolder};
use crate::{
    Branch, Closed, Error, Identity, MAX_PUT_BYTES, MAX_SHARDS, ObjectKey, Snapshot, Store, Trailer,
};

type Result<T> = std::result::Result<T, RebuildError>;

/// Why `archive.json` was not rebuilt. Trying again is always safe.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RebuildError {
    #[error(transparent)]
    Archive(#[from] Error),
    #[error("{0}; delete archive.json, and run the command again")]
    Corrupt(Error),
    #[error(
        "only its recovery file has the identity of an encrypted archive; use that file as --key. If you have none, \
         keep the nodes running, and get it with `duramenctl archive export-key`. For a plain archive, give no key"
    )]
    NeedsRecoveryFile,
    #[error(
        "no branch file is readable; an encrypted archive needs its own recovery file as --key, and a plain one no key"
    )]
    NoBranch,
    #[error(
        "no segment or snapshot is readable, so the archive's id is unknown, and it has no records to restore"
    )]
    NoHistory,
    #[error(
        "the highest shard in the archive is {highest}, but further shards may have archived nothing; if \
         cluster.shards was {highest}, add --shards {highest}"
    )]
    NeedsShardCount { highest: u16 },
    #[error("the archive's objects show a shard count of {found}, not {given}; correct --shards")]
    ShardCount { given: u16, found: u16 },
    #[error(
        "the highest shard in the archive is {highest}, and a wrong count of {given} would hide streams; check `shards` in a \
         node's node.json. If the further shards have never archived anything, add --allow-empty-shards"
    )]
    EmptyShards { given: u16, highest: u16 },
    #[error(
        "archive.json exists, and has a shard count of {stored}, not {given}; correct --shards, or delete that file if it is wrong"
    )]
    StoredShardCount { given: u16, stored: u16 },
}

/// Options for [`rebuild_identity`].
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct RebuildOptions {
    /// Required for a plain archive without a restored branch.
    pub shards: Option<u16>,
    /// Accept a count above the highest shard that the archive has.
    pub allow_empty_shards: bool,
    pub dry_run: bool,
}

/// The result of [`rebuild_identity`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RebuildReport {
    #[serde(flatten)]
    pub identity: Identity,
    /// `None` for a plain archive.
    pub key_id: Option<KeyId>,
    /// False if `archive.json` was intact.
    pub was_missing: bool,
}

/// Creates `archive.json` if it is missing from an existing archive, unless this is a dry run. It never replaces an object, and never
/// finishes a copy.
///
/// The key of an encrypted `store` must be its recovery file.
pub fn rebuild_identity(store: &Store, options: RebuildOptions) -> BoxFuture<'_, Result<RebuildReport>> {
    Box::pin(async move {
        let (identity, was_missing) = match Identity::open(store).await {
            Ok(identity) => (identity, false),
            Err(Error::MissingIdentity { .. }) if store.key().is_some() => {
                (from_recovery_file(store).await?, true)
            }
            Err(Error::MissingIdentity { .. }) => (from_objects(store, options).await?, true),
            Err(error) if is_corrupt_identity(&error) => return Err(RebuildError::Corrupt(error)),
            Err(error) => return Err(error.into()),
        };
        if let Some(given) = options.shards.filter(|given| *given != identity.shards) {
            return Err(match was_missing {
                true => RebuildError::ShardCount { given, found: identity.shards },
                false => RebuildError::StoredShardCount { given, stored: identity.shards },
            });
        }
        let key_id = store.key_id();
        if was_missing && !options.dry_run {
            store.create(&ObjectKey::Archive, Descriptor { identity, key_id }.encode()).await?;
        }
        Ok(RebuildReport { identity, key_id, was_missing })
    })
}

fn is_corrupt_identity(error: &Error) -> bool {
    matches!(error, Error::Damaged { key, .. } if ObjectKey::parse(key) == Some(ObjectKey::Archive))
}

async fn from_recovery_file(store: &Store) -> Result<Identity> {
    let descriptor =
        store.keyring().recovered_descriptor(store).await?.ok_or(RebuildError::NeedsRecoveryFile)?;
    store.keyring().unlock(store, descriptor).await?;
    // Only the right archive key and id decrypt a branch file.
    if readable_branches(store).await?.is_empty() {
        return Err(RebuildError::NoBranch);
    }
    Ok(descriptor.identity)
}

async fn from_objects(store: &Store, options: RebuildOptions) -> Result<Identity> {
    if store.keyring().expected.is_some_and(|expected| expected.0.is_some()) {
        return Err(RebuildError::NeedsRecoveryFile);
    }
    let branches = readable_branches(store).await?;
    let created = branches.iter().map(|branch| branch.created).min().ok_or(RebuildError::NoBranch)?;
    let highest = highest_shard(store, &branches).await?;
    let archive = archive_id(store, &branches, highest).await?;
    // A restore position includes the meta shard.
    let recorded =
        branches.iter().find_map(|branch| branch.cut.as_ref()?.shards.len().checked_sub(1)?.try_into().ok());
    // A wrong count would assign streams to the wrong shards, so it is never guessed.
    let shards = recorded.or(options.shards).ok_or(RebuildError::NeedsShardCount { highest })?;
    if !(highest..=MAX_SHARDS).contains(&shards) {
        return Err(RebuildError::ShardCount { given: shards, found: highest });
    }
    if shards > highest && recorded.is_none() && !options.allow_empty_shards {
        return Err(RebuildError::EmptyShards { given: shards, highest });
    }
    Ok(Identity { archive, shards, created })
}

async fn readable_branches(store: &Store) -> Result<Vec<Branch>> {
    let mut branches = Vec::new();
    for name in Branch::list(store).await? {
        branches.extend(unless_corrupt(Branch::open(store, &name).await)?);
    }
    Ok(branches)
}

/// Returns the highest shard that has a folder or a recent closed timestamp, and at least 1.
async fn highest_shard(store: &Store, branches: &[Branch]) -> Result<u16> {
    let mut shards = Vec::new();
    for Branch { name, .. } in branches {
        let folders = store.folders(&paths::branch_prefix(name)).await?;
        shards.extend(folders.iter().filter_map(|folder| paths::shard_of_folder(folder)));
        if let Some(key) = store.last(&paths::closed_prefix(name)).await?
            && let Some(closed) = unless_corrupt(Closed::read(store, name, &key).await)?
        {
            shards.extend(closed.shards.iter().map(|item| item.shard));
        }
    }
    Ok(shards.into_iter().map(ShardId::get).fold(1, u16::max))
}

/// Reads the id from a segment, or from a snapshot if all segments have expired.
async fn archive_id(store: &Store, branches: &[Branch], highest: u16) -> Result<ArchiveId> {
    let mut folders = Vec::new();
    for kind in [ShardFolder::Segments, ShardFolder::Snapshots] {
        for branch in branches {
            folders.extend((0..=highest).map(|shard| kind.prefix(&branch.name, ShardId::new(shard))));
        }
    }
    for folder in folders {
        let mut objects = store.list(&folder, None);
        while let Some(object) = objects.try_next().await? {
            if let Some(key) = object.key
                && let Some(id) = unless_corrupt(read_id(store, &key, object.bytes).await)?
            {
                return Ok(id);
            }
        }
    }
    Err(RebuildError::NoHistory)
}

async fn read_id(store: &Store, key: &ObjectKey, size: u64) -> crate::Result<ArchiveId> {
    if matches!(key, ObjectKey::Snapshot { .. }) {
        let bytes = store.get(key, MAX_PUT_BYTES).await?;
        return Ok(Snapshot::decode(&bytes).map_err(|error| store.unreadable(key, error))?.archive);
    }
    let bytes = store.get_range(key, size.saturating_sub(Trailer::LEN as u64)..size).await?;
    Ok(Trailer::decode(&bytes).map_err(|error| store.unreadable(key, error))?.identity.archive)
}

/// Skips a corrupt object, because the accident that removed `archive.json` may have hit other objects too.
fn unless_corrupt<T>(read: crate::Result<T>) -> crate::Result<Option<T>> {
    match read {
        Err(error) if error.is_damage() => Ok(None),
        read => read.map(Some),
    }
}
