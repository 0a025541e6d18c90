//! The only record that a coordinator logs for a transaction.

use std::collections::{BTreeMap, BTreeSet};

use super::{TransactionKey, shard};
use crate::names::shard_of_name;
use crate::{CursorName, DecodeError, Index, ProducerId, Reader, ShardId, StreamName, TenantName, Writer};

/// A producer's `transactional.id`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionalId {
    pub tenant: TenantName,
    pub name: String,
}

impl TransactionalId {
    /// The shard that stores its decisions, and whose leader coordinates it.
    pub fn shard(&self, shards: u16) -> ShardId {
        shard_of_name(&self.tenant, &self.name, 0, shards)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerEpoch {
    pub id: ProducerId,
    pub epoch: u16,
}

/// Why a transaction has ended. Every cause except [`Self::Commit`] aborts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Commit = 1,
    /// The producer has aborted it.
    Abort = 2,
    /// The producer has asked for a new epoch (KIP-360).
    Recovery = 3,
    /// A new instance has taken the id.
    Takeover = 4,
    Timeout = 5,
    /// An operator or a stream restore has aborted it.
    Forced = 6,
    /// The id is unused, and this decision removes it.
    Expiry = 7,
}

impl Cause {
    const ALL: [Self; 7] = [
        Self::Commit,
        Self::Abort,
        Self::Recovery,
        Self::Takeover,
        Self::Timeout,
        Self::Forced,
        Self::Expiry,
    ];
}

/// The topics that a transaction writes, and the groups whose offsets it moves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Footprint {
    pub topics: BTreeSet<StreamName>,
    pub groups: BTreeSet<CursorName>,
}

impl Footprint {
    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.list(&self.topics, |out, topic| out.text(topic.as_str()));
        out.list(&self.groups, |out, group| out.text(group.as_str()))
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { topics: reader.set(Reader::parsed)?, groups: reader.set(Reader::parsed)? })
    }
}

/// Ends an id's current transaction, and names the producer of the next one. An id's first decision has the number 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub id: TransactionalId,
    pub number: u64,
    pub producer: ProducerEpoch,
    pub cause: Cause,
    pub next: ProducerEpoch,
    /// The timeout of the next transaction.
    pub timeout_ms: u32,
    pub footprint: Footprint,
    /// For each shard that the coordinator has asked, the end of its user entries.
    pub positions: BTreeMap<ShardId, Index>,
    /// The shards in which the transaction was open.
    pub shards: BTreeSet<ShardId>,
    /// Whether the transaction has written to a stream whose acknowledgement level is `archived`.
    pub needs_archive: bool,
}

impl Decision {
    /// The transaction that it ends.
    pub const fn key(&self) -> TransactionKey {
        TransactionKey { producer: self.producer.id, number: self.number }
    }

    pub const fn next_key(&self) -> TransactionKey {
        TransactionKey { producer: self.next.id, number: self.number.saturating_add(1) }
    }

    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.text(self.id.tenant.as_str()).text(&self.id.name).u64(self.number);
        out.u64(self.producer.id.get()).u16(self.producer.epoch).u8(self.cause as u8);
        out.u64(self.next.id.get()).u16(self.next.epoch).u32(self.timeout_ms);
        self.footprint.encode(out);
        out.list(&self.positions, |out, (shard, end)| out.u16(shard.get()).u64(end.get()));
        out.list(&self.shards, |out, shard| out.u16(shard.get())).bool(self.needs_archive)
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            id: TransactionalId { tenant: reader.parsed()?, name: reader.parsed()? },
            number: reader.u64()?,
            producer: producer(reader)?,
            cause: cause(reader)?,
            next: producer(reader)?,
            timeout_ms: reader.u32()?,
            footprint: Footprint::decode(reader)?,
            positions: reader.sorted(|reader| Ok((shard(reader)?, Index::new(reader.u64()?))))?,
            shards: reader.set(shard)?,
            needs_archive: reader.bool()?,
        })
    }
}

fn producer(reader: &mut Reader<'_>) -> Result<ProducerEpoch, DecodeError> {
    Ok(ProducerEpoch { id: ProducerId::new(reader.u64()?), epoch: reader.u16()? })
}

fn cause(reader: &mut Reader<'_>) -> Result<Cause, DecodeError> {
    let code = reader.u8()?;
    let found = Cause::ALL.into_iter().find(|cause| *cause as u8 == code);
    found.map_or_else(|| reader.invalid(format!("unknown cause {code} of a decision")), Ok)
}
