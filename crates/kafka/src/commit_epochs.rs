//! What the leader epoch in a client's offset commit proves (ADR 37).
//!
//! The members of a group outlast the restart of a single node, which begins an epoch. A commit beyond the end of its epoch then comes from
//! a member that has read lost records, or from a library that repeats one epoch for as long as it is a member, as Sarama does.

use duramen_streams::topics::lookup::Located;
use duramen_types::Offset;

use super::quirks::{ConnectionQuirks, Quirk};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CommitEpochs {
    /// Each commit has the epoch of the last record that the client has read.
    Exact,
    #[default]
    MayRepeat,
}

impl CommitEpochs {
    pub fn of(quirks: &ConnectionQuirks) -> Self {
        if quirks.has(Quirk::ExactCommitEpochs) { Self::Exact } else { Self::MayRepeat }
    }

    /// The highest offset that the client may commit with `epoch`.
    pub(super) fn limit(self, found: &Located, epoch: i32) -> Offset {
        match self {
            _ if epoch < 1 => found.tail,
            Self::Exact => found.end_of_epoch(epoch).1,
            Self::MayRepeat => found.end_of_epoch_across_restarts(epoch),
        }
    }
}
