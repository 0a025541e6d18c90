//! Undeletes a branch while expiry may be running. `specs/expiry.py` shows that each step is needed:
//!
//! 1. Place a hold. Every run that writes its retention horizon from now on keeps the branch.
//! 2. Read the horizon, and check that no earlier run can have found a needed segment due. That the segments exist proves nothing, because
//!    such a run may be about to delete them. In a merged archive, first write a horizon, so that no earlier run can commit a
//!    thinned segment, and also check that no needed batch was dropped.
//! 3. Remove the marker.
//! 4. Write a horizon that retains the branch. Restores then work at once, and a run that read the marker before step 3 is overtaken. If
//!    the command is killed before this step, the next run writes such a horizon.

use std::collections::BTreeMap;

use duramen_archive::{
    BranchView, ClosedTimes, DeletionMarker, Expired, Floor, HistoryError, Kept, Present, Store, ViewRow,
};
use duramen_types::{BranchName, Index, ShardId};

use super::DeletionError;
use crate::expiry::{ExpiryRecords, HoldGuard};
use crate::plan;

type Result<T> = std::result::Result<T, DeletionError>;

/// Undeletes `branch`, and returns whether it was deleted. On `Ok`, expiry retains the branch's recovery point and everything after it.
///
/// Fails with [`DeletionError::Expired`] if expiry has deleted a segment that the branch needs, or may be about to. A dry run only checks.
pub async fn undelete_branch(store: &Store, branch: &BranchName, dry_run: bool) -> Result<bool> {
    // The inputs of a thinned segment don't count, because a sweep may be about to delete them.
    let store = &store.without_fallback();
    let view = BranchView::open(store, branch).await?;
    let Some(marker) = DeletionMarker::read(store, branch).await? else {
        if !dry_run {
            DeletionMarker::remove_if_cancelled(store, branch).await?;
        }
        return Ok(false);
    };
    // Also checked before the hold, which would delay the branch's expiry even if the command is rejected.
    Box::pin(check(&view, &marker)).await?;
    if dry_run {
        return Ok(true);
    }
    let guard = HoldGuard::place(store, branch, "the branch is being undeleted").await?;
    let undeleted = Box::pin(async {
        overtake_merging(store).await?;
        let view = BranchView::open(store, branch).await?;
        check(&view, &marker).await?;
        marker.remove(store).await?;
        write_horizon(&view).await
    });
    let undeleted = undeleted.await;
    if let Some(note) = guard.release().await {
        tracing::warn!("{note}");
    }
    undeleted.map(|()| true)
}

async fn overtake_merging(store: &Store) -> Result<()> {
    while let Some(last) =
        Floor::newest(store).await?.filter(|last| last.merging.is_some() && last.has_window())
    {
        match last.successor(store).await?.write(store).await {
            Err(duramen_archive::Error::Exists(_)) => {}
            written => return Ok(written?),
        }
    }
    Ok(())
}

/// Step 2.
async fn check(view: &BranchView, marker: &DeletionMarker) -> Result<()> {
    let store = view.store();
    let branch = view.branch();
    let Some(floor) = Floor::newest(store).await?.filter(Floor::has_window) else { return Ok(()) };
    let has_lapsed = floor.kept(branch).is_none();
    if has_lapsed && branch.lapses() && ClosedTimes::of(view).await?.latest().max(branch.created) < floor.time
    {
        return Err(expired(view, &"this copy"));
    }
    // A suspended deletion may have lapsed in an earlier horizon.
    let may_be_due = has_lapsed || marker.is_suspended(view).await?;
    let kept = position(view, &floor).await?;
    for shard in view.shard_ids() {
        let noted = noted_segments(view, shard, kept.end(shard)).await?;
        if !may_be_due {
            continue;
        }
        for (writer, rows) in &noted {
            // A later run may have restarted a segment's week, but a stalled run still acts on the note that it has read.
            let mut next = Some(Expired::of(store, writer, shard).await?);
            while let Some(note) = next.filter(|note| note.number >= marker.note_number(writer, shard)) {
                let dates = rows.iter().filter_map(|row| Some((note.due(row.row.first..row.row.end)?, row)));
                let Some((due, row)) = dates.min_by_key(|(due, _)| *due) else { break };
                if due <= floor.age_seconds {
                    return Err(expired(view, &row.key()));
                }
                next = note.predecessor(store).await?;
            }
        }
    }
    Ok(())
}

/// Returns the position from which the undeleted branch is retained.
async fn position(view: &BranchView, floor: &Floor) -> Result<Kept> {
    let start = Kept::from_start(view.branch());
    let time = floor.time.min(ClosedTimes::of(view).await?.latest());
    if time <= start.time {
        return Ok(start);
    }
    let history = plan::history(view);
    let mut ends = Vec::new();
    for shard in view.shard_ids() {
        match history.cut_at_time(&view.shard(shard).await?, time).await {
            Ok(end) => ends.push(end.max(start.end(shard))),
            Err(error) => {
                check_not_expired(view, &error).await?;
                // Corruption is no reason to let the rest of the branch expire.
                return if error.is_damage() { Ok(start) } else { Err(error.into()) };
            }
        }
    }
    Ok(Kept { time, ends })
}

/// Returns the segments that are needed from `cut` on and are in an expiry note, by the branch that wrote them. Fails if one is gone.
async fn noted_segments(
    view: &BranchView,
    shard: ShardId,
    cut: Index,
) -> Result<BTreeMap<BranchName, Vec<ViewRow>>> {
    let store = view.store();
    let rows = view.shard(shard).await?;
    let needs = plan::history(view).needs_of_root(&rows, cut).await?;
    if let Some(doubt) = &needs.doubt {
        check_not_expired(view, doubt).await?;
    }
    match plan::history(view).check_not_dropped(&rows, cut..=Index::MAX).await {
        Err(error) if error.is_dropped() => {
            return Err(expired(view, &format!("a part of {}", error.object().unwrap_or_default())));
        }
        Err(error) => {
            check_not_expired(view, &error).await?;
            return Err(error.into());
        }
        Ok(()) => {}
    }
    let mut present = Present::new(store);
    let mut notes = ExpiryRecords::default();
    let mut cursor = rows.cursor(needs.start(), None);
    let mut noted = BTreeMap::<_, Vec<_>>::new();
    while let Some(row) = cursor.next().await? {
        if needs.has(&row) && notes.is_expired(store, &row).await? {
            if present.size_of(&row).await?.is_none() {
                // After an error, the needs are overestimated, so the error is the real obstacle.
                return Err(needs.doubt.map_or_else(|| expired(view, &row.key()), Into::into));
            }
            noted.entry(row.branch.clone()).or_default().push(row);
        }
    }
    Ok(noted)
}

async fn check_not_expired(view: &BranchView, error: &HistoryError) -> Result<()> {
    match error.missing() {
        Some(key) if Expired::has(view.store(), &key).await? => Err(expired(view, &key)),
        _ => Ok(()),
    }
}

fn expired(view: &BranchView, what: &impl ToString) -> DeletionError {
    DeletionError::Expired { branch: view.branch().name.clone(), what: what.to_string() }
}

/// Step 4.
async fn write_horizon(view: &BranchView) -> Result<()> {
    let store = view.store();
    while let Some(last) = Floor::newest(store).await?.filter(Floor::has_window) {
        let mut next = last.successor(store).await?;
        if last.kept(view.branch()).is_none() {
            next.branches.insert(view.branch().name.clone(), Some(position(view, &last).await?));
        }
        match next.write(store).await {
            Err(duramen_archive::Error::Exists(_)) if next.number > last.number => {}
            written => return Ok(written?),
        }
    }
    Ok(())
}
