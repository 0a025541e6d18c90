//! Stream restores: the control operations of a restore job, and the names that every interface shares (ADR 28).

mod extension;
mod gaps;
mod piece;

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use uuid::Uuid;

pub use self::extension::{KeepNew, Partitioner, RestoreExtension, Revert};
pub use self::gaps::Gaps;
pub use self::piece::Piece;
use crate::choice::choice;
use crate::kafka::{RestoreTotals, TopicRestore};
use crate::op::name;
use crate::{
    BranchName, CursorName, DecodeError, HybridTime, Offset, Reader, StreamConfig, StreamId, StreamName,
    TenantName, Writer,
};

choice! {
    /// The purpose of a stream restore.
    #[non_exhaustive]
    pub enum RestoreMode {
        /// Brings back a deleted stream.
        Undelete = "undelete",
        /// Rolls a stream back, and discards its later records.
        Replace = "replace",
        /// Brings back trimmed records, and keeps the later ones.
        Untrim = "untrim",
        /// Copies a stream to a new name.
        Copy = "copy",
        /// Rolls a stream back, and leaves a gap instead of reusing offsets. Responses report it as `replace`.
        Revert = "revert",
    }
}

impl RestoreMode {
    /// Turns a revert into a replacement. Jobs and responses use this form, because released clients reject unknown modes.
    #[must_use]
    pub const fn released(self) -> Self {
        if let Self::Revert = self { Self::Replace } else { self }
    }
}

choice! {
    /// The progress of a stream restore.
    #[non_exhaustive]
    pub enum RestoreState {
        /// A dry run has planned the restore, and nothing has changed.
        Planned = "planned",
        /// The records are being copied.
        Running = "running",
        /// An error has stopped the copying, and the node keeps retrying.
        Stalled = "stalled",
        /// The stream is restored.
        Finished = "finished",
        /// The restore was cancelled, and the stream is unchanged.
        Cancelled = "cancelled",
    }
}

choice! {
    /// The kind of an event in a stream's history.
    #[non_exhaustive]
    pub enum StreamEventKind {
        /// The stream was created.
        Created = "created",
        /// The stream's settings were changed.
        Configured = "configured",
        /// A client trimmed the stream.
        Trimmed = "trimmed",
        /// The stream was deleted.
        Deleted = "deleted",
        /// A restore finished.
        Restored = "restored",
        /// A restore was cancelled.
        RestoreCancelled = "restore_cancelled",
    }
}

/// The bit of an encoded mode that announces [`RestoreSpec::topic`].
const HAS_TOPIC: u8 = 0x80;
/// The bit that announces [`RestoreSpec::extension`].
const HAS_EXTENSION: u8 = 0x40;

/// Everything that any leader needs to carry out a restore.
///
/// Invariant: `base <= first <= end`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreSpec {
    pub tenant: TenantName,
    /// The name that the restored stream gets.
    pub name: StreamName,
    /// In its [released](RestoreMode::released) form.
    pub mode: RestoreMode,
    /// The stream that has that name now, and that the restore replaces.
    pub live: Option<StreamId>,
    /// Whether the live stream's offsets below `end` refer to the source's records, so that its cursors and producers remain valid.
    pub continues_live: bool,
    pub source_name: StreamName,
    /// The source's id, in the shard of `source_name`.
    pub source: StreamId,
    pub as_of: HybridTime,
    /// The offset of the first batch to copy.
    pub base: Offset,
    /// The first readable offset of the restored stream.
    pub first: Offset,
    /// The tail of the restored stream. For an untrim, the state machine sets it to the live stream's tail. Kept records follow it, and so
    /// does the gap of a revert.
    pub end: Offset,
    /// The estimated size of the batches to copy.
    pub bytes: u64,
    pub config: StreamConfig,
    /// Whether the source had a fencing token.
    pub was_fenced: bool,
    /// The maximum number of bytes to copy per second.
    pub rate: Option<NonZeroU64>,
    /// The branch and id of the hold that protects the source from archive expiry.
    pub hold: Option<(BranchName, Uuid)>,
    /// `None` for a `~rescued` stream, which belongs to no topic.
    pub topic: Option<TopicRestore>,
    pub extension: RestoreExtension,
}

/// A step of a stream restore. A job is identified by the id of its hidden copy, so a late step can't affect a later job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoreOp {
    /// Creates the copy, whose id is the index of this entry, and blocks writes to the target name.
    Begin {
        spec: Box<RestoreSpec>,
        /// The restored stream's cursors, unless it keeps those of the live stream.
        cursors: BTreeMap<CursorName, Offset>,
    },
    /// Gives the target name to the complete copy.
    Finish(StreamId),
    /// Deletes the copy.
    Cancel(StreamId),
    /// Records or clears the error that has stalled the job, so that every node can report it.
    Report { copy: StreamId, error: Option<String> },
    /// Records that all partitions of the job's topic are copied. The job can't be cancelled afterwards.
    Decide(StreamId, RestoreTotals),
}

impl RestoreSpec {
    /// Whether the restored stream gets the live stream's cursors, and not those of the job.
    pub const fn keeps_live_cursors(&self) -> bool {
        self.continues_live && !self.extension.restores_cursors
    }

    /// Whether it is an undelete of everything that the stream had at its deletion.
    pub fn undoes_deletion(&self) -> bool {
        self.mode == RestoreMode::Undelete && self.topic.as_ref().is_some_and(|topic| topic.until_deletion)
    }

    pub const fn requested_mode(&self) -> RestoreMode {
        if self.extension.revert.is_some() { RestoreMode::Revert } else { self.mode }
    }

    /// Whether the restored stream reuses no offset of the live one, so that Kafka consumers can keep their positions.
    pub const fn keeps_positions(&self) -> bool {
        matches!(self.requested_mode(), RestoreMode::Untrim | RestoreMode::Revert)
    }

    /// Encodes the fields in the order of their declaration.
    pub fn encode(&self, out: &mut Writer) {
        out.short_bytes(self.tenant.as_str().as_bytes()).short_bytes(self.name.as_str().as_bytes());
        let mode = match self.mode {
            RestoreMode::Undelete => 1,
            RestoreMode::Replace | RestoreMode::Revert => 2,
            RestoreMode::Untrim => 3,
            RestoreMode::Copy => 4,
        };
        let mode = if self.extension.is_empty() { mode } else { mode | HAS_EXTENSION };
        out.u8(if self.topic.is_some() { mode | HAS_TOPIC } else { mode });
        out.option(self.live.as_ref(), |out, live| {
            out.u64(live.get());
        });
        out.bool(self.continues_live).short_bytes(self.source_name.as_str().as_bytes());
        out.u64(self.source.get()).u64(self.as_of.as_micros());
        out.u64(self.base.get()).u64(self.first.get()).u64(self.end.get()).u64(self.bytes);
        self.config.encode(out);
        out.bool(self.was_fenced).u64(self.rate.map_or(0, NonZeroU64::get));
        out.option(self.hold.as_ref(), |out, (branch, id)| {
            out.short_bytes(branch.as_str().as_bytes()).put(id.as_bytes());
        });
        self.topic.iter().for_each(|topic| topic.encode(out));
        if !self.extension.is_empty() {
            self.extension.encode(out);
        }
    }

    /// Reads what [`RestoreSpec::encode`] wrote.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let tenant = reader.parsed()?;
        let target = reader.parsed()?;
        let mode = reader.u8()?;
        let spec = Self {
            tenant,
            name: target,
            mode: match mode & !(HAS_TOPIC | HAS_EXTENSION) {
                1 => RestoreMode::Undelete,
                2 => RestoreMode::Replace,
                3 => RestoreMode::Untrim,
                4 => RestoreMode::Copy,
                other => return reader.invalid(format!("unknown restore mode {other}")),
            },
            live: reader.option(Reader::u64)?.map(StreamId::new),
            continues_live: reader.bool()?,
            source_name: name(reader, StreamName::parse)?,
            source: StreamId::new(reader.u64()?),
            as_of: HybridTime::from_micros(reader.u64()?),
            base: Offset::new(reader.u64()?),
            first: Offset::new(reader.u64()?),
            end: Offset::new(reader.u64()?),
            bytes: reader.u64()?,
            config: StreamConfig::decode(reader)?,
            was_fenced: reader.bool()?,
            rate: NonZeroU64::new(reader.u64()?),
            hold: reader
                .option(|reader| Ok((name(reader, BranchName::parse)?, Uuid::from_bytes(reader.array()?))))?,
            topic: (mode & HAS_TOPIC != 0).then(|| TopicRestore::decode(reader)).transpose()?,
            extension: match mode & HAS_EXTENSION {
                0 => RestoreExtension::default(),
                _ => RestoreExtension::decode(reader)?,
            },
        };
        if !(spec.base..=spec.end).contains(&spec.first) {
            return reader.invalid("the offsets of a stream restore are out of order");
        }
        Ok(spec)
    }
}

impl RestoreOp {
    pub(crate) fn encode(&self, out: &mut Writer) {
        match self {
            Self::Begin { spec, cursors } => {
                spec.encode(out.u8(1));
                out.count(cursors.len());
                for (cursor, offset) in cursors {
                    out.short_bytes(cursor.as_str().as_bytes()).u64(offset.get());
                }
            }
            Self::Finish(copy) => {
                out.u8(2).u64(copy.get());
            }
            Self::Cancel(copy) => {
                out.u8(3).u64(copy.get());
            }
            Self::Report { copy, error } => {
                out.u8(4).u64(copy.get()).option(error.as_ref(), |out, error| {
                    out.short_bytes(error.as_bytes());
                });
            }
            Self::Decide(copy, totals) => totals.encode(out.u8(5).u64(copy.get())),
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match reader.u8()? {
            1 => {
                let spec = Box::new(RestoreSpec::decode(reader)?);
                let mut cursors = BTreeMap::new();
                for _ in 0..reader.count(11)? {
                    let cursor = name(reader, CursorName::parse)?;
                    if cursors.last_key_value().is_some_and(|(last, _)| *last >= cursor) {
                        return reader.invalid("the cursors of a stream restore are not sorted by name");
                    }
                    cursors.insert(cursor, Offset::new(reader.u64()?));
                }
                Self::Begin { spec, cursors }
            }
            2 => Self::Finish(StreamId::new(reader.u64()?)),
            3 => Self::Cancel(StreamId::new(reader.u64()?)),
            4 => Self::Report {
                copy: StreamId::new(reader.u64()?),
                error: reader.option(|reader| Ok(reader.short_text()?.to_owned()))?,
            },
            5 => Self::Decide(StreamId::new(reader.u64()?), RestoreTotals::decode(reader)?),
            other => return reader.invalid(format!("unknown restore step {other}")),
        })
    }
}
