//! Segments that were uploaded and never committed.

use std::collections::BTreeSet;

use duramen_archive::{BranchView, ObjectKey, paths::ShardFolder};
use duramen_failpoint::Point;
use duramen_types::{Index, ShardId};
use futures::TryStreamExt;

use crate::{Error, Result};

/// The orphaned segments that [`collect_orphans`] found, and deleted unless it was a dry run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Orphans {
    pub keys: Vec<String>,
    pub bytes: u64,
}

/// Finds the segments of a shard that no manifest lists, and deletes them unless `dry_run` is set.
///
/// An unlisted segment may belong to a commit that is still in flight. It is an orphan only if it ends within the archived history, because
/// its range has then been committed as a different object.
pub async fn collect_orphans(view: &BranchView, shard: ShardId, dry_run: bool) -> Result<Orphans> {
    let archive = |source| Error::Archive { shard, source };
    view.log(shard).await.map_err(archive)?.refresh().await.map_err(archive)?;
    let rows = view.log(shard).await.map_err(archive)?.rows();
    let branch = view.branch().name.clone();
    let mut named = BTreeSet::new();
    // Within a base, unlisted segments may be the inputs of a recent merge, which only the sweep may delete.
    let begin = rows.base().map_or(Index::ZERO, |base| base.tip.end);
    let mut cursor = rows.cursor(begin, None);
    while let Some(row) = cursor.next().await.map_err(archive)? {
        named.insert(row.key(&branch, shard).to_string());
    }
    let end = rows.tip().end;
    let mut orphans = Orphans::default();
    let mut listed = view.store().list(&ShardFolder::Segments.prefix(&branch, shard), None);
    while let Some(object) = listed.try_next().await.map_err(archive)? {
        let Some(key @ ObjectKey::Segment { first, end: object_end, .. }) = object.key else { continue };
        if first >= begin && object_end <= end && !named.contains(&object.path) {
            if !dry_run {
                view.store().delete(&key).await.map_err(archive)?;
                duramen_failpoint::reached(Point::OrphanDeleted);
            }
            orphans.keys.push(object.path);
            orphans.bytes += object.bytes;
        }
    }
    Ok(orphans)
}
