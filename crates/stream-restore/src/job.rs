//! The kind of a restore job, and its role in the commit. Both are derived from the stored job.

use duramen_types::transaction::RollbackRole;
use duramen_types::{RestoreMode, RestoreSpec};

/// What a restore does with the records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Undelete,
    /// An undelete that appends the records of the live topic to the restored ones.
    KeepNew,
    Copy,
    Untrim,
    Rollback,
    Revert,
}

impl Kind {
    pub(super) const fn of(spec: &RestoreSpec) -> Self {
        match spec.requested_mode() {
            RestoreMode::Undelete if spec.extension.keep_new.is_some() => Self::KeepNew,
            RestoreMode::Undelete => Self::Undelete,
            RestoreMode::Copy => Self::Copy,
            RestoreMode::Untrim => Self::Untrim,
            RestoreMode::Revert => Self::Revert,
            _ => Self::Rollback,
        }
    }

    /// Whether the swap discards the live stream's later records.
    pub(super) const fn discards_records(self) -> bool {
        matches!(self, Self::Rollback | Self::Revert)
    }

    /// Whether the restored stream lacks the records of open transactions, which must therefore end before the decision.
    pub(super) const fn ends_transactions(self) -> bool {
        !matches!(self, Self::Untrim | Self::Copy)
    }
}

/// The part that a job plays in the commit of its restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// The only job of a restore. Its swap is the decision.
    Single,
    /// Partition 0 of a topic, which decides and then swaps all partitions in. A single stream has this role too if it keeps new records
    /// or splits transactions.
    Coordinator,
    /// The coordinator that decides for all topics of a linked rollback.
    Root,
    /// The coordinator of another topic of a linked rollback, which follows the root's decision.
    Member,
    /// Any other partition, which fills its stream and waits for its coordinator.
    Partition,
}

impl Role {
    pub(super) const fn of(spec: &RestoreSpec) -> Self {
        let Some(topic) = &spec.topic else { return Self::Single };
        match &spec.extension.role {
            _ if topic.parent.is_some() => Self::Partition,
            Some(RollbackRole::Root(_)) => Self::Root,
            Some(RollbackRole::Member { .. }) => Self::Member,
            None if topic.jobs <= 1 && spec.extension.keep_new.is_none() => Self::Single,
            _ => Self::Coordinator,
        }
    }

    /// Whether the job stores a decision, and starts and ends the jobs of its topic's other partitions.
    pub(super) const fn coordinates(self) -> bool {
        matches!(self, Self::Coordinator | Self::Root | Self::Member)
    }

    /// Whether the job decides for the whole restore, instead of following another one.
    pub(super) const fn decides(self) -> bool {
        matches!(self, Self::Single | Self::Coordinator | Self::Root)
    }
}

/// The facts about a stored job that determine its steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Job {
    pub(super) kind: Kind,
    pub(super) role: Role,
    /// Only a job that [coordinates](Role::coordinates) stores the decision.
    pub(super) is_decided: bool,
}

impl Job {
    pub(super) fn of(spec: &RestoreSpec) -> Self {
        let is_decided = spec.topic.as_ref().is_some_and(|topic| topic.decided.is_some());
        Self { kind: Kind::of(spec), role: Role::of(spec), is_decided }
    }
}
