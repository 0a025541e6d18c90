//! Deletes archived segments of which nobody needs a record any more. `docs/EXPIRY.md` has the rules, `specs/expiry.py` their model.
//!
//! A run surveys the archive, writes a floor, **then** lists holds and branches again, notes what is dispensable, and deletes what was
//! noted a week ago. It may be killed anywhere: each step only builds on what is durable.

mod floor;
mod inventory;
mod keepers;
mod lost;
mod report;
mod survey;

use std::time::Duration;

use duramen_archive::{Floor, HistoryError, Identity, ObjectKey, Store};
use duramen_types::{BranchName, HybridTime, Index, SegmentId, ShardId};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use self::inventory::Inventory;
use self::lost::Lost;
pub use self::report::{Amount, Reason, Report, Stays};
use self::survey::Survey;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// From the note to the delete.
const WAIT: Duration = DAY.saturating_mul(7);
const DELETES_AT_ONCE: usize = 16;

/// How a run goes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options<'a> {
    /// How far back restores reach; without one, as in the last floor.
    pub window: Option<Duration>,
    /// Where the floor goes, however far that is from the last one.
    pub floor: Option<HybridTime>,
    /// Without it, nothing is written or deleted.
    pub delete: bool,
    /// Keys of objects, or folders of segments, that are gone for good.
    pub lost: &'a [String],
}

/// Why a run stopped. Nothing that is needed was deleted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The options make no sense for this archive.
    #[error("{0}")]
    Usage(String),
    #[error(
        "nothing was deleted, because the archive is not whole: {0}. If it is being copied, wait. Else put that back, or see \
         \"Nothing expires\" in the runbook"
    )]
    NotWhole(String),
    #[error("another run wrote {0} first; this one has deleted nothing. One run a day is enough")]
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

/// Runs expiry once, on all branches. Safe beside nodes, restores and other runs.
///
/// A run that can't do its work writes no floor, so that one alert covers all that stops it.
pub async fn expire(store: &Store, options: &Options<'_>) -> Result<Report> {
    Identity::open(store).await?;
    let last = Floor::newest(store).await?;
    let lost = Lost::new(store, last.as_ref(), options.lost).await?;
    let inventory = Inventory::take(store, last.as_ref(), lost).await?;
    let floor = floor::next(store, last.as_ref(), &inventory, options).await?;
    let mut survey = Survey::of(&inventory, &floor).await?;
    if options.delete {
        if !survey.due.is_empty() {
            store.delete(&no_segment()).await?;
        }
        floor.write(store).await?;
    }
    if options.delete && last.is_some() {
        if inventory.has_grown(store).await? {
            survey = Survey::of(&Inventory::take(store, Some(&floor), inventory.lost).await?, &floor).await?;
        }
        for note in &survey.notes {
            note.write(store).await?;
        }
        let delete = |key| async move { store.delete(&key).await };
        let due = std::mem::take(&mut survey.due);
        stream::iter(due).map(Ok).try_for_each_concurrent(DELETES_AT_ONCE, delete).await?;
    }
    Ok(Report::of(survey, floor, last.as_ref(), options))
}

/// A key that no segment has: deleting it shows whether these credentials may delete segments.
fn no_segment() -> ObjectKey {
    let (branch, id) = (BranchName::default(), SegmentId::from_bytes([0; 16]));
    ObjectKey::Segment { branch, shard: ShardId::META, first: Index::ZERO, end: Index::ZERO, id }
}
