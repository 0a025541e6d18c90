//! What the data shards know about a mirrored topic.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::offset;
use crate::kafka::{CommittedOffset, Topic};
use crate::{CursorName, DecodeError, HybridTime, Offset, Reader, StreamId, StreamName, Writer};

/// Identifies the source's log just before a mirrored partition's tail, so that the mirror can detect a truncation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SourceMark {
    /// The source's leader epoch.
    pub epoch: Option<u32>,
    /// The checksum of the source's batch that ends at the tail, unless that is a control batch.
    pub checksum: Option<u32>,
}

impl SourceMark {
    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.option(self.epoch.as_ref(), |out, epoch| _ = out.u32(*epoch));
        out.option(self.checksum.as_ref(), |out, checksum| _ = out.u32(*checksum))
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { epoch: reader.option(Reader::u32)?, checksum: reader.option(Reader::u32)? })
    }
}

/// The part of a batch header that admits the batch to a mirrored partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirrorStamp {
    pub generation: HybridTime,
    /// The mark of the previous batch of the same fetch. A late append from an earlier fetch may have ended at the same offset.
    pub follows: Option<SourceMark>,
    /// The partition's mark after this batch.
    pub mark: SourceMark,
}

/// The result of one fetch for one partition.
#[derive(Debug, Clone)]
pub struct CopiedBatches {
    pub stream: StreamName,
    pub id: StreamId,
    /// The copied offsets, which start at the partition's tail. Offsets that no record of `batches` has become gaps.
    pub offsets: Range<Offset>,
    /// The committed batches in order, as Kafka has served them.
    pub batches: Vec<Bytes>,
    /// The mark at the end of `offsets`.
    pub mark: SourceMark,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CursorCopy {
    pub committed: CommittedOffset,
    pub is_mirrored: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionCopy {
    pub id: StreamId,
    pub created: HybridTime,
    /// From the first readable offset to the tail.
    pub offsets: Range<Offset>,
    pub mark: SourceMark,
    pub cursors: BTreeMap<CursorName, CursorCopy>,
}

/// A topic in Duramen, which need not be mirrored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicCopy {
    pub topic: Topic,
    /// The topic's partitions by index, except those that are still being created.
    pub partitions: BTreeMap<u32, PartitionCopy>,
}

impl TopicCopy {
    pub fn is_complete(&self) -> bool {
        self.partitions.keys().copied().eq(0..self.topic.config.partitions)
    }

    /// Replaces the mirrored cursors with those of the topic at an earlier time. A group that had no offset in this copy then starts at the
    /// first record.
    #[doc(hidden)]
    pub fn rewind_cursors(&mut self, earlier: Option<&Self>) {
        for (index, partition) in &mut self.partitions {
            for cursor in partition.cursors.values_mut().filter(|cursor| cursor.is_mirrored) {
                cursor.committed =
                    CommittedOffset { offset: partition.offsets.start, metadata: String::new() };
            }
            let then = earlier.and_then(|earlier| earlier.partitions.get(index));
            let Some(then) = then.filter(|then| then.id == partition.id) else { continue };
            for (name, cursor) in then.cursors.iter().filter(|(_, cursor)| cursor.is_mirrored) {
                if partition.cursors.get(name).is_none_or(|present| present.is_mirrored) {
                    partition.cursors.insert(name.clone(), cursor.clone());
                }
            }
        }
    }

    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        self.topic.encode(out).list(&self.partitions, |out, (index, partition)| {
            out.u32(*index).u64(partition.id.get()).time(partition.created);
            out.u64(partition.offsets.start.get()).u64(partition.offsets.end.get());
            partition.mark.encode(out).list(&partition.cursors, |out, (name, cursor)| {
                cursor.committed.encode(out.text(name.as_str()));
                out.bool(cursor.is_mirrored)
            })
        })
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let cursor = |reader: &mut Reader<'_>| {
            let name = reader.parsed()?;
            Ok((
                name,
                CursorCopy { committed: CommittedOffset::decode(reader)?, is_mirrored: reader.bool()? },
            ))
        };
        let partition = |reader: &mut Reader<'_>| {
            let index = reader.u32()?;
            let partition = PartitionCopy {
                id: StreamId::new(reader.u64()?),
                created: reader.time()?,
                offsets: offset(reader)?..offset(reader)?,
                mark: SourceMark::decode(reader)?,
                cursors: reader.sorted(cursor)?,
            };
            Ok((index, partition))
        };
        Ok(Self { topic: Topic::decode(reader)?, partitions: reader.sorted(partition)? })
    }
}
