//! Metrics of the Kafka protocol and of consumer groups.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_types::kafka::GroupId;
use duramen_types::transaction::TransactionalId;
use duramen_types::{HybridTime, StreamName};
use metrics::{Counter, Histogram};
use parking_lot::Mutex;

use super::metrics::{ConnectionMetrics, Registry};
use super::{exposition, mirrors, names};

/// The maximum number of series of each metric that has a `group` label. The groups with the highest lag are reported.
const MAX_GROUP_SERIES: usize = 1000;
const MAX_TRANSACTION_SERIES: usize = 100;

/// A group that this node coordinates.
#[derive(Debug, Clone)]
pub struct GroupSample {
    pub id: GroupId,
    pub state: &'static str,
    pub members: usize,
    /// The lag in each topic, in records.
    pub lags: Vec<(StreamName, u64)>,
}

/// The ages of open transactions, each with whether it is overdue.
pub type TransactionAges = BTreeMap<TransactionalId, (Duration, bool)>;

#[derive(Debug)]
struct ApiMetrics {
    requests: Counter,
    duration: Histogram,
}

/// The series of an API appear with its first request.
pub struct KafkaMetrics {
    registry: Arc<Registry>,
    apis: Mutex<BTreeMap<&'static str, ApiMetrics>>,
    received: Counter,
    sent: Counter,
    rebalances: Counter,
    early_evictions: Counter,
    /// Ordered by descending lag.
    groups: Mutex<Vec<GroupSample>>,
    transactions: Mutex<TransactionAges>,
    /// In the exposition format.
    mirrors: Mutex<String>,
}

impl std::fmt::Debug for KafkaMetrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KafkaMetrics").finish_non_exhaustive()
    }
}

impl KafkaMetrics {
    pub(super) fn new(registry: Arc<Registry>) -> Self {
        Self {
            apis: Mutex::default(),
            received: registry.counter(names::KAFKA_RECEIVED, &[]),
            sent: registry.counter(names::KAFKA_SENT, &[]),
            rebalances: registry.counter(names::KAFKA_REBALANCES, &[]),
            early_evictions: registry.counter(names::KAFKA_EARLY_EVICTIONS, &[]),
            groups: Mutex::default(),
            transactions: Mutex::default(),
            mirrors: Mutex::new(mirrors::render(&BTreeMap::new(), &BTreeMap::new(), HybridTime::ZERO)),
            registry,
        }
    }

    /// The connection metrics that the Kafka ports share.
    pub fn connections(&self) -> ConnectionMetrics {
        ConnectionMetrics::new(&self.registry, "kafka")
    }

    /// Counts a request whose response is ready, with the sizes of both.
    pub fn handled(&self, api: &'static str, seconds: f64, received: usize, sent: usize) {
        let mut apis = self.apis.lock();
        let ApiMetrics { requests, duration } = apis.entry(api).or_insert_with(|| ApiMetrics {
            requests: self.registry.counter(names::KAFKA_REQUESTS, &[api]),
            duration: self.registry.histogram(names::KAFKA_REQUEST_DURATION, &[api]),
        });
        requests.increment(1);
        duration.record(seconds);
        self.received.increment(received as u64);
        self.sent.increment(sent as u64);
    }

    /// Counts an error code in a response.
    pub fn failed(&self, api: &str, error: &str) {
        self.registry.counter_with(names::KAFKA_ERRORS, &[api, error]).increment(1);
    }

    pub fn rebalanced(&self) {
        self.rebalances.increment(1);
    }

    pub fn sampled(&self, mut groups: Vec<GroupSample>, early_evictions: u64) {
        groups.iter_mut().for_each(|group| group.lags.sort_by_key(|(_, lag)| Reverse(*lag)));
        groups.sort_by_key(|group| Reverse(group.lags.first().map(|(_, lag)| *lag)));
        *self.groups.lock() = groups;
        self.early_evictions.absolute(early_evictions);
    }

    pub fn transaction_decided(&self, outcome: &str) {
        self.registry.counter_with(names::KAFKA_TRANSACTIONS, &[outcome]).increment(1);
    }

    pub fn transactions_sampled(&self, ages: TransactionAges) {
        *self.transactions.lock() = ages;
    }

    pub fn sample_mirrors(&self, statuses: &mirrors::Statuses, now: HybridTime) {
        self.sample_archived_mirrors(statuses, &BTreeMap::new(), now);
    }

    #[doc(hidden)]
    pub fn sample_archived_mirrors(
        &self,
        statuses: &mirrors::Statuses,
        recoveries: &mirrors::Recoveries,
        now: HybridTime,
    ) {
        *self.mirrors.lock() = mirrors::render(statuses, recoveries, now);
    }

    fn write_transactions(&self, text: &mut String) {
        let transactions = self.transactions.lock();
        let mut oldest = Vec::from_iter(transactions.iter());
        oldest.sort_by_key(|(_, (age, is_overdue))| Reverse((*is_overdue, *age)));
        let series = oldest.into_iter().take(MAX_TRANSACTION_SERIES).map(|(id, (age, is_overdue))| {
            (
                vec![id.tenant.as_str(), &id.name, if *is_overdue { "overdue" } else { "open" }],
                age.as_secs_f64(),
            )
        });
        exposition::write(text, names::KAFKA_TRANSACTION_AGE, series);
    }

    pub(super) fn write(&self, text: &mut String) {
        self.write_transactions(text);
        text.push_str(&self.mirrors.lock());
        let groups = self.groups.lock();
        let mut states = BTreeMap::from([("Empty", 0.0), ("Stable", 0.0)]);
        groups.iter().for_each(|group| *states.entry(group.state).or_default() += 1.0);
        exposition::write(
            text,
            names::KAFKA_GROUPS,
            states.into_iter().map(|(state, count)| (vec![state], count)),
        );
        let members = groups.iter().map(|GroupSample { id, members, .. }| {
            (vec![id.tenant.as_str(), id.name.as_str()], *members as f64)
        });
        exposition::write(text, names::KAFKA_GROUP_MEMBERS, members.take(MAX_GROUP_SERIES));
        let mut lags: Vec<_> = groups
            .iter()
            .flat_map(|group| group.lags.iter().map(|(topic, lag)| (*lag, &group.id, topic)))
            .collect();
        lags.sort_by_key(|(lag, ..)| Reverse(*lag));
        let lags = lags
            .into_iter()
            .map(|(lag, id, topic)| (vec![id.tenant.as_str(), id.name.as_str(), topic.as_str()], lag as f64));
        exposition::write(text, names::KAFKA_GROUP_LAG, lags.take(MAX_GROUP_SERIES));
    }
}
