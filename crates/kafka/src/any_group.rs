//! A group of either protocol. An empty group takes the protocol of its next member, and the other kind waits until it is empty again.

use std::time::Duration;

use duramen_types::kafka::{GroupChange, Membership};

use super::consumer_group::{ConsumerGroup, GroupSettings};
use super::group::{CommitClaim, Group, Reply};
use super::{ErrorCode, GroupState};

type Result<T> = std::result::Result<T, ErrorCode>;

#[derive(Debug)]
pub enum AnyGroup<W> {
    Classic(Box<Group<W>>),
    Consumer(Box<ConsumerGroup>),
}

macro_rules! either {
    ($any:expr, $group:ident => $call:expr) => {
        match $any {
            AnyGroup::Classic($group) => $call,
            AnyGroup::Consumer($group) => $call,
        }
    };
}

impl<W> AnyGroup<W> {
    pub(super) fn load(stored: Membership, settings: GroupSettings, now: Duration) -> Self {
        match stored.has_consumer_protocol() {
            true => Self::Consumer(Box::new(ConsumerGroup::load(stored, settings, now))),
            false => Self::Classic(Box::new(Group::load(stored, settings.max_bytes, now))),
        }
    }

    /// The group, for a client that claims to be a classic member.
    pub(super) fn classic(&mut self) -> Result<&mut Group<W>> {
        if let Self::Classic(group) = self { Ok(group) } else { Err(ErrorCode::UnknownMemberId) }
    }

    pub fn consumer(&mut self) -> Result<&mut ConsumerGroup> {
        if let Self::Consumer(group) = self { Ok(group) } else { Err(ErrorCode::UnknownMemberId) }
    }

    /// The group, for a client that wants to join with the classic protocol.
    pub(super) fn admit_classic(&mut self, settings: GroupSettings, now: Duration) -> Result<&mut Group<W>> {
        if self.is_idle() {
            *self = Self::load(self.membership().clone(), settings, now);
        }
        self.classic().map_err(|_| ErrorCode::CoordinatorLoadInProgress)
    }

    pub(super) fn admit_consumer(
        &mut self,
        settings: GroupSettings,
        now: Duration,
    ) -> Result<&mut ConsumerGroup> {
        if self.state() == GroupState::Empty && !self.has_output() {
            *self = Self::Consumer(Box::new(ConsumerGroup::load(self.membership().clone(), settings, now)));
        }
        self.consumer().map_err(|_| ErrorCode::CoordinatorLoadInProgress)
    }

    pub(crate) fn state(&self) -> GroupState {
        either!(self, group => group.state())
    }

    pub(crate) fn membership(&self) -> &Membership {
        either!(self, group => group.membership())
    }

    pub(super) fn expire(&mut self, now: Duration) {
        either!(self, group => group.expire(now))
    }

    pub(super) fn drop_members(&mut self) {
        either!(self, group => group.drop_members())
    }

    pub(super) fn restart_sessions(&mut self, now: Duration) {
        either!(self, group => group.restart_sessions(now))
    }

    pub fn leave(&mut self, id: &str, instance: Option<&str>, now: Duration) -> Result<()> {
        match self {
            Self::Classic(group) => group.leave(id, instance, now),
            Self::Consumer(group) => group.leave(id, instance),
        }
    }

    pub(super) fn check_commit(&mut self, claim: CommitClaim<'_>, now: Duration) -> Result<()> {
        match self {
            // Before KIP-447, a producer names no member, and relies on its transactional id for fencing.
            _ if claim.is_transactional && claim.member.generation < 0 && claim.member.id.is_empty() => {
                Ok(())
            }
            Self::Classic(group) if claim.is_transactional => group.check_transactional_commit(claim.member),
            Self::Classic(group) => group.check_commit(claim.member, now),
            Self::Consumer(group) => group.check_commit(claim),
        }
    }

    pub(super) fn size(&self) -> usize {
        match self {
            Self::Classic(group) => group.size(),
            Self::Consumer(group) => group.membership().size(),
        }
    }

    /// Whether loading the group again would give the same state.
    pub(super) fn is_idle(&self) -> bool {
        match self {
            Self::Classic(group) => group.is_idle(),
            Self::Consumer(group) => group.membership().members.is_empty() && group.is_saved(),
        }
    }

    /// Whether there is something to store or to send.
    pub(super) fn has_output(&self) -> bool {
        match self {
            Self::Classic(group) => group.has_output(),
            Self::Consumer(group) => !group.is_saved(),
        }
    }

    /// The change to store, and its result.
    pub(super) fn unsaved(&self) -> Option<(GroupChange, &Membership)> {
        match self {
            Self::Classic(group) => group.unsaved().map(|whole| (GroupChange::Save(whole.clone()), whole)),
            Self::Consumer(group) => group.unsaved().map(|change| (change, group.membership())),
        }
    }

    /// Call it when [`Self::unsaved`] is stored.
    pub(super) fn take_replies(&mut self) -> Vec<(W, Result<Reply>)> {
        match self {
            Self::Classic(group) => group.take_replies(),
            Self::Consumer(group) => {
                group.mark_saved();
                Vec::new()
            }
        }
    }
}
