//! Appends the batches of Produce requests.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use duramen_api::{Code, Error, StreamRef, invalid_batch};
use duramen_shards::catalog::producer_id;
use duramen_shards::errors::restoring;
use duramen_state::Participant;
use duramen_streams::append::Appends;
use duramen_streams::topics::lookup::{Directory, Items, Located, Lookup, Partition};
use duramen_streams::topics::past::View;
use duramen_streams::topics::settings;
use duramen_types::batch::{self, Batch, Codec, Limits, TimestampType};
use duramen_types::transaction::{BatchRole, ProducerEpoch, Ticket};
use duramen_types::{
    Acknowledgement, BatchHeader, FeatureLevel, Offset, Producer, StreamConfig, TimestampPolicy,
};
use futures::future::{BoxFuture, join_all, ready};
use tokio::sync::Semaphore;

use super::sequence_gate::SequenceGate;
use super::transactions::Writer;
use super::{ErrorCode, KafkaError, KafkaResult};

/// A batch that is larger than this when it is decompressed is validated on a thread that may block.
const MAX_INLINE_BYTES: usize = 256 << 10;
/// The number of such validations at once. Each may use three times the limit on decompressed bytes.
const MAX_DECOMPRESSIONS: usize = 2;

/// The acknowledgement that a producer asks for. Every batch is committed on a quorum, so Kafka clients never get a provisional offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acks {
    /// `acks=0` or `acks=1`.
    Leader,
    /// `acks=all`. It also waits for the archive if the stream's acknowledgement level is `archived`.
    All,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Produced {
    pub base: Offset,
    /// The partition's first readable offset.
    pub first: Offset,
    /// The timestamp of all records in milliseconds, if the node has set it.
    pub arrival: Option<i64>,
}

type Outcome = BoxFuture<'static, KafkaResult<Produced>>;

/// A batch whose place in the partition's order is fixed.
struct Admitted {
    outcome: Outcome,
    /// The partition doesn't know its producer yet.
    is_first: bool,
}

/// The properties of a partition that decide how a batch is appended.
struct Rules {
    config: StreamConfig,
    limits: Limits,
    requires_keys: bool,
    knows_producer: bool,
}

#[derive(Debug)]
pub struct Producing {
    directory: Arc<Directory>,
    appends: Arc<Appends>,
    decompressions: Arc<Semaphore>,
}

impl Producing {
    pub(super) fn new(directory: Arc<Directory>, appends: Arc<Appends>) -> Self {
        Self { directory, appends, decompressions: Arc::new(Semaphore::new(MAX_DECOMPRESSIONS)) }
    }

    /// Admits the batches, and returns a future for their outcomes. The connection's next request may be admitted as soon as this returns,
    /// so it waits for the outcome of each producer's first batch.
    pub async fn produce(
        &self,
        gate: &mut SequenceGate,
        writer: Option<Writer>,
        acks: Acks,
        batches: Items<Bytes>,
    ) -> BoxFuture<'static, Vec<KafkaResult<Produced>>> {
        let mut transaction = writer.map(|writer| TransactionalRequest {
            writer,
            partitions: batches.iter().flatten().map(|(partition, _)| partition.stream.clone()).collect(),
            issued: None,
        });
        let mut lookup = self.directory.lookup(&View::Live);
        let mut outcomes = Vec::<Outcome>::with_capacity(batches.len());
        let mut first_batches = Vec::new();
        let mut undecided = BTreeSet::new();
        for item in batches {
            // Parsing may copy a batch, so only one at a time may be outside the byte budget.
            let item = item.and_then(|(partition, bytes)| parse(partition, bytes, transaction.is_some()));
            let (partition, batch) = match item {
                Ok((partition, batch)) if !undecided.contains(&partition.stream) => (partition, batch),
                rejected => {
                    let error = rejected.err().unwrap_or_else(|| {
                        ErrorCode::InvalidRequest.with("the request names the partition twice")
                    });
                    outcomes.push(Box::pin(ready(Err(error))));
                    continue;
                }
            };
            let producer = batch.producer();
            let ticket = match &mut transaction {
                Some(request) => Box::pin(request.ticket(&self.directory, producer)).await.map(Some),
                None => Ok(None),
            };
            let admitted = self.admit(&mut lookup, gate, &partition, batch, acks, ticket).await;
            match (producer, &admitted) {
                (Some(producer), Ok(Admitted { is_first: true, .. })) => {
                    undecided.insert(partition.stream.clone());
                    first_batches.push((outcomes.len(), partition.stream.name, producer));
                }
                (Some(producer), _) => gate.record(
                    &partition.stream.name,
                    producer,
                    admitted.as_ref().err().map(|error| error.code),
                ),
                (None, _) => {}
            }
            outcomes.push(
                admitted
                    .map_or_else(|error| Box::pin(ready(Err(error))) as Outcome, |admitted| admitted.outcome),
            );
        }
        if first_batches.is_empty() {
            return Box::pin(join_all(outcomes));
        }
        let outcomes = join_all(outcomes).await;
        for (position, partition, producer) in first_batches {
            gate.record(&partition, producer, outcomes[position].as_ref().err().map(|error| error.code));
        }
        Box::pin(ready(outcomes))
    }

    async fn admit(
        &self,
        lookup: &mut Lookup<'_>,
        gate: &SequenceGate,
        partition: &Partition,
        batch: Batch,
        acks: Acks,
        ticket: KafkaResult<Option<Ticket>>,
    ) -> KafkaResult<Admitted> {
        let stream = &partition.stream;
        let defaults = &self.directory.local.settings;
        let found = lookup.led(partition).await?;
        let ticket = ticket?;
        let rules = self.rules(stream, &found, &batch, ticket.is_some())?;
        let new_producer = if rules.knows_producer { None } else { batch.producer() };
        if let Some(producer) = new_producer {
            gate.check(&stream.name, producer)?;
        }
        let batch = self.validate(stream, batch, &rules).await?;
        let batch = match rules.config.timestamps.unwrap_or(defaults.timestamps) {
            TimestampPolicy::Arrival => batch.stamp_arrival(self.directory.local.now_millis()),
            // Unlike a native append, a record without a timestamp keeps -1.
            TimestampPolicy::ClientPreferred => batch,
        };
        let arrival = (batch.timestamp_type() == TimestampType::Arrival).then(|| batch.max_timestamp());
        let level = match (acks, rules.config.acknowledgement.unwrap_or(defaults.acknowledgement)) {
            (Acks::All, Acknowledgement::Archived) => Acknowledgement::Archived,
            _ => Acknowledgement::Quorum,
        };
        // Only a batch that has passed the gate gets the flag. If the partition forgets a known producer, its pipelined batches fail.
        let header = BatchHeader {
            producer: tracked_producer(&batch),
            any_sequence: new_producer.is_some(),
            transaction: ticket.map(|ticket| Box::new(BatchRole::Write(ticket))),
            ..BatchHeader::of(found.id, &batch)
        };
        let pending = self.appends.append_validated(stream.clone(), found.shard, header, batch, level).await;
        let pending = pending.map_err(|error| recode_invalid(error, ErrorCode::PolicyViolation))?;
        let first = found.first;
        let outcome =
            Box::pin(
                async move { Ok(Produced { base: pending.acknowledged().await?.first, first, arrival }) },
            );
        Ok(Admitted { outcome, is_first: new_producer.is_some() })
    }

    fn rules(
        &self,
        name: &StreamRef,
        found: &Located,
        batch: &Batch,
        is_transactional: bool,
    ) -> KafkaResult<Rules> {
        let state = found.shard.local_state();
        let stream = state.stream(found.id).ok_or(ErrorCode::NotLeaderOrFollower)?;
        if state.restores().of_live(found.id).is_some() {
            return Err(restoring(name).into());
        }
        if is_transactional && state.level() < FeatureLevel::TRANSACTIONS {
            return Err(ErrorCode::NotEnoughReplicas.into());
        }
        if !is_transactional
            && batch.producer().is_some_and(|producer| state.transactions().open.has_producer(producer.id))
        {
            return Err(ErrorCode::InvalidTxnState
                .with("the producer has an open transaction, so it can't append outside of it"));
        }
        let topic = state.kafka().topics.of(found.id, stream);
        let mut limits = self.directory.local.settings.limits;
        let topic_limit = settings::max_message_bytes(&topic.config);
        // Kafka limits only the size of a batch as it is sent, so applications rely on larger records in these two cases.
        if topic_limit.is_some() || batch.bytes().len() <= limits.max_record_bytes {
            limits.max_record_bytes = limits.max_batch_bytes;
        }
        limits.max_batch_bytes = limits.max_batch_bytes.min(topic_limit.unwrap_or(usize::MAX));
        let now = state.time().max(self.directory.local.wall_time());
        let knows_producer =
            tracked_producer(batch).is_some_and(|producer| stream.producer(now, producer.id).is_some());
        Ok(Rules {
            config: stream.config.clone(),
            limits,
            requires_keys: topic.config.is_compacted(),
            knows_producer,
        })
    }

    async fn validate(&self, stream: &StreamRef, batch: Batch, rules: &Rules) -> KafkaResult<Batch> {
        let Rules { limits, requires_keys, .. } = rules;
        let codec = batch.compression();
        let bytes = batch.into_bytes();
        let limits = *limits;
        let requires_keys = *requires_keys;
        let inline = if codec == Codec::None {
            limits
        } else {
            Limits { max_uncompressed_bytes: MAX_INLINE_BYTES, ..limits }
        };
        let validated = match batch::validate_and_repair(bytes.clone(), &inline, requires_keys) {
            // A codec may also fail because its window exceeds the lower limit.
            Err(batch::Error::UncompressedTooLarge { .. } | batch::Error::Decompress { .. }) => {
                let permit = Arc::clone(&self.decompressions).acquire_owned().await;
                let validate = move || {
                    let _permit = permit;
                    batch::validate_and_repair(bytes, &limits, requires_keys)
                };
                self.directory
                    .local
                    .blocking
                    .run(validate)
                    .await
                    .map_err(|_| ErrorCode::NotLeaderOrFollower)?
            }
            validated => validated,
        };
        // A request may have thousands of batches.
        tokio::task::consume_budget().await;
        validated.map_err(|error| rejected_batch(stream, &error))
    }
}

/// One ticket covers the whole request. It is issued for the producer of the first valid batch.
struct TransactionalRequest {
    writer: Writer,
    partitions: Vec<StreamRef>,
    issued: Option<(ProducerEpoch, KafkaResult<Ticket>)>,
}

impl TransactionalRequest {
    async fn ticket(&mut self, directory: &Directory, producer: Option<Producer>) -> KafkaResult<Ticket> {
        let mixed = || {
            ErrorCode::InvalidRecord
                .with("the batches of a transactional request must have one producer id and epoch")
        };
        let producer =
            producer.map(|Producer { id, epoch, .. }| ProducerEpoch { id, epoch }).ok_or_else(mixed)?;
        if let Some((first, ticket)) = &self.issued {
            return if *first == producer { ticket.clone() } else { Err(mixed()) };
        }
        let shards = self.partitions.iter().map(|stream| directory.shard(stream).id).collect();
        let targets = self.partitions.iter().map(|stream| Participant::Topic(stream.name.clone())).collect();
        let ticket = self.writer.ticket(directory, producer, shards, targets).await;
        let ticket = ticket.map_err(|error| error.retried_as(ErrorCode::NotEnoughReplicas));
        self.issued = Some((producer, ticket.clone()));
        ticket
    }
}

/// Brings a batch into its stored form. Only its header is checked.
fn parse(partition: Partition, bytes: Bytes, has_transactional_id: bool) -> KafkaResult<(Partition, Batch)> {
    let rejected = |error| rejected_batch(&partition.stream, &error);
    let (_, bytes) = batch::normalise(bytes).map_err(rejected)?;
    let (is_transactional, bytes) = batch::take_transactional_bit(bytes).map_err(rejected)?;
    if is_transactional != has_transactional_id {
        return Err(ErrorCode::InvalidRecord
            .with("a batch must be transactional if and only if its request has a transactional id"));
    }
    let batch = Batch::from_trusted(bytes).map_err(rejected)?;
    Ok((partition, batch))
}

/// Any id is accepted, because a running producer keeps its id when it is moved here from another cluster (ADR 5).
fn tracked_producer(batch: &Batch) -> Option<Producer> {
    batch.producer().map(|producer| Producer { id: producer_id::of_kafka_producer(producer.id), ..producer })
}

fn rejected_batch(stream: &StreamRef, error: &batch::Error) -> KafkaError {
    let code = if matches!(error, batch::Error::Checksum { .. }) {
        ErrorCode::CorruptMessage
    } else {
        ErrorCode::InvalidRecord
    };
    recode_invalid(invalid_batch(stream, error), code)
}

/// Gives `code` to an error about the request's content, for which the native code is too general.
fn recode_invalid(cause: Error, code: ErrorCode) -> KafkaError {
    if matches!(cause.code, Code::InvalidArgument | Code::EmptyBatch) {
        KafkaError { code, cause }
    } else {
        cause.into()
    }
}
