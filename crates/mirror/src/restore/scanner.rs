//! Reads the batches that a partition has on Kafka, and tells the restore's own ones from foreign ones.

use std::collections::VecDeque;
use std::ops::Range;

use duramen_types::batch::FetchedBatch;
use duramen_types::{Offset, Producer, counted};
use kafka_protocol::ResponseError;

use super::progress::{Checkpoint, TopicProgress};
use super::target::Target;
use crate::error::retry;
use crate::kafka::offsets::{self, Bound};
use crate::kafka::{Leader, Partition, fetch};
use crate::{Error, Result};

/// Sequence numbers have 31 bits and wrap around.
pub(super) const SEQUENCE_MASK: u32 = 0x7fff_ffff;
/// A message names this many ranges of a partition.
const MAX_LISTED_RANGES: usize = 5;
pub(super) const START_AGAIN: &str = "repeat the command with --cancel, and then start the restore again";

/// The records of other producers.
#[derive(Debug, Clone, Default)]
pub(super) struct Foreign {
    pub(super) records: u64,
    /// The offsets of the first ones.
    pub(super) ranges: Vec<Range<Offset>>,
}

impl Foreign {
    fn add(&mut self, batch: &FetchedBatch) {
        self.records += u64::from(batch.count);
        let is_full = self.ranges.len() >= MAX_LISTED_RANGES;
        match self.ranges.last_mut() {
            Some(last) if last.end == batch.offsets.start => last.end = batch.offsets.end,
            _ if is_full => {}
            _ => self.ranges.push(batch.offsets.clone()),
        }
    }

    pub(super) fn first(&self) -> Option<Offset> {
        self.ranges.first().map(|range| range.start)
    }

    pub(super) fn describe(&self, partition: &Partition) -> String {
        let ranges = Vec::from_iter(self.ranges.iter().map(describe_range));
        let others = if ranges.len() == MAX_LISTED_RANGES { " and possibly later ones" } else { "" };
        let records = counted(self.records, "record");
        format!("{partition} has {records} of other producers, at offsets {}{others}", ranges.join(", "))
    }
}

pub(super) fn describe_range(range: &Range<Offset>) -> String {
    match range.end.previous().filter(|last| *last > range.start) {
        Some(last) => format!("{} to {last}", range.start),
        None => range.start.to_string(),
    }
}

pub(super) struct Scanner<'a> {
    target: &'a Target,
    pub(super) partition: Partition,
    topic_id: uuid::Uuid,
    producer_id: u64,
    pub(super) leader: Leader,
    /// The partition's offsets when the scan began.
    pub(super) bounds: Range<Offset>,
    unread: Range<Offset>,
    batches: VecDeque<FetchedBatch>,
    /// The foreign records that the scan has passed.
    pub(super) foreign: Foreign,
}

impl<'a> Scanner<'a> {
    /// Begins a scan of those `offsets` that the partition has now.
    pub(super) async fn open(
        target: &'a Target,
        progress: &TopicProgress,
        index: u32,
        offsets: Range<Offset>,
    ) -> Result<Self> {
        let partition = target.partition(index);
        let (leader, bounds) = retry(async || locate(target, &partition, progress.topic_id).await).await?;
        Ok(Self {
            target,
            partition,
            topic_id: progress.topic_id,
            producer_id: progress.producer_id,
            leader,
            unread: offsets.start.max(bounds.start)..offsets.end.min(bounds.end),
            bounds,
            batches: VecDeque::new(),
            foreign: Foreign::default(),
        })
    }

    /// The restore's next batch.
    pub(super) async fn next_own(&mut self) -> Result<Option<(FetchedBatch, Producer)>> {
        while !self.unread.is_empty() {
            let Some(batch) = self.batches.pop_front() else {
                retry(async || self.fetch().await).await?;
                continue;
            };
            self.unread.start = batch.offsets.end;
            match fetch::producer_of(&batch) {
                _ if batch.offsets.start >= self.unread.end => break,
                Some(producer) if producer.id.get() == self.producer_id => {
                    return Ok(Some((batch, producer)));
                }
                _ if batch.is_control || batch.count == 0 => {}
                _ => self.foreign.add(&batch),
            }
        }
        Ok(None)
    }

    async fn fetch(&mut self) -> Result {
        let result =
            fetch::uncommitted(&self.target.kafka, &self.leader, &self.partition, self.unread.start).await;
        let error = match result {
            Ok(batches) if !batches.is_empty() => {
                self.batches = batches;
                return Ok(());
            }
            Ok(_) => Error::NotReady(format!("Kafka returns no records of {}", self.partition)),
            Err(error) => error,
        };
        let (leader, bounds) = locate(self.target, &self.partition, self.topic_id).await?;
        self.leader = leader;
        if error.is(ResponseError::OffsetOutOfRange) && bounds.start > self.unread.start {
            self.unread.start = bounds.start;
            return Ok(());
        }
        Err(error)
    }

    /// Moves a checkpoint behind the restore's last batch, and returns the number of records that it has passed.
    pub(super) async fn advance(&mut self, checkpoint: &mut Checkpoint) -> Result<u64> {
        let mut passed = 0;
        while let Some((batch, producer)) = self.next_own().await? {
            passed += u64::from(pass(checkpoint, producer, batch.offsets));
        }
        Ok(passed)
    }
}

/// Goes by sequence numbers, because compaction or retention may have removed earlier batches.
fn pass(checkpoint: &mut Checkpoint, producer: Producer, offsets: Range<Offset>) -> u32 {
    checkpoint.target = offsets.end;
    if producer.epoch > checkpoint.epoch {
        checkpoint.epoch = producer.epoch;
        checkpoint.sequence = 0;
    }
    let end = producer.sequence.wrapping_add(offsets.end.since(offsets.start) as u32) & SEQUENCE_MASK;
    let passed = end.wrapping_sub(checkpoint.sequence) & SEQUENCE_MASK;
    // This is a duplicate, which the verification will find.
    if producer.epoch < checkpoint.epoch || passed > SEQUENCE_MASK / 2 {
        return 0;
    }
    checkpoint.sequence = end;
    checkpoint.source.skip += u64::from(passed);
    passed
}

async fn locate(
    target: &Target,
    partition: &Partition,
    topic_id: uuid::Uuid,
) -> Result<(Leader, Range<Offset>)> {
    let topic = target.kafka.topic(&target.name).await?;
    if topic.id != topic_id {
        let what = format!("topic {} was deleted and created again during its restore", target.name);
        return Err(Error::rejected(what, "stop its clients, and repeat the command"));
    }
    let leader = topic.leader(partition)?;
    let bound = async |bound| {
        let found =
            offsets::list_at(&target.kafka, &leader.address, &[(partition, leader.epoch)], bound).await?;
        Ok::<_, Error>(found[partition])
    };
    Ok((leader.clone(), bound(Bound::Start).await?..bound(Bound::HighWatermark).await?))
}

#[cfg(test)]
mod tests {
    use duramen_types::ProducerId;

    use super::*;

    #[test]
    fn checkpoint_follows_sequences_through_gaps_wraps_and_epochs() {
        let mut checkpoint = Checkpoint { sequence: SEQUENCE_MASK - 4, ..Checkpoint::default() };
        for (epoch, sequence, records, passed) in [
            (0, SEQUENCE_MASK - 4, 10, 10),
            // The batch with the sequence numbers 5 to 7 is gone.
            (0, 8, 2, 5),
            (0, 0, 5, 0),
            (1, 0, 4, 4),
            (0, 10, 3, 0),
        ] {
            let producer = Producer { id: ProducerId::new(1), epoch, sequence };
            let offsets = checkpoint.target..checkpoint.target.plus(records);
            assert_eq!(pass(&mut checkpoint, producer, offsets), passed, "{epoch} {sequence}");
        }
        assert_eq!((checkpoint.source.skip, checkpoint.epoch, checkpoint.sequence), (19, 1, 4));
    }
}
