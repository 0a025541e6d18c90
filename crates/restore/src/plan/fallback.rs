//! Finds the latest point in time that can still be restored if an object that the target needs is missing or corrupt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_archive::{
    BranchView, ClosedTimes, Floor, ObjectKey, Present, SegmentError, ViewRow, uncommitted,
};
use duramen_text::when;
use duramen_types::{HybridTime, ShardId};

use super::plan_without_fallback;
use crate::expiry::ExpiryRecords;

use crate::{Error, Result, Target};

/// The limit on corrupt objects to work around. Each one costs a scan of the whole archive.
const MAX_CORRUPT_OBJECTS: usize = 4;

/// Fails unless every shard's history is readable to its end, which targets such as `Latest` depend on. `closed` must be of the same view.
pub(crate) async fn check_readable_to_end(view: &BranchView, closed: &ClosedTimes) -> Result<()> {
    for shard in view.shard_ids() {
        let end = view.shard(shard).await?.tip().end;
        let Some(later) = closed.beyond.get(&shard) else { continue };
        let store = view.store();
        let branch = view.branch().name.clone();
        let next = ObjectKey::Manifest { branch, shard, number: view.log(shard).await?.next_number() };
        if uncommitted(store, &next, end).await?.is_some() {
            let key = next.to_string().into();
            let later = later.to_string().into();
            return Err(
                duramen_archive::Error::MissingManifest { key, later, url: Arc::clone(store.url()) }.into()
            );
        }
    }
    Ok(())
}

/// Like [`check_readable_to_end`], and also fails if only a closed timestamp shows that a shard's last manifests are lost. A target that
/// means the newest state would silently lack their records.
pub(super) async fn check_complete(view: &BranchView, closed: &ClosedTimes) -> Result<()> {
    check_readable_to_end(view, closed).await?;
    lost_ends(view, closed).await?.into_values().next().map_or(Ok(()), Err)
}

/// The shards whose last manifests are lost, as a closed timestamp shows, each with its error.
pub(crate) async fn lost_ends(view: &BranchView, closed: &ClosedTimes) -> Result<BTreeMap<ShardId, Error>> {
    let mut lost = BTreeMap::new();
    for (&shard, later) in &closed.beyond {
        match view.check_end_against(shard, later).await {
            Err(error) if error.is_damage() => _ = lost.insert(shard, error.into()),
            checked => checked?,
        }
    }
    Ok(lost)
}

/// Fails if the recovery point is earlier than a sweep has found it. The older closed timestamps are gone, so it may be much earlier.
///
/// A later horizon proves nothing, because a bucket replica may have received it before the objects.
pub(super) async fn check_recovery_point(view: &BranchView, closed: &ClosedTimes) -> Result<()> {
    let store = view.store();
    let branch = &view.branch().name;
    let later_point = |floor: &Floor| {
        let found = floor.merging.as_ref()?.branches.get(branch)?.closed_from;
        (found > closed.latest()).then_some(found)
    };
    let Some(newest) = Floor::newest_readable(store).await?.filter(|floor| later_point(floor).is_some())
    else {
        return Ok(());
    };
    let Some(time) = Floor::readable_up_to(store, newest.swept()).await?.as_ref().and_then(later_point)
    else {
        return Ok(());
    };
    let objects = format!(
        "those under {branch}/closed/ from {} on, which --latest-per-shard doesn't need",
        when::format(time)
    );
    Err(Error::MissingObjects { url: Arc::clone(store.url()), missing: vec![objects] })
}

/// Wraps a corruption error with `done`, which describes the work done so far, and with the latest point in time that can still be
/// restored. Returns any other error unchanged.
pub(crate) async fn with_fallback(view: &BranchView, error: Error, done: &'static str) -> Error {
    if !error.is_damage()
        || matches!(error, Error::NotWhole { .. } | Error::Segment(SegmentError::Dropped { .. }))
    {
        return error;
    }
    // If the search fails, the original error must still be reported.
    let whole = latest(view, &error).await.ok().flatten();
    Error::NotWhole { cause: Box::new(error), done, whole }
}

/// The latest point in time for which every object is present. The result has been planned, so a restore to it succeeds as far as object
/// sizes can show.
async fn latest(view: &BranchView, error: &Error) -> Result<Option<HybridTime>> {
    let closed = ClosedTimes::of(view).await?.latest();
    let mut damaged: BTreeSet<String> = error.object().map(str::to_owned).into_iter().collect();
    for _ in 0..MAX_CORRUPT_OBJECTS {
        let mut time = closed;
        for shard in view.shard_ids() {
            if let Some(row) = first_unusable_segment(view, shard, &damaged).await? {
                time = time.min(row.row.first_time.before(Duration::from_micros(1)));
            }
        }
        match Box::pin(plan_without_fallback(view, &Target::Time(time))).await {
            Ok(_) => return Ok(Some(time)),
            // Another object is corrupt: try again without it.
            Err(error) if error.object().is_some_and(|object| damaged.insert(object.to_owned())) => {}
            Err(_) => return Ok(None),
        }
    }
    Ok(None)
}

/// The first segment of a shard that is missing, has the wrong size, or is known to be corrupt.
async fn first_unusable_segment(
    view: &BranchView,
    shard: ShardId,
    damaged: &BTreeSet<String>,
) -> Result<Option<ViewRow>> {
    let mut cursor = view.readable(shard).await?.cursor(duramen_types::Index::ZERO, None);
    let mut present = Present::new(view.store());
    let mut notes = ExpiryRecords::default();
    while let Some(row) = cursor.next().await? {
        let is_there = present.size_of(&row).await? == Some(row.row.bytes)
            || notes.is_expired(view.store(), &row).await?;
        if !is_there || damaged.contains(&row.key().to_string()) {
            return Ok(Some(row));
        }
    }
    Ok(None)
}
