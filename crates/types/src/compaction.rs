//! Key compaction: the control operations of a pass, and the two views of a compacted stream (ADR 46).

mod key_placement;

pub use self::key_placement::KeyPlacement;
use crate::choice::choice;
use crate::{DecodeError, HybridTime, Offset, Reader, StreamId, Writer};

choice! {
    /// The records of a compacted stream that a read returns. Both views have the same latest record for every key.
    #[non_exhaustive]
    pub enum ReadView {
        /// Every record of the archive's retention window, after the compacted older ones.
        Uncompacted = "uncompacted",
        /// Only the records that the last compaction pass has kept, and the newer ones. Kafka clients get this view.
        Compacted = "compacted",
    }
}

impl ReadView {
    /// The view that a flag such as `--compacted` selects.
    pub const fn compacted_if(flag: bool) -> Self {
        if flag { Self::Compacted } else { Self::Uncompacted }
    }
}

/// Where and when a pass has ended. Tombstones and records before `end` are at least as old as `finished`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    pub end: Offset,
    pub finished: HybridTime,
    /// The uncompressed size of the tombstones that the current image has before `end`, and that can expire.
    pub tombstone_bytes: u64,
}

/// What a pass has found out about its image. The state machine can't, because it reads no batches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ImageSummary {
    /// The offset at which its first batch starts.
    pub first: Offset,
    /// The log time that readers get for all its records. It is at most that of the next batch.
    pub log_time: HybridTime,
    /// The originals before this offset are older than `log_time`. It is the image's end, unless that lies within a log entry.
    ///
    /// A reader that resumes from here on can't tell the image from the originals by its time, so no tombstone expires there.
    pub whole_entries_end: Offset,
    /// The uncompressed size of those tombstones. No mark counts them.
    pub kept_tombstone_bytes: u64,
    /// The source's appended bytes at the image's end.
    pub source_bytes: u64,
    pub records: u64,
    pub removed_records: u64,
    /// What the keys say about the producers' partitioner. This also covers the records that this pass and the earlier ones have removed.
    pub keys: KeyPlacement,
}

/// Why the last pass has written no image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Setback {
    /// The pass would have removed too little. The next pass waits until `time`, or until it can end after this many of the stream's bytes.
    Postponed { time: HybridTime, appended_bytes: u64 },
    /// The pass has failed with this error, and is being retried.
    Stalled(String),
}

/// A step of a compaction pass. `version` is that of the topic for which the pass was planned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CompactionOp {
    /// Creates the pending image, whose id is the index of this entry, and deletes any earlier one. `previous` is the image that the pass
    /// has read, and `first` is the offset at which it started.
    Begin { stream: StreamId, version: HybridTime, previous: Option<StreamId>, first: Offset, end: Offset },
    /// Makes the complete pending image the current one. It gets these older `marks`, and a new one with `tombstone_bytes`.
    Finish {
        stream: StreamId,
        image: StreamId,
        summary: ImageSummary,
        marks: Vec<Mark>,
        tombstone_bytes: u64,
    },
    /// Deletes any pending image, and records or clears the setback, so that every node can report it.
    Abandon { stream: StreamId, version: HybridTime, setback: Option<Setback> },
}

impl Mark {
    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.u64(self.end.get()).time(self.finished).u64(self.tombstone_bytes)
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { end: Offset::new(reader.u64()?), finished: reader.time()?, tombstone_bytes: reader.u64()? })
    }
}

impl ImageSummary {
    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.u64(self.first.get())
            .time(self.log_time)
            .u64(self.whole_entries_end.get())
            .u64(self.kept_tombstone_bytes)
            .u64(self.source_bytes)
            .u64(self.records)
            .u64(self.removed_records);
        self.keys.encode(out)
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            first: Offset::new(reader.u64()?),
            log_time: reader.time()?,
            whole_entries_end: Offset::new(reader.u64()?),
            kept_tombstone_bytes: reader.u64()?,
            source_bytes: reader.u64()?,
            records: reader.u64()?,
            removed_records: reader.u64()?,
            keys: KeyPlacement::decode(reader)?,
        })
    }
}

impl Setback {
    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        match self {
            Self::Postponed { time, appended_bytes } => out.u8(1).time(*time).u64(*appended_bytes),
            Self::Stalled(error) => out.u8(2).text(error),
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u8()? {
            1 => Ok(Self::Postponed { time: reader.time()?, appended_bytes: reader.u64()? }),
            2 => Ok(Self::Stalled(reader.parsed()?)),
            other => reader.invalid(format!("unknown compaction setback {other}")),
        }
    }
}

impl CompactionOp {
    /// The `previous` image of a pass that a cluster restore has undone. No image has this id.
    ///
    /// Such a pass never finishes, and the image and the trim that it has read may be undone too. Its batches must still be stored, because
    /// a restored stream may refer to them.
    pub const UNDONE: StreamId = StreamId::ZERO;

    pub(crate) fn encode(&self, out: &mut Writer) {
        match self {
            Self::Begin { stream, version, previous, first, end } => {
                out.u8(1).u64(stream.get()).time(*version);
                out.option(previous.as_ref(), |out, image| _ = out.u64(image.get()));
                out.u64(first.get()).u64(end.get());
            }
            Self::Finish { stream, image, summary, marks, tombstone_bytes } => {
                summary.encode(out.u8(2).u64(stream.get()).u64(image.get()));
                out.list(marks, |out, mark| mark.encode(out)).u64(*tombstone_bytes);
            }
            Self::Abandon { stream, version, setback } => {
                out.u8(3).u64(stream.get()).time(*version);
                out.option(setback.as_ref(), |out, setback| _ = setback.encode(out));
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let step = reader.u8()?;
        let stream = StreamId::new(reader.u64()?);
        Ok(match step {
            1 => Self::Begin {
                stream,
                version: reader.time()?,
                previous: reader.option(Reader::u64)?.map(StreamId::new),
                first: Offset::new(reader.u64()?),
                end: Offset::new(reader.u64()?),
            },
            2 => Self::Finish {
                stream,
                image: StreamId::new(reader.u64()?),
                summary: ImageSummary::decode(reader)?,
                marks: reader.list(Mark::decode)?,
                tombstone_bytes: reader.u64()?,
            },
            3 => Self::Abandon { stream, version: reader.time()?, setback: reader.option(Setback::decode)? },
            other => return reader.invalid(format!("unknown compaction step {other}")),
        })
    }
}
