//! Keeps Object Lock on every object of an archive. A bucket's default lock lapses after one period, but restores need old objects too.
//!
//! An object is locked for a full period again each time its age passes a multiple of half the period. So a daily run does a small share,
//! and every object stays locked for at least half a period after the last completed run. `_locks/{number}` records that run. All times
//! come from the store, because a compliance lock can't be shortened.
//!
//! The bucket's default may have been off when an object was stored, so a run also reads the lock of each object that is new to it.
//!
//! Every version of an object is extended for as long as the object exists. The run can't tell an intruder's overwrite from a repair.

use std::time::Duration;

use bytes::Bytes;
use duramen_types::HybridTime;
use futures::{StreamExt as _, TryStreamExt as _};
use serde::{Deserialize, Serialize};

use crate::document::{Document, MAX_DOCUMENT_BYTES};
use crate::paths::{CHECKS, DocumentKey, LOCKS};
pub use crate::store::retention::LockMode;
use crate::store::retention::{DefaultRetention, ObjectVersion, RetentionClient};
use crate::{Error, FormatError, Identity, ObjectKey, Store};

const DOCUMENT: Document = Document { format: "duramen-lock-extension", oldest: 1, version: 1 };
const MAX_CONCURRENT_OBJECTS: usize = 32;
/// One odd object must not cost the others their locks, but a missing permission ends the run after this many.
const MAX_FAILURES: usize = 256;
/// How far an object's time may be from the end of its upload, at which it appears in listings and gets its lock.
const MAX_UPLOAD_TIME: Duration = Duration::from_secs(3600);

#[derive(Debug, thiserror::Error)]
pub enum LockError {
    #[error("only an s3:// archive with credentials has Object Lock")]
    NotS3,
    #[error(
        "the bucket has no default retention period, so new objects aren't locked; enable Object Lock with a default mode and period"
    )]
    NoDefault,
    #[error(
        "the object store denied a request about Object Lock ({reason}); grant s3:GetBucketObjectLockConfiguration and s3:ListBucketVersions on the bucket, and \
         s3:GetObjectRetention and s3:PutObjectRetention on the prefix"
    )]
    Denied { reason: String },
    #[error("every lock was extended, but the run can't be recorded: {0}")]
    Unrecorded(Error),
    #[error(transparent)]
    Archive(#[from] Error),
}

impl LockError {
    fn of_lock_request(error: Error) -> Self {
        match error {
            Error::Denied { reason, .. } => Self::Denied { reason },
            error => Self::Archive(error),
        }
    }
}

/// The record of a completed run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Extension {
    /// The store's time at the start of the run.
    pub time: HybridTime,
    pub mode: LockMode,
    pub period_seconds: u64,
}

impl Extension {
    /// Whether this run has to extend an object that was stored at `modified`. `last` is the previous run.
    fn is_due(&self, last: Option<&Self>, modified: Option<HybridTime>) -> bool {
        let (Some(last), Some(modified)) = (last, modified) else { return true };
        if (last.mode, last.period_seconds) != (self.mode, self.period_seconds) || last.time > self.time {
            return true;
        }
        let half_periods = |time: HybridTime| time.since(modified).as_secs() / (self.period_seconds / 2);
        half_periods(self.time) > half_periods(last.time)
    }

    /// Whether this run may have missed an object that was stored at `modified`.
    fn may_have_missed(&self, modified: HybridTime) -> bool {
        modified.after(MAX_UPLOAD_TIME) > self.time
    }

    /// The number of the last record, or 0.
    async fn last_number(store: &Store) -> crate::Result<u64> {
        let listed = store.list(LOCKS, None);
        let number = listed.try_fold(0, async |last, object| match DocumentKey::parse(&object.path) {
            Some(DocumentKey::LockExtension(number)) => Ok(number),
            _ => Ok(last),
        });
        number.await
    }

    /// Returns `None` if the record is missing or unreadable.
    async fn read(store: &Store, number: u64) -> crate::Result<Option<Self>> {
        match store.read_document(&DocumentKey::LockExtension(number), MAX_DOCUMENT_BYTES, Self::decode).await
        {
            Err(error) if error.is_unreadable() => Ok(None),
            read => read,
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        DOCUMENT.encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        Ok(DOCUMENT.decode(bytes)?)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LockReport {
    pub mode: LockMode,
    pub period_seconds: u64,
    /// All objects of the archive, and those that were extended, or would be in a dry run.
    pub objects: u64,
    pub extended: u64,
    /// The extended objects that keep a governance lock, although the bucket's default is now compliance mode.
    pub weaker: u64,
    /// The older versions of objects that exist. They count as objects above, because they may be the intact ones.
    pub overwritten: u64,
    pub overwritten_example: Option<String>,
    /// Every object is locked at least until this time, unless this was a dry run.
    pub locked_until: HybridTime,
}

enum Outcome {
    NotDue,
    Extended(LockMode),
    Failed(Error),
}

/// When the last completed run of [`extend_locks`] began.
pub async fn last_extension(store: &Store) -> crate::Result<Option<HybridTime>> {
    Ok(Extension::read(store, Extension::last_number(store).await?).await?.map(|run| run.time))
}

/// The objects whose locks a run extends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockScope {
    Due,
    /// An object that a delete marker has hidden from an earlier run may have missed its turn.
    All,
}

/// Extends the locks that are due, and records the run. A dry run only counts them. `observer` is called for each extended object.
///
/// The run reads no history, so it also works in a damaged archive. After an error, the next run repeats the work.
pub async fn extend_locks(
    store: &Store,
    scope: LockScope,
    dry_run: bool,
    observer: &(dyn Fn() + Sync),
) -> Result<LockReport, LockError> {
    let client = RetentionClient::open(store).await?.ok_or(LockError::NotS3)?;
    let number = Extension::last_number(store).await?;
    let unreadable_identity = match Identity::open(store).await {
        Ok(_) => None,
        // A wrong prefix must not get locks that nobody can remove.
        Err(error) if number == 0 || error.is_retryable() => return Err(error.into()),
        // An intruder may have overwritten it, and then the locks matter most.
        Err(error) => Some(error),
    };
    let default = client.default_retention().await.map_err(LockError::of_lock_request)?;
    let DefaultRetention { mode, period, now } = default.ok_or(LockError::NoDefault)?;
    let run = Extension { time: now, mode, period_seconds: period.as_secs() };
    let last = match (scope, &unreadable_identity) {
        (LockScope::Due, None) => Extension::read(store, number).await?,
        _ => None,
    };
    let locked_until = now.after(period / 2);
    let mut report = LockReport {
        mode,
        period_seconds: period.as_secs(),
        objects: 0,
        extended: 0,
        weaker: 0,
        overwritten: 0,
        overwritten_example: None,
        locked_until,
    };
    let until = now.after(period);
    let client = &client;
    let mut visible = String::new();
    let mut outcomes = client
        .versions()
        .try_filter(|version| {
            if version.is_latest {
                visible.clone_from(&version.path);
            }
            std::future::ready(version.path == visible && is_part_of_archive(&version.path))
        })
        .map_ok(|version| async move {
            let is_due = run.is_due(last.as_ref(), version.modified)
                || lacks_default_lock(client, &version, last.as_ref(), period).await;
            let outcome = if !is_due {
                Outcome::NotDue
            } else if dry_run {
                Outcome::Extended(mode)
            } else {
                let extended = extend(client, &version, mode, until).await;
                observer();
                extended.map_or_else(Outcome::Failed, Outcome::Extended)
            };
            Ok((version, outcome))
        })
        .try_buffer_unordered(MAX_CONCURRENT_OBJECTS)
        .boxed();
    let mut failures = Vec::new();
    while failures.len() < MAX_FAILURES
        && let Some((version, outcome)) = outcomes.try_next().await.map_err(LockError::of_lock_request)?
    {
        report.objects += 1;
        if !version.is_latest {
            report.overwritten += 1;
            report.overwritten_example.get_or_insert(version.path);
        }
        match outcome {
            Outcome::Extended(found) => {
                report.extended += 1;
                report.weaker += u64::from(found == LockMode::Governance && mode == LockMode::Compliance);
            }
            Outcome::Failed(error) => failures.push(error),
            Outcome::NotDue => {}
        }
    }
    if let Some(first) = failures.into_iter().next() {
        return Err(LockError::of_lock_request(first));
    }
    if let Some(error) = unreadable_identity {
        return Err(if dry_run { error.into() } else { LockError::Unrecorded(error) });
    }
    if !dry_run {
        // A concurrent run may have taken the number, and has then done the same work.
        store.ensure_document(&DocumentKey::LockExtension(number.saturating_add(1)), run.encode()).await?;
    }
    Ok(report)
}

fn is_part_of_archive(path: &str) -> bool {
    (ObjectKey::parse(path).is_some() || DocumentKey::parse(path).is_some()) && !path.starts_with(CHECKS)
}

/// Whether a version that is new since the last run is locked for less than the period. An unreadable lock counts as missing, because a
/// store answers with an error if there is none.
async fn lacks_default_lock(
    client: &RetentionClient<'_>,
    version: &ObjectVersion,
    last: Option<&Extension>,
    period: Duration,
) -> bool {
    let Some((modified, last)) = version.modified.zip(last) else { return true };
    let expected = modified.after(period).before(MAX_UPLOAD_TIME);
    last.may_have_missed(modified)
        && !matches!(client.retention(version).await, Ok(Some((_, until))) if until >= expected)
}

/// Returns the mode of the version's lock.
async fn extend(
    client: &RetentionClient<'_>,
    version: &ObjectVersion,
    mode: LockMode,
    until: HybridTime,
) -> crate::Result<LockMode> {
    let rejection = match client.set_retention(version, mode, until).await {
        // Expiry has deleted it since the listing.
        Ok(()) | Err(Error::Missing(_)) => return Ok(mode),
        Err(rejection @ (Error::Denied { .. } | Error::Refused { .. })) => rejection,
        Err(error) => return Err(error),
    };
    // The object is newer than this run, or the bucket had another default. A store changes the mode of a lock only for someone who may
    // also remove it, so the lock keeps its mode.
    let Ok(Some((found_mode, found_until))) = client.retention(version).await else { return Err(rejection) };
    if found_until < until {
        client.set_retention(version, found_mode, until).await?;
    }
    Ok(found_mode)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn day(number: u32) -> HybridTime {
        HybridTime::ZERO.after(DAY * number)
    }

    fn run(on: u32, period_days: u32) -> Extension {
        Extension { time: day(on), mode: LockMode::Governance, period_seconds: (DAY * period_days).as_secs() }
    }

    #[test]
    fn object_stays_locked_for_half_a_period_after_every_run() {
        for days_between_runs in [1, 2, 7, 14] {
            let stored = 3;
            let mut locked_until = day(stored + 30);
            let mut last = run(1, 30);
            let mut extensions = 0;
            for today in (stored..400).step_by(days_between_runs) {
                let this = run(today, 30);
                assert!(locked_until > this.time, "the lock has lapsed on day {today}");
                if this.is_due(Some(&last), Some(day(stored))) {
                    locked_until = day(today + 30);
                    extensions += 1;
                }
                assert!(locked_until >= day(today + 15), "on day {today}");
                last = this;
            }
            assert!(
                (25..=26).contains(&extensions),
                "{extensions} with a run every {days_between_runs} days"
            );
        }
    }

    #[test]
    fn every_object_is_due_without_a_comparable_record() {
        let this = run(11, 30);
        let young = Some(day(9));
        assert!(!this.is_due(Some(&run(10, 30)), young));
        assert!(this.is_due(None, young));
        assert!(this.is_due(Some(&run(10, 30)), None));
        assert!(this.is_due(Some(&run(10, 7)), young));
        assert!(this.is_due(Some(&run(500, 30)), young));
        assert!(this.is_due(Some(&Extension { mode: LockMode::Compliance, ..run(10, 30) }), young));
    }
}
