//! Keeps a writer from writing into a store that has come back from an outage empty, or with another archive.
//!
//! A writer checks the store before it writes, but an outage can begin between that check and the write or its retry. A manifest in the
//! wrong store would make its entries count as archived, although the real archive doesn't have it.

use std::sync::atomic::{AtomicU64, Ordering};

use duramen_types::ArchiveId;

/// The archive that a store must hold, and whether that needs to be checked again.
#[derive(Debug)]
pub(super) struct Binding {
    pub(super) archive: ArchiveId,
    /// The number of requests that have failed in a way that a replacement of the store could explain.
    failures: AtomicU64,
    /// The value of `failures` at the start of the last successful check.
    checked: AtomicU64,
}

impl Binding {
    pub(super) const fn new(archive: ArchiveId) -> Self {
        Self { archive, failures: AtomicU64::new(0), checked: AtomicU64::new(0) }
    }

    pub(super) fn note_failure(&self) {
        self.failures.fetch_add(1, Ordering::SeqCst);
    }

    /// If a check is due, returns the value to pass to [`Self::note_checked`] afterwards.
    pub(super) fn due_check(&self) -> Option<u64> {
        Some(self.failures.load(Ordering::SeqCst))
            .filter(|failures| *failures > self.checked.load(Ordering::SeqCst))
    }

    pub(super) fn note_checked(&self, failures: u64) {
        self.checked.fetch_max(failures, Ordering::SeqCst);
    }
}
