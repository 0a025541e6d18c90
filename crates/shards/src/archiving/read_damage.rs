//! The damage that this node's reads have found in the archive. It counts like the findings of a verification, and outlasts restarts.
//!
//! An incremental verification passes without reading old objects, so its report clears nothing. It makes the node read each damaged
//! segment again, as a start does.

mod file;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use duramen_archive::{Expired, HistoryError, ObjectKey, SegmentError, Verdict};
use duramen_types::{HybridTime, Index};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use self::file::DamageFile;
use super::context::Context;
use super::{OpenArchive, Settings};

const MAX_FINDINGS: usize = 1024;

#[derive(Debug)]
pub(super) struct ReadDamage {
    findings: Mutex<Findings>,
    file: DamageFile,
    found: Notify,
    verified: Notify,
    is_rechecking: watch::Sender<bool>,
}

type Findings = BTreeMap<Subject, Finding>;

/// The first failure of a subject.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Finding {
    error: String,
    time: HybridTime,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Subject {
    /// The key of a segment in the store.
    Segment(String),
    /// Anything that can't be checked alone, such as a history that contradicts itself. It stays until everything is verified again.
    History,
    /// A file that `hydrate` has downloaded. It stays until a start finds the file deleted or changed.
    LocalCopy { path: PathBuf, modified: Option<SystemTime> },
}

impl Subject {
    fn of(error: &HistoryError) -> Option<Self> {
        use duramen_archive::Error::{Damaged, Missing, WrongSize};

        if !error.is_damage() {
            return None;
        }
        let object: &str = match error {
            HistoryError::Archive(error) | HistoryError::Segment(SegmentError::Store(error)) => match error {
                // Expiry deletes the other objects without a note.
                Missing(at) if !is_segment(&at.key) => return None,
                Missing(at) | WrongSize { at, .. } => &at.key,
                Damaged { key, .. } => key,
                _ => return Some(Self::History),
            },
            HistoryError::Segment(
                SegmentError::Damaged { object, .. }
                | SegmentError::Altered { object, .. }
                | SegmentError::Swapped { object, .. },
            )
            | HistoryError::Snapshot { object, .. } => object,
            HistoryError::Segment(SegmentError::Local { object, range, .. }) if !range.is_empty() => object,
            // Expired batches are no damage, and opening a file also fails for lack of descriptors.
            HistoryError::Segment(_) => return None,
            _ => return Some(Self::History),
        };
        Some(match object {
            _ if Path::new(object).is_absolute() => {
                Self::LocalCopy { path: object.into(), modified: modification_time(Path::new(object)) }
            }
            _ if is_segment(object) => Self::Segment(object.to_owned()),
            _ => Self::History,
        })
    }

    fn is_replaced_copy(&self) -> bool {
        matches!(self, Self::LocalCopy { path, modified } if modified.is_none() || modification_time(path) != *modified)
    }
}

fn modification_time(path: &Path) -> Option<SystemTime> {
    path.metadata().ok()?.modified().ok()
}

fn is_segment(key: &str) -> bool {
    ObjectKey::parse(key).is_some_and(|key| key.is_segment())
}

impl ReadDamage {
    pub(super) fn load(settings: &Settings, now: HybridTime) -> Self {
        let file = DamageFile::new(settings);
        let findings = file.load(now);
        let damage = Self {
            findings: Mutex::new(findings.clone()),
            file,
            found: Notify::new(),
            verified: Notify::new(),
            is_rechecking: watch::Sender::default(),
        };
        findings
            .keys()
            .filter(|subject| subject.is_replaced_copy())
            .for_each(|subject| damage.clear(subject));
        damage.recheck_segments();
        damage
    }

    /// Keeps the error if it shows damage.
    pub(super) fn record(&self, error: &HistoryError, time: HybridTime) {
        let Some(subject) = Subject::of(error) else { return };
        let mut findings = self.findings.lock();
        if findings.len() < MAX_FINDINGS && !findings.contains_key(&subject) {
            tracing::error!(%error, "a read has found damage in the archived history");
            findings.insert(subject, Finding { error: error.to_string(), time });
            self.file.outdate();
            self.found.notify_one();
        }
    }

    fn clear(&self, subject: &Subject) {
        self.findings.lock().remove(subject);
        self.file.outdate();
    }

    /// Stores the findings if they have changed.
    pub(super) async fn save(&self) {
        self.file.save(&self.findings).await;
    }

    /// Clears the history's finding if a later verification has covered the whole history, and checks the segments again. Call it with each
    /// new report of a full verification.
    pub(super) fn note_verification(&self, report: &Verdict) {
        let began = report.time.before(Duration::from_millis(report.took_ms));
        let is_later = self.findings.lock().get(&Subject::History).is_some_and(|found| found.time < began);
        // If the damage remains, the report has its own findings.
        if is_later && report.shards.iter().all(|shard| shard.first == Index::ZERO) {
            self.clear(&Subject::History);
        }
        self.recheck_segments();
    }

    fn recheck_segments(&self) {
        if self.findings.lock().keys().any(|subject| matches!(subject, Subject::Segment(_))) {
            self.is_rechecking.send_replace(true);
            self.verified.notify_one();
        }
    }

    /// Waits for the checks that the start or the last report has caused.
    pub(super) async fn rechecked(&self) {
        let _ = self.is_rechecking.subscribe().wait_for(|is_rechecking| !is_rechecking).await;
    }

    pub(super) fn first(&self) -> Option<String> {
        self.findings.lock().values().next().map(|found| found.error.clone())
    }

    /// The number of damaged objects in the store, without those that a verification has reported.
    pub(super) fn count(&self, is_reported: impl Fn(&str) -> bool) -> usize {
        let counts = |subject: &&Subject| match subject {
            Subject::Segment(key) => !is_reported(key),
            Subject::History => true,
            Subject::LocalCopy { .. } => false,
        };
        self.findings.lock().keys().filter(counts).count()
    }
}

/// Stores each change of the findings. It never returns.
pub(super) async fn save_changes(context: Arc<Context>) {
    loop {
        context.read_damage.file.outdated().await;
        context.read_damage.save().await;
    }
}

/// Clears the findings in segments that have expired or were repaired. It never returns.
pub(super) async fn clear_resolved(context: Arc<Context>, opened: Arc<OpenArchive>) {
    let damage = &context.read_damage;
    loop {
        let is_verified = tokio::select! {
            biased;
            () = damage.verified.notified() => true,
            () = damage.found.notified() => false,
        };
        let subjects = Vec::from_iter(damage.findings.lock().keys().cloned());
        for subject in subjects {
            let Subject::Segment(key) = &subject else { continue };
            let Some(key) = ObjectKey::parse(key) else { continue };
            if Expired::has(&context.store, &key).await.unwrap_or(false) {
                damage.clear(&subject);
            } else if is_verified {
                match Box::pin(verify_segment(&opened, &key)).await {
                    Ok(()) => damage.clear(&subject),
                    Err(error) => {
                        tracing::warn!(%error, "an archived segment is still damaged or unreadable")
                    }
                }
            }
        }
        if is_verified {
            damage.is_rechecking.send_replace(false);
        }
    }
}

/// Reads every byte from the store, past the cache.
async fn verify_segment(opened: &OpenArchive, key: &ObjectKey) -> Result<(), HistoryError> {
    let ObjectKey::Segment { shard, first, .. } = key else { return Ok(()) };
    let Some(row) = opened.view.shard(*shard).await?.containing(*first).await? else { return Ok(()) };
    Ok(opened.view.open_segment(&row).await?.verify_full().await?)
}
