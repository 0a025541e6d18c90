//! The safety checks that a test can remove.

/// A safety check that a test removes, to show that it notices the consequences.
///
/// A switch only ever skips a check: `if rule.applies() { check }`. It never adds wrong code, and never wraps an fsync or a commit. Such a
/// bug is a patch in `tests/planted-bugs`.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rule {
    /// A writer acknowledges no manifest that a base covers.
    WriterCheck,
    /// A reader looks for a newer base after the last manifest.
    ReaderCheck,
    /// A sweep spares the uploads for later horizons.
    LaterUploads,
    /// A sweep spares the objects of a hold's horizon.
    SweepHolds,
    /// A run looks for new holds, branches and restores after writing its first horizon.
    ListAfter,
    /// Thinning keeps the batches that later instant restores refer to.
    ThinReferences,
    /// An instant restore confirms that the archive still retains its time.
    ConfirmHorizon,
    /// A view of the past ends the transactions and rollbacks that were decided by then.
    SettlePast,
    /// A restore whose shards end at different times looks for incomplete commits.
    CutOffCommits,
    /// The copy service verifies every byte of a segment before it stores it.
    CopyVerifies,
    /// The copy service rejects an entry that is earlier than the copy's closed timestamp.
    CopyBackdated,
    /// The copy service stores a closed timestamp only after its entries.
    CopyClosedLast,
    /// The copy service creates a branch only if the copy has its history.
    CopyParentFirst,
    /// The copy service copies a restore branch only if the replaced branch came from the source.
    CopyOwnTarget,
    /// Nothing else writes a copied branch while the copy is attached.
    CopyAttached,
    /// A copy's retention window counts from an entry's arrival.
    CopyArrival,
    /// A copy's horizon never passes its limit.
    CopyLimit,
    /// The source's holds lower that limit.
    CopyLimitHolds,
    /// Only a complete pass raises that limit.
    CopyLimitComplete,
    /// A node rejects the other site's branch of the same name.
    CopyNamesake,
    /// A branch that is deleted on only one side is a problem.
    CopyDeletionDiffers,
    /// The copy service stops once the copy is detached.
    CopyDetached,
}

impl Rule {
    /// The name in `FAILPOINTS` that removes the rule.
    pub const fn name(self) -> &'static str {
        match self {
            Self::WriterCheck => "rule.writer_check",
            Self::ReaderCheck => "rule.reader_check",
            Self::LaterUploads => "rule.later_uploads",
            Self::SweepHolds => "rule.sweep_holds",
            Self::ListAfter => "rule.list_after",
            Self::ThinReferences => "rule.thin_references",
            Self::ConfirmHorizon => "rule.confirm_horizon",
            Self::SettlePast => "rule.settle_past",
            Self::CutOffCommits => "rule.cut_off_commits",
            Self::CopyVerifies => "rule.copy_verifies",
            Self::CopyBackdated => "rule.copy_backdated",
            Self::CopyClosedLast => "rule.copy_closed_last",
            Self::CopyParentFirst => "rule.copy_parent_first",
            Self::CopyOwnTarget => "rule.copy_own_target",
            Self::CopyAttached => "rule.copy_attached",
            Self::CopyArrival => "rule.copy_arrival",
            Self::CopyLimit => "rule.copy_limit",
            Self::CopyLimitHolds => "rule.copy_limit_holds",
            Self::CopyLimitComplete => "rule.copy_limit_complete",
            Self::CopyNamesake => "rule.copy_namesake",
            Self::CopyDeletionDiffers => "rule.copy_deletion_differs",
            Self::CopyDetached => "rule.copy_detached",
        }
    }

    /// Whether the check must run. Without the `enabled` feature, this is always true.
    #[inline(always)]
    pub fn applies(self) -> bool {
        !crate::is_set(self.name())
    }

    /// Removes the rule from this process.
    #[cfg(feature = "enabled")]
    pub fn remove(self) {
        crate::set(self.name());
    }
}
