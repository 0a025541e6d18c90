//! Reads a data directory's record of the restore that filled it.

use duramen_types::{BranchName, HybridTime};
use duramen_wal::datadir::RestoreDescription;

use crate::hydrate;
use crate::repair;

/// A restore into a data directory, finished or not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The archive's URL.
    pub source: String,
    /// The source branch.
    pub parent: BranchName,
    /// The point in time that was restored.
    pub at: HybridTime,
    /// The branch that a node on the directory writes.
    pub branch: BranchName,
    /// When the restore began.
    pub started: HybridTime,
}

impl Restored {
    /// Parses the record of a restore, or of a repair that followed one. Returns `None` for a repair of a directory that was never
    /// restored, and for a record that this release can't parse.
    pub fn of(note: &RestoreDescription) -> Option<Self> {
        if let Some(before) = repair::note_before(note) {
            return Self::of(&before);
        }
        let details: hydrate::Details = serde_json::from_value(note.details.clone()).ok()?;
        Some(Self {
            source: note.source.clone(),
            parent: details.parent,
            at: details.plan.time,
            branch: details.branch,
            started: details.started,
        })
    }
}
