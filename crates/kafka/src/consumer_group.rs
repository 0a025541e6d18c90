//! The rules of the consumer protocol of KIP-848, as a state machine without a clock or I/O (ADR 51).
//!
//! Each change of the members or their subscriptions raises the group epoch, and gives a new target assignment. A member approaches its
//! target with its heartbeats: it first gives up partitions, then takes the group epoch, and then gets its partitions as they become free.
//! Invariant: no partition is assigned to or being revoked from two members.
//!
//! The caller stores [`ConsumerGroup::unsaved`] before it sends a reply.

mod assignors;
mod messages;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_streams::topics::lookup::Partition;
use duramen_types::kafka::{ConsumerMember, GroupChange, GroupMember, Membership, PartitionId, Subscription};

use self::assignors::Assignor;
pub use self::messages::{ConsumerGroupDescription, ConsumerHeartbeat, HeartbeatReply};
use super::group::{CommitClaim, MemberRef, id_of_instance, identify};
use super::restart_watch::Sender;
use super::{ErrorCode, GroupState};

const JOINING: i32 = 0;
/// The epoch of a static member that has left, and keeps its partitions for the rest of its session.
const RESTARTING: i32 = -2;
const RECONCILING_INTERVAL: Duration = Duration::from_millis(250);

type Result<T> = std::result::Result<T, ErrorCode>;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct GroupSettings {
    pub(crate) max_bytes: usize,
    pub(crate) session_timeout: Duration,
    pub(crate) heartbeat_interval: Duration,
    /// Clients keep their member ids across a cluster restore, so a group must not repeat the epochs of the discarded history.
    pub(crate) min_epoch: i32,
}

#[derive(Debug, Clone, Copy)]
struct Timers {
    heard: Duration,
    /// When the member was last told to give up partitions.
    revoking_since: Duration,
}

/// All times are on one monotonic clock.
#[derive(Debug)]
pub struct ConsumerGroup {
    /// The current members and assignments. Their generation is the group epoch.
    current: Membership,
    target: BTreeMap<String, BTreeSet<PartitionId>>,
    timers: BTreeMap<String, Timers>,
    /// The members that were changed or removed since the last save.
    unsaved: BTreeSet<String>,
    settings: GroupSettings,
}

fn consumer(member: &GroupMember) -> &ConsumerMember {
    member.consumer.as_deref().expect("a group changes its protocol only while it is empty")
}

impl ConsumerGroup {
    /// Continues a stored group. Every member gets its full timeouts again.
    pub(crate) fn load(stored: Membership, settings: GroupSettings, now: Duration) -> Self {
        let timers = stored
            .members
            .keys()
            .map(|id| (id.clone(), Timers { heard: now, revoking_since: now }))
            .collect();
        let mut group =
            Self { current: stored, target: BTreeMap::new(), timers, unsaved: BTreeSet::new(), settings };
        group.compute_target();
        group
    }

    pub(crate) const fn membership(&self) -> &Membership {
        &self.current
    }

    pub(crate) fn state(&self) -> GroupState {
        let is_reconciled = |(id, member): (&String, &GroupMember)| {
            let ConsumerMember { epoch, assigned, revoking, .. } = consumer(member);
            let has_target = assigned.len() == self.target[id].len() && revoking.is_empty();
            *epoch == RESTARTING || (*epoch == self.current.generation && has_target)
        };
        match self.current.members.iter().all(is_reconciled) {
            _ if self.current.members.is_empty() => GroupState::Empty,
            true => GroupState::Stable,
            false => GroupState::Reconciling,
        }
    }

    pub fn describe(&self) -> ConsumerGroupDescription {
        ConsumerGroupDescription {
            state: self.state(),
            membership: self.current.clone(),
            target: self.target.clone(),
        }
    }

    pub(crate) fn is_saved(&self) -> bool {
        self.unsaved.is_empty()
    }

    pub(crate) fn unsaved(&self) -> Option<GroupChange> {
        let Membership { generation, protocol_type, protocol, members, .. } = &self.current;
        (!self.is_saved()).then(|| GroupChange::Update {
            changed: Membership {
                generation: *generation,
                protocol_type: protocol_type.clone(),
                protocol: protocol.clone(),
                leader: String::new(),
                members: self
                    .unsaved
                    .iter()
                    .filter_map(|id| Some((id.clone(), members.get(id)?.clone())))
                    .collect(),
            },
            removed: self.unsaved.iter().filter(|id| !members.contains_key(*id)).cloned().collect(),
        })
    }

    pub(crate) fn mark_saved(&mut self) {
        self.unsaved.clear();
    }

    /// Handles a validated request that has a member id. `subscription` is the member's, with the request's changes and today's topics.
    pub(crate) fn heartbeat(
        &mut self,
        request: &ConsumerHeartbeat,
        subscription: Subscription,
        sender: Sender,
        now: Duration,
    ) -> Result<HeartbeatReply> {
        let id = &request.member_id;
        let mut reply =
            HeartbeatReply { member_id: id.clone(), epoch: request.epoch, ..HeartbeatReply::default() };
        if request.epoch < JOINING {
            return self.depart(request, now).map(|()| reply);
        }
        let former_id = if request.is_joining() {
            self.admit(request)?
        } else {
            self.check_epoch(request).map(|()| id.clone())?
        };
        let before = self.current.members.get(&former_id).cloned();
        let member = updated(before.clone().unwrap_or_default(), request, subscription, sender);
        let growth = member.size().saturating_sub(before.as_ref().map_or(0, GroupMember::size));
        if growth > 0 && self.current.size() + growth + id.len() > self.settings.max_bytes {
            return Err(ErrorCode::GroupMaxSizeReached);
        }

        let old = before.as_ref().map(consumer);
        let new = consumer(&member);
        let keeps_target =
            old.is_some_and(|old| (&old.subscription, &old.assignor) == (&new.subscription, &new.assignor));
        if former_id != *id {
            let inherited = self.target.remove(&former_id);
            self.target.extend(inherited.map(|target| (id.clone(), target)));
            self.remove(&former_id);
        }
        self.current.members.insert(id.clone(), member);
        self.timers.entry(id.clone()).or_insert(Timers { heard: now, revoking_since: now }).heard = now;
        if !keeps_target {
            self.begin_epoch();
        }
        self.reconcile(request, now);

        let member = &self.current.members[id];
        if before.as_ref() != Some(member) {
            self.unsaved.insert(id.clone());
        }
        let new = consumer(member);
        let is_known = old.is_some_and(|old| old.epoch == request.epoch && old.assigned == new.assigned);
        reply.assignment = (request.is_full() || !is_known).then(|| new.assigned.keys().copied().collect());
        reply.epoch = new.epoch;
        reply.interval = self.interval();
        Ok(reply)
    }

    fn interval(&self) -> Duration {
        let usual = self.settings.heartbeat_interval.min(self.settings.session_timeout / 3);
        if self.state() == GroupState::Reconciling { usual.min(RECONCILING_INTERVAL) } else { usual }
    }

    /// The id of the member that a joining one continues, which may be its own.
    fn admit(&self, request: &ConsumerHeartbeat) -> Result<String> {
        let holder = request.instance.as_deref().and_then(|instance| id_of_instance(&self.current, instance));
        let Some(holder) = holder.filter(|holder| *holder != request.member_id) else {
            return Ok(request.member_id.clone());
        };
        let is_released = consumer(&self.current.members[&holder]).epoch == RESTARTING;
        if is_released && !self.current.members.contains_key(&request.member_id) {
            Ok(holder)
        } else {
            Err(ErrorCode::UnreleasedInstanceId)
        }
    }

    fn check_epoch(&self, request: &ConsumerHeartbeat) -> Result<()> {
        identify(&self.current, &request.member_id, request.instance.as_deref())?;
        let member = consumer(&self.current.members[&request.member_id]);
        // The response with the new epoch may have been lost.
        let has_missed_epoch = request.epoch == member.previous_epoch
            && request
                .owned
                .as_ref()
                .is_some_and(|owned| owned.iter().all(|partition| member.assigned.contains_key(partition)));
        if request.epoch == member.epoch || has_missed_epoch {
            Ok(())
        } else {
            Err(ErrorCode::FencedMemberEpoch)
        }
    }

    /// Takes the member's next step towards its target.
    fn reconcile(&mut self, request: &ConsumerHeartbeat, now: Duration) {
        let id = &request.member_id;
        let target = &self.target[id];
        let members = &mut self.current.members;
        let missing =
            target.iter().filter(|partition| !consumer(&members[id]).assigned.contains_key(partition));
        let others = || members.iter().filter(|(other, _)| *other != id).map(|(_, other)| consumer(other));
        let is_free = |partition: &&PartitionId| {
            !others()
                .any(|other| other.assigned.contains_key(partition) || other.revoking.contains_key(partition))
        };
        let free = Vec::from_iter(missing.filter(is_free).copied());

        let member = members
            .get_mut(id)
            .and_then(|member| member.consumer.as_deref_mut())
            .expect("it was just inserted");
        let has_revoked = request
            .owned
            .as_ref()
            .is_some_and(|owned| member.revoking.keys().all(|partition| !owned.contains(partition)));
        if !(member.revoking.is_empty() || has_revoked || request.is_joining()) {
            return;
        }
        member.revoking =
            member.assigned.extract_if(.., |partition, _| !target.contains(partition)).collect();
        if request.is_joining() {
            // It consumes nothing.
            member.revoking.clear();
        }
        if !member.revoking.is_empty() {
            self.timers.insert(id.clone(), Timers { heard: now, revoking_since: now });
            return;
        }
        if member.epoch != self.current.generation {
            member.previous_epoch = request.epoch;
            member.epoch = self.current.generation;
        }
        member.assigned.extend(free.into_iter().map(|partition| (partition, member.epoch)));
    }

    fn depart(&mut self, request: &ConsumerHeartbeat, now: Duration) -> Result<()> {
        let id = &request.member_id;
        identify(&self.current, id, request.instance.as_deref())?;
        match self.current.members.get_mut(id) {
            Some(GroupMember { instance: Some(_), consumer: Some(member), .. })
                if request.epoch == RESTARTING =>
            {
                member.epoch = RESTARTING;
                member.previous_epoch = RESTARTING;
                member.revoking.clear();
                self.timers.insert(id.clone(), Timers { heard: now, revoking_since: now });
                self.unsaved.insert(id.clone());
                Ok(())
            }
            _ => self.leave(id, None),
        }
    }

    /// Removes a member. An administrator may name a static member by its instance id alone.
    pub(crate) fn leave(&mut self, id: &str, instance: Option<&str>) -> Result<()> {
        let by_instance = match instance {
            Some(instance) if id.is_empty() => id_of_instance(&self.current, instance),
            _ => None,
        };
        let id = by_instance.as_deref().unwrap_or(id);
        identify(&self.current, id, instance)?;
        self.remove_all(&[id.to_owned()]);
        Ok(())
    }

    /// Fails unless the member exists and has its current epoch.
    pub(crate) fn check_current_member(&self, member: MemberRef<'_>) -> Result<()> {
        let found = self.current.members.get(member.id).ok_or(ErrorCode::UnknownMemberId)?;
        if consumer(found).epoch == member.generation { Ok(()) } else { Err(ErrorCode::StaleMemberEpoch) }
    }

    /// An earlier epoch is valid for the partitions that the member has owned ever since (KIP-1251).
    pub(crate) fn check_commit(&self, claim: CommitClaim<'_>) -> Result<()> {
        let epoch = claim.member.generation;
        if epoch < 0 && self.current.members.is_empty() {
            return Ok(());
        }
        identify(&self.current, claim.member.id, claim.member.instance)?;
        let member = consumer(&self.current.members[claim.member.id]);
        let assigned_in = |partition: &Partition| {
            let id = (member.subscription.topics.get(&partition.topic.name)?.id, partition.index);
            member.assigned.get(&id).or_else(|| member.revoking.get(&id))
        };
        let has_owned =
            |partition| assigned_in(partition).is_some_and(|since| (*since..member.epoch).contains(&epoch));
        if epoch == member.epoch || claim.partitions.iter().all(has_owned) {
            return Ok(());
        }
        Err(if claim.is_transactional { ErrorCode::IllegalGeneration } else { ErrorCode::StaleMemberEpoch })
    }

    /// Removes the members whose session has expired, or that have kept a revoked partition for longer than their rebalance timeout.
    pub(crate) fn expire(&mut self, now: Duration) {
        let is_expired = |(id, member): &(&String, &GroupMember)| {
            let Timers { heard, revoking_since } = self.timers[*id];
            let deadline = revoking_since + Duration::from_millis(member.rebalance_timeout_ms.into());
            now >= heard + self.settings.session_timeout
                || (now >= deadline && !consumer(member).revoking.is_empty())
        };
        let expired =
            Vec::from_iter(self.current.members.iter().filter(is_expired).map(|(id, _)| id.clone()));
        self.remove_all(&expired);
    }

    pub(crate) fn drop_members(&mut self) {
        self.remove_all(&Vec::from_iter(self.current.members.keys().cloned()));
    }

    pub(crate) fn restart_sessions(&mut self, now: Duration) {
        self.timers.values_mut().for_each(|timers| timers.heard = now);
    }

    fn remove_all(&mut self, ids: &[String]) {
        if !ids.is_empty() {
            ids.iter().for_each(|id| self.remove(id));
            self.begin_epoch();
        }
    }

    fn remove(&mut self, id: &str) {
        self.current.members.remove(id);
        self.timers.remove(id);
        self.unsaved.insert(id.to_owned());
    }

    fn begin_epoch(&mut self) {
        self.current.generation = self.current.next_generation().max(self.settings.min_epoch);
        self.current.protocol_type = "consumer".to_owned();
        self.current.protocol = self.assignor().name().to_owned();
        self.compute_target();
    }

    /// The one that most members have asked for.
    fn assignor(&self) -> Assignor {
        let votes = |assignor: Assignor| {
            self.current
                .members
                .values()
                .filter(|member| consumer(member).assignor == assignor.name())
                .count()
        };
        if votes(Assignor::Range) > votes(Assignor::Uniform) { Assignor::Range } else { Assignor::Uniform }
    }

    fn compute_target(&mut self) {
        let mut members = Vec::from_iter(&self.current.members);
        // A static member keeps its place when it gets a new id.
        members.sort_by_key(|(id, member)| (&member.instance, *id));
        let candidates = Vec::from_iter(members.iter().map(|(id, member)| {
            let ConsumerMember { subscription, assigned, .. } = consumer(member);
            (subscription, self.target.remove(*id).unwrap_or_else(|| assigned.keys().copied().collect()))
        }));
        self.target =
            members.iter().map(|(id, _)| (*id).clone()).zip(self.assignor().assign(&candidates)).collect();
    }
}

/// The member with the fields that a heartbeat changes.
fn updated(
    mut member: GroupMember,
    request: &ConsumerHeartbeat,
    subscription: Subscription,
    sender: Sender,
) -> GroupMember {
    Sender { client_id: member.client_id, host: member.host } = sender;
    member.rebalance_timeout_ms = request.rebalance_timeout_ms.unwrap_or(member.rebalance_timeout_ms);
    let consumer = member.consumer.get_or_insert_default();
    consumer.subscription = subscription;
    if request.is_joining() || request.assignor.is_some() {
        consumer.assignor = request.assignor.clone().unwrap_or_default();
    }
    if request.is_joining() {
        member.instance.clone_from(&request.instance);
    }
    member
}
