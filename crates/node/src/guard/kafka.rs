//! The node as one Kafka connection may use it.

mod consumer_groups;
mod groups;
mod records;
mod topics;
mod transactions;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_kafka::connection::{Connection, Requester};
use duramen_kafka::sequence_gate::SequenceGate;
use duramen_kafka::transactions::Confirmations;
use duramen_kafka::{Kafka, Listener, TopicPartition};
use duramen_streams::access_control::Throttle;
use duramen_streams::topics::lookup::{Items, OFFSETS_TOPIC, Partition};
use duramen_streams::topics::past::{View, requested_time};
use duramen_streams::topics::{ErrorCode, KafkaError, KafkaResult};
use duramen_types::{FeatureLevel, HybridTime, StreamName, TenantName};
use parking_lot::Mutex;

use super::Right::{Admin, Append, Read};
use super::{Action, Entry, Guard, Limit, Right, Token};

/// The rights of which any one allows a client to see that a topic exists.
const ANY_RIGHT: &[Right] = &[Read, Append, Admin];

/// An authenticated Kafka connection. It counts as one open call of its tenant.
#[derive(Debug)]
pub struct Session {
    guard: Guard,
    tenant: TenantName,
    listener: Listener,
    appends: Mutex<Throttle>,
    reads: Mutex<Throttle>,
    operations: Mutex<Throttle>,
    gate: tokio::sync::Mutex<SequenceGate>,
    confirmations: Mutex<Confirmations>,
    connection: Connection,
    /// Whether an unusable time in the client id was logged already.
    has_warned: AtomicBool,
}

impl Guard {
    /// Opens the session of a Kafka connection.
    ///
    /// Fails if the token has no right in the tenant, if the tenant doesn't exist, or if the cluster's feature level is too low.
    pub async fn kafka_session(&self, tenant: TenantName, listener: Listener) -> Result<Session> {
        let node = self.node();
        self.check_tenant(ANY_RIGHT, &tenant)?;
        node.catalog().check_tenant(&tenant).await?;
        let level = node.0.local.shards.meta().view.level();
        level
            .require(FeatureLevel::KAFKA)
            .map_err(|error| Error::new(Code::Unavailable, error.to_string()))?;
        self.count_call(&tenant)?;
        let [appends, reads, operations] = [Limit::AppendRate, Limit::ReadRate, Limit::OperationRate]
            .map(|limit| Mutex::new(node.access().quotas.throttle(&tenant, limit)));
        Ok(Session {
            guard: self.clone(),
            connection: Connection::new(&node.0.kafka, tenant.clone()),
            tenant,
            listener,
            appends,
            reads,
            operations,
            gate: Default::default(),
            confirmations: Mutex::default(),
            has_warned: AtomicBool::new(false),
        })
    }
}

impl Session {
    pub const fn tenant(&self) -> &TenantName {
        &self.tenant
    }

    /// Records the name of the client library, from the connection's ApiVersions request.
    pub fn set_software(&self, name: &str) {
        self.connection.set_software(name);
    }

    /// The interface for one request, whose client id may select a point in time.
    pub fn client<'a>(&'a self, id: &'a str) -> Client<'a> {
        Client { session: self, id, as_of: requested_time(id), delay: Mutex::default() }
    }

    /// Waits until the tenant's append rate allows the next Produce request. Call it before that request is received.
    pub async fn ready_to_produce(&self) {
        wait_for(&self.appends).await;
    }

    /// The message of an error, without details that this client may not see.
    pub fn message(&self, error: &KafkaError) -> Option<String> {
        (!error.cause.message.is_empty()).then(|| self.guard.disclose(error.cause.clone()).message)
    }

    /// Whether unsent responses may be delaying the fetches of other connections.
    pub fn is_short_of_memory(&self) -> bool {
        self.guard.node().0.kafka.fetching.is_short_of_memory()
    }

    /// Runs a write of archived records so that it doesn't delay live requests.
    pub async fn at_low_priority<T>(&self, write: impl Future<Output = T>) -> T {
        self.guard.node().0.kafka.fetching.catch_ups.throttle.run(write).await
    }

    /// Whether the connection must be closed because the client takes this node for another broker.
    pub fn is_misdirected(&self) -> bool {
        self.connection.is_misdirected()
    }

    /// Whether the connection must be closed: it has too many failed producers, or this node is cut off and clients must ask another.
    pub fn is_unusable(&self) -> bool {
        let directory = &self.guard.node().0.kafka.directory;
        let mut replicas = directory.local.shards.serving_replicas();
        self.gate.try_lock().is_ok_and(|gate| gate.is_full())
            || replicas.all(|shard| shard.is_cut_off() || !directory.cluster.takes_part(shard))
    }
}

/// The operations of one Kafka request. An operation on many items returns one result for each of them, in order.
#[derive(Debug)]
pub struct Client<'a> {
    session: &'a Session,
    id: &'a str,
    as_of: KafkaResult<Option<HybridTime>>,
    delay: Mutex<Duration>,
}

impl Client<'_> {
    /// How long a quota delays the connection's next request of the same kind. A quota never rejects a request.
    pub fn throttle_time(&self) -> Duration {
        *self.delay.lock()
    }

    fn kafka(&self) -> &Kafka {
        &self.session.guard.node().0.kafka
    }

    fn requester(&self) -> Requester<'_> {
        Requester {
            kafka: self.kafka(),
            connection: &self.session.connection,
            client_id: self.id,
            address: self.session.guard.0.caller.from.ip(),
            is_live: matches!(self.as_of, Ok(None)),
        }
    }

    async fn view(&self) -> KafkaResult<View> {
        let view = match &self.as_of {
            Ok(None) => return Ok(View::Live),
            Ok(Some(time)) => Box::pin(self.kafka().past.at(*time, self.count_operation())).await,
            Err(error) => Err(error.clone()),
        };
        // Most responses have no field for a message.
        view.inspect_err(|error| {
            if !self.session.has_warned.swap(true, Ordering::Relaxed) {
                let client_id = format!("{:.200}", self.id);
                tracing::warn!(
                    client_id,
                    reason = error.cause.message,
                    "a Kafka client cannot read the time in its client id"
                );
            }
        })
    }

    fn check_writable(&self) -> KafkaResult<()> {
        match self.as_of.clone()? {
            Some(_) => Err(ErrorCode::TopicAuthorizationFailed
                .with("the client id selects a point in time, and the past is read-only")),
            None => Ok(()),
        }
    }

    /// Requires one of these rights on the topic.
    fn topic(&self, rights: &[Right], name: &str) -> KafkaResult<StreamRef> {
        let name =
            StreamName::parse(name).map_err(|error| ErrorCode::InvalidTopic.with(error.to_string()))?;
        if name.is_system() {
            return Err(ErrorCode::InvalidTopic.with("a topic name must not contain '~'"));
        }
        if name.as_str() == OFFSETS_TOPIC && !rights.contains(&Read) {
            return Err(ErrorCode::TopicAuthorizationFailed
                .with(format!("the internal topic {OFFSETS_TOPIC} is read-only")));
        }
        let topic = StreamRef { tenant: self.session.tenant.clone(), name };
        self.session.guard.check_stream(rights, &topic)?;
        Ok(topic)
    }

    /// Requires one of these rights on the partition's topic.
    fn partition(&self, rights: &[Right], named: TopicPartition<'_>) -> KafkaResult<Partition> {
        let unknown = || KafkaError::from(ErrorCode::UnknownTopicOrPartition);
        let topic = self
            .topic(rights, named.topic)
            .map_err(|error| if error.code == ErrorCode::InvalidTopic { unknown() } else { error })?;
        Ok(Partition::new(&topic, u32::try_from(named.index).map_err(|_| unknown())?))
    }

    fn items<T>(&self, rights: &[Right], items: Vec<(TopicPartition<'_>, T)>) -> Items<T> {
        items.into_iter().map(|(named, item)| Ok((self.partition(rights, named)?, item))).collect()
    }

    /// Like [`Self::items`], for a request that must be sent to the leader of its partitions.
    fn led_items<T>(&self, rights: &[Right], items: Vec<(TopicPartition<'_>, T)>) -> Items<T> {
        let items = self.items(rights, items);
        self.requester().note_request_to_leader(&items);
        items
    }

    fn charge(&self, throttle: &Mutex<Throttle>, amount: u64) {
        let mut throttle = throttle.lock();
        throttle.charge(amount);
        *self.delay.lock() = throttle.left().unwrap_or_default();
    }

    async fn count_operation(&self) {
        if !self.session.guard.token().is_some_and(Token::is_full_admin) {
            wait_for(&self.session.operations).await;
            self.charge(&self.session.operations, 1);
        }
    }

    /// Runs an administrative action, and audits it unless it has succeeded without an effect.
    async fn audited<T>(
        &self,
        entry: Entry,
        run: impl Future<Output = KafkaResult<T>>,
        had_effect: impl FnOnce(&T) -> bool,
    ) -> KafkaResult<T> {
        self.count_operation().await;
        let guard = &self.session.guard;
        let client = format!("client_id={:?}", format!("{:.200}", self.id));
        let detail = entry.detail.iter().fold(client, |client, detail| format!("{client} {detail:.1000}"));
        let entry = guard.attributed(Entry {
            tenant: Some(self.session.tenant.to_string()),
            detail: Some(detail),
            ..entry
        });
        let mut action =
            Action { node: guard.node(), entry, failure: Some(Code::UnknownOutcome), is_skipped: false };
        let result = match self.check_writable() {
            Ok(()) => Box::pin(run).await,
            Err(error) => Err(error),
        };
        action.failure = result.as_ref().err().map(|error| error.cause.code);
        action.is_skipped = result.as_ref().is_ok_and(|value| !had_effect(value));
        result
    }
}

/// Waits until the connection's earlier requests are paid for.
async fn wait_for(throttle: &Mutex<Throttle>) {
    let indebted =
        Some(throttle.lock()).filter(|throttle| throttle.left().is_some()).map(|throttle| throttle.clone());
    if let Some(mut throttle) = indebted {
        throttle.wait().await;
    }
}
