//! Decides which reports of verifications and drills a copy takes along.
//!
//! A pass in the source says nothing about the destination, and `verify --since` would skip the copied objects because of it. A failure
//! must stay visible, because corrupt objects may be copied too. Reports refer to each other, so each kind is copied entirely or not at all.

use std::collections::BTreeMap;

use crate::{Branch, DrillStatus, Result, Store, Verdict};

/// The kinds of report that show an unresolved failure on some branch.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FailedReports {
    pub(super) verifications: bool,
    pub(super) drills: bool,
}

impl FailedReports {
    pub(super) async fn of(source: &Store) -> Result<Self> {
        let mut failed = Self::default();
        let mut known = BTreeMap::new();
        for branch in Branch::list(source).await? {
            failed.verifications |=
                !Verdict::standing(source, &branch, &mut known).await?.findings.is_empty();
            failed.drills |=
                DrillStatus::read(source, &branch).await?.last.is_some_and(|last| !last.passed());
        }
        Ok(failed)
    }
}
