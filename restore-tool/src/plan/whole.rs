//! What can be restored all the same where something that a target needs is missing or damaged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use duramen_archive::{BranchView, ClosedTimes, ObjectKey, Present, SegmentError, ViewRow, uncommitted};
use duramen_types::{HybridTime, ShardId};

use super::plan_here;
use crate::expiry::Notes;
use crate::object::named;
use crate::{Error, Result, Target};

/// How many damaged objects are gone round: each costs a look at the whole archive.
const MOST_DAMAGED: usize = 4;

/// Whether every shard's history can be read to its end, for targets that depend on where that is; `closed` is of the same view.
pub(crate) async fn check(view: &BranchView, closed: &ClosedTimes) -> Result<()> {
    for shard in view.shard_ids() {
        let end = view.shard(shard).await?.tip().end;
        let Some(later) = closed.beyond.get(&shard) else { continue };
        let (store, branch) = (view.store(), view.branch().name.clone());
        let next = ObjectKey::Manifest { branch, shard, number: view.log(shard).await?.next_number() };
        if uncommitted(store, &next, end).await?.is_some() {
            let (key, later) = (next.to_string().into(), later.to_string().into());
            return Err(
                duramen_archive::Error::MissingManifest { key, later, url: Arc::clone(store.url()) }.into()
            );
        }
    }
    Ok(())
}

/// An error that speaks of damage, with what was done until then, and the latest instant that can be restored all the same; any
/// other as it is.
pub(crate) async fn explained(view: &BranchView, error: Error, done: &'static str) -> Error {
    if !error.is_damage() || matches!(error, Error::NotWhole { .. }) {
        return error;
    }
    // Whatever keeps it from being found: what is wrong is known, and is what has to be said.
    let whole = latest(view, &error).await.ok().flatten();
    Error::NotWhole { cause: Box::new(error), done, whole }
}

/// The latest instant for which everything is there. It was planned, so a restore to it succeeds as far as the sizes of objects tell.
async fn latest(view: &BranchView, error: &Error) -> Result<Option<HybridTime>> {
    let closed = ClosedTimes::of(view).await?.latest();
    let mut damaged: BTreeSet<String> = object(error).into_iter().collect();
    for _ in 0..MOST_DAMAGED {
        let mut time = closed;
        for shard in view.shard_ids() {
            if let Some(row) = first_lacking(view, shard, &damaged).await? {
                time = time.min(row.row.first_time.before(Duration::from_micros(1)));
            }
        }
        match Box::pin(plan_here(view, &Target::Time(time))).await {
            Ok(_) => return Ok(Some(time)),
            // Something else that is damaged: once more, without it.
            Err(error) if object(&error).is_some_and(|object| damaged.insert(object)) => {}
            Err(_) => return Ok(None),
        }
    }
    Ok(None)
}

/// The first segment of a shard that is lost, of another size than it should be, or known to be damaged.
async fn first_lacking(
    view: &BranchView,
    shard: ShardId,
    damaged: &BTreeSet<String>,
) -> Result<Option<ViewRow>> {
    let mut cursor = view.readable(shard).await?.cursor(duramen_types::Index::ZERO, None);
    let (mut present, mut notes) = (Present::new(view.store()), Notes::default());
    while let Some(row) = cursor.next().await? {
        let is_there =
            present.size_of(&row).await? == Some(row.row.bytes) || notes.have(view.store(), &row).await?;
        if !is_there || damaged.contains(&row.key().to_string()) {
            return Ok(Some(row));
        }
    }
    Ok(None)
}

/// The object that an error speaks of.
fn object(error: &Error) -> Option<String> {
    match error {
        Error::Archive(error) | Error::Segment(SegmentError::Store(error)) => named(error),
        Error::Segment(
            SegmentError::Damaged { object, .. }
            | SegmentError::Altered { object, .. }
            | SegmentError::Swapped { object, .. },
        ) => Some(object.clone()),
        _ => None,
    }
}
