//! Prepares the destination of a copy, and compares it with the source.

use duramen_types::FeatureLevel;

use super::fence::ShardEnd;
use super::{CopyError, Result};
use crate::descriptor::{Descriptor, Purpose};
use crate::encryption::{check_key, is_inside};
use crate::identity::first_foreign_object;
use crate::paths::DocumentKey;
use crate::{Identity, MAX_PUT_BYTES, ObjectKey, ProbeOutcome, Store};

/// Rejects nested locations, because deleting the old archive would then delete the new one.
pub(super) fn check_separate(source: &Store, destination: &Store) -> Result<()> {
    let contains = |outer: &Store, inner: &Store| {
        if let Some((outer, inner)) = outer.directory().zip(inner.directory()) {
            return is_inside(&inner, &outer);
        }
        // Equal URLs may be on different servers. If they aren't, the destination is rejected for having an archive.
        let [outer, inner] = [outer, inner].map(|store| store.url().trim_end_matches('/'));
        inner.strip_prefix(outer).is_some_and(|rest| rest.starts_with('/'))
    };
    if contains(source, destination) || contains(destination, source) {
        Err(CopyError::Overlapping)
    } else {
        Ok(())
    }
}

/// Checks that the destination of a fenced source is still there. An empty one may be an unmounted volume that holds newer records.
pub(super) async fn check_present(destination: &Store) -> Result<()> {
    // A concurrent run writes the second object before it deletes the first.
    for path in [DocumentKey::Pending.to_string(), ObjectKey::Archive.to_string()] {
        if read(destination, &path).await?.is_some() {
            return Ok(());
        }
    }
    Err(CopyError::Vanished)
}

/// Keeps a move away from a second archive. A forged `moved.json` in the source could otherwise make it look like the move's destination.
pub(super) async fn check_not_second_archive(destination: &Store) -> Result<()> {
    match Descriptor::read_pending_with_purpose(destination).await? {
        Some((_, Purpose::Follow)) => Err(CopyError::SecondArchive),
        _ => Ok(()),
    }
}

/// Checks that a copy can begin or continue, and returns whether it has begun. Nothing is written.
pub(super) async fn inspect(
    destination: &Store,
    identity: Identity,
    purpose: Purpose,
    ends: &[ShardEnd],
) -> Result<bool> {
    // Listed first, because a concurrent run writes `pending.json` before any object that would count as foreign.
    let foreign = first_foreign_object(destination).await?;
    match (Descriptor::read_pending_with_purpose(destination).await?, foreign) {
        (Some((pending, begun_for)), _) if (pending.identity, begun_for) == (identity, purpose) => {
            let is_encrypted = pending.key_id.is_some();
            if is_encrypted != destination.key().is_some() {
                return Err(CopyError::OtherEncryption { is_encrypted });
            }
            destination.keyring().unlock(destination, pending).await?;
            Ok(true)
        }
        (Some(_), _) => Err(CopyError::Occupied { found: DocumentKey::Pending.to_string() }),
        (None, Some(found)) => Err(CopyError::Occupied { found }),
        (None, None) => {
            if let Some(level) = ends.iter().filter_map(|end| end.level).max()
                && destination.key().is_some()
            {
                level.require(FeatureLevel::ENCRYPTION).map_err(CopyError::Level)?;
            }
            check_key(destination).await?;
            Ok(false)
        }
    }
}

/// Creates `pending.json` unless it exists. It gives concurrent runs one archive key, and keeps nodes from creating an archive there.
pub(super) async fn prepare(
    destination: &Store,
    identity: Identity,
    purpose: Purpose,
    ends: &[ShardEnd],
) -> Result<()> {
    while !inspect(destination, identity, purpose, ends).await? {
        for probe in destination.check().await.probes {
            if let ProbeOutcome::Failed(reason) = probe.outcome {
                return Err(CopyError::Unsuitable { probe: probe.name, reason });
            }
        }
        let descriptor = destination.keyring().describe_new(destination, identity).await?;
        destination.ensure_document(&DocumentKey::Pending, descriptor.encode_pending(purpose)).await?;
        duramen_failpoint::reached_named("copy.pending");
    }
    Ok(())
}

/// Checks that a branch name means the same history on both sides, if both have it.
pub(super) async fn check_same_branches(
    source: &Store,
    destination: &Store,
    ends: &[ShardEnd],
) -> Result<()> {
    for end in ends.iter().filter(|end| end.is_first_of_branch()) {
        // A branch without manifests may have been claimed by different clusters, which loses nothing.
        let is_written =
            ends.iter().any(|other| other.branch == end.branch && other.last_manifest().is_some());
        let owner = is_written.then(|| ObjectKey::Owner(end.branch.clone()));
        for path in
            owner.into_iter().chain([ObjectKey::Branch(end.branch.clone())]).map(|key| key.to_string())
        {
            if let (Some(one), Some(other)) = (read(source, &path).await?, read(destination, &path).await?)
                && one != other
            {
                return Err(CopyError::Conflict { path });
            }
        }
    }
    Ok(())
}

/// Checks that each shard of the destination ends with the source's last manifest, and that no other branches are marked as deleted.
pub(super) async fn check_same_ends(source: &Store, destination: &Store, ends: &[ShardEnd]) -> Result<()> {
    for end in ends {
        let last = end.last_manifest().map(|key| key.to_string());
        if read(destination, &end.marker().to_string()).await?.is_some() {
            return Err(CopyError::Conflict { path: end.marker().to_string() });
        }
        let deletion =
            end.is_first_of_branch().then(|| DocumentKey::DeletionMarker(end.branch.clone()).to_string());
        for path in last.into_iter().chain(deletion) {
            if read(source, &path).await? != read(destination, &path).await? {
                return Err(CopyError::Conflict { path });
            }
        }
    }
    Ok(())
}

async fn read(store: &Store, path: &str) -> Result<Option<bytes::Bytes>> {
    match store.get_at(path, MAX_PUT_BYTES).await {
        Err(error) if error.is_missing() => Ok(None),
        read => Ok(Some(read?)),
    }
}
