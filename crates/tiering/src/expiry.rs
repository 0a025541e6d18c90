//! Deletes archived segments whose records are no longer needed. `docs/internals/expiry.md` states the rules, and `specs/expiry.py` models
//! them.
//!
//! A run surveys the archive and writes a retention horizon. Only **then** does it list holds and branches again, record the unneeded
//! segments in expiry notes, and delete the segments that were noted a week ago. A run can be killed at any point, because each step
//! depends only on durable state.

mod attached_copy;
mod deletion;
mod horizon;
mod inventory;
mod losses;
mod report;
mod roots;
mod survey;

use std::time::Duration;

use duramen_archive::{
    Branch, Expired, Floor, HistoryError, Identity, ManifestLog, ObjectKey, Store, check_not_moved, paths,
};
use duramen_failpoint::Rule;
use duramen_types::{BranchName, HybridTime, Index, SegmentId, ShardId};
use futures::TryStreamExt as _;

pub(crate) use self::attached_copy::AttachedCopy;
#[doc(hidden)]
pub use self::attached_copy::HeldBack;
pub(crate) use self::deletion::{DELETES_PER_BATCH, Rejected, delete_all};
pub(crate) use self::horizon::first_without_window;
pub(crate) use self::inventory::Inventory;
pub(crate) use self::losses::AcceptedLosses;
pub use self::report::{Amount, Reason, Report, Stays};
pub(crate) use self::roots::{branch_positions, hold_positions};
use self::survey::Survey;
pub(crate) use self::survey::is_first_segment;

pub(crate) const DAY: Duration = Duration::from_secs(24 * 3600);
/// The delay between noting a segment as unneeded and deleting it.
pub(crate) const DELETION_DELAY: Duration = DAY.saturating_mul(7);
/// The deletion delay after an `erase` command. Bucket replicas and nodes first receive the new objects.
pub(crate) const HURRIED_DELETION_DELAY: Duration = DAY;

/// The options of an expiry run.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options<'a> {
    /// The retention window: how far back restores can reach. Defaults to the window of the last horizon.
    pub window: Option<Duration>,
    /// An explicit retention horizon, which may be any distance past the last one.
    pub floor: Option<HybridTime>,
    /// Whether to change the archive. If false, nothing is written or deleted.
    pub delete: bool,
    /// The keys of objects, or segment folders, whose permanent loss the operator accepts.
    pub lost: &'a [String],
}

/// What has started a run. It decides whether the run enables merging, and who starts the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Trigger {
    /// An operator or a scheduled job. Nodes then stop hosting runs, so that stopping the job stops all deletion.
    Job,
    /// A job that also enables merging.
    EnableMerging,
    /// An operator who enables merging, and leaves the following runs to a node.
    EnableHosting,
    /// A node. The run fails unless hosting is enabled.
    Node,
}

/// What a run is asked to do about erasure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum EraseRequest {
    /// Switch it on or off for this and all later runs.
    Continuous(bool),
    /// Erase every dead batch now, after moving the horizon to `before`.
    Now { before: Option<HybridTime> },
}

/// The reason why an expiry run stopped. No needed object was deleted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The options are invalid for this archive.
    #[error("{0}")]
    Usage(String),
    #[error(
        "the run stopped, because the archive is incomplete: {0}. If the archive is still being copied, wait for the copy to \
         finish. Otherwise put the affected objects back, or accept their loss; see \"Nothing expires\" in the runbook"
    )]
    NotWhole(String),
    #[error(
        "the run stopped, because another expiry run or command wrote {0} first; one run a day is enough"
    )]
    Overtaken(String),
    #[error(transparent)]
    Archive(HistoryError),
}

type Result<T> = std::result::Result<T, Error>;

impl From<HistoryError> for Error {
    fn from(error: HistoryError) -> Self {
        match error {
            HistoryError::Archive(duramen_archive::Error::Exists(at)) => Self::Overtaken(at.key.into()),
            error if error.is_damage() => Self::NotWhole(error.to_string()),
            error => Self::Archive(error),
        }
    }
}

impl From<duramen_archive::Error> for Error {
    fn from(error: duramen_archive::Error) -> Self {
        HistoryError::Archive(error).into()
    }
}

/// Runs expiry once, on all branches. It is safe to run concurrently with nodes, restores and other expiry runs.
///
/// A run that cannot do its work writes no horizon, so a single alert on a stale horizon covers every cause.
///
/// It neither merges nor sweeps, unlike [`maintain`](crate::maintenance::maintain).
pub async fn expire(store: &Store, options: &Options<'_>) -> Result<Report> {
    run(store, options, Trigger::Job, None).await?.into_report()
}

/// The result of expiry's steps, from which the rest of a maintenance run continues.
pub(crate) struct Expiry {
    pub report: Report,
    pub floor: Floor,
    pub was_hosted: bool,
    pub held_back: Option<HeldBack>,
    /// Every hold, branch and instant restore that existed when `floor` was written.
    pub inventory: Inventory,
    pub rejected: Option<Rejected>,
    /// The changed notes. A dry run and the first run with a window don't write them.
    notes: Vec<Expired>,
}

impl Expiry {
    /// The result of a run that has no further steps.
    pub(crate) fn into_report(self) -> Result<Report> {
        match self.rejected {
            Some(rejected) => Err(rejected.first.into()),
            None => Ok(self.report),
        }
    }

    /// The segments of a manifest log that have expired, or are about to.
    pub(crate) async fn note(&self, log: &ManifestLog) -> Result<Expired> {
        match self.notes.iter().find(|note| (&note.branch, note.shard) == (log.branch(), log.shard())) {
            Some(note) => Ok(note.clone()),
            None => Ok(Expired::of(log.store(), log.branch(), log.shard()).await?),
        }
    }
}

pub(crate) async fn run(
    store: &Store,
    options: &Options<'_>,
    trigger: Trigger,
    erase: Option<EraseRequest>,
) -> Result<Expiry> {
    Identity::open(store).await?;
    let last = Floor::newest(store).await?;
    if last.is_none() {
        check_never_merged(store).await?;
    }
    let lost = AcceptedLosses::new(store, last.as_ref(), options.lost).await?;
    // Read before the branches, which then have everything that the limit allows for.
    let copy = AttachedCopy::read(store).await?;
    let mut inventory = Inventory::take(store, last.as_ref(), lost).await?;
    let mut floor =
        horizon::next(store, last.as_ref(), &inventory, options, trigger, erase, copy.as_ref()).await?;
    let mut survey = Survey::of(&inventory, &floor).await?;
    if last.is_none() && survey.has_expired {
        replace_lost_horizons(&mut floor, &survey)?;
    }
    let was_hosted = last.iter().flat_map(|last| &last.merging).any(|merging| merging.hosted);
    // The first run with a window counts as the first run.
    let last = last.filter(Floor::has_window);
    let merges = floor.merging.is_some();
    if options.delete {
        if merges {
            check_not_moved(store).await?;
        }
        // Merging without deleting would only add objects.
        if merges || !survey.due.is_empty() {
            check_may_delete(store).await?;
        }
        floor.write(store).await?;
        if (merges || last.is_some())
            && Rule::ListAfter.applies()
            && (inventory.has_grown(store).await?
                || (floor.has_window() && Box::pin(inventory.has_new_references(store)).await?))
        {
            inventory = Inventory::take(store, Some(&floor), inventory.lost).await?;
            survey = survey.repeat(&inventory, &floor).await?;
        }
    }
    let notes = std::mem::take(&mut survey.notes);
    let mut rejected = None;
    if options.delete && last.is_some() {
        for note in &notes {
            note.write(store).await?;
        }
        delete_all(store, &floor, std::mem::take(&mut survey.due), &mut rejected).await?;
    }
    Ok(Expiry {
        report: Report::of(survey, floor.clone(), last.as_ref(), options),
        held_back: copy.and_then(|copy| copy.long_delay(&floor)),
        floor,
        was_hosted,
        inventory,
        rejected,
        notes,
    })
}

/// Keeps the first horizon after all were lost from promising times that have expired, because instant restores rely on it.
fn replace_lost_horizons(floor: &mut Floor, survey: &Survey) -> Result<()> {
    match &mut floor.merging {
        Some(merging) => merging.horizons_replaced = Some(floor.written),
        None if survey.needs_expired => {
            return Err(Error::Usage(format!(
                "{} is empty, and this retention window reaches back to segments that have already expired; put the horizons back, \
                 or set a shorter --window or a later --floor, and lengthen the window afterwards",
                paths::FLOORS
            )));
        }
        None => {}
    }
    Ok(())
}

/// Without its horizons, a merged archive seems to have lost every swept segment, and an operator might accept that loss.
async fn check_never_merged(store: &Store) -> Result<()> {
    let identity = Identity::open(store).await?;
    for branch in Branch::list(store).await? {
        for shard in identity.shard_ids() {
            let folder = paths::merged_prefix(&branch, shard);
            // A concurrent first run writes its horizon before any such object.
            if store.list(&folder, None).try_next().await?.is_some() && Floor::newest(store).await?.is_none()
            {
                return Err(Error::NotWhole(format!(
                    "{} is empty, although {folder} has objects (`duramen-archiver rebuild` replaces lost horizons)",
                    paths::FLOORS
                )));
            }
        }
    }
    Ok(())
}

/// Tests whether the credentials may delete segments, by deleting a key that no segment has.
pub(crate) async fn check_may_delete(store: &Store) -> duramen_archive::Result<()> {
    let branch = BranchName::default();
    let id = SegmentId::from_bytes([0; 16]);
    store
        .delete(&ObjectKey::Segment {
            branch,
            shard: ShardId::META,
            first: Index::ZERO,
            end: Index::ZERO,
            id,
        })
        .await
}
