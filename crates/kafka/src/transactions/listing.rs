//! Describes transactions and producers. A listing reads every shard, because Flink aborts what it shows, and must miss nothing.

use std::collections::{BTreeMap, BTreeSet};

use duramen_api::Result;
use duramen_state::{LastDecision, OpenTransaction, Selection, ShardState};
use duramen_streams::topics::lookup::{Directory, Located};
use duramen_types::transaction::{Cause, TransactionKey};
use duramen_types::{HybridTime, Offset, ProducerId, ShardId, StreamName, TenantName};
use serde::Serialize;
use utoipa::ToSchema;

use super::calls::{Abort, call_leader};

/// A transactional id, with its open transaction if it has one.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct TransactionInfo {
    pub transactional_id: String,
    /// `Ongoing` until it is decided, and then `PrepareCommit` or `PrepareAbort` until every shard knows that.
    pub state: &'static str,
    pub producer_id: u64,
    pub producer_epoch: u16,
    pub timeout_ms: u32,
    /// The log time of its first write, in microseconds since 1970.
    pub started: Option<u64>,
    /// The partitions in which it holds readers back.
    pub partitions: Vec<TransactionPartition>,
    /// The groups whose offsets it moves.
    pub groups: BTreeSet<String>,
    /// The topics of the open transaction and of the last decision.
    #[serde(skip)]
    #[doc(hidden)]
    pub topics: BTreeSet<StreamName>,
    #[serde(skip)]
    #[doc(hidden)]
    pub coordinator: ShardId,
    #[serde(skip)]
    key: TransactionKey,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[non_exhaustive]
pub struct TransactionPartition {
    pub topic: String,
    pub partition: u32,
    /// The offset of the transaction's first record.
    pub first_offset: u64,
    /// The number of offsets from there to the tail, which readers of committed records can't get yet.
    pub held_records: u64,
}

/// A page of open transactions, sorted by id.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct TransactionList {
    pub transactions: Vec<TransactionInfo>,
    /// The token of the next page, if there is one.
    pub next_page: Option<String>,
}

impl TransactionList {
    /// The first `limit` of these transactions, which must be sorted by id.
    #[doc(hidden)]
    pub fn first_page(mut transactions: Vec<TransactionInfo>, limit: usize) -> Self {
        let has_more = transactions.len() > limit;
        transactions.truncate(limit);
        let next_page =
            if has_more { transactions.last().map(|last| last.transactional_id.clone()) } else { None };
        Self { transactions, next_page }
    }
}

/// A transaction's writes in all shards.
#[derive(Default)]
struct Writes {
    started: Option<HybridTime>,
    partitions: BTreeSet<TransactionPartition>,
    topics: BTreeSet<StreamName>,
    groups: BTreeSet<String>,
}

impl Writes {
    fn add(&mut self, state: &ShardState, open: &OpenTransaction) {
        self.started = Some(self.started.unwrap_or(open.opened).min(open.opened));
        self.groups.extend(open.groups().map(ToString::to_string));
        for (stream, first) in open.records().filter_map(|(id, first)| Some((state.stream(id)?, first))) {
            self.topics.insert(stream.name.topic());
            self.partitions.insert(TransactionPartition {
                topic: stream.name.topic().into(),
                partition: stream.name.partition_index(),
                first_offset: first.get(),
                held_records: stream.next.since(first.max(stream.trimmed)),
            });
        }
    }
}

/// All of a tenant's transactional ids, sorted.
pub async fn list(directory: &Directory, tenant: &TenantName) -> Result<Vec<TransactionInfo>> {
    let states = directory.states().latest_of_all(Selection::Transactions(Some(tenant.clone()))).await?;
    let mut writes = BTreeMap::<_, Writes>::new();
    for state in states.iter().map(|state| state.get()) {
        state
            .transactions()
            .open
            .all()
            .iter()
            .for_each(|(key, open)| writes.entry(*key).or_default().add(&state, open));
    }
    let mut listed = Vec::new();
    for state in states.iter().map(|state| state.get()) {
        let own = state.transactions().decisions.iter().filter(|last| last.decision.id.tenant == *tenant);
        listed.extend(own.map(|last| describe(last, state.shard(), &mut writes)));
    }
    listed.sort_unstable_by(|one, other| one.transactional_id.cmp(&other.transactional_id));
    Ok(listed)
}

fn describe(
    last: &LastDecision,
    coordinator: ShardId,
    open: &mut BTreeMap<TransactionKey, Writes>,
) -> TransactionInfo {
    let decision = &last.decision;
    let is_ongoing = open.contains_key(&decision.next_key());
    let key = if is_ongoing { decision.next_key() } else { decision.key() };
    let writes = open.remove(&key);
    let state = match (decision.cause, &writes) {
        _ if is_ongoing => "Ongoing",
        (Cause::Commit, Some(_)) => "PrepareCommit",
        (_, Some(_)) => "PrepareAbort",
        (Cause::Commit, None) => "CompleteCommit",
        (Cause::Takeover | Cause::Recovery, None) => "Empty",
        (_, None) => "CompleteAbort",
    };
    let Writes { started, partitions, topics, groups } = writes.unwrap_or_default();
    TransactionInfo {
        transactional_id: decision.id.name.clone(),
        state,
        producer_id: decision.next.id.get(),
        producer_epoch: decision.next.epoch,
        timeout_ms: decision.timeout_ms,
        started: started.map(HybridTime::as_micros),
        partitions: partitions.into_iter().collect(),
        groups,
        topics: &topics | &decision.footprint.topics,
        coordinator,
        key,
    }
}

/// Aborts the listed transaction, and fences its producer. It fails if that transaction is decided by now.
pub async fn abort(directory: &Directory, listed: &TransactionInfo) -> Result<()> {
    fence(directory, listed.coordinator, listed.key).await
}

/// Fences the producer of an id's current transaction, even if that has no writes yet. It fails if that transaction is decided by now.
pub async fn fence(directory: &Directory, coordinator: ShardId, key: TransactionKey) -> Result<()> {
    call_leader(directory, coordinator, &Abort { key: key.into(), is_timeout: false }).await
}

/// An idempotent or transactional producer in one partition.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct ProducerInfo {
    pub id: ProducerId,
    pub epoch: u16,
    pub last_sequence: i32,
    pub last_seen: HybridTime,
    /// The first offset of its open transaction.
    pub transaction_start: Option<Offset>,
}

pub fn producers(found: &Located) -> Vec<ProducerInfo> {
    let state = found.state.get();
    let mut starts = BTreeMap::new();
    for (first, key) in
        state.transactions().open.of_stream(found.id).filter(|(first, _)| *first < Offset::MAX)
    {
        starts.entry(key.producer).or_insert(first);
    }
    let known = state.stream(found.id).into_iter().flat_map(|stream| &stream.producers);
    let described = known.map(|(id, producer)| ProducerInfo {
        id: *id,
        epoch: producer.epoch,
        last_sequence: producer
            .batches
            .back()
            .map_or(-1, |last| last.sequence.wrapping_add(last.records - 1).cast_signed() & i32::MAX),
        last_seen: producer.last_seen,
        transaction_start: starts.get(id).copied(),
    });
    described.collect()
}
