//! Writes one partition to Kafka, with one request in flight.
//!
//! Kafka expires a producer by its records' timestamps, so it may not deduplicate a retry. The writer therefore reads the partition's end
//! before every retry, and compares any records that it finds there with those that it would write.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use duramen_client::ReadRecord;
use duramen_types::batch::{Batch, BatchBuilder, Codec, Limits, Options};
use duramen_types::{Offset, Producer, ProducerId};
use kafka_protocol::ResponseError;

use super::source::Source;
use super::target::Phase;
use super::{MappedRange, Restore};
use crate::error::retry;
use crate::kafka::fetch::RecordReader;
use crate::kafka::offsets::{self, Bound};
use crate::kafka::{Leader, Partition, topics};
use crate::settings::{MAX_MESSAGE_BYTES, limit};
use crate::{Error, Result};

/// Before compression.
const MAX_BATCH_BYTES: u64 = 512 << 10;
/// Sequence numbers have 31 bits and wrap around.
const SEQUENCE_MASK: u64 = 0x7fff_ffff;

#[derive(Debug, Default)]
pub(super) struct Written {
    /// The offsets on Kafka.
    pub(super) offsets: Range<Offset>,
    /// The translated offsets of the cursors that precede a restored record.
    cursors: BTreeMap<Offset, Offset>,
    pub(super) oldest_timestamp: Option<u64>,
    /// About their size before compression.
    pub(super) bytes: u64,
}

impl Written {
    /// The offset on Kafka of a group's next record.
    pub(super) fn translate(&self, cursor: Offset) -> Offset {
        self.cursors.get(&cursor).copied().unwrap_or(self.offsets.end)
    }
}

pub(super) struct PartitionWriter<'a> {
    restore: &'a Restore,
    partition: &'a Partition,
    report: &'a dyn Fn(MappedRange) -> Result,
    /// `None` after its last record.
    source: Option<Source>,
    /// The next records, each with the codec of its batch.
    queue: VecDeque<(ReadRecord, Codec)>,
    queued_bytes: usize,
    batch_bytes: usize,
    /// `None` while the partition's end is unknown.
    leader: Option<Leader>,
    /// Reads the records that Kafka has beyond the written ones.
    existing: RecordReader<'a>,
    untranslated: BTreeSet<Offset>,
    written: Written,
}

impl<'a> PartitionWriter<'a> {
    pub(super) fn new(
        restore: &'a Restore,
        partition: &'a Partition,
        report: &'a dyn Fn(MappedRange) -> Result,
    ) -> Self {
        let base = restore.progress.bases[partition];
        let stream = restore.plan.source.partition(partition.index);
        let uncompacted_from = restore.uncompacted_from(partition.index);
        let source = Source::new(&restore.client, &stream, restore.records_as_of, uncompacted_from);
        // Compression can enlarge a batch.
        let limits = [MAX_MESSAGE_BYTES, "segment.bytes"]
            .map(|name| limit(&restore.plan.settings, name).map(|bytes| bytes / 2));
        Self {
            restore,
            partition,
            report,
            source: Some(source),
            queue: VecDeque::new(),
            queued_bytes: 0,
            batch_bytes: limits.into_iter().flatten().fold(MAX_BATCH_BYTES, u64::min) as usize,
            leader: None,
            existing: RecordReader::new(&restore.target.kafka, partition, base..base),
            untranslated: restore
                .groups
                .values()
                .filter_map(|offsets| Some(offsets.get(partition)?.offset))
                .collect(),
            written: Written { offsets: base..base, ..Written::default() },
        }
    }

    pub(super) async fn run(mut self) -> Result<Written> {
        while self.fill().await? {
            let count = match self.restore.progress.phase {
                Phase::Records => retry(async || self.write().await).await?,
                Phase::Settings | Phase::Done => self.queue.len(),
            };
            self.pass(count)?;
        }
        let partition = self.partition.index;
        let end = self.restore.copy.partitions[&partition].offsets.end;
        (self.report)(MappedRange { partition, source: end..end, target: self.written.offsets.end })?;
        Ok(self.written)
    }

    /// Returns whether any records are left.
    async fn fill(&mut self) -> Result<bool> {
        while let Some(source) = self.source.as_mut()
            && self.queued_bytes < self.batch_bytes
        {
            let Some((records, codec)) = source.next().await? else {
                self.source = None;
                break;
            };
            for read in records {
                if self.restore.before_timestamp.is_some_and(|before| read.record.timestamp >= before) {
                    self.source = None;
                    break;
                }
                let timestamps = [self.written.oldest_timestamp, read.record.timestamp.try_into().ok()];
                self.written.oldest_timestamp = timestamps.into_iter().flatten().min();
                self.queued_bytes += weight(&read);
                self.written.bytes += weight(&read) as u64;
                self.queue.push_back((read, codec));
            }
        }
        Ok(!self.queue.is_empty())
    }

    /// Returns how many of the queued records are on Kafka now.
    async fn write(&mut self) -> Result<usize> {
        let leader = match self.leader.take() {
            Some(leader) => leader,
            None => self.find_end().await?,
        };
        let count = match self.existing.unread.end.since(self.written.offsets.end) {
            0 => self.produce(&leader).await?,
            existing => self.compare(existing.min(self.queue.len() as u64) as usize).await?,
        };
        self.leader = Some(leader);
        Ok(count)
    }

    async fn find_end(&mut self) -> Result<Leader> {
        let kafka = &self.restore.target.kafka;
        let topic = kafka.topic(&self.partition.topic).await?;
        let leader = topic.leader(self.partition)?;
        let end =
            offsets::list_at(kafka, &leader.address, &[(self.partition, leader.epoch)], Bound::HighWatermark)
                .await?[self.partition];
        if end < self.written.offsets.end || topic.id != self.restore.progress.topic_id {
            return Err(mismatch(self.partition, end));
        }
        self.existing = RecordReader::new(kafka, self.partition, self.written.offsets.end..end);
        Ok(leader.clone())
    }

    async fn compare(&mut self, count: usize) -> Result<usize> {
        for (index, (expected, _)) in (0..).zip(self.queue.iter().take(count)) {
            let offset = self.written.offsets.end.plus(index);
            match self.existing.next().await {
                Ok(Some((found, record))) if found == offset && record == expected.record => {}
                Err(error) if !error.is(ResponseError::OffsetOutOfRange) => return Err(error),
                _ => return Err(mismatch(self.partition, offset)),
            }
        }
        Ok(count)
    }

    async fn produce(&self, leader: &Leader) -> Result<usize> {
        let batch = self.next_batch()?;
        let expected = self.written.offsets.end;
        match topics::produce(
            &self.restore.target.kafka,
            &leader.address,
            self.partition,
            batch.bytes().clone(),
        )
        .await
        {
            Ok(Some(base)) if base == expected => Ok(batch.count() as usize),
            Ok(Some(_)) => Err(mismatch(self.partition, expected)),
            Ok(None) => Err(Error::NotReady(format!(
                "Kafka has not said where the records of {} are",
                self.partition
            ))),
            // An earlier request has arrived late, or the broker's log doesn't have the temporary settings yet.
            Err(error) if RETRIED.into_iter().any(|code| error.is(code)) => {
                Err(Error::NotReady(error.to_string()))
            }
            Err(error) if error.is(ResponseError::MessageTooLarge) => Err(Error::rejected(
                format!("{error} ({} bytes)", batch.bytes().len()),
                "repeat the command with --set max.message.bytes=BYTES",
            )),
            Err(error) => Err(error),
        }
    }

    fn next_batch(&self) -> Result<Batch> {
        let compression = self.queue.front().map(|(_, codec)| *codec).unwrap_or_default();
        let mut builder = BatchBuilder::new(Limits::NONE);
        for (read, _) in &self.queue {
            if !builder.is_empty() && builder.size_with(&read.record) > self.batch_bytes {
                break;
            }
            builder.push_record(&read.record)?;
        }
        let progress = &self.restore.progress;
        let sequence = (self.written.offsets.end.since(self.written.offsets.start) & SEQUENCE_MASK) as u32;
        let producer = Some(Producer {
            id: ProducerId::new(progress.producer_id),
            epoch: progress.producer_epoch,
            sequence,
        });
        Ok(builder.finish(Options { compression, producer, arrival: None })?)
    }

    /// Removes records that are on Kafka from the queue, and maps their offsets.
    fn pass(&mut self, count: usize) -> Result {
        let passed = Vec::from_iter(self.queue.drain(..count).map(|(read, _)| read));
        self.queued_bytes -= passed.iter().map(weight).sum::<usize>();
        for run in passed.chunk_by(|one, next| one.offset.next() == next.offset) {
            let source = run[0].offset..run[0].offset.plus(run.len() as u64);
            let target = self.written.offsets.end;
            let later = self.untranslated.split_off(&source.end);
            let reached = std::mem::replace(&mut self.untranslated, later);
            self.written
                .cursors
                .extend(reached.into_iter().map(|cursor| (cursor, target.plus(cursor.since(source.start)))));
            self.written.offsets.end = target.plus(run.len() as u64);
            (self.report)(MappedRange { partition: self.partition.index, source, target })?;
        }
        Ok(())
    }
}

const RETRIED: [ResponseError; 3] = [
    ResponseError::OutOfOrderSequenceNumber,
    ResponseError::DuplicateSequenceNumber,
    ResponseError::InvalidTimestamp,
];

/// About the encoded size.
fn weight(ReadRecord { record, .. }: &ReadRecord) -> usize {
    let size = |part: &Option<bytes::Bytes>| part.as_ref().map_or(0, bytes::Bytes::len);
    16 + size(&record.key)
        + size(&record.value)
        + record.headers.iter().map(|(name, value)| name.len() + size(value)).sum::<usize>()
}

pub(super) fn mismatch(partition: &Partition, offset: Offset) -> Error {
    Error::rejected(
        format!(
            "{partition} differs from the restored records at offset {offset} or before it, so the restore is invalid"
        ),
        "stop the topic's producers, delete the topic on Kafka, and restore it again",
    )
}
