//! The rules of Kafka's classic group protocol, as a state machine without a clock or I/O.
//!
//! ```text
//!          join                        all have joined                        the leader syncs
//! Empty ---------> PreparingRebalance -----------------> CompletingRebalance ------------------> Stable
//!                          ^                                      |                                |
//!                          +---------- a member joins, leaves, changes or times out ---------------+
//! ```
//!
//! After each call, the caller stores [`Group::unsaved`], and only then sends [`Group::take_replies`]. So a member never acts on an
//! assignment that the next coordinator doesn't know.

mod messages;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_streams::topics::consumers::subscribed_topics;
use duramen_types::kafka::{GroupMember, Membership};

pub use self::messages::{Assigned, GroupState, JoinOutcome, JoinRequest, Joined, MemberRef, SyncRequest};
pub(crate) use self::messages::{CommitClaim, Reply};
use super::ErrorCode;

/// The maximum number of ids that were assigned to clients which have not joined with them yet.
const MAX_PENDING_IDS: usize = 10_000;
/// The memory that such an id is assumed to take.
const PENDING_ID_BYTES: usize = 256;

type Result<T> = std::result::Result<T, ErrorCode>;

/// One group. `W` identifies a request that waits for its reply. All times are on one monotonic clock.
#[derive(Debug)]
pub struct Group<W> {
    state: GroupState,
    current: Membership,
    /// The last complete generation, which a new coordinator continues with.
    stored: Membership,
    is_saved: bool,
    /// When each member was last heard from.
    heard: BTreeMap<String, Duration>,
    /// The JoinGroup or SyncGroup request of each member that waits for the current phase to end.
    waiting: BTreeMap<String, W>,
    /// When each pending id expires.
    pending: BTreeMap<String, Duration>,
    /// When the current phase of a rebalance stops waiting for members.
    deadline: Duration,
    replies: Vec<(W, Result<Reply>)>,
    max_bytes: usize,
}

fn millis(millis: u32) -> Duration {
    Duration::from_millis(millis.into())
}

impl<W> Group<W> {
    /// Continues a stored generation. Every member gets a full session timeout to find this coordinator.
    pub(crate) fn load(stored: Membership, max_bytes: usize, now: Duration) -> Self {
        Self {
            state: if stored.members.is_empty() { GroupState::Empty } else { GroupState::Stable },
            heard: stored.members.keys().map(|id| (id.clone(), now)).collect(),
            current: stored.clone(),
            stored,
            is_saved: true,
            waiting: BTreeMap::new(),
            pending: BTreeMap::new(),
            deadline: now,
            replies: Vec::new(),
            max_bytes,
        }
    }

    pub(crate) const fn state(&self) -> GroupState {
        self.state
    }

    pub(crate) const fn membership(&self) -> &Membership {
        &self.current
    }

    /// The approximate memory of the group.
    pub(crate) fn size(&self) -> usize {
        self.current.size() + self.pending.len() * PENDING_ID_BYTES
    }

    /// Whether loading the group again would give the same state.
    pub(crate) fn is_idle(&self) -> bool {
        self.state == GroupState::Empty && self.pending.is_empty() && self.is_saved
    }

    /// Whether there is something to store or to send.
    pub(crate) const fn has_output(&self) -> bool {
        !self.is_saved || !self.replies.is_empty()
    }

    pub(crate) fn unsaved(&self) -> Option<&Membership> {
        (!self.is_saved).then_some(&self.stored)
    }

    /// Call it when [`Self::unsaved`] is stored.
    pub(crate) fn take_replies(&mut self) -> Vec<(W, Result<Reply>)> {
        self.is_saved = true;
        std::mem::take(&mut self.replies)
    }

    /// Handles a JoinGroup request. `new_id` is used if the client has no id yet. Unless this fails, `waiter` gets a reply eventually.
    pub(crate) fn join(
        &mut self,
        request: JoinRequest,
        new_id: String,
        waiter: W,
        now: Duration,
    ) -> Result<()> {
        request.validate()?;
        let instance = request.member.instance.as_deref();
        let previous = match request.member_id.as_str() {
            "" => instance.and_then(|instance| id_of_instance(&self.current, instance)),
            id if instance.is_none() && self.pending.contains_key(id) => None,
            id => identify(&self.current, id, instance).map(|()| Some(id.to_owned()))?,
        };
        self.check_admissible(&request, previous.as_deref())?;
        let JoinRequest { member_id, protocol_type, mut member, requires_id, can_skip_assignment } = request;
        if member_id.is_empty() && member.instance.is_none() && requires_id {
            // A client that retries after a timeout would otherwise add another member each time (KIP-394).
            self.pending.insert(new_id.clone(), now + millis(member.session_timeout_ms));
            self.replies.push((waiter, Ok(Reply::Join(JoinOutcome::IdAssigned(new_id)))));
            return Ok(());
        }
        let (is_restart, id) =
            if member_id.is_empty() { (previous.is_some(), new_id) } else { (false, member_id) };
        let former_leader = self.current.leader.clone();
        let mut is_unchanged = false;
        self.pending.remove(&id);
        if let Some(previous) = previous {
            let superseded =
                if is_restart { ErrorCode::FencedInstanceId } else { ErrorCode::RebalanceInProgress };
            if let Some(old) = self.remove(&previous, superseded) {
                is_unchanged = if is_restart {
                    self.has_same_topics(&old, &member)
                } else {
                    old.protocols == member.protocols
                };
                member.assignment = old.assignment;
                member.instance = old.instance;
            }
            if former_leader == previous {
                self.current.leader.clone_from(&id);
            }
        }
        self.rename_stored_instance(&id, &member);
        is_unchanged &= self.current.protocol_type == protocol_type;
        self.current.protocol_type = protocol_type;
        self.current.members.insert(id.clone(), member);
        self.heard.insert(id.clone(), now);
        let keeps_generation = is_unchanged
            && match self.state {
                GroupState::Stable if is_restart => self.choose_protocol() == self.current.protocol,
                // The leader rejoins to start a rebalance, for example because a topic has new partitions.
                GroupState::Stable => id != self.current.leader,
                // The leader may be assigning partitions to a restarted member's former id.
                GroupState::CompletingRebalance => !is_restart,
                _ => false,
            };
        if !keeps_generation {
            self.prepare_rebalance(now);
            self.waiting.insert(id, waiter);
            self.try_complete_join(now);
            return Ok(());
        }
        let mut joined = self.joined(&id);
        if is_restart && id == self.current.leader {
            // A restarted leader must not assign, because the other members keep their assignments.
            joined = if can_skip_assignment {
                Joined { skip_assignment: true, ..joined }
            } else {
                Joined { leader: former_leader, members: Vec::new(), ..joined }
            };
        }
        self.replies.push((waiter, Ok(Reply::Join(JoinOutcome::Joined(joined)))));
        Ok(())
    }

    /// Handles a SyncGroup request. Unless this fails, `waiter` gets a reply eventually.
    pub(crate) fn sync(
        &mut self,
        member: MemberRef<'_>,
        mut request: SyncRequest,
        waiter: W,
        now: Duration,
    ) -> Result<()> {
        self.heartbeat(member, now)?;
        let differs = |given: &Option<String>, own: &String| given.as_ref().is_some_and(|given| given != own);
        if differs(&request.protocol_type, &self.current.protocol_type)
            || differs(&request.protocol, &self.current.protocol)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        if self.state == GroupState::CompletingRebalance && member.id == self.current.leader {
            let mut assigned = self.current.clone();
            assigned.members.iter_mut().for_each(|(id, member)| {
                member.assignment = request.assignments.remove(id).unwrap_or_default()
            });
            if assigned.size() > self.max_bytes {
                return Err(ErrorCode::GroupMaxSizeReached);
            }
            self.current = assigned;
            self.complete_generation(GroupState::Stable);
        }
        if let Some(superseded) = self.waiting.insert(member.id.to_owned(), waiter) {
            self.replies.push((superseded, Err(ErrorCode::RebalanceInProgress)));
        }
        if self.state == GroupState::Stable {
            self.reply_to_all(now, |group, id| {
                let Membership { protocol_type, protocol, members, .. } = &group.current;
                let assignment = members.get(id).ok_or(ErrorCode::UnknownMemberId)?.assignment.clone();
                Ok(Reply::Sync(Assigned {
                    protocol_type: protocol_type.clone(),
                    protocol: protocol.clone(),
                    assignment,
                }))
            });
        }
        Ok(())
    }

    pub(crate) fn heartbeat(&mut self, member: MemberRef<'_>, now: Duration) -> Result<()> {
        self.hear(member, now)?;
        if self.state == GroupState::PreparingRebalance {
            Err(ErrorCode::RebalanceInProgress)
        } else {
            Ok(())
        }
    }

    /// Checks that a client may commit offsets. One that is not a member may do so only while the group is empty.
    pub(crate) fn check_commit(&mut self, member: MemberRef<'_>, now: Duration) -> Result<()> {
        if member.generation < 0 && self.state == GroupState::Empty {
            return Ok(());
        }
        self.hear(member, now)?;
        // Members commit while a rebalance is being prepared, before they give up their partitions.
        if self.state == GroupState::CompletingRebalance {
            Err(ErrorCode::RebalanceInProgress)
        } else {
            Ok(())
        }
    }

    /// Unlike [`Self::check_commit`], it accepts a commit during a rebalance, because the next owner waits for pending offsets.
    pub(crate) fn check_transactional_commit(&self, member: MemberRef<'_>) -> Result<()> {
        // With the consumer protocol, even a consumer that never joins has a member id.
        if member.generation < 0 && self.state == GroupState::Empty {
            return Ok(());
        }
        identify(&self.current, member.id, member.instance)?;
        if member.generation == self.current.generation { Ok(()) } else { Err(ErrorCode::IllegalGeneration) }
    }

    /// Removes a member. An administrator may name a static member by its instance id alone.
    pub(crate) fn leave(&mut self, id: &str, instance: Option<&str>, now: Duration) -> Result<()> {
        if self.pending.remove(id).is_some() {
            return Ok(());
        }
        let by_instance = match instance {
            Some(instance) if id.is_empty() => id_of_instance(&self.current, instance),
            _ => None,
        };
        let id = by_instance.as_deref().unwrap_or(id);
        identify(&self.current, id, instance)?;
        self.remove(id, ErrorCode::UnknownMemberId);
        self.prepare_rebalance(now);
        self.try_complete_join(now);
        Ok(())
    }

    /// Removes the members whose session has expired, or that have missed the deadline of a rebalance.
    pub(crate) fn expire(&mut self, now: Duration) {
        self.pending.retain(|_, expiry| *expiry > now);
        let is_expired = |(id, member): &(&String, &GroupMember)| {
            let must_respond = match self.state {
                // A static member that is restarting keeps its place until its session expires.
                GroupState::PreparingRebalance => member.instance.is_none(),
                state => state == GroupState::CompletingRebalance,
            };
            let is_silent =
                self.heard.get(*id).is_none_or(|heard| now >= *heard + millis(member.session_timeout_ms));
            (is_silent || (must_respond && now >= self.deadline)) && !self.waiting.contains_key(*id)
        };
        let expired: Vec<_> =
            self.current.members.iter().filter(is_expired).map(|(id, _)| id.clone()).collect();
        for id in expired {
            self.remove(&id, ErrorCode::UnknownMemberId);
            self.prepare_rebalance(now);
        }
        self.try_complete_join(now);
    }

    /// Removes all members, which makes them give up their partitions without a commit.
    pub(crate) fn drop_members(&mut self) {
        self.reply_to_all(Duration::ZERO, |_, _| Err(ErrorCode::UnknownMemberId));
        self.heard.clear();
        self.current.clear();
        self.complete_generation(GroupState::Empty);
    }

    /// Restarts all sessions, because the members could not reach this coordinator.
    pub(crate) fn restart_sessions(&mut self, now: Duration) {
        self.heard.values_mut().for_each(|heard| *heard = now);
    }

    fn hear(&mut self, member: MemberRef<'_>, now: Duration) -> Result<()> {
        identify(&self.current, member.id, member.instance)?;
        if member.generation != self.current.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        self.heard.insert(member.id.to_owned(), now);
        Ok(())
    }

    /// Checks that the client shares a protocol with all other members, and that it fits.
    fn check_admissible(&self, request: &JoinRequest, previous: Option<&str>) -> Result<()> {
        let others = || {
            self.current
                .members
                .iter()
                .filter(|(id, _)| Some(id.as_str()) != previous)
                .map(|(_, member)| member)
        };
        let is_shared = |protocol: &str| {
            others().all(|other| {
                request.protocol_type == self.current.protocol_type && other.subscription(protocol).is_some()
            })
        };
        if !request.member.protocols.iter().any(|(protocol, _)| is_shared(protocol)) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        let has_no_free_id = request.member_id.is_empty() && self.pending.len() >= MAX_PENDING_IDS;
        if has_no_free_id
            || others().chain([&request.member]).map(GroupMember::size).sum::<usize>() > self.max_bytes
        {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        Ok(())
    }

    /// A restart changes the opaque part of a subscription, so only the topics are compared.
    fn has_same_topics(&self, old: &GroupMember, new: &GroupMember) -> bool {
        subscribed_topics(&self.current.protocol_type, [old])
            == subscribed_topics(&self.current.protocol_type, [new])
    }

    /// Stores the new id of a static member at once, even during a rebalance. A new coordinator would otherwise fence it, which is fatal.
    fn rename_stored_instance(&mut self, id: &str, member: &GroupMember) {
        let former = member.instance.as_deref().and_then(|instance| id_of_instance(&self.stored, instance));
        if let Some((former, old)) =
            former.filter(|former| former != id).and_then(|former| self.stored.members.remove_entry(&former))
        {
            // The stored assignment belongs to the stored subscription.
            self.stored.members.insert(
                id.to_owned(),
                GroupMember { protocols: old.protocols, assignment: old.assignment, ..member.clone() },
            );
            if self.stored.leader == former {
                id.clone_into(&mut self.stored.leader);
            }
            self.is_saved = false;
        }
    }

    /// Removes a member, and fails its waiting request with `error`.
    fn remove(&mut self, id: &str, error: ErrorCode) -> Option<GroupMember> {
        self.replies.extend(self.waiting.remove(id).map(|waiter| (waiter, Err(error))));
        self.heard.remove(id);
        self.current.members.remove(id)
    }

    fn prepare_rebalance(&mut self, now: Duration) {
        if self.state != GroupState::PreparingRebalance {
            self.reply_to_all(now, |_, _| Err(ErrorCode::RebalanceInProgress));
            self.enter_phase(GroupState::PreparingRebalance, now);
        }
    }

    fn enter_phase(&mut self, state: GroupState, now: Duration) {
        let timeout = self.current.members.values().map(|member| member.rebalance_timeout_ms).max();
        self.state = state;
        self.deadline = now + millis(timeout.unwrap_or_default());
    }

    /// Starts the next generation if all members have joined, or if the deadline has passed.
    fn try_complete_join(&mut self, now: Duration) {
        if self.state != GroupState::PreparingRebalance {
            return;
        }
        if self.current.members.is_empty() {
            self.current.clear();
            return self.complete_generation(GroupState::Empty);
        }
        let is_ready = |(id, member): (&String, &GroupMember)| {
            self.waiting.contains_key(id) || (member.instance.is_some() && now >= self.deadline)
        };
        let Some(first) = self.waiting.keys().next() else { return };
        if !self.current.members.iter().all(is_ready) {
            return;
        }
        if !self.waiting.contains_key(&self.current.leader) {
            self.current.leader.clone_from(first);
        }
        (self.current.generation, self.current.protocol) =
            (self.current.next_generation(), self.choose_protocol());
        self.enter_phase(GroupState::CompletingRebalance, now);
        self.reply_to_all(now, |group, id| Ok(Reply::Join(JoinOutcome::Joined(group.joined(id)))));
    }

    fn complete_generation(&mut self, state: GroupState) {
        (self.state, self.stored, self.is_saved) = (state, self.current.clone(), false);
    }

    /// Each member votes for its favourite among the protocols that all members support.
    fn choose_protocol(&self) -> String {
        let members = || self.current.members.values();
        let candidates = members().take(1).flat_map(|member| &member.protocols).map(|(name, _)| name);
        let mut votes: BTreeMap<_, usize> = candidates
            .filter(|name| members().all(|member| member.subscription(name).is_some()))
            .map(|name| (name, 0))
            .collect();
        for member in members() {
            if let Some((favourite, _)) = member.protocols.iter().find(|(name, _)| votes.contains_key(name)) {
                *votes.entry(favourite).or_default() += 1;
            }
        }
        votes.into_iter().max_by_key(|(_, votes)| *votes).map(|(name, _)| name.clone()).unwrap_or_default()
    }

    fn joined(&self, id: &str) -> Joined {
        let Membership { generation, protocol_type, protocol, leader, members } = &self.current;
        let describe = |(id, member): (&String, &GroupMember)| {
            (id.clone(), member.instance.clone(), member.subscription(protocol).cloned().unwrap_or_default())
        };
        Joined {
            member_id: id.to_owned(),
            generation: *generation,
            protocol_type: protocol_type.clone(),
            protocol: protocol.clone(),
            leader: leader.clone(),
            members: if id == leader { members.iter().map(describe).collect() } else { Vec::new() },
            skip_assignment: false,
        }
    }

    /// A member can't send heartbeats while it waits, so its session starts again with the reply.
    fn reply_to_all(&mut self, now: Duration, reply: impl Fn(&Self, &str) -> Result<Reply>) {
        for (id, waiter) in std::mem::take(&mut self.waiting) {
            self.replies.push((waiter, reply(self, &id)));
            self.heard.insert(id, now);
        }
    }
}

/// Fails unless the group has this member.
pub(super) fn identify(membership: &Membership, id: &str, instance: Option<&str>) -> Result<()> {
    match (membership.members.get(id), instance) {
        (Some(member), _) if instance.is_none() || member.instance.as_deref() == instance => Ok(()),
        (_, Some(instance)) if id_of_instance(membership, instance).is_some() => {
            Err(ErrorCode::FencedInstanceId)
        }
        _ => Err(ErrorCode::UnknownMemberId),
    }
}

pub(super) fn id_of_instance(membership: &Membership, instance: &str) -> Option<String> {
    membership
        .members
        .iter()
        .find(|(_, member)| member.instance.as_deref() == Some(instance))
        .map(|(id, _)| id.clone())
}
