//! The last decision of each transactional id, which is all that its coordinator stores.

use std::collections::BTreeMap;

use duramen_types::transaction::{Cause, Decision, TransactionKey, TransactionalId};
use duramen_types::{DecodeError, HybridTime, ProducerId, Reader, ShardId, TenantName, Writer};

use crate::catalog::check_limit;
use crate::{MAX_TRANSACTIONAL_IDS_PER_SHARD, Rejection};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastDecision {
    pub decision: Decision,
    pub time: HybridTime,
    /// The cluster was restored since. A surviving producer may hold any later epoch, so the id needs a new producer id.
    pub is_retired: bool,
}

/// What a coordinator says about a transaction that is open in some shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// With the time of the decision.
    Committed(HybridTime),
    Aborted,
    Undecided,
}

impl Verdict {
    pub const fn committed(self) -> Option<HybridTime> {
        if let Self::Committed(time) = self { Some(time) } else { None }
    }
}

impl LastDecision {
    /// An earlier commit has all its markers, so whatever else is open is a late write, and counts as aborted.
    pub fn verdict(&self, key: TransactionKey, shard: ShardId) -> Verdict {
        let decision = &self.decision;
        if key == decision.key() && decision.cause == Cause::Commit && decision.shards.contains(&shard) {
            Verdict::Committed(self.time)
        } else if key == decision.next_key() && !self.is_retired {
            Verdict::Undecided
        } else {
            Verdict::Aborted
        }
    }

    const fn producers(&self) -> [ProducerId; 2] {
        [self.decision.producer.id, self.decision.next.id]
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decisions {
    by_id: BTreeMap<TransactionalId, LastDecision>,
    by_producer: BTreeMap<ProducerId, TransactionalId>,
}

impl Decisions {
    pub fn get(&self, id: &TransactionalId) -> Option<&LastDecision> {
        self.by_id.get(id)
    }

    pub fn of_producer(&self, producer: ProducerId) -> Option<&LastDecision> {
        self.get(self.by_producer.get(&producer)?)
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &LastDecision> {
        self.by_id.values()
    }

    pub(super) fn decide(&mut self, decision: &Decision, time: HybridTime) -> Result<(), Rejection> {
        let follows = match self.get(&decision.id) {
            Some(last) => {
                let replaces_producer =
                    decision.cause == Cause::Takeover && decision.next.id != decision.producer.id;
                decision.key() == last.decision.next_key()
                    && (!last.is_retired || replaces_producer || decision.cause == Cause::Expiry)
            }
            None => {
                check_limit(
                    self.by_id.len(),
                    "transactional ids in the shard",
                    MAX_TRANSACTIONAL_IDS_PER_SHARD,
                )?;
                decision.number == 0
            }
        };
        if !follows {
            return Err(Rejection::StaleCoordinator);
        }
        for producer in self.by_id.remove(&decision.id).iter().flat_map(LastDecision::producers) {
            self.by_producer.remove(&producer);
        }
        if decision.cause != Cause::Expiry {
            self.insert(LastDecision { decision: decision.clone(), time, is_retired: false });
        }
        Ok(())
    }

    fn insert(&mut self, last: LastDecision) {
        for producer in last.producers() {
            self.by_producer.entry(producer).or_insert_with(|| last.decision.id.clone());
        }
        self.by_id.insert(last.decision.id.clone(), last);
    }

    pub(crate) fn retire(&mut self) {
        self.by_id.values_mut().for_each(|last| last.is_retired = true);
    }

    pub(super) fn excerpt(&self, tenant: Option<&TenantName>) -> Self {
        let mut excerpt = Self::default();
        let selected =
            self.iter().filter(|last| tenant.is_none_or(|tenant| last.decision.id.tenant == *tenant));
        selected.for_each(|last| excerpt.insert(last.clone()));
        excerpt
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.list(self.iter(), |out, last| last.decision.encode(out).time(last.time).bool(last.is_retired));
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let by_id = reader.sorted(|reader| {
            let decision = Decision::decode(reader)?;
            Ok((
                decision.id.clone(),
                LastDecision { decision, time: reader.time()?, is_retired: reader.bool()? },
            ))
        })?;
        let mut decisions = Self::default();
        by_id.into_values().for_each(|last| decisions.insert(last));
        Ok(decisions)
    }
}
