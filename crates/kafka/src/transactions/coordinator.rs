//! Coordinates the transactional ids of the shards that this node leads. The requests for one id wait for each other.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Range;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use duramen_api::{Code, Error, Result};
use duramen_failpoint::Tuning;
use duramen_replication::shard::Shard;
use duramen_shards::router::malformed;
use duramen_state::{LastDecision, Participant, Verdict};
use duramen_streams::topics::lookup::Directory;
use duramen_streams::topics::{ErrorCode, KafkaResult};
use duramen_types::transaction::{
    Cause, Decision, Marker, ProducerEpoch, Step, TransactionKey, TransactionalId,
};
use duramen_types::{HybridTime, Index, ProducerId, ShardId, StreamName, Term};
use futures::StreamExt as _;
use futures::channel::mpsc;
use futures::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use super::Protocol;
use super::calls::{
    Abort, AskOutcomes, Collect, CommitSteps, IssueTicket, IssuedTicket, Outcome, Outcomes, call_leader,
    commit_steps, shard_id,
};
use super::rules::{self, Admission, Collected, Confirmations, Ongoing, Request};

/// After this epoch, an id gets a new producer id.
const MAX_EPOCH: u16 = 32_766;
/// The memory of an id is freed after this long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Fails unless the client may end a transaction that has written these topics.
type CheckTopics<'a> = &'a (dyn Fn(&BTreeSet<StreamName>) -> KafkaResult<()> + Sync);

#[derive(Debug, Default)]
struct Slot {
    /// The term and the transaction that `ongoing` describes.
    scope: (Term, Option<TransactionKey>),
    ongoing: Ongoing,
    used: Duration,
}

#[derive(Debug)]
pub struct TransactionCoordinator {
    directory: Arc<Directory>,
    pub(crate) max_timeout: Duration,
    /// See [`rules::check_outage`].
    pub outage: OnceLock<Range<HybridTime>>,
    slots: Mutex<BTreeMap<TransactionalId, Arc<tokio::sync::Mutex<Slot>>>>,
    markers: mpsc::UnboundedSender<(ShardId, Step)>,
    unsent_markers: tokio::sync::Mutex<mpsc::UnboundedReceiver<(ShardId, Step)>>,
}

impl TransactionCoordinator {
    pub(super) fn new(directory: Arc<Directory>, max_timeout: Duration) -> Self {
        let (markers, unsent) = mpsc::unbounded();
        Self {
            directory,
            max_timeout,
            outage: OnceLock::new(),
            slots: Mutex::default(),
            markers,
            unsent_markers: unsent.into(),
        }
    }

    pub fn shard(&self, id: &TransactionalId) -> &Arc<Shard> {
        let local = &self.directory.local;
        local.shards.get(id.shard(local.description.shards)).expect("an id hashes to a data shard")
    }

    pub fn check_timeout(&self, timeout_ms: i32) -> KafkaResult<u32> {
        let is_valid = |millis: &u32| (1..=self.max_timeout.as_millis()).contains(&(*millis).into());
        Ok(u32::try_from(timeout_ms).ok().filter(is_valid).ok_or(ErrorCode::InvalidTransactionTimeout)?)
    }

    /// Adds partitions or a group to a transaction of version 1.
    pub async fn add(
        &self,
        id: &TransactionalId,
        producer: ProducerEpoch,
        targets: Vec<Participant>,
        connection: &Mutex<Confirmations>,
    ) -> KafkaResult<()> {
        let (mut slot, last) = self.lock(id).await?;
        slot.ongoing.add(&last, producer, targets)?;
        connection.lock().confirm(last.decision.next_key());
        Ok(())
    }

    /// Ends the id's current transaction, and returns the producer of the next one. It may be cancelled at any point.
    pub fn end<'a>(
        &'a self,
        id: &'a TransactionalId,
        request: Request,
        connection: &'a Mutex<Confirmations>,
        check_topics: CheckTopics<'a>,
    ) -> BoxFuture<'a, KafkaResult<ProducerEpoch>> {
        Box::pin(async move {
            let decision = match (self.decide(id, request, connection, check_topics).await, request) {
                (Err(error), Request::Init { timeout_ms, .. })
                    if error.code == ErrorCode::InvalidProducerIdMapping =>
                {
                    self.create(id, timeout_ms).await?
                }
                (decided, _) => decided?,
            };
            if decision.needs_archive {
                // A restore has the commit only if every shard has passed it.
                self.directory.cluster.flush_everywhere().await?;
            }
            Ok(decision.next)
        })
    }

    /// Ends a transaction without its producer, or forgets an unused id.
    pub(super) async fn interrupt(
        &self,
        id: &TransactionalId,
        key: TransactionKey,
        cause: Cause,
    ) -> KafkaResult<()> {
        self.end(id, Request::Interrupt { key, cause }, &Mutex::default(), &|_| Ok(())).await.map(drop)
    }

    async fn create(&self, id: &TransactionalId, timeout_ms: u32) -> KafkaResult<Decision> {
        let mut slot = self.slot(id).await;
        let term = self.confirm_leadership(self.shard(id)).await?;
        let decision = rules::first_decision(id.clone(), self.new_producer().await?, timeout_ms);
        self.commit(&mut slot, term, &decision).await.map(|()| decision)
    }

    async fn decide(
        &self,
        id: &TransactionalId,
        request: Request,
        connection: &Mutex<Confirmations>,
        check_topics: CheckTopics<'_>,
    ) -> KafkaResult<Decision> {
        let (mut slot, last) = self.lock(id).await?;
        check_topics(&last.decision.footprint.topics)?;
        if slot.ongoing.admit(&last, request)? == Admission::Repeated {
            return Ok(last.decision);
        }
        let shards = slot.ongoing.shards_to_collect(&last, self.directory.local.shards.data_shard_ids());
        let collected = self.collect(&last, shards).await?;
        check_topics(&collected.footprint.topics)?;
        let is_ongoing = !(slot.ongoing.is_empty() && collected.shards.is_empty());
        if request.is_end_of_version_1() && !is_ongoing {
            return Ok(last.decision);
        }
        if request.is_end_of_version_1() && !connection.lock().confirm(last.decision.next_key()) {
            return Err(ErrorCode::CoordinatorLoadInProgress.into());
        }
        if is_ongoing && matches!(request, Request::Interrupt { cause: Cause::Expiry, .. }) {
            return Err(ErrorCode::InvalidTxnState.into());
        }

        let max_epoch = if Tuning::SmallTransactionLimits.is_on() { 3 } else { MAX_EPOCH };
        let next = match request.next_producer(&last, max_epoch) {
            Some(next) => next,
            None => self.new_producer().await?,
        };
        let decision = rules::decide(&last.decision, request, next, collected);
        let (term, _) = slot.scope;
        self.commit(&mut slot, term, &decision).await.map(|()| decision)
    }

    async fn new_producer(&self) -> Result<ProducerEpoch> {
        Ok(ProducerEpoch { id: Box::pin(self.directory.catalog.allocate_producer()).await?, epoch: 0 })
    }

    /// Afterwards the last decision has all its markers, and this node's hybrid time has passed every acknowledged write.
    async fn collect(&self, last: &LastDecision, shards: BTreeSet<ShardId>) -> Result<Collected> {
        let calls = Vec::from_iter(shards.iter().map(|shard| Collect {
            current: last.decision.next_key().into(),
            markers: CommitSteps::new(
                last.decision.shards.contains(shard).then(|| self.marker(last, *shard)).as_slice(),
            ),
            repeats_markers: last.is_retired,
        }));
        let sent = Vec::from_iter(
            shards.iter().zip(&calls).map(|(shard, call)| call_leader(&self.directory, *shard, call)),
        );
        let parts = try_join_all(sent).await?;
        let mut collected = Collected::default();
        for (shard, part) in shards.into_iter().zip(parts) {
            self.directory.local.clock.adopt(HybridTime::from_micros(part.time));
            collected.positions.insert(shard, Index::new(part.user_end));
            if part.is_open {
                collected.shards.insert(shard);
            }
            collected.footprint.topics.extend(parse_all(&part.topics)?);
            collected.footprint.groups.extend(parse_all(&part.groups)?);
            collected.needs_archive |= part.needs_archive;
        }
        Ok(collected)
    }

    async fn commit(&self, slot: &mut Slot, term: Term, decision: &Decision) -> KafkaResult<()> {
        let step = Step::Decide { term, decision: Box::new(decision.clone()) };
        let results = commit_steps(&self.directory, self.shard(&decision.id).id, &[step]).await?;
        results.into_iter().collect::<Result<()>>()?;
        slot.scope = (term, Some(decision.next_key()));
        slot.ongoing = Ongoing::after_decision();
        if decision.shards.is_empty() {
            return Ok(());
        }
        if let Some(last) = self.last_decision(&decision.id) {
            for shard in &last.decision.shards {
                self.markers
                    .unbounded_send((*shard, self.marker(&last, *shard)))
                    .expect("the receiver is a field too");
            }
        }
        self.directory.local.metrics.kafka().transaction_decided(match decision.cause {
            Cause::Commit => "committed",
            Cause::Timeout => "timed_out",
            _ => "aborted",
        });
        Ok(())
    }

    fn marker(&self, last: &LastDecision, shard: ShardId) -> Step {
        let key = last.decision.key();
        Step::Mark(Marker {
            key,
            coordinator: self.shard(&last.decision.id).id,
            committed: last.verdict(key, shard).committed(),
        })
    }

    /// Sends each marker once. If that fails, its shard asks for the outcome. It never returns.
    pub(super) async fn send_markers(&self) {
        let send = |(shard, marker)| async move {
            if let Err(error) = commit_steps(&self.directory, shard, &[marker]).await {
                tracing::debug!(%shard, %error, "failed to send a transaction marker");
            }
        };
        self.unsent_markers.lock().await.by_ref().for_each_concurrent(None, send).await;
    }

    /// Frees the memory of the ids that get no requests.
    pub(super) fn sweep(&self) {
        let now = self.directory.local.uptime();
        let is_idle = |slot: &tokio::sync::Mutex<Slot>| {
            slot.try_lock().is_ok_and(|slot| now > slot.used + IDLE_TIMEOUT)
        };
        self.slots.lock().retain(|_, slot| Arc::strong_count(slot) > 1 || !is_idle(slot));
    }

    fn last_decision(&self, id: &TransactionalId) -> Option<LastDecision> {
        self.shard(id).local_state().transactions().decisions.get(id).cloned()
    }

    async fn slot(&self, id: &TransactionalId) -> OwnedMutexGuard<Slot> {
        let slot = Arc::clone(self.slots.lock().entry(id.clone()).or_default());
        let mut slot = slot.lock_owned().await;
        slot.used = self.directory.local.uptime();
        slot
    }

    async fn lock(&self, id: &TransactionalId) -> KafkaResult<(OwnedMutexGuard<Slot>, LastDecision)> {
        // An unknown id gets no slot, so that bad requests use no memory.
        if self.last_decision(id).is_none() {
            self.confirm_leadership(self.shard(id)).await?;
            self.last_decision(id).ok_or(ErrorCode::InvalidProducerIdMapping)?;
        }
        let mut slot = self.slot(id).await;
        let term = self.confirm_leadership(self.shard(id)).await?;
        let last = self.last_decision(id).ok_or(ErrorCode::InvalidProducerIdMapping)?;
        let scope = (term, Some(last.decision.next_key()));
        if slot.scope != scope {
            slot.scope = scope;
            slot.ongoing = Ongoing::default();
        }
        Ok((slot, last))
    }

    /// Followers pass read barriers too, but the next decision would miss a ticket that a deposed coordinator has issued.
    async fn confirm_leadership(&self, shard: &Shard) -> KafkaResult<Term> {
        let term = shard.term();
        let is_confirmed = shard.is_leader()
            && self.directory.sync(shard).await.is_ok()
            && shard.is_leader()
            && shard.term() == term;
        if !is_confirmed {
            return Err(
                ErrorCode::NotCoordinator.with("the transaction's coordinator is changing; try again")
            );
        }
        Ok(Term::new(term))
    }

    pub(super) async fn serve_ticket(
        self: Arc<Self>,
        _: Arc<Shard>,
        call: IssueTicket,
    ) -> Result<IssuedTicket> {
        let id = TransactionalId { tenant: call.tenant.parse().map_err(malformed)?, name: call.id };
        let producer = ProducerEpoch {
            id: ProducerId::new(call.producer),
            epoch: call.epoch.try_into().map_err(malformed)?,
        };
        let shards = call.shards.into_iter().map(shard_id).collect::<Result<Vec<_>>>()?;
        let mut required = Vec::from_iter(parse_all(&call.partitions)?.into_iter().map(Participant::Topic));
        required.extend(parse_all(&call.groups)?.into_iter().map(Participant::Group));
        // It precedes the read barrier, so that a stalled coordinator can't issue a fresh ticket for a finished transaction.
        let issued = self.directory.local.clock.stamp(HybridTime::ZERO).as_micros();
        let locked = self.lock(&id).await;
        let ticket = locked.and_then(|(mut slot, last)| {
            let key = slot.ongoing.ticket(&last, producer, &shards, &required)?;
            let protocol = if required.is_empty() { Protocol::Version2 } else { Protocol::Version1 };
            rules::check_outage(&last, self.outage.get(), protocol)?;
            Ok(key)
        });
        match ticket {
            Ok(key) => Ok(IssuedTicket { error: 0, key: key.into(), issued }),
            Err(error) if error.code.is_transient() => Err(error.into()),
            Err(error) => Ok(IssuedTicket { error: error.code as i32, ..IssuedTicket::default() }),
        }
    }

    pub(super) async fn serve_outcomes(
        self: Arc<Self>,
        shard: Arc<Shard>,
        call: AskOutcomes,
    ) -> Result<Outcomes> {
        let asking = shard_id(call.shard)?;
        self.confirm_leadership(&shard).await?;
        let state = shard.local_state();
        let outcome = |key: TransactionKey| {
            let Some(last) = state.transactions().decisions.of_producer(key.producer) else {
                return Outcome { is_leftover: true, ..Outcome::default() };
            };
            let verdict = last.verdict(key, asking);
            Outcome {
                committed: verdict.committed().map(HybridTime::as_micros),
                timeout_ms: (verdict == Verdict::Undecided).then_some(last.decision.timeout_ms),
                is_leftover: last.is_retired,
                id: Some(last.decision.id.name.clone()),
            }
        };
        Ok(Outcomes { outcomes: call.keys.into_iter().map(Into::into).map(outcome).collect() })
    }

    pub(super) async fn serve_abort(self: Arc<Self>, shard: Arc<Shard>, call: Abort) -> Result<()> {
        let key = TransactionKey::from(call.key);
        let decided = || Error::new(Code::InvalidArgument, "the transaction is already decided");
        self.confirm_leadership(&shard).await?;
        let id = shard
            .local_state()
            .transactions()
            .decisions
            .of_producer(key.producer)
            .map(|last| last.decision.id.clone());
        let id = id.ok_or_else(decided)?;
        let cause = if call.is_timeout { Cause::Timeout } else { Cause::Forced };
        let result = self.interrupt(&id, key, cause).await;
        result.map_err(
            |error| if error.code == ErrorCode::InvalidTxnState { decided() } else { error.into() },
        )?;
        tracing::info!(tenant = %id.tenant, transactional_id = id.name, ?cause, "aborted a transaction, and fenced its producer");
        Ok(())
    }
}

fn parse_all<T: FromStr<Err: Display>>(names: &[String]) -> Result<Vec<T>> {
    names.iter().map(|name| name.parse().map_err(malformed)).collect()
}
