//! Moves the end of a new partition to its base. Kafka rejects sparse batches from clients, so this writes empty records and deletes them.

use std::ops::Range;

use duramen_types::batch::{Batch, BatchBuilder, Codec, Limits, Options, Record};
use duramen_types::{Offset, Producer, ProducerId};
use kafka_protocol::ResponseError;

use super::job::TopicRestore;
use super::progress::{Checkpoint, TopicProgress};
use super::scanner::{SEQUENCE_MASK, START_AGAIN, Scanner};
use super::survey::{batch_bytes, now_ms};
use super::writer::next_epoch;
use crate::error::retry;
use crate::kafka::{Leader, topics};
use crate::{Error, Result};

/// The encoded size of one record, before compression.
const RECORD_BYTES: usize = 10;
/// The padding is deleted whenever this much of it was written.
const MAX_UNDELETED_BYTES: u64 = 1 << 30;

pub(super) struct Padder<'a> {
    topic: &'a TopicRestore,
    progress: TopicProgress,
    index: u32,
    report: &'a dyn Fn(u64),
    /// The offsets that are left. Everything before them is padding.
    unwritten: Range<Offset>,
    undeleted_bytes: u64,
    epoch: u16,
    sequence: u32,
    /// `None` while the partition's end is unknown.
    leader: Option<Leader>,
}

impl<'a> Padder<'a> {
    pub(super) fn new(topic: &'a TopicRestore, index: u32, report: &'a dyn Fn(u64)) -> Self {
        let progress = topic.progress.borrow();
        let partition = &progress.partitions[&index];
        Self {
            topic,
            progress: progress.topic.clone(),
            index,
            report,
            unwritten: Offset::ZERO..partition.base,
            undeleted_bytes: 0,
            epoch: partition.checkpoint.epoch,
            sequence: 0,
            leader: None,
        }
    }

    pub(super) async fn run(mut self) -> Result {
        if self.unwritten.is_empty() {
            return Ok(());
        }
        while !self.unwritten.is_empty() {
            retry(async || self.write().await).await?;
            if self.undeleted_bytes >= MAX_UNDELETED_BYTES || self.unwritten.is_empty() {
                self.topic.target.delete_before(self.index, self.unwritten.start).await?;
                self.undeleted_bytes = 0;
            }
        }
        // The records get their own epoch, so their sequence numbers start at 0.
        let stored = self.topic.progress.borrow().partitions[&self.index].checkpoint;
        self.topic.set_checkpoint(self.index, Checkpoint { epoch: next_epoch(self.epoch)?, ..stored });
        Ok(())
    }

    async fn write(&mut self) -> Result {
        let leader = match self.leader.take() {
            Some(leader) => leader,
            None => self.find_end().await?,
        };
        if self.unwritten.is_empty() {
            return Ok(());
        }
        let batch = self.next_batch()?;
        let partition = self.topic.target.partition(self.index);
        match topics::produce(&self.topic.target.kafka, &leader.address, &partition, batch.bytes().clone())
            .await
        {
            Ok(Some(base)) if base == self.unwritten.start => {}
            Ok(_) => {
                return Err(Error::NotReady(format!(
                    "the padding of {partition} is not where it was expected"
                )));
            }
            Err(error) if OTHER_EPOCH_HELPS.into_iter().any(|code| error.is(code)) => {
                return Err(Error::NotReady(error.to_string()));
            }
            Err(error) => return Err(error),
        }
        self.sequence = self.sequence.wrapping_add(batch.count()) & SEQUENCE_MASK;
        self.undeleted_bytes += batch.bytes().len() as u64;
        self.advance_to(self.unwritten.start.plus(batch.count().into()));
        self.leader = Some(leader);
        Ok(())
    }

    fn advance_to(&mut self, end: Offset) {
        (self.report)(end.since(self.unwritten.start));
        self.unwritten.start = end;
    }

    /// Checks that the partition has only padding. The next batch begins a new epoch, because Kafka's last one may be deleted.
    async fn find_end(&mut self) -> Result<Leader> {
        let offsets = self.unwritten.start..Offset::MAX;
        let mut scanner = Scanner::open(&self.topic.target, &self.progress, self.index, offsets).await?;
        while let Some((batch, producer)) = scanner.next_own().await? {
            self.epoch = self.epoch.max(producer.epoch);
            self.undeleted_bytes += batch.bytes.len() as u64;
        }
        if scanner.foreign.records > 0 {
            let what = format!(
                "{}, which the deletion of the padding would remove",
                scanner.foreign.describe(&scanner.partition)
            );
            return Err(Error::rejected(
                what,
                "stop those producers, repeat the command with --cancel, and restore the topic without --keep-offsets or under another name",
            ));
        }
        if scanner.bounds.end > self.unwritten.end {
            return Err(Error::rejected(format!("{} has too much padding", scanner.partition), START_AGAIN));
        }
        self.advance_to(scanner.bounds.end);
        self.epoch = next_epoch(self.epoch)?;
        self.sequence = 0;
        Ok(scanner.leader)
    }

    fn next_batch(&self) -> Result<Batch> {
        let most = (batch_bytes(&self.progress.settings) / RECORD_BYTES).max(1) as u64;
        // A compacted topic rejects a record without a key.
        let record =
            Record { key: Some(bytes::Bytes::new()), timestamp: now_ms().cast_signed(), ..Record::default() };
        let mut builder = BatchBuilder::new(Limits::NONE);
        for _ in 0..self.unwritten.end.since(self.unwritten.start).min(most) {
            builder.push_record(&record)?;
        }
        let id = ProducerId::new(self.progress.producer_id);
        let producer = Some(Producer { id, epoch: self.epoch, sequence: self.sequence });
        Ok(builder.finish(Options { compression: Codec::Zstd, producer, arrival: None })?)
    }
}

const OTHER_EPOCH_HELPS: [ResponseError; 4] = [
    ResponseError::DuplicateSequenceNumber,
    ResponseError::InvalidProducerEpoch,
    ResponseError::OutOfOrderSequenceNumber,
    ResponseError::UnknownProducerId,
];
