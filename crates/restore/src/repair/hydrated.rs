//! Detects and removes corrupt files among those that a restore downloaded.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use duramen_archive::{
    Blocking, BranchView, Expired, FileSource, ObjectKey, RangeSource, SegmentIdentity, SegmentReader,
    Snapshot, Store, StoreSource,
};
use duramen_types::ArchiveId;
use duramen_wal::datadir::{DataDir, NodeDescription};

use super::exchange::remove;
use super::{RepairOptions, check_archive_id};
use crate::Error;

/// Returns the files in `hydrated/` that no longer match their keys, each with the reason. Reads every byte.
///
/// A node doesn't fall back to the archive if it has a local copy, so such a file makes its data unreadable.
pub async fn damaged(hydrated: &Path, archive: ArchiveId) -> std::io::Result<Vec<(PathBuf, String)>> {
    let mut damaged = Vec::new();
    let mut folders = vec![hydrated.to_owned()];
    while let Some(folder) = folders.pop() {
        let mut entries = match tokio::fs::read_dir(&folder).await {
            Ok(entries) => entries,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        while let Some(entry) = entries.next_entry().await? {
            let path = entry.path();
            if entry.file_type().await?.is_dir() {
                folders.push(path);
                continue;
            }
            let key = path.strip_prefix(hydrated).ok().and_then(Path::to_str).and_then(ObjectKey::parse);
            let Some(key) = key else { continue };
            let checked = async {
                let length = tokio::fs::metadata(&path).await.map_err(|error| error.to_string())?.len();
                let file = FileSource::open(&path, Blocking::Threads).map_err(|error| error.to_string())?;
                check(Arc::new(file), length, &key, archive).await
            };
            if let Err(problem) = checked.await {
                damaged.push((path, problem));
            }
        }
    }
    damaged.sort();
    Ok(damaged)
}

/// Checks that `source` is the complete segment or snapshot that `key` names. Reads every byte.
async fn check(
    source: Arc<dyn RangeSource>,
    length: u64,
    key: &ObjectKey,
    archive: ArchiveId,
) -> Result<(), String> {
    match key {
        ObjectKey::Segment { branch, shard, id, .. } => {
            let identity = SegmentIdentity { archive, branch: branch.clone(), shard: *shard, segment: *id };
            let reader = SegmentReader::open(source, length, &identity).await;
            let reader = reader.map_err(|error| error.to_string())?;
            reader.verify_full().await.map_err(|error| error.to_string())
        }
        ObjectKey::Snapshot { .. } => {
            let bytes = source.read(0..length).await.map_err(|error| error.to_string())?;
            let found = Snapshot::decode(&bytes).map_err(|error| error.to_string())?;
            match found.archive == archive && found.key() == *key {
                true => Ok(()),
                false => {
                    Err(format!("it is the wrong snapshot: {} of archive {}", found.key(), found.archive))
                }
            }
        }
        _ => Ok(()),
    }
}

/// Checks that the archive has an intact copy of the object, or of the objects that have replaced it.
async fn check_archived(store: &Store, key: &ObjectKey, archive: ArchiveId) -> Result<(), String> {
    let replacements = Box::pin(replacements(store, key)).await.ok().flatten();
    for key in replacements.unwrap_or_else(|| vec![key.clone()]) {
        let length = store.size(&key).await.map_err(|error| error.to_string())?;
        check(Arc::new(StoreSource::new(store, key.clone())), length, &key, archive).await?;
    }
    Ok(())
}

/// The unexpired segments that have the entries of `key` now; `None` unless a base does without that object.
async fn replacements(store: &Store, key: &ObjectKey) -> duramen_archive::Result<Option<Vec<ObjectKey>>> {
    let (branch, shard, entries) = match key {
        ObjectKey::Segment { branch, shard, first, end, .. } => (branch, *shard, *first..*end),
        ObjectKey::Snapshot { branch, shard, index } => (branch, *shard, *index..*index),
        _ => return Ok(None),
    };
    let rows = BranchView::open(&store.without_fallback(), branch).await?.log(shard).await?.rows();
    if rows.base().is_none_or(|base| base.tip.end < entries.end) || rows.lists(key).await? {
        return Ok(None);
    }
    let note = Expired::of(store, branch, shard).await?;
    let mut keys = Vec::new();
    let mut cursor = rows.cursor(entries.start, None);
    while cursor.position() < entries.end
        && let Some(row) = cursor.next().await?
    {
        if note.due(row.first..row.end).is_none_or(|due| due == Expired::NEVER_DUE) {
            keys.push(row.key(branch, shard));
        }
    }
    Ok(Some(keys))
}

/// The corrupt files found in `hydrated/`, and what was done with them.
#[derive(Debug, Default)]
pub(super) struct CorruptCopies {
    pub damage: Vec<String>,
    pub removed: Vec<PathBuf>,
    pub left: Vec<PathBuf>,
    pub notes: Vec<String>,
}

/// Removes each corrupt local copy that is intact in the archive, so that the node reads it from there. Other corrupt copies stay, because
/// they may be the last source of their readable parts.
pub(super) async fn remove_corrupt_copies(
    store: &Store,
    dir: &DataDir,
    node: &NodeDescription,
    options: &RepairOptions,
) -> crate::Result<CorruptCopies> {
    let mut copies = CorruptCopies::default();
    let Some(archive) = node.archive else { return Ok(copies) };
    let folder = dir.hydrated();
    let io = |source| Error::Io { action: "read", path: folder.clone(), source };
    let found = damaged(&folder, archive).await.map_err(io)?;
    if !found.is_empty() {
        check_archive_id(store, archive, dir.root()).await?;
    }
    for (path, problem) in found {
        let key = path.strip_prefix(&folder).ok().and_then(Path::to_str).and_then(ObjectKey::parse);
        copies.damage.push(format!("{}: {problem}", path.display()));
        let Some(key) = key else { continue };
        match check_archived(store, &key, archive).await {
            Ok(()) => {
                let is = if options.dry_run { "would be" } else { "is" };
                if !options.dry_run {
                    remove(dir, &path)?;
                }
                let note =
                    format!("{} is corrupt; its data {is} read from the archive instead", path.display());
                copies.notes.push(note);
                copies.removed.push(path);
            }
            Err(error) => {
                let note =
                    format!("{} was kept, because the archived copy is not usable ({error})", path.display());
                copies.notes.push(note);
                copies.left.push(path);
            }
        }
    }
    Ok(copies)
}
