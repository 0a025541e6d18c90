//! The state that the copy service stores in its copy.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use duramen_failpoint::Rule;
use duramen_text::when;
use duramen_types::{BranchName, HybridTime, counted};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::Branch;

const DAY: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CopyState {
    /// The service's wall clock. Every recovery point in `branches` had been reached by then.
    pub written: HybridTime,
    pub source: SourceState,
    pub limit: Limit,
    /// The copied branches, and some of those that can't be copied.
    pub branches: BTreeMap<BranchName, BranchState>,
    /// How many further branches of the source are yet to be copied.
    pub waiting: u64,
    /// How many restore branches were copied after the initial transfer.
    pub restores: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceState {
    /// The source's URL, without its options. It is only displayed.
    pub url: String,
    /// Set while the service can't read the source.
    pub error: Option<SourceError>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceError {
    pub since: HybridTime,
    pub message: String,
}

/// The time that the copy's retention horizon must not pass. It never moves back.
///
/// The source's new branches and instant restores check only the source's horizon, so the copy has to retain what that retains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limit {
    pub time: HybridTime,
    pub cause: LimitCause,
}

/// Why the last complete pass found no later limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LimitCause {
    SourceHorizon,
    NoSourceWindow,
    Hold(Uuid),
    /// A horizon or a hold of the source is unreadable.
    SourceUnreadable,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BranchState {
    /// The nonce of the source's branch file, which tells it from a branch that the second site has given the same name. `None` if the
    /// branch is not copied.
    pub nonce: Option<Uuid>,
    pub recovery_point: HybridTime,
    pub stall: Option<Stall>,
    pub deleted_in_source: bool,
    pub deleted_in_copy: bool,
    /// Whether a founded restore has taken over its clients.
    pub replaced: bool,
}

/// Why the service can't continue a branch. It tries again every minute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Stall {
    pub code: StallCode,
    pub since: HybridTime,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StallCode {
    /// The source's identity or history differs from what was copied.
    SourceContradicts,
    SourceCorrupt,
    SourceMoved,
    /// The source was written by a newer release.
    SourceNewer,
    /// The copy lacks the history that a new branch begins with.
    NotCovered,
    /// The source has expired records that the copy lacks.
    CopyFellBehind,
    CopyCorrupt,
}

impl fmt::Display for StallCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SourceContradicts => "source_contradicts",
            Self::SourceCorrupt => "source_corrupt",
            Self::SourceMoved => "source_moved",
            Self::SourceNewer => "source_newer",
            Self::NotCovered => "not_covered",
            Self::CopyFellBehind => "copy_fell_behind",
            Self::CopyCorrupt => "copy_corrupt",
        })
    }
}

impl BranchState {
    /// The stall, unless the branch was given up: it is deleted in the copy, or was deleted before it could be copied.
    pub fn open_stall(&self) -> Option<&Stall> {
        let is_given_up = self.deleted_in_copy || (self.deleted_in_source && self.nonce.is_none());
        if is_given_up { None } else { self.stall.as_ref() }
    }

    pub fn is_deleted_on_one_side(&self) -> bool {
        self.nonce.is_some()
            && self.deleted_in_source != self.deleted_in_copy
            && Rule::CopyDeletionDiffers.applies()
    }
}

impl CopyState {
    /// The service stores its state at least this often.
    pub const MAX_AGE: Duration = DAY;

    /// Whether `branch`, which was read from the copy, came from the source.
    pub fn has_copied(&self, branch: &Branch) -> bool {
        self.branches.get(&branch.name).is_some_and(|known| known.nonce == Some(branch.nonce))
    }

    /// The copied branches that clients may be using.
    pub fn live_branches(&self) -> impl Iterator<Item = (&BranchName, &BranchState)> {
        self.branches.iter().filter(|(name, branch)| {
            branch.nonce.is_some() && !(Branch::is_copy(name) || branch.replaced || branch.deleted_in_copy)
        })
    }

    /// The latest recovery point of a live branch.
    pub fn recovery_point(&self) -> HybridTime {
        self.live_branches().map(|(_, branch)| branch.recovery_point).max().unwrap_or_default()
    }

    pub fn stalls(&self) -> impl Iterator<Item = (&BranchName, &Stall)> {
        self.branches.iter().filter_map(|(name, branch)| Some((name, branch.open_stall()?)))
    }

    /// Whether the last pass has copied everything that the source had.
    pub fn is_complete(&self) -> bool {
        self.source.error.is_none() && self.waiting == 0 && self.stalls().next().is_none()
    }

    /// Describes each thing that needs an operator.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if let Some(SourceError { since, message }) = &self.source.error {
            problems
                .push(format!("the source has been unreachable since {}: {message}", when::format(*since)));
        }
        for (name, Stall { code, message, .. }) in self.stalls() {
            problems.push(format!("branch {name} is stalled ({code}): {message}"));
        }
        for (name, branch) in self.branches.iter().filter(|(_, branch)| branch.is_deleted_on_one_side()) {
            let (side, command) =
                if branch.deleted_in_source { ("source", "delete") } else { ("copy", "undelete") };
            problems.push(format!(
                "branch {name} is deleted only in the {side}; find out why, and if the source is right, run `duramen-restore branch \
                 {command} {name}` on the copy"
            ));
        }
        problems
    }

    /// Whether the service has stopped storing its state.
    fn is_outdated(&self, now: HybridTime) -> bool {
        now.since(self.written) > Self::MAX_AGE * 2
    }

    /// One line on the source and the branches, which continues "copy of".
    pub fn summary(&self, now: HybridTime) -> String {
        let source = match &self.source.error {
            Some(error) => format!("unreachable since {}", when::format(error.since)),
            None if self.is_outdated(now) => format!("not followed since {}", when::format(self.written)),
            None => format!("readable at {}", when::format(self.written)),
        };
        let mut behind = Vec::from_iter(self.stalls().map(|(name, stall)| {
            format!("{name} is STALLED since {} ({})", when::format(stall.since), stall.code)
        }));
        if self.waiting > 0 {
            behind.push(format!("the copy LACKS {}", counted(self.waiting, "new branch")));
        }
        if behind.is_empty() {
            behind.push("all branches were complete".to_owned());
        }
        for (name, branch) in self.branches.iter().filter(|(_, branch)| branch.is_deleted_on_one_side()) {
            behind.push(format!(
                "{name} is DELETED in the {}",
                if branch.deleted_in_source { "source" } else { "copy" }
            ));
        }
        format!("{}, {source}; {}", self.source.url, behind.join("; "))
    }

    /// Says what keeps the limit from advancing.
    pub fn limit_cause(&self, now: HybridTime) -> String {
        if self.is_outdated(now) {
            return format!("the copy service has not run since {}", when::format(self.written));
        }
        if let Some(error) = &self.source.error {
            return format!("the source has been unreachable since {}", when::format(error.since));
        }
        if let Some((name, stall)) = self.stalls().next() {
            return format!("branch {name} is stalled ({})", stall.code);
        }
        match self.limit.cause {
            _ if self.waiting > 0 => "branches of the source are yet to be copied".to_owned(),
            LimitCause::SourceHorizon => "the source still retains later times".to_owned(),
            LimitCause::NoSourceWindow => "the source has no retention window".to_owned(),
            LimitCause::Hold(id) => format!("the source has the hold {id}"),
            LimitCause::SourceUnreadable => {
                "a retention horizon or a hold of the source is unreadable".to_owned()
            }
        }
    }
}
