//! The stored records behind Kafka transactions (ADR 50). `docs/internals/format/transactions.md` specifies the encodings.

mod aborted;
mod decision;
mod rollback;
mod step;

pub use aborted::{Aborted, AbortedRange, Page, PageHeader};
pub use decision::{Cause, Decision, Footprint, ProducerEpoch, TransactionalId};
pub use rollback::{GroupOffsets, Rollback, RollbackRole};
pub use step::{Marker, Step};

use crate::{DecodeError, HybridTime, ProducerId, Reader, ShardId, Writer};

/// Identifies one transaction. Each decision of a transactional id raises the number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionKey {
    pub producer: ProducerId,
    pub number: u64,
}

impl TransactionKey {
    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.u64(self.producer.get()).u64(self.number)
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { producer: ProducerId::new(reader.u64()?), number: reader.u64()? })
    }
}

/// A coordinator's permission to write in a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    pub key: TransactionKey,
    pub coordinator: ShardId,
    pub issued: HybridTime,
}

impl Ticket {
    pub(crate) fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        self.key.encode(out).u16(self.coordinator.get()).time(self.issued)
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { key: TransactionKey::decode(reader)?, coordinator: shard(reader)?, issued: reader.time()? })
    }
}

/// What a batch has to do with transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchRole {
    Write(Ticket),
    Page(PageHeader),
}

fn shard(reader: &mut Reader<'_>) -> Result<ShardId, DecodeError> {
    reader.u16().map(ShardId::new)
}
