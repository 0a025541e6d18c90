//! The part of a restore job that keeps transactions whole across topics.

use std::collections::BTreeMap;

use super::Footprint;
use crate::kafka::CommittedOffset;
use crate::{CursorName, DecodeError, Reader, StreamId, StreamName, Writer};

/// Offsets by group and partition. `None` removes one.
pub type GroupOffsets = BTreeMap<(CursorName, StreamName), Option<CommittedOffset>>;

/// Everything that is rolled back together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rollback {
    /// The topics and groups that are rolled back, including the root's own topic.
    pub footprint: Footprint,
    /// The offsets that the rollback gives the groups. The map is empty once the job has ended.
    pub offsets: GroupOffsets,
}

/// How the job of a topic's partition 0 relates to transactions that have committed since the restored time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RollbackRole {
    /// The job decides for all topics, and finishes last.
    Root(Box<Rollback>),
    /// The job follows the decision of the root job that is named here.
    Member { root: StreamName, job: StreamId },
    /// The user accepts that it takes back only a part of each transaction.
    Split,
}

impl RollbackRole {
    pub(crate) fn encode(&self, out: &mut Writer) {
        match self {
            Self::Root(rollback) => rollback.footprint.encode(out.u8(1)).list(
                &rollback.offsets,
                |out, ((group, partition), offset)| {
                    out.text(group.as_str())
                        .text(partition.as_str())
                        .option(offset.as_ref(), |out, offset| offset.encode(out))
                },
            ),
            Self::Member { root, job } => out.u8(2).text(root.as_str()).u64(job.get()),
            Self::Split => out.u8(3),
        };
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match reader.u8()? {
            1 => Self::Root(Box::new(Rollback {
                footprint: Footprint::decode(reader)?,
                offsets: reader.sorted(|reader| {
                    Ok(((reader.parsed()?, reader.parsed()?), reader.option(CommittedOffset::decode)?))
                })?,
            })),
            2 => Self::Member { root: reader.parsed()?, job: StreamId::new(reader.u64()?) },
            3 => Self::Split,
            other => return reader.invalid(format!("unknown rollback role {other}")),
        })
    }
}
