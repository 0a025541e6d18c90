//! The steps of transactions, of which one control entry carries many.

use super::{Decision, Footprint, Ticket, TransactionKey, shard};
use crate::kafka::{CommittedOffset, GroupId};
use crate::{
    CursorName, DecodeError, HybridTime, Reader, ShardId, StreamId, StreamName, TenantName, Term, Writer,
};

/// Ends a transaction in one shard. It has no effect unless that transaction is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marker {
    pub key: TransactionKey,
    pub coordinator: ShardId,
    /// The time of the decision, or `None` for an abort.
    pub committed: Option<HybridTime>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Replaces the id's last decision, if it directly follows that one and the entry belongs to the coordinator's `term`.
    Decide {
        term: Term,
        decision: Box<Decision>,
    },
    /// Writes a pending cursor. `None` deletes the cursor when the transaction commits.
    CommitOffset {
        ticket: Ticket,
        stream: StreamId,
        cursor: CursorName,
        offset: Option<CommittedOffset>,
    },
    Mark(Marker),
    /// Links topics and groups as a commit does, because a rollback has changed them together.
    Link {
        tenant: TenantName,
        footprint: Footprint,
    },
    /// Makes the group wait whenever a rollback of `root` includes it. `None` ends that.
    BlockGroup {
        group: GroupId,
        root: Option<StreamName>,
    },
}

impl Step {
    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        match self {
            Self::Decide { term, decision } => decision.encode(out.u8(1).u64(term.get())),
            Self::CommitOffset { ticket, stream, cursor, offset } => {
                ticket.encode(out.u8(2)).u64(stream.get()).text(cursor.as_str());
                out.option(offset.as_ref(), |out, offset| offset.encode(out))
            }
            Self::Mark(Marker { key, coordinator, committed }) => {
                key.encode(out.u8(3)).u16(coordinator.get());
                out.option(committed.as_ref(), |out, time| _ = out.time(*time))
            }
            Self::Link { tenant, footprint } => footprint.encode(out.u8(4).text(tenant.as_str())),
            Self::BlockGroup { group, root } => {
                group.encode(out.u8(5)).option(root.as_ref(), |out, root| _ = out.text(root.as_str()))
            }
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match reader.u8()? {
            1 => {
                Self::Decide { term: Term::new(reader.u64()?), decision: Box::new(Decision::decode(reader)?) }
            }
            2 => Self::CommitOffset {
                ticket: Ticket::decode(reader)?,
                stream: StreamId::new(reader.u64()?),
                cursor: reader.parsed()?,
                offset: reader.option(CommittedOffset::decode)?,
            },
            3 => Self::Mark(Marker {
                key: TransactionKey::decode(reader)?,
                coordinator: shard(reader)?,
                committed: reader.option(Reader::time)?,
            }),
            4 => Self::Link { tenant: reader.parsed()?, footprint: Footprint::decode(reader)? },
            5 => Self::BlockGroup { group: GroupId::decode(reader)?, root: reader.option(Reader::parsed)? },
            other => return reader.invalid(format!("unknown transaction step {other}")),
        })
    }
}
