//! The topics and groups that each transactional id has changed, so that a linked rollback can fence its producer (ADR 59).
//!
//! A commit links all its participants, so its first topic stands for the others.

use std::collections::BTreeMap;

use duramen_types::transaction::{Cause, Decision, Footprint, TransactionalId};
use duramen_types::{DecodeError, HybridTime, Reader, TenantName, Writer};

use super::Participant;

const MAX_PARTICIPANTS_PER_ID: usize = 16;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Commits {
    /// The first topic and the groups of each commit, with the time of the last such commit.
    last: BTreeMap<Participant, HybridTime>,
    /// The commits up to this time may be forgotten.
    evicted: HybridTime,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CommitHistory(BTreeMap<TransactionalId, Commits>);

impl CommitHistory {
    /// See [`crate::ShardState::is_linked_producer`].
    pub(crate) fn is_linked(
        &self,
        id: &TransactionalId,
        linked: &Footprint,
        time: HybridTime,
    ) -> Option<bool> {
        let commits = self.0.get(id)?;
        let is_linked = |(participant, committed): (&Participant, &HybridTime)| match participant {
            Participant::Topic(name) => *committed > time && linked.topics.contains(name),
            // An instance reads on from the group's offsets, which another instance may have committed since.
            Participant::Group(name) => linked.groups.contains(name),
        };
        Some(commits.evicted > time || commits.last.iter().any(is_linked))
    }

    pub(super) fn record(&mut self, decision: &Decision, time: HybridTime) {
        match decision.cause {
            Cause::Expiry => _ = self.0.remove(&decision.id),
            Cause::Commit => {
                let Footprint { topics, groups } = &decision.footprint;
                let first_topic = topics.first().cloned().map(Participant::Topic);
                for participant in
                    first_topic.into_iter().chain(groups.iter().cloned().map(Participant::Group))
                {
                    self.0.entry(decision.id.clone()).or_default().add(participant, time);
                }
            }
            _ => {}
        }
    }

    pub(crate) fn excerpt(&self, tenant: Option<&TenantName>) -> Self {
        let selected = self.0.iter().filter(|(id, _)| tenant.is_none_or(|tenant| id.tenant == *tenant));
        Self(selected.map(|(id, commits)| (id.clone(), commits.clone())).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.list(&self.0, |out, (id, commits)| {
            out.text(id.tenant.as_str()).text(&id.name).time(commits.evicted);
            out.list(&commits.last, |out, (participant, time)| participant.encode(out).time(*time))
        });
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let by_id = reader.sorted(|reader| {
            let id = TransactionalId { tenant: reader.parsed()?, name: reader.parsed()? };
            let evicted = reader.time()?;
            let last = reader.sorted(|reader| Ok((Participant::decode(reader)?, reader.time()?)))?;
            Ok((id, Commits { last, evicted }))
        })?;
        Ok(Self(by_id))
    }
}

impl Commits {
    fn add(&mut self, participant: Participant, time: HybridTime) {
        self.last.insert(participant, time);
        if self.last.len() > MAX_PARTICIPANTS_PER_ID {
            self.evicted = self.last.values().copied().fold(time, HybridTime::min);
            self.last.retain(|_, committed| *committed > self.evicted);
        }
    }
}
