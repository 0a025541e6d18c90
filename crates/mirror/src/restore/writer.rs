//! Writes one partition to Kafka, with one request in flight.
//!
//! Kafka expires a producer by its records' timestamps, so it may not deduplicate a retry. The writer therefore reads the partition before
//! every retry, and continues after its own last batch.

use std::collections::VecDeque;

use duramen_types::batch::{Batch, BatchBuilder, Limits, Options};
use duramen_types::{Offset, Producer, ProducerId};
use kafka_protocol::ResponseError;

use super::job::TopicRestore;
use super::progress::{Checkpoint, Mode, SourcePosition, TopicProgress};
use super::scanner::{SEQUENCE_MASK, START_AGAIN, Scanner};
use super::source::{Source, SourceRecord, SourceTopic};
use super::survey::batch_bytes;
use super::topic_settings::TopicSettings;
use crate::error::retry;
use crate::kafka::{Leader, Partition, topics};
use crate::{Error, Result};

pub(super) struct PartitionWriter<'a> {
    topic: &'a TopicRestore,
    progress: TopicProgress,
    partition: Partition,
    /// Gets the number of records that have reached Kafka.
    report: &'a dyn Fn(u64),
    source: Source<'a>,
    /// The records that follow the checkpoint.
    queue: VecDeque<SourceRecord>,
    queued_bytes: usize,
    batch_bytes: usize,
    checkpoint: Checkpoint,
    /// `None` while Kafka may have a batch behind the checkpoint.
    leader: Option<Leader>,
}

impl<'a> PartitionWriter<'a> {
    pub(super) fn new(
        topic: &'a TopicRestore,
        source: SourceTopic<'a>,
        index: u32,
        report: &'a dyn Fn(u64),
    ) -> Self {
        let progress = topic.progress.borrow();
        let partition = &progress.partitions[&index];
        let checkpoint = partition.checkpoint;
        report(checkpoint.source.offset.since(partition.first.offset));
        Self {
            topic,
            progress: progress.topic.clone(),
            partition: topic.target.partition(index),
            report,
            source: source.open(index, partition, checkpoint.source),
            queue: VecDeque::new(),
            queued_bytes: 0,
            batch_bytes: batch_bytes(&progress.topic.settings),
            checkpoint,
            leader: None,
        }
    }

    pub(super) async fn run(mut self) -> Result {
        while self.fill().await? {
            retry(async || self.write().await).await?;
            self.topic.set_checkpoint(self.partition.index, self.checkpoint);
        }
        Ok(())
    }

    /// Returns whether any records are left.
    async fn fill(&mut self) -> Result<bool> {
        while self.queued_bytes < self.batch_bytes.max(1)
            && let Some(next) = self.source.next().await?
        {
            self.queued_bytes += next.weight();
            self.queue.push_back(next);
        }
        Ok(!self.queue.is_empty())
    }

    /// Moves the checkpoint, by writing a batch or by finding one.
    async fn write(&mut self) -> Result {
        let leader = match self.leader.take() {
            Some(leader) => leader,
            None => self.find_end().await?.0,
        };
        // Kafka may have had all queued records.
        if self.queue.is_empty() {
            self.leader = Some(leader);
            return Ok(());
        }
        let batch = self.next_batch()?;
        let count = batch.count();
        let bytes = batch.into_bytes();
        let base =
            match topics::produce(&self.topic.target.kafka, &leader.address, &self.partition, bytes.clone())
                .await
            {
                Ok(Some(base)) if base >= self.checkpoint.target => base,
                Ok(_) => {
                    return Err(Error::NotReady(format!(
                        "Kafka takes a batch for {} for a duplicate",
                        self.partition
                    )));
                }
                Err(error) => return Err(self.handle(error, bytes.len()).await?),
            };
        if base > self.checkpoint.target && self.progress.keeps_compaction {
            return Err(self.interrupted_by_foreign_record(self.checkpoint.target));
        }
        let last = self.drop_queued(count.into()).expect("the batch has queued records");
        self.checkpoint = Checkpoint {
            source: SourcePosition { offset: last.next(), skip: 0 },
            target: base.plus(count.into()),
            sequence: self.checkpoint.sequence.wrapping_add(count) & SEQUENCE_MASK,
            ..self.checkpoint
        };
        self.leader = Some(leader);
        Ok(())
    }

    /// Moves the checkpoint behind the batches of earlier attempts. It also returns the number of their records.
    async fn find_end(&mut self) -> Result<(Leader, u64)> {
        let mut checkpoint = self.checkpoint;
        let offsets = checkpoint.target..Offset::MAX;
        let mut scanner =
            Scanner::open(&self.topic.target, &self.progress, self.partition.index, offsets).await?;
        if scanner.bounds.end < checkpoint.target {
            let what = format!("Kafka has lost restored records at the end of {}", self.partition);
            return Err(Error::rejected(what, START_AGAIN));
        }
        let found = scanner.advance(&mut checkpoint).await?;
        if self.progress.keeps_compaction
            && let Some(offset) = scanner.foreign.first()
        {
            return Err(self.interrupted_by_foreign_record(offset));
        }
        self.checkpoint = checkpoint;
        self.drop_queued(found);
        Ok((scanner.leader, found))
    }

    /// Passes records that are on Kafka. Returns the offset of the last one among them that was queued.
    fn drop_queued(&mut self, count: u64) -> Option<Offset> {
        (self.report)(count);
        let queued = count.min(self.queue.len() as u64);
        self.source.skip(count - queued);
        let mut last = None;
        for dropped in self.queue.drain(..queued as usize) {
            self.queued_bytes -= dropped.weight();
            last = Some(dropped.offset);
        }
        last
    }

    /// Removes the cause of a rejection if possible, and then returns a transient error.
    async fn handle(&mut self, error: Error, batch_bytes: usize) -> Result<Error> {
        let Error::Kafka { code, .. } = error else { return Ok(error) };
        match ResponseError::try_from_code(code) {
            // An earlier request has arrived late.
            Some(ResponseError::OutOfOrderSequenceNumber | ResponseError::DuplicateSequenceNumber) => {}
            // Some brokers accept a producer that they have forgotten only from its first sequence number.
            Some(ResponseError::UnknownProducerId | ResponseError::InvalidProducerEpoch) => {
                if self.find_end().await?.1 == 0 {
                    self.checkpoint.epoch = next_epoch(self.checkpoint.epoch)?;
                    self.checkpoint.sequence = 0;
                    self.topic.set_checkpoint(self.partition.index, self.checkpoint);
                    self.topic.save().await?;
                }
            }
            Some(ResponseError::InvalidTimestamp) if self.progress.mode == Mode::Append => {
                return Ok(Error::rejected(
                    error.to_string(),
                    "lift the topic's message.timestamp limits, and repeat the command",
                ));
            }
            Some(ResponseError::InvalidTimestamp) => {
                TopicSettings(&self.topic.target).lift_timestamp_limits().await?
            }
            Some(ResponseError::MessageTooLarge) => {
                return Ok(Error::rejected(
                    format!("{error} ({batch_bytes} bytes)"),
                    "repeat the command with --set max.message.bytes=BYTES",
                ));
            }
            _ => return Ok(error),
        }
        Ok(Error::NotReady(error.to_string()))
    }

    fn next_batch(&self) -> Result<Batch> {
        let compression = self.queue.front().map(|next| next.codec).unwrap_or_default();
        let mut builder = BatchBuilder::new(Limits::NONE);
        for SourceRecord { record, .. } in &self.queue {
            if !builder.is_empty() && builder.size_with(record) > self.batch_bytes {
                break;
            }
            builder.push_record(record)?;
        }
        let Checkpoint { epoch, sequence, .. } = self.checkpoint;
        let producer = Some(Producer { id: ProducerId::new(self.progress.producer_id), epoch, sequence });
        Ok(builder.finish(Options { compression, producer, arrival: None })?)
    }

    fn interrupted_by_foreign_record(&self, offset: Offset) -> Error {
        let what = format!(
            "another producer has written to {} at offset {offset}, and compaction would replace its values with restored ones",
            self.partition
        );
        Error::rejected(what, "repeat the command with --cancel, and restore the topic under another name")
    }
}

pub(super) fn next_epoch(epoch: u16) -> Result<u16> {
    let next = epoch.checked_add(1).filter(|next| *next < i16::MAX.cast_unsigned());
    next.ok_or_else(|| Error::rejected("the restore has used up its producer's epochs", START_AGAIN))
}
