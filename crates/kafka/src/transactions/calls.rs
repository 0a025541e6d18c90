//! The calls between coordinators and participants. Each goes to a shard's leader, and may be repeated.

use std::collections::BTreeSet;

use duramen_api::{Code, Error, Result};
use duramen_shards::router::{Method, ShardCall, WireResult, malformed};
use duramen_state::Participant;
use duramen_streams::topics::lookup::Directory;
use duramen_streams::topics::{ErrorCode, KafkaResult};
use duramen_types::transaction::{ProducerEpoch, Step, Ticket, TransactionKey, TransactionalId};
use duramen_types::{HybridTime, ProducerId, Reader, ShardId};
use futures::future::BoxFuture;

use super::Protocol;

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct WireKey {
    #[prost(uint64, tag = "1")]
    producer: u64,
    #[prost(uint64, tag = "2")]
    number: u64,
}

impl From<TransactionKey> for WireKey {
    fn from(key: TransactionKey) -> Self {
        Self { producer: key.producer.get(), number: key.number }
    }
}

impl From<WireKey> for TransactionKey {
    fn from(key: WireKey) -> Self {
        Self { producer: ProducerId::new(key.producer), number: key.number }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct IssueTicket {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub id: String,
    #[prost(uint64, tag = "3")]
    pub producer: u64,
    #[prost(uint32, tag = "4")]
    pub epoch: u32,
    #[prost(uint32, repeated, tag = "5")]
    pub shards: Vec<u32>,
    /// The partitions and groups that the client must have added.
    #[prost(string, repeated, tag = "6")]
    pub partitions: Vec<String>,
    #[prost(string, repeated, tag = "7")]
    pub groups: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct IssuedTicket {
    /// A Kafka error code.
    #[prost(int32, tag = "1")]
    pub error: i32,
    #[prost(message, required, tag = "2")]
    pub key: WireKey,
    #[prost(uint64, tag = "3")]
    pub issued: u64,
}

impl ShardCall for IssueTicket {
    const METHOD: Method = Method::IssueTicket;
    type Response = IssuedTicket;
}

/// Commits the last decision's marker if it is missing, and then reports the shard's part of the current transaction.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Collect {
    #[prost(message, required, tag = "1")]
    pub current: WireKey,
    #[prost(message, required, tag = "2")]
    pub markers: CommitSteps,
    /// The shard may have the marker only in an entry for which the recovery point doesn't wait.
    #[prost(bool, tag = "3")]
    pub repeats_markers: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ShardPart {
    #[prost(uint64, tag = "1")]
    pub user_end: u64,
    #[prost(uint64, tag = "2")]
    pub time: u64,
    #[prost(bool, tag = "3")]
    pub is_open: bool,
    #[prost(string, repeated, tag = "4")]
    pub topics: Vec<String>,
    #[prost(string, repeated, tag = "5")]
    pub groups: Vec<String>,
    #[prost(bool, tag = "6")]
    pub needs_archive: bool,
}

impl ShardCall for Collect {
    const METHOD: Method = Method::CollectTransaction;
    type Response = ShardPart;
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct CommitSteps {
    #[prost(bytes = "vec", tag = "1")]
    steps: Vec<u8>,
}

impl CommitSteps {
    pub(super) fn new(steps: &[Step]) -> Self {
        let mut out = duramen_types::Writer::new();
        out.list(steps, |out, step| step.encode(out));
        Self { steps: out.into_bytes() }
    }

    pub(super) fn parse(&self) -> Result<Vec<Step>> {
        Reader::new("transaction steps", &self.steps).list(Step::decode).map_err(malformed)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct StepResults {
    #[prost(message, repeated, tag = "1")]
    pub results: Vec<WireResult>,
}

impl ShardCall for CommitSteps {
    const METHOD: Method = Method::CommitSteps;
    type Response = StepResults;
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct AskOutcomes {
    /// The shard in which the transactions are open.
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    #[prost(message, repeated, tag = "2")]
    pub keys: Vec<WireKey>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Outcomes {
    #[prost(message, repeated, tag = "1")]
    pub outcomes: Vec<Outcome>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Outcome {
    /// The time of the decision, if it is a commit.
    #[prost(uint64, optional, tag = "1")]
    pub committed: Option<u64>,
    /// Only an undecided transaction has it.
    #[prost(uint32, optional, tag = "2")]
    pub timeout_ms: Option<u32>,
    /// The transaction's id is retired or unknown.
    #[prost(bool, tag = "3")]
    pub is_leftover: bool,
    #[prost(string, optional, tag = "4")]
    pub id: Option<String>,
}

impl ShardCall for AskOutcomes {
    const METHOD: Method = Method::AskOutcomes;
    type Response = Outcomes;
}

/// Aborts an undecided transaction, and fences its producer.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Abort {
    #[prost(message, required, tag = "1")]
    pub key: WireKey,
    #[prost(bool, tag = "2")]
    pub is_timeout: bool,
}

impl ShardCall for Abort {
    const METHOD: Method = Method::AbortTransaction;
    type Response = ();
}

pub(super) fn shard_id(number: u32) -> Result<ShardId> {
    number.try_into().map(ShardId::new).map_err(malformed)
}

/// Sends the call to the shard's leader. Fails at once without a leader, because every caller retries.
pub(super) fn call_leader<'a, C: ShardCall>(
    directory: &'a Directory,
    shard: ShardId,
    call: &'a C,
) -> BoxFuture<'a, Result<C::Response>> {
    Box::pin(async move {
        let leader =
            directory.local.shards.get(shard).and_then(|replica| directory.cluster.leader_of(replica));
        let leader = leader.ok_or_else(|| {
            Error::new(Code::Unavailable, format!("shard {shard} has no leader; try again"))
        })?;
        directory.cluster.router.call_node(leader, shard, call).await
    })
}

/// Returns one result for each step. A step may have taken effect despite a transient error.
pub async fn commit_steps(directory: &Directory, shard: ShardId, steps: &[Step]) -> Result<Vec<Result<()>>> {
    let response = call_leader(directory, shard, &CommitSteps::new(steps)).await?;
    Ok(response.results.into_iter().map(WireResult::open).collect())
}

/// A producer that is about to write records or offsets.
#[derive(Debug, Clone)]
pub struct Writer {
    pub id: TransactionalId,
    pub protocol: Protocol,
}

impl Writer {
    /// Asks the coordinator for a ticket that is valid in these shards.
    pub(crate) async fn ticket(
        &self,
        directory: &Directory,
        producer: ProducerEpoch,
        shards: BTreeSet<ShardId>,
        targets: Vec<Participant>,
    ) -> KafkaResult<Ticket> {
        let mut call = IssueTicket {
            tenant: self.id.tenant.to_string(),
            id: self.id.name.clone(),
            producer: producer.id.get(),
            epoch: producer.epoch.into(),
            shards: shards.iter().map(|shard| shard.get().into()).collect(),
            ..IssueTicket::default()
        };
        if self.protocol == Protocol::Version1 {
            for target in targets {
                match target {
                    Participant::Topic(name) => call.partitions.push(name.into()),
                    Participant::Group(name) => call.groups.push(name.into()),
                }
            }
        }
        let coordinator = self.id.shard(directory.local.description.shards);
        let IssuedTicket { error, key, issued } = call_leader(directory, coordinator, &call).await?;
        if error == 0 {
            Ok(Ticket { key: key.into(), coordinator, issued: HybridTime::from_micros(issued) })
        } else if error == ErrorCode::ProducerFenced as i32 {
            Err(ErrorCode::InvalidProducerEpoch
                .with("a newer instance, a timeout or a restore has fenced the producer"))
        } else if error == ErrorCode::InvalidProducerIdMapping as i32 {
            Err(ErrorCode::InvalidProducerIdMapping
                .with("the producer id doesn't belong to the transactional id"))
        } else {
            Err(ErrorCode::TransactionAbortable
                .with("the partition or group was not added to the transaction"))
        }
    }
}
