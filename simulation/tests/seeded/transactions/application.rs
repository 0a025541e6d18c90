//! For each input record, a worker writes two outputs to different partitions, updates a compacted total, and commits its offset.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::{Buf as _, Bytes};
use duramen_node::kafka::{
    Acks, ErrorCode, FetchLimits, FetchPosition, Isolation, KafkaResult, MemberRef, OffsetCommit,
    ProducerRef, Protocol, Session, TopicPartition,
};
use duramen_types::batch::{self, BatchBuilder, Limits, Options};
use duramen_types::transaction::ProducerEpoch;
use duramen_types::{Offset, Producer};

use super::network::Network;
use super::views::values_of;

pub const INPUT: &str = "input";
pub const OUTPUT: &str = "output";
pub const TOTALS: &str = "totals";
pub const GROUP: &str = "application";
pub const OUTPUT_PARTITIONS: u32 = 3;
/// The transactional id and the protocol of each input partition.
pub const WORKERS: [(&str, Protocol); 2] =
    [("worker-0", Protocol::Version1), ("worker-1", Protocol::Version2)];
pub const TIMEOUT_MS: u64 = 1500;
/// The value of the records that nobody asks to commit.
const POISON: &str = "poison";

/// For each input partition, the offset after the last acknowledged commit.
pub type Acknowledged = Rc<[Cell<u64>; 2]>;

pub fn batch_of(key: &str, values: &[&str], producer: Option<Producer>) -> Bytes {
    let mut builder = BatchBuilder::new(Limits::default());
    values.iter().for_each(|value| {
        builder.push(1, Some(key.as_bytes()), Some(value.as_bytes()), []).expect("it is small")
    });
    let mut bytes =
        builder.finish(Options { producer, ..Options::default() }).expect("it is small").bytes().to_vec();
    // The transactional bit is among the attributes, which follow the checksum.
    bytes[22] |= u8::from(producer.is_some()) << 4;
    let checksum = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&checksum.to_be_bytes());
    bytes.into()
}

pub async fn committed_offset(session: &Session, client_id: &str, worker: usize) -> KafkaResult<u64> {
    let input = TopicPartition { topic: INPUT, index: worker as i32 };
    let offsets = session
        .client(client_id)
        .fetch_offsets_with_epochs(GROUP, Some([input].into()), Isolation::ReadCommitted)
        .await?;
    Ok(offsets[INPUT][&input.index].clone()?.map_or(0, |found| found.committed.offset.get()))
}

/// Starts a new instance whenever the last one was fenced. Two of these for one worker make zombies of each other.
pub async fn work(network: Rc<Network>, worker: usize, acknowledged: Acknowledged) -> Result<()> {
    let (transactional_id, protocol) = WORKERS[worker];
    loop {
        network.sleep(0..1200).await;
        let init = async move |session: Session| {
            session.client("").init_transactions(transactional_id, None, TIMEOUT_MS as i32).await
        };
        let producer = network.call(init).await?;
        let claimed = ProducerRef { transactional_id, producer, protocol };
        let mut instance = Instance { network: &network, worker, claimed, sequences: Default::default() };
        let promised = acknowledged[worker].get();
        let mut offset =
            network.call(async move |session| committed_offset(&session, "", worker).await).await?;
        ensure!(offset >= promised, "worker {worker} resumes at {offset}, but {promised} was acknowledged");
        let error = loop {
            let commits = network.pick(0..3) > 0;
            if let Err(error) = instance.process(offset, commits).await {
                break error;
            }
            offset += u64::from(commits);
            acknowledged[worker].update(|highest| highest.max(offset));
            network.sleep(0..80).await;
        };
        let fenced =
            [ErrorCode::ProducerFenced, ErrorCode::InvalidProducerEpoch, ErrorCode::InvalidProducerIdMapping];
        ensure!(fenced.contains(&error.code), "worker {worker} has failed: {error}");
    }
}

struct Instance<'a> {
    network: &'a Network,
    worker: usize,
    claimed: ProducerRef<'static>,
    /// Those of the output partitions, and then that of the totals.
    sequences: [u32; OUTPUT_PARTITIONS as usize + 1],
}

impl Instance<'_> {
    async fn process(&mut self, offset: u64, commits: bool) -> KafkaResult<()> {
        let value = if commits { format!("{} {offset}", self.worker) } else { POISON.to_owned() };
        let skipped = self.network.pick(0..OUTPUT_PARTITIONS.into()) as usize;
        for target in (0..self.sequences.len()).filter(|target| *target != skipped) {
            self.write(target, &value).await?;
        }
        self.commit_offset(offset + 1).await?;
        if self.network.pick(0..40) == 0 {
            self.network.sleep(0..2 * TIMEOUT_MS).await;
        }
        let next = self.end(commits).await?;
        if next != self.claimed.producer {
            self.claimed.producer = next;
            self.sequences = Default::default();
        }
        Ok(())
    }

    async fn write(&mut self, target: usize, value: &str) -> KafkaResult<()> {
        let claimed = self.claimed;
        let (topic, index) =
            if target < OUTPUT_PARTITIONS as usize { (OUTPUT, target as i32) } else { (TOTALS, 0) };
        let partition = TopicPartition { topic, index };
        if claimed.protocol == Protocol::Version1 {
            self.network
                .call(async move |session| {
                    session.client("").add_partitions_to_transaction(claimed, &[partition]).await
                })
                .await?;
        }
        let ProducerEpoch { id, epoch } = claimed.producer;
        let batch = batch_of(
            claimed.transactional_id,
            &[value],
            Some(Producer { id, epoch, sequence: self.sequences[target] }),
        );
        self.sequences[target] += 1;
        let produce = async move |session: Session| {
            let transaction = Some((claimed.transactional_id, claimed.protocol));
            session
                .client("")
                .produce_in(transaction, Acks::All, vec![(partition, batch)])
                .await?
                .await
                .remove(0)
                .map(drop)
        };
        self.send_late_copy(produce.clone());
        self.network.call(produce).await
    }

    async fn commit_offset(&self, offset: u64) -> KafkaResult<()> {
        let claimed = self.claimed;
        let input = TopicPartition { topic: INPUT, index: self.worker as i32 };
        let commit = async move |session: Session| {
            let offsets = vec![(
                input,
                OffsetCommit { offset: offset.cast_signed(), leader_epoch: -1, metadata: String::new() },
            )];
            let no_member = MemberRef { id: "", instance: None, generation: -1 };
            session
                .client("")
                .commit_offsets_in_transaction(claimed, GROUP, no_member, offsets)
                .await?
                .remove(0)
        };
        if claimed.protocol == Protocol::Version2 {
            self.send_late_copy(commit);
            return self.network.call(commit).await;
        }
        self.network
            .call(async move |session| session.client("").add_group_to_transaction(claimed, GROUP).await)
            .await?;
        // In version 1, nothing can tell late offsets from those of the next transaction. So this request is never abandoned.
        loop {
            match self.network.send(0, commit).await {
                Ok(result) if !result.as_ref().is_err_and(|error| error.code.is_transient()) => {
                    return result;
                }
                _ => self.network.sleep(0..10).await,
            }
        }
    }

    async fn end(&self, commits: bool) -> KafkaResult<ProducerEpoch> {
        let claimed = self.claimed;
        self.send_late_copy(async move |session| {
            session.client("").end_transaction(claimed, commits).await.map(drop)
        });
        // Only a client that is still waiting repeats the request on its connection.
        let waiting = std::sync::Arc::new(());
        let client = std::sync::Arc::downgrade(&waiting);
        let end =
            async move |session: Session| match session.client("").end_transaction(claimed, commits).await {
                Err(error)
                    if error.code == ErrorCode::CoordinatorLoadInProgress && client.strong_count() > 0 =>
                {
                    session.client("").end_transaction(claimed, commits).await
                }
                result => result,
            };
        self.network.call(end).await
    }

    fn send_late_copy<F: Future<Output = KafkaResult<()>> + Send>(
        &self,
        request: impl FnOnce(Session) -> F + Send + 'static,
    ) {
        drop(self.network.send(self.network.pick(1..300), request));
    }
}

/// A `read_committed` consumer, which must get no record of an aborted attempt.
pub async fn consume(network: Rc<Network>, index: i32) -> Result<()> {
    let mut seen = BTreeSet::new();
    let mut position = Offset::ZERO;
    loop {
        network.sleep(0..200).await;
        let fetch = async move |session: Session| {
            let wanted =
                FetchPosition { offset: position.get().cast_signed(), leader_epoch: -1, max_bytes: 1000 };
            let limits = FetchLimits { max_wait: Duration::from_millis(500), min_bytes: 1, max_bytes: 1000 };
            session
                .client("")
                .fetch(vec![(TopicPartition { topic: OUTPUT, index }, wanted)], limits)
                .await?
                .partitions
                .remove(0)
        };
        let mut batches = match network.call(fetch).await {
            // The trim is undone soon.
            Err(error) if error.code == ErrorCode::OffsetOutOfRange => continue,
            fetched => Bytes::from(fetched?.records.concat()),
        };
        while let Some(mut length) = batches.get(8..12) {
            let size = 12 + length.get_u32() as usize;
            let (base, stored) = batch::normalise(batches.split_to(size))?;
            position = base.next();
            if stored != batch::abort_marker() {
                let value = values_of(stored)?.remove(0);
                ensure!(
                    value != POISON && seen.insert(value.clone()),
                    "partition {index} has delivered {value:?} at offset {base}"
                );
            }
        }
    }
}
