//! Each shard's leader asks the coordinators about its open transactions. That covers crashes, timeouts, late writes and restores.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_api::Result;
use duramen_replication::shard::Shard;
use duramen_state::Restore;
use duramen_streams::topics::lookup::Directory;
use duramen_telemetry::TransactionAges;
use duramen_types::transaction::{Marker, Step, TransactionKey, TransactionalId};
use duramen_types::{HybridTime, ShardId, TenantName};
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::calls::{Abort, AskOutcomes, Outcome, call_leader};
use super::participant::commit_entry;

/// The pause between two rounds, and the age from which a transaction is asked about.
const INTERVAL: Duration = Duration::from_secs(1);
/// An unavailable shard delays the next round by at most this long, in each of its two phases.
const PHASE_TIMEOUT: Duration = Duration::from_secs(3);
/// Younger transactions get no series in the metrics.
const MIN_REPORTED_AGE: Duration = Duration::from_secs(10);

struct Question {
    key: TransactionKey,
    /// `None` if its streams were deleted.
    tenant: Option<TenantName>,
    age: Duration,
    /// A restore is waiting to discard or hide some of its records.
    blocks_restore: bool,
    outcome: Option<Outcome>,
}

impl Question {
    /// The timeout, if the transaction is known to be undecided.
    fn timeout(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.outcome.as_ref()?.timeout_ms?.into()))
    }
}

/// The questions of one shard to one coordinator.
struct Inquiry<'a> {
    shard: &'a Shard,
    coordinator: ShardId,
    questions: Vec<Question>,
}

/// The ages of the open transactions in one shard. They advance with the monotonic clock, because a jump of the wall clock must neither
/// abort a transaction nor suspend its timeout.
struct Ages {
    time: Instant,
    by_key: BTreeMap<TransactionKey, Duration>,
}

impl Ages {
    /// `logged` is the age by log time. Only a new leader has to rely on it.
    fn next(previous: Option<&Self>, now: Instant, key: &TransactionKey, logged: Duration) -> Duration {
        let Some(previous) = previous else { return logged };
        let elapsed = now.duration_since(previous.time);
        previous.by_key.get(key).map_or(logged.min(elapsed), |age| age.saturating_add(elapsed))
    }
}

pub(super) struct Resolver<'a> {
    directory: &'a Directory,
    /// The shards that this node led in the last round.
    ages: BTreeMap<ShardId, Ages>,
}

impl<'a> Resolver<'a> {
    pub(super) const fn new(directory: &'a Directory) -> Self {
        Self { directory, ages: BTreeMap::new() }
    }

    pub(super) async fn run(mut self) {
        loop {
            sleep(INTERVAL).await;
            let mut inquiries = self.inquiries(INTERVAL);
            let _ = timeout(PHASE_TIMEOUT, self.ask_all(&mut inquiries)).await;
            self.report(&inquiries);
            let _ = timeout(PHASE_TIMEOUT, self.abort_due(&inquiries)).await;
        }
    }

    /// Writes the markers of all decided transactions, however young, and aborts those that have timed out.
    pub(super) async fn run_once(mut self) {
        let mut inquiries = self.inquiries(Duration::ZERO);
        self.ask_all(&mut inquiries).await;
        let _ = timeout(PHASE_TIMEOUT, self.abort_due(&inquiries)).await;
    }

    fn inquiries(&mut self, min_age: Duration) -> Vec<Inquiry<'a>> {
        let local = &self.directory.local;
        let previous = std::mem::take(&mut self.ages);
        let mut inquiries = Vec::new();
        // A recovery first writes the markers that it has lost, because their coordinators may have forgotten the decisions.
        let is_due = |shard: &Shard| shard.is_leader() && !local.shards.is_being_recovered(shard.id);
        for shard in local.shards.data_replicas().iter().filter(|shard| is_due(shard)) {
            let state = shard.local_state();
            let discarded =
                BTreeSet::from_iter(state.restores().jobs().values().flat_map(Restore::discarded_streams));
            let mut by_coordinator = BTreeMap::<_, Vec<_>>::new();
            let mut ages = Ages { time: Instant::now(), by_key: BTreeMap::new() };
            for (key, open) in state.transactions().open.all() {
                let logged = local.clock.followed_time().since(open.opened);
                let age = Ages::next(previous.get(&shard.id), ages.time, key, logged);
                ages.by_key.insert(*key, age);
                let blocks_restore = open.streams().any(|id| discarded.contains(&id));
                if age >= min_age || blocks_restore {
                    let tenant = open.streams().find_map(|id| Some(state.stream(id)?.tenant.clone()));
                    let question = Question { key: *key, tenant, age, blocks_restore, outcome: None };
                    by_coordinator.entry(open.coordinator).or_default().push(question);
                }
            }
            self.ages.insert(shard.id, ages);
            inquiries.extend(by_coordinator.into_iter().map(|(coordinator, questions)| Inquiry {
                shard,
                coordinator,
                questions,
            }));
        }
        inquiries
    }

    async fn ask_all(&self, inquiries: &mut [Inquiry<'a>]) {
        let results = join_all(Vec::from_iter(inquiries.iter_mut().map(|inquiry| self.ask(inquiry)))).await;
        if let Some(error) = results.into_iter().find_map(Result::err) {
            tracing::debug!(%error, "failed to resolve open transactions; retrying");
        }
    }

    async fn ask(&self, inquiry: &mut Inquiry<'a>) -> Result<()> {
        let keys = inquiry.questions.iter().map(|question| question.key.into()).collect();
        let call = AskOutcomes { shard: inquiry.shard.id.get().into(), keys };
        let response = call_leader(self.directory, inquiry.coordinator, &call).await?;
        let mut markers = Vec::new();
        let mut is_cleanup = true;
        for (question, outcome) in inquiry.questions.iter_mut().zip(response.outcomes) {
            if outcome.timeout_ms.is_none() {
                let committed = outcome.committed.map(HybridTime::from_micros);
                markers.push(Step::Mark(Marker {
                    key: question.key,
                    coordinator: inquiry.coordinator,
                    committed,
                }));
                is_cleanup &= outcome.is_leftover;
            }
            question.outcome = Some(outcome);
        }
        if !markers.is_empty() {
            // A restored shard begins its epoch first.
            self.directory.sync(inquiry.shard).await?;
            commit_entry(self.directory, inquiry.shard, markers, is_cleanup).await?;
        }
        inquiry.questions.retain(|question| question.timeout().is_some());
        Ok(())
    }

    async fn abort_due(&self, inquiries: &[Inquiry<'a>]) {
        let mut due = BTreeMap::new();
        for inquiry in inquiries {
            for question in &inquiry.questions {
                if let Some(limit) = question.timeout()
                    && (question.age > limit || question.blocks_restore)
                {
                    let call = Abort { key: question.key.into(), is_timeout: question.age > limit };
                    due.insert(question.key, (inquiry.coordinator, call));
                }
            }
        }
        // After a failure, the next round finds the transaction again.
        join_all(Vec::from_iter(
            due.values().map(|(coordinator, call)| call_leader(self.directory, *coordinator, call)),
        ))
        .await;
    }

    fn report(&self, inquiries: &[Inquiry<'a>]) {
        let mut ages = TransactionAges::new();
        for question in inquiries.iter().flat_map(|inquiry| &inquiry.questions) {
            if question.age < MIN_REPORTED_AGE {
                continue;
            }
            let Some(tenant) = question.tenant.clone() else { continue };
            let known = question.outcome.as_ref().and_then(|outcome| outcome.id.clone());
            let name = known.unwrap_or_else(|| question.key.producer.to_string());
            let is_overdue = question.timeout().is_none_or(|limit| question.age > limit);
            let oldest = ages.entry(TransactionalId { tenant, name }).or_default();
            *oldest = (question.age, is_overdue).max(*oldest);
        }
        self.directory.local.metrics.kafka().transactions_sampled(ages);
    }
}
