//! Keeps a process from writing history to a store that silently ignores `If-None-Match` (ADR 38).
//!
//! Before its first such write, a process must see the store reject the creation of an existing object. All processes use the same probe
//! object, so the test usually takes one request, and credentials that can't delete leave only that object behind.

use std::sync::atomic::{AtomicBool, Ordering};

use uuid::Uuid;

use crate::{At, Error, ObjectKey, Result, paths};

pub(super) const PROBE_KEY: ObjectKey = ObjectKey::Check { id: Uuid::max() };
pub(super) const PROBE_CONTENT: &str =
    "duramen checks that this object can't be created twice; it may be deleted\n";

/// Whether a remote store has been seen to reject an overwrite.
#[derive(Debug, Default)]
pub(super) struct CreateOnlyCheck {
    has_passed: AtomicBool,
}

impl CreateOnlyCheck {
    /// Returns whether the check must run before `path` is created.
    pub(super) fn is_due(&self, path: &str) -> bool {
        // No history depends on winning a race for these objects, and their writers may lack the permission for the probe.
        let exempt = [paths::CHECKS, paths::HOLDS, paths::VERDICTS, paths::KEYS];
        !self.has_passed.load(Ordering::Relaxed) && !exempt.iter().any(|folder| path.starts_with(folder))
    }

    pub(super) fn note_passed(&self) {
        self.has_passed.store(true, Ordering::Relaxed);
    }

    /// Fails the write `at` unless the store rejects `create_probe`, at the latest once the probe object exists.
    pub(super) async fn run<F: Future<Output = Result<()>>>(
        &self,
        at: &At,
        create_probe: impl Fn() -> F,
    ) -> Result<()> {
        for _ in 0..2 {
            match create_probe().await {
                Err(Error::Exists(_)) => {
                    self.note_passed();
                    return Ok(());
                }
                created => created?,
            }
        }
        let reason = "it ignores If-None-Match, so two writers could destroy each other's history. Copy the objects to \
                      another store, and use the archive there";
        Err(Error::Unsupported { at: at.clone(), reason: reason.to_owned() })
    }
}
