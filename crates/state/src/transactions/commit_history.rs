//! The topics and groups that each transactional id has changed, so that a linked rollback can fence its producer (ADR 59).
//!
//! A commit links all its participants, so one of them stands for the whole commit.

use std::collections::BTreeMap;

use duramen_types::transaction::{Cause, Decision, Footprint, TransactionalId};
use duramen_types::{DecodeError, HybridTime, Reader, TenantName, Writer};

use super::Participant;

const MAX_PARTICIPANTS_PER_ID: usize = 16;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Commits {
    /// The first participant of each commit, with the time of the last such commit.
    last: BTreeMap<Participant, HybridTime>,
    /// The commits up to this time may be forgotten.
    evicted: HybridTime,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CommitHistory(BTreeMap<TransactionalId, Commits>);

impl CommitHistory {
    /// Whether a commit of `id` after `time` may have changed a part of `linked`, which must include all links since that time.
    pub(crate) fn may_have_changed(
        &self,
        id: &TransactionalId,
        linked: &Footprint,
        time: HybridTime,
    ) -> bool {
        let Some(commits) = self.0.get(id) else { return false };
        let is_linked = |participant: &Participant| match participant {
            Participant::Topic(name) => linked.topics.contains(name),
            Participant::Group(name) => linked.groups.contains(name),
        };
        commits.evicted > time
            || commits.last.iter().any(|(participant, committed)| *committed > time && is_linked(participant))
    }

    pub(super) fn record(&mut self, decision: &Decision, time: HybridTime) {
        match (decision.cause, Participant::all_of(&decision.footprint).next()) {
            (Cause::Expiry, _) => _ = self.0.remove(&decision.id),
            (Cause::Commit, Some(first)) => self.0.entry(decision.id.clone()).or_default().add(first, time),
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
