//! Deletes archived segments whose records are no longer needed. `docs/internals/expiry.md` states the rules, and `specs/expiry.py` models
//! them.
//!
//! A run surveys the archive and writes a retention horizon. Only **then** does it list holds and branches again, record the unneeded
//! segments in expiry notes, and delete the segments that were noted a week ago. A run can be killed at any point, because each step
//! depends only on durable state.

mod horizon;
mod inventory;
mod losses;
mod report;
mod roots;
mod survey;

use std::time::Duration;

use duramen_archive::{Floor, HistoryError, Identity, ObjectKey, Store};
use duramen_types::{BranchName, HybridTime, Index, SegmentId, ShardId};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use self::inventory::Inventory;
use self::losses::AcceptedLosses;
pub use self::report::{Amount, Reason, Report, Stays};
use self::survey::Survey;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// The delay between noting a segment as unneeded and deleting it.
const DELETION_DELAY: Duration = DAY.saturating_mul(7);
const MAX_CONCURRENT_DELETES: usize = 16;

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

/// The reason why an expiry run stopped. No needed object was deleted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The options are invalid for this archive.
    #[error("{0}")]
    Usage(String),
    #[error(
        "nothing was deleted, because the archive is incomplete: {0}. If the archive is still being copied, wait for the copy to \
         finish. Otherwise put the affected objects back, or see \"Nothing expires\" in the runbook"
    )]
    NotWhole(String),
    #[error("nothing was deleted, because another expiry run wrote {0} first; one run a day is enough")]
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
pub async fn expire(store: &Store, options: &Options<'_>) -> Result<Report> {
    Identity::open(store).await?;
    let last = Floor::newest(store).await?;
    let lost = AcceptedLosses::new(store, last.as_ref(), options.lost).await?;
    let inventory = Inventory::take(store, last.as_ref(), lost).await?;
    let floor = horizon::next(store, last.as_ref(), &inventory, options).await?;
    let mut survey = Survey::of(&inventory, &floor).await?;
    if options.delete {
        if !survey.due.is_empty() {
            store.delete(&delete_probe_key()).await?;
        }
        floor.write(store).await?;
    }
    if options.delete && last.is_some() {
        if inventory.has_grown(store).await? {
            let inventory = Inventory::take(store, Some(&floor), inventory.lost).await?;
            survey = survey.repeat(&inventory, &floor).await?;
        }
        for note in &survey.notes {
            note.write(store).await?;
        }
        let delete = |key| async move { store.delete(&key).await };
        let due = std::mem::take(&mut survey.due);
        stream::iter(due).map(Ok).try_for_each_concurrent(MAX_CONCURRENT_DELETES, delete).await?;
    }
    Ok(Report::of(survey, floor, last.as_ref(), options))
}

/// Returns a key that no segment has. Deleting it tests whether the credentials may delete segments.
fn delete_probe_key() -> ObjectKey {
    let branch = BranchName::default();
    let id = SegmentId::from_bytes([0; 16]);
    ObjectKey::Segment { branch, shard: ShardId::META, first: Index::ZERO, end: Index::ZERO, id }
}
