//! Fetches committed batches without decompressing them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::Buf as _;
use duramen_types::batch::{FetchedBatch, Record};
use duramen_types::{Offset, Producer, ProducerId};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse};

use super::{Kafka, Leader, Partition, by_topic, check, offset, omitted};
use crate::error::retry;
use crate::{Error, Result};

const READ_UNCOMMITTED: i8 = 0;
const READ_COMMITTED: i8 = 1;
/// Where a batch header has its producer id, epoch and first sequence number.
const PRODUCER_POSITION: usize = 43;
/// Waiting for this much keeps the number of requests and of log entries low.
const MIN_BYTES: i32 = 1 << 20;

/// One partition's part of a response.
#[derive(Debug)]
pub(crate) struct Fetched {
    /// The batches in order, each with whether it has committed records. All of them are before `stable`.
    pub(crate) batches: Vec<(FetchedBatch, bool)>,
    pub(crate) stable: Offset,
}

impl Fetched {
    /// The end of the last batch, if there is one. Only a batch moves the position. A response may also be empty because of a quota or its
    /// size limit.
    pub(crate) fn end(&self) -> Option<Offset> {
        self.batches.last().map(|(batch, _)| batch.offsets.end)
    }

    fn parse(partition: &Partition, data: PartitionData) -> Result<Self> {
        check(data.error_code, None, format_args!("the fetch of {partition}"))?;
        let stable = offset(data.last_stable_offset).ok_or_else(|| omitted("the last stable offset"))?;
        let listed = data.aborted_transactions.unwrap_or_default().into_iter();
        let mut upcoming = Vec::from_iter(listed.map(|aborted| {
            (offset(aborted.first_offset), ProducerId::new(aborted.producer_id.cast_unsigned()))
        }));
        upcoming.sort_unstable_by(|one, other| other.cmp(one));
        let mut aborting = BTreeSet::new();
        let mut records = data.records.unwrap_or_default();
        let mut fetched = Self { batches: Vec::new(), stable };
        loop {
            let batch = match FetchedBatch::take(&mut records) {
                Ok(Some(batch))
                    if batch.offsets.end <= stable && fetched.end() <= Some(batch.offsets.start) =>
                {
                    batch
                }
                // The batches before a corrupt one are still good, and the next fetch reports it.
                Err(error) if fetched.batches.is_empty() => return Err(error.into()),
                _ => return Ok(fetched),
            };
            while let Some((_, producer)) = upcoming.pop_if(|(first, _)| *first < Some(batch.offsets.end)) {
                aborting.insert(producer);
            }
            let is_aborted = batch.transaction.is_some_and(|producer| aborting.contains(&producer));
            if let Some(producer) = batch.transaction
                && batch.is_control
            {
                aborting.remove(&producer);
            }
            let is_committed = !is_aborted && !batch.is_control && batch.count > 0;
            fetched.batches.push((batch, is_committed));
        }
    }
}

/// Builds a fetch request for committed records. Each partition comes with its leader's epoch and its position. The broker fills the
/// response in this order.
pub(crate) fn request<'a>(
    partitions: impl IntoIterator<Item = (&'a Partition, i32, Offset)>,
    max_bytes: i32,
    wait: Duration,
) -> FetchRequest {
    let items = partitions.into_iter().map(|(partition, epoch, from)| {
        let item =
            FetchPartition::default().with_partition(partition.number()).with_current_leader_epoch(epoch);
        (partition, item.with_fetch_offset(from.get().cast_signed()).with_partition_max_bytes(max_bytes))
    });
    let topics =
        by_topic(items).map(|(name, items)| FetchTopic::default().with_topic(name).with_partitions(items));
    FetchRequest::default()
        .with_isolation_level(READ_COMMITTED)
        .with_max_wait_ms(wait.as_millis().try_into().unwrap_or(i32::MAX))
        .with_min_bytes(MIN_BYTES.min(max_bytes / 2))
        .with_max_bytes(max_bytes)
        .with_topics(topics.collect())
}

/// A throttled response omits its partitions.
pub(crate) fn parse(response: FetchResponse) -> Result<BTreeMap<Partition, Result<Fetched>>> {
    check(response.error_code, None, format_args!("a fetch"))?;
    let mut all = BTreeMap::new();
    for topic in response.responses {
        for data in topic.partitions {
            let Some(partition) = Partition::parse(&topic.topic, data.partition_index) else { continue };
            let fetched = Fetched::parse(&partition, data);
            all.insert(partition, fetched);
        }
    }
    Ok(all)
}

/// Fetches the next batches of one partition, including those of open and aborted transactions.
pub(crate) async fn uncommitted(
    kafka: &Kafka,
    leader: &Leader,
    partition: &Partition,
    from: Offset,
) -> Result<VecDeque<FetchedBatch>> {
    let request = request([(partition, leader.epoch, from)], MIN_BYTES, Duration::ZERO);
    let response = kafka.call(&leader.address, &request.with_isolation_level(READ_UNCOMMITTED)).await?;
    check(response.error_code, None, format_args!("a fetch"))?;
    let data = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
    let data = data.ok_or_else(|| omitted(partition))?;
    check(data.error_code, None, format_args!("the fetch of {partition}"))?;
    let mut records = data.records.unwrap_or_default();
    let mut batches = VecDeque::new();
    while let Some(batch) = FetchedBatch::take(&mut records)? {
        if batch.offsets.end > from {
            batches.push_back(batch);
        }
    }
    Ok(batches)
}

/// The idempotent producer of a batch, with the sequence number of its first record.
pub(crate) fn producer_of(batch: &FetchedBatch) -> Option<Producer> {
    let mut header = batch.bytes.get(PRODUCER_POSITION..)?;
    Some(Producer {
        id: ProducerId::new(header.try_get_i64().ok()?.try_into().ok()?),
        epoch: header.try_get_u16().ok()?,
        sequence: header.try_get_u32().ok()?,
    })
}

/// Reads the committed records of one partition, with retries.
#[derive(Debug)]
pub(crate) struct RecordReader<'a> {
    kafka: &'a Kafka,
    partition: Partition,
    leader: Option<Leader>,
    /// The offsets that are not decoded yet. An end of `Offset::MAX` stands for the last stable offset, when the reader gets there.
    pub(crate) unread: Range<Offset>,
    batches: VecDeque<(FetchedBatch, bool)>,
    records: VecDeque<(Offset, Record)>,
}

impl<'a> RecordReader<'a> {
    pub(crate) fn new(kafka: &'a Kafka, partition: &Partition, unread: Range<Offset>) -> Self {
        Self {
            kafka,
            partition: partition.clone(),
            leader: None,
            unread,
            batches: VecDeque::new(),
            records: VecDeque::new(),
        }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<(Offset, Record)>> {
        while self.records.is_empty() && !self.unread.is_empty() {
            let Some((batch, is_committed)) = self.batches.pop_front() else {
                retry(async || self.fetch().await).await?;
                continue;
            };
            if is_committed {
                self.records = self
                    .unread_records(&batch)
                    .or_else(|error| self.unread_records(&batch.with_valid_header_names().ok_or(error)?))?;
            }
            self.unread.start = self.unread.start.max(batch.offsets.end);
        }
        Ok(self.records.pop_front())
    }

    fn unread_records(&self, batch: &FetchedBatch) -> Result<VecDeque<(Offset, Record)>> {
        let mut records = VecDeque::new();
        for record in &batch.open()?.records(batch.offsets.start)? {
            let record = record?;
            if self.unread.contains(&record.offset) {
                records.push_back((record.offset, record.to_record()));
            }
        }
        Ok(records)
    }

    async fn fetch(&mut self) -> Result {
        let partition = &self.partition;
        let leader = match self.leader.take() {
            Some(leader) => leader,
            None => self.kafka.topic(&partition.topic).await?.leader(partition)?.clone(),
        };
        let request = request([(partition, leader.epoch, self.unread.start)], MIN_BYTES, Duration::ZERO);
        let fetched = parse(self.kafka.call(&leader.address, &request).await?)?
            .remove(partition)
            .ok_or_else(|| omitted(partition))??;
        self.leader = Some(leader);
        let end = fetched.end().unwrap_or_default().max(self.unread.start);
        if self.unread.end == Offset::MAX && end >= fetched.stable {
            self.unread.end = end;
        } else if end == self.unread.start {
            return Err(Error::NotReady(format!("Kafka returns no records of {partition} at offset {end}")));
        }
        self.batches = fetched.batches.into();
        Ok(())
    }
}
