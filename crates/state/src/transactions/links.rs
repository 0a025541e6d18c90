//! Which topics and groups were changed together, so that a rollback can include all of them.

use std::collections::BTreeMap;

use duramen_types::transaction::Footprint;
use duramen_types::{CursorName, DecodeError, HybridTime, Reader, StreamName, TenantName, Writer};

use crate::limits::MAX_LINKS_PER_SHARD;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Participant {
    Topic(StreamName),
    Group(CursorName),
}

impl Participant {
    pub(super) fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        match self {
            Self::Topic(name) => out.bool(false).text(name.as_str()),
            Self::Group(name) => out.bool(true).text(name.as_str()),
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if reader.bool()? { reader.parsed().map(Self::Group) } else { reader.parsed().map(Self::Topic) }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Links {
    /// The time of each pair's last commit. A commit links its first participant to each one, including itself.
    pairs: BTreeMap<(TenantName, [Participant; 2]), HybridTime>,
    /// The links up to this time are forgotten.
    evicted: HybridTime,
}

impl Links {
    /// The tenant's pairs that were linked after `time`, each with its last commit's time. `None` if some may have been evicted.
    pub fn after(
        &self,
        tenant: &TenantName,
        time: HybridTime,
    ) -> Option<Vec<([Participant; 2], HybridTime)>> {
        let later = self.pairs.iter().filter(|((own, _), linked)| own == tenant && **linked > time);
        (self.evicted <= time).then(|| later.map(|((_, pair), linked)| (pair.clone(), *linked)).collect())
    }

    pub(super) fn add(&mut self, tenant: &TenantName, footprint: &Footprint, time: HybridTime) {
        let topics = footprint.topics.iter().cloned().map(Participant::Topic);
        let all = topics.chain(footprint.groups.iter().cloned().map(Participant::Group));
        let Some(first) = all.clone().next() else { return };
        self.pairs.extend(all.map(|other| ((tenant.clone(), [first.clone(), other]), time)));
        if self.pairs.len() > MAX_LINKS_PER_SHARD {
            // Many go at once, because the search is too slow for every commit.
            let mut times = Vec::from_iter(self.pairs.values().copied());
            self.evicted = *times.select_nth_unstable(self.pairs.len() - MAX_LINKS_PER_SHARD / 10 * 9).1;
            self.pairs.retain(|_, linked| *linked > self.evicted);
        }
    }

    pub(super) fn excerpt(&self, tenant: &TenantName) -> Self {
        let selected = self.pairs.iter().filter(|((own, _), _)| own == tenant);
        Self { pairs: selected.map(|(key, time)| (key.clone(), *time)).collect(), evicted: self.evicted }
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.list(&self.pairs, |out, ((tenant, [first, other]), time)| {
            other.encode(first.encode(out.text(tenant.as_str()))).time(*time)
        });
        out.time(self.evicted);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let pairs = reader.sorted(|reader| {
            let key = (reader.parsed()?, [Participant::decode(reader)?, Participant::decode(reader)?]);
            Ok((key, reader.time()?))
        })?;
        Ok(Self { pairs, evicted: reader.time()? })
    }
}
