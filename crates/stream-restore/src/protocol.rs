//! Chooses the next step of a restore job. There is no I/O here: the [driver](super::driver) observes the shards and performs the steps.
//!
//! `docs/internals/stream-restores.md` has the protocol and its invariants. Every step can be repeated, so a new leader starts each job
//! at the first phase.

use super::job::{Job, Role};

/// How far a leader has brought a job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    #[default]
    Blocking,
    /// All writers that the job is responsible for are blocked.
    Filling,
    /// The job's stream has all its records.
    Filled,
    /// No transaction, linked topic or expiry stands in the way of the decision. That stays true.
    Prepared,
    Decided,
    /// The topic's other partitions are swapped in, and that is archived.
    Swapped,
    /// The linked topics and groups are rolled back too, and that is archived.
    LinksComplete,
}

impl Phase {
    /// The phase with which the job's next turn starts. Each turn repeats the commit, because `cluster recover` may have lost some swaps.
    pub(super) fn resumed(self, is_full: bool) -> Self {
        self.min(if is_full { Self::Prepared } else { Self::Filling })
    }
}

/// What a turn knows about the jobs that a coordinator starts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Participants {
    #[default]
    Unchecked,
    /// The node that took the request is still starting them.
    Starting,
    NotCancelled,
    /// One of them was cancelled, or may have been. A recovery has then lost the coordinator's own cancellation.
    Cancelled,
}

/// What the current turn has seen.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Observation {
    /// The job that this one follows has ended.
    pub(super) is_orphan: bool,
    pub(super) predates_cluster_restore: bool,
    pub(super) has_outdated_settings: bool,
    pub(super) partitions: Participants,
    /// The other topics of a linked rollback.
    pub(super) members: Participants,
}

/// Why a job must not finish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cancellation {
    Orphaned,
    /// The operator may have chosen the time of a cluster restore to undo this rollback.
    ClusterRestored,
    /// The untrim would undo a change of settings.
    OutdatedSettings,
    /// A participant may have accepted new records since its cancellation.
    Repeated,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Cancel(Cancellation),
    /// Starts the missing jobs of the topic's partitions, and observes [`Observation::partitions`].
    BlockPartitions,
    AwaitRequester,
    /// Observes [`Observation::members`].
    CheckMembers,
    /// Blocks the linked groups, and starts the jobs of the linked topics.
    BlockLinks,
    /// Copies the records, and registers the groups whose offsets come back.
    Fill,
    AwaitCoordinator,
    /// Waits for open transactions and linked topics, and confirms the retention horizon.
    Prepare,
    /// Waits until the root's decision is archived.
    AwaitRoot,
    /// Waits until all partitions are full and archived, and commits the decision.
    Decide,
    SwapPartitions,
    /// Waits for the swaps of the linked topics, and sets the offsets of the linked groups.
    CompleteLinks,
    /// Swaps the job's own stream in.
    Finish,
}

impl Step {
    /// The phase that the job reaches once this step has succeeded, if the step changes it.
    pub(super) const fn reaches(self) -> Option<Phase> {
        match self {
            Self::BlockLinks => Some(Phase::Filling),
            Self::Fill => Some(Phase::Filled),
            Self::Prepare | Self::AwaitRoot => Some(Phase::Prepared),
            Self::Decide => Some(Phase::Decided),
            Self::SwapPartitions => Some(Phase::Swapped),
            Self::CompleteLinks => Some(Phase::LinksComplete),
            Self::Cancel(_)
            | Self::BlockPartitions
            | Self::AwaitRequester
            | Self::CheckMembers
            | Self::AwaitCoordinator
            | Self::Finish => None,
        }
    }
}

pub(super) fn next_step(job: Job, phase: Phase, seen: &Observation) -> Step {
    if let Some(reason) = cancellation(job, seen) {
        return Step::Cancel(reason);
    }
    match seen.partitions {
        Participants::Unchecked if job.role.coordinates() => return Step::BlockPartitions,
        Participants::Starting => return Step::AwaitRequester,
        _ => {}
    }
    let is_undecided_root = job.role == Role::Root && !job.is_decided;
    if is_undecided_root && phase < Phase::Prepared && seen.members == Participants::Unchecked {
        return Step::CheckMembers;
    }
    match (phase, job.role) {
        (Phase::Blocking, _) if is_undecided_root => Step::BlockLinks,
        (Phase::Blocking | Phase::Filling, _) => Step::Fill,
        (_, Role::Partition) => Step::AwaitCoordinator,
        (Phase::Filled, Role::Single) => Step::Prepare,
        (_, Role::Single) => Step::Finish,
        (Phase::Filled | Phase::Prepared, _) if job.is_decided => Step::SwapPartitions,
        (Phase::Filled, Role::Member) => Step::AwaitRoot,
        (Phase::Filled, _) => Step::Prepare,
        (Phase::Prepared, _) => Step::Decide,
        (Phase::Decided, _) => Step::SwapPartitions,
        (Phase::Swapped, Role::Root) => Step::CompleteLinks,
        (Phase::Swapped | Phase::LinksComplete, _) => Step::Finish,
    }
}

fn cancellation(job: Job, seen: &Observation) -> Option<Cancellation> {
    let is_undecided_rollback = job.kind.discards_records() && job.role.decides() && !job.is_decided;
    if seen.is_orphan {
        Some(Cancellation::Orphaned)
    } else if seen.predates_cluster_restore && is_undecided_rollback {
        Some(Cancellation::ClusterRestored)
    } else if seen.has_outdated_settings {
        Some(Cancellation::OutdatedSettings)
    } else if seen.partitions == Participants::Cancelled || seen.members == Participants::Cancelled {
        Some(Cancellation::Repeated)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::Step::*;
    use super::*;
    use crate::job::Kind;

    const fn job(kind: Kind, role: Role, is_decided: bool) -> Job {
        Job { kind, role, is_decided }
    }

    /// The steps of a turn in which each one succeeds, and finds the participants in these states.
    fn turn(job: Job, mut phase: Phase, mut seen: Observation, found: [Participants; 2]) -> Vec<Step> {
        let mut steps = Vec::new();
        loop {
            let step = next_step(job, phase, &seen);
            assert!(!steps.contains(&step), "{step:?} is repeated after {steps:?}");
            steps.push(step);
            match step {
                Cancel(_) | AwaitRequester | AwaitCoordinator | Finish => return steps,
                BlockPartitions => seen.partitions = found[0],
                CheckMembers => seen.members = found[1],
                _ => phase = step.reaches().unwrap(),
            }
        }
    }

    fn smooth_turn(job: Job, phase: Phase, seen: Observation) -> Vec<Step> {
        turn(job, phase, seen, [Participants::NotCancelled; 2])
    }

    #[test]
    fn new_leader_takes_the_steps_of_each_role_in_order() {
        let table: [(Role, bool, &[Step]); 8] = [
            (Role::Single, false, &[Fill, Prepare, Finish]),
            (Role::Partition, false, &[Fill, AwaitCoordinator]),
            (Role::Coordinator, false, &[BlockPartitions, Fill, Prepare, Decide, SwapPartitions, Finish]),
            (Role::Coordinator, true, &[BlockPartitions, Fill, SwapPartitions, Finish]),
            (Role::Member, false, &[BlockPartitions, Fill, AwaitRoot, Decide, SwapPartitions, Finish]),
            (Role::Member, true, &[BlockPartitions, Fill, SwapPartitions, Finish]),
            (
                Role::Root,
                false,
                &[
                    BlockPartitions,
                    CheckMembers,
                    BlockLinks,
                    Fill,
                    Prepare,
                    Decide,
                    SwapPartitions,
                    CompleteLinks,
                    Finish,
                ],
            ),
            (Role::Root, true, &[BlockPartitions, Fill, SwapPartitions, CompleteLinks, Finish]),
        ];
        for (role, is_decided, expected) in table {
            let steps =
                smooth_turn(job(Kind::Rollback, role, is_decided), Phase::default(), Observation::default());
            assert_eq!(steps, expected, "{role:?}, decided: {is_decided}");
        }
    }

    #[test]
    fn later_turn_checks_the_participants_and_repeats_the_commit() {
        let table: [(Phase, bool, bool, &[Step]); 4] = [
            (Phase::Filled, true, false, &[BlockPartitions, CheckMembers, Prepare]),
            (Phase::Prepared, true, false, &[BlockPartitions, Decide]),
            (Phase::Prepared, false, false, &[BlockPartitions, CheckMembers, Fill]),
            (Phase::LinksComplete, true, true, &[BlockPartitions, SwapPartitions]),
        ];
        for (reached, is_full, is_decided, expected) in table {
            let root = job(Kind::Revert, Role::Root, is_decided);
            let steps = smooth_turn(root, reached.resumed(is_full), Observation::default());
            assert_eq!(&steps[..expected.len()], expected, "{reached:?}, full: {is_full}");
        }
    }

    #[test]
    fn cluster_restore_cancels_only_an_undecided_rollback() {
        let seen = Observation { predates_cluster_restore: true, ..Observation::default() };
        for (job, is_cancelled) in [
            (job(Kind::Rollback, Role::Single, false), true),
            (job(Kind::Revert, Role::Coordinator, false), true),
            (job(Kind::Rollback, Role::Root, false), true),
            (job(Kind::Rollback, Role::Root, true), false),
            // Their coordinator may have decided.
            (job(Kind::Rollback, Role::Member, false), false),
            (job(Kind::Rollback, Role::Partition, false), false),
            (job(Kind::Undelete, Role::Coordinator, false), false),
            (job(Kind::KeepNew, Role::Coordinator, false), false),
            (job(Kind::Untrim, Role::Single, false), false),
            (job(Kind::Copy, Role::Single, false), false),
        ] {
            let steps = smooth_turn(job, Phase::default(), seen);
            assert_eq!(steps.contains(&Cancel(Cancellation::ClusterRestored)), is_cancelled, "{job:?}");
        }
    }

    #[test]
    fn obstacle_ends_the_turn_before_any_change() {
        use Participants::{Cancelled, NotCancelled, Starting};
        let none = Observation::default();
        let table: [(Role, Observation, [Participants; 2], &[Step]); 5] = [
            (
                Role::Member,
                Observation { is_orphan: true, ..none },
                [NotCancelled; 2],
                &[Cancel(Cancellation::Orphaned)],
            ),
            (
                Role::Single,
                Observation { has_outdated_settings: true, ..none },
                [NotCancelled; 2],
                &[Cancel(Cancellation::OutdatedSettings)],
            ),
            (Role::Coordinator, none, [Starting; 2], &[BlockPartitions, AwaitRequester]),
            (Role::Coordinator, none, [Cancelled; 2], &[BlockPartitions, Cancel(Cancellation::Repeated)]),
            (
                Role::Root,
                none,
                [NotCancelled, Cancelled],
                &[BlockPartitions, CheckMembers, Cancel(Cancellation::Repeated)],
            ),
        ];
        for (role, seen, found, expected) in table {
            for phase in [Phase::Blocking, Phase::Filling, Phase::Filled] {
                assert_eq!(
                    turn(job(Kind::Rollback, role, false), phase, seen, found),
                    expected,
                    "{role:?}, {phase:?}"
                );
            }
        }
    }
}
