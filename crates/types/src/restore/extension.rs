//! The parts of a restore job that require feature level 3 (ADR 36).

use std::sync::Arc;

use crate::choice::choice;
use crate::transaction::{Aborted, Rollback, RollbackRole};
use crate::{DecodeError, Gaps, HybridTime, Offset, Piece, Reader, Writer};

choice! {
    /// The rule that assigns a keyed record to a partition.
    #[non_exhaustive]
    pub enum Partitioner {
        /// Murmur2, the default of the Java client, kafka-python, KafkaJS and franz-go.
        Java = "java",
        /// CRC-32, the default of librdkafka, kcat and the confluent-kafka clients.
        Librdkafka = "librdkafka",
        /// Keys are ignored, and each record keeps its partition number, modulo the partition count.
        Unchanged = "unchanged",
    }
}

impl Partitioner {
    /// The partition of a key, or `None` if this partitioner doesn't hash it.
    pub fn partition_of(self, key: &[u8], partitions: u32) -> Option<u32> {
        let hash = match self {
            Self::Java => murmur2::murmur2(key, murmur2::KAFKA_SEED) & 0x7fff_ffff,
            Self::Librdkafka if !key.is_empty() => crc32fast::hash(key),
            Self::Librdkafka | Self::Unchanged => return None,
        };
        hash.checked_rem(partitions)
    }
}

/// An undelete that appends the records of the live topic to the restored ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeepNew {
    /// `None` if it is unknown. The job then stalls if it finds a keyed record.
    pub partitioner: Option<Partitioner>,
}

/// A rollback that continues after the live tail, so that the discarded offsets become a gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Revert {
    /// A linked rollback brings trimmed records back, because its groups must process them again.
    pub undoes_trims: bool,
}

/// The default describes a job that feature level 2 can run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreExtension {
    pub keep_new: Option<KeepNew>,
    /// The copy gets the job's cursors, even if it continues the live stream.
    pub restores_cursors: bool,
    /// Where the restored records are stored. A job that copies reads any later offsets from the source itself.
    pub pieces: Vec<Piece>,
    /// The restored stream refers to the pieces, and none of them is copied.
    pub is_instant: bool,
    pub revert: Option<Revert>,
    /// The gaps that reverts have left in the restored stream, and in the stream that it replaces.
    pub reverted: Gaps,
    pub live_reverted: Gaps,
    /// If the job undoes a rollback, the stream that it replaces has the same records before this offset. Otherwise it is zero.
    pub shared_end: Offset,
    /// The offset before which compaction may have left gaps, or zero.
    pub gaps_end: Offset,
    /// The source's aborted ranges, because batches are copied unfiltered. An untrim takes those of the live stream instead.
    pub aborted: Option<Arc<Aborted>>,
    /// The first offset of a transaction that was undecided at the restored time, and that the copy therefore hides.
    pub first_undecided: Option<Offset>,
    pub role: Option<RollbackRole>,
    /// When the rollback of a topic was decided. Reads of the past see all of its swaps from then on.
    pub decided: Option<HybridTime>,
}

impl RestoreExtension {
    /// The rollback whose root this job is.
    pub fn rollback(&self) -> Option<&Rollback> {
        if let Some(RollbackRole::Root(rollback)) = &self.role { Some(rollback) } else { None }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.keep_new.is_none()
            && !self.restores_cursors
            && self.pieces.is_empty()
            && !self.is_instant
            && self.revert.is_none()
            && self.reverted.is_empty()
            && self.live_reverted.is_empty()
            && self.shared_end.get() == 0
            && self.gaps_end.get() == 0
            && self.aborted.is_none()
            && self.first_undecided.is_none()
            && self.role.is_none()
            && self.decided.is_none()
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.option(self.keep_new.as_ref(), |out, keep| {
            out.u8(match keep.partitioner {
                None => 0,
                Some(Partitioner::Java) => 1,
                Some(Partitioner::Librdkafka) => 2,
                Some(Partitioner::Unchanged) => 3,
            });
        });
        out.bool(self.restores_cursors);
        Piece::encode_list(&self.pieces, out).bool(self.is_instant);
        out.option(self.revert.as_ref(), |out, revert| _ = out.bool(revert.undoes_trims));
        self.reverted.encode(out);
        self.live_reverted.encode(out).u64(self.shared_end.get()).u64(self.gaps_end.get());
        out.option(self.aborted.as_ref(), |out, aborted| _ = aborted.encode(out));
        out.option(self.first_undecided.as_ref(), |out, offset| _ = out.u64(offset.get()));
        out.option(self.role.as_ref(), |out, role| role.encode(out));
        out.option(self.decided.as_ref(), |out, time| _ = out.time(*time));
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let partitioner = reader.option(|reader| match reader.u8()? {
            0 => Ok(None),
            1 => Ok(Some(Partitioner::Java)),
            2 => Ok(Some(Partitioner::Librdkafka)),
            3 => Ok(Some(Partitioner::Unchanged)),
            other => reader.invalid(format!("unknown partitioner {other}")),
        })?;
        let extension = Self {
            keep_new: partitioner.map(|partitioner| KeepNew { partitioner }),
            restores_cursors: reader.bool()?,
            pieces: Piece::decode_list(reader)?,
            is_instant: reader.bool()?,
            revert: reader.option(Reader::bool)?.map(|undoes_trims| Revert { undoes_trims }),
            reverted: Gaps::decode(reader)?,
            live_reverted: Gaps::decode(reader)?,
            shared_end: Offset::new(reader.u64()?),
            gaps_end: Offset::new(reader.u64()?),
            aborted: reader.option(Aborted::decode)?.map(Arc::new),
            first_undecided: reader.option(Reader::u64)?.map(Offset::new),
            role: reader.option(RollbackRole::decode)?,
            decided: reader.option(Reader::time)?,
        };
        if extension.is_empty() {
            reader.invalid("a stream restore has an empty extension")
        } else {
            Ok(extension)
        }
    }
}
