//! Keeps archive expiry from deleting the records that an instant restore refers to (ADR 52).
//!
//! Expiry writes its horizon, and then looks for new jobs in the archive. A job waits until it is archived, and then reads the horizon. So
//! at least one side sees the other.

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_archive::{Branch, BranchView, Expired, Floor};
use duramen_shards::errors::expired;
use duramen_shards::local::LocalNode;
use duramen_streams::topics::lookup::Directory;
use duramen_types::{HybridTime, RestoreSpec};
use futures::future::try_join_all;

use super::holds::bounded;
use super::topic::wait_for_archive;

/// Waits until the archive has everything that is committed in the shards of the job's topic.
pub(super) async fn flush(directory: &Directory, spec: &RestoreSpec) -> Result<()> {
    let topic = StreamRef { tenant: spec.tenant.clone(), name: spec.name.clone() };
    let partitions = spec.topic.as_ref().map_or(1, |topic| topic.jobs);
    if partitions > 1 {
        directory.states().sync_all().await?;
    }
    wait_for_archive(
        directory,
        directory.states().known_of_topic(&topic, partitions).await?.by_shard.values(),
    )
    .await
}

/// Fails with [`Code::NotCovered`] if the branch no longer retains `time`. It reads the horizon from the store, and never ignores it.
pub(super) async fn check(local: &LocalNode, time: HybridTime) -> Result<()> {
    // Without an archive, the WAL is complete.
    let Some(archive) = &local.archive else { return Ok(()) };
    let (view, history) = archive.cold.history().await?;
    let floor = bounded(Floor::newest(history.store())).await.map_err(|mut error| {
        if error.code == Code::Corruption {
            error.message += "; a restore with a `rate` (--rate) copies the records, and doesn't need the retention horizon";
        }
        error
    })?;
    let may_have_expired = match &floor {
        Some(floor) => floor.merging.as_ref().is_some_and(|merging| Some(time) < merging.horizons_replaced),
        None => has_expired_segments(&view).await?,
    };
    if may_have_expired {
        let message = "the archive has lost its retention horizons, so the records of that time may have expired; copy them with a \
                       `rate` (--rate), which fails if any are missing";
        return Err(Error::new(Code::NotCovered, message));
    }
    check_retains(floor.as_ref(), view.branch(), time)
}

async fn has_expired_segments(view: &BranchView) -> Result<bool> {
    let shards = view.line().flat_map(|branch| view.shard_ids().map(move |shard| (branch, shard)));
    let notes = Vec::from_iter(shards.map(|(branch, shard)| Expired::of(view.store(), &branch.name, shard)));
    Ok(bounded(try_join_all(notes)).await?.iter().any(|note| !note.ranges.is_empty()))
}

pub(super) fn check_retains(floor: Option<&Floor>, branch: &Branch, time: HybridTime) -> Result<()> {
    let earliest = floor.map(|floor| floor.kept(branch).map_or(floor.time, |kept| kept.time));
    earliest.filter(|earliest| time < *earliest).map_or(Ok(()), |earliest| Err(expired(time, earliest)))
}
