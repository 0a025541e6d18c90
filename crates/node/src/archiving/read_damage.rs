//! The damage that this node's reads have found in the archive since it started. It counts like the findings of a verification.
//!
//! An incremental verification passes without reading old segments, so a report alone clears nothing. It makes the node read each damaged
//! segment again.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use duramen_archive::{Expired, HistoryError, ObjectKey, SegmentError};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::OpenArchive;
use super::context::Context;

const MAX_FINDINGS: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct ReadDamage {
    /// The first error for each subject.
    findings: Mutex<BTreeMap<Subject, String>>,
    found: Notify,
    verified: Notify,
    is_rechecking: watch::Sender<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    /// The key of a segment in the store.
    Segment(String),
    /// Anything that can't be checked alone, such as a history that contradicts itself. It stays until the node restarts.
    History,
    /// A file that `hydrate` has downloaded. Its repair needs a restart too.
    LocalCopy,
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
            _ if Path::new(object).is_absolute() => Self::LocalCopy,
            _ if is_segment(object) => Self::Segment(object.to_owned()),
            _ => Self::History,
        })
    }
}

fn is_segment(key: &str) -> bool {
    matches!(ObjectKey::parse(key), Some(ObjectKey::Segment { .. }))
}

impl ReadDamage {
    /// Keeps the error if it shows damage.
    pub(super) fn record(&self, error: &HistoryError) {
        let Some(subject) = Subject::of(error) else { return };
        let mut findings = self.findings.lock();
        if findings.len() < MAX_FINDINGS && !findings.contains_key(&subject) {
            tracing::error!(%error, "a read has found damage in the archived history");
            findings.insert(subject, error.to_string());
            self.found.notify_one();
        }
    }

    /// Call it when there is a new report of a full verification.
    pub(super) fn note_verification(&self) {
        if self.findings.lock().keys().any(|subject| matches!(subject, Subject::Segment(_))) {
            self.is_rechecking.send_replace(true);
            self.verified.notify_one();
        }
    }

    /// Waits for the checks that the last report has caused.
    pub(super) async fn rechecked(&self) {
        let _ = self.is_rechecking.subscribe().wait_for(|is_rechecking| !is_rechecking).await;
    }

    pub(super) fn first(&self) -> Option<String> {
        self.findings.lock().values().next().cloned()
    }

    /// The number of damaged objects in the store, without those that a verification has reported.
    pub(super) fn count(&self, is_reported: impl Fn(&str) -> bool) -> usize {
        let counts = |subject: &&Subject| match subject {
            Subject::Segment(key) => !is_reported(key),
            Subject::History => true,
            Subject::LocalCopy => false,
        };
        self.findings.lock().keys().filter(counts).count()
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
            let key = ObjectKey::parse(key).expect("it was parsed when it was recorded");
            if Expired::has(&context.store, &key).await.unwrap_or(false) {
                damage.findings.lock().remove(&subject);
            } else if is_verified {
                match Box::pin(verify_segment(&opened, &key)).await {
                    Ok(()) => drop(damage.findings.lock().remove(&subject)),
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
