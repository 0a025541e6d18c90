//! A small Kafka client. No published one returns raw batches and also supports groups, without OpenSSL.
//!
//! Nothing here retries, except where it says so. After an error, the caller gets new metadata and starts again.

pub(crate) mod acls;
mod apis;
mod connection;
pub(crate) mod fetch;
pub(crate) mod groups;
mod metadata;
mod msk;
pub(crate) mod offsets;
mod sasl;
mod tls;
pub(crate) mod topics;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use duramen_types::{Offset, StreamName};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;
use tokio::time::{Instant, sleep};

use self::apis::Api;
pub(crate) use self::apis::Needed;
pub use self::apis::decode_any_response;
pub(crate) use self::connection::Connection;
pub(crate) use self::metadata::{Leader, Metadata, Partition, SourceTopic, is_same_id};
use crate::config::KafkaConfig;
use crate::error::RETRY_DELAY;
use crate::{Error, Result};

/// How long a rejected sign-in is retried if an earlier one has worked. Hosted brokers reject sign-ins that come too quickly.
const SIGN_IN_RETRY_PERIOD: Duration = Duration::from_secs(20);

/// The connections to one cluster.
#[derive(Debug)]
pub(crate) struct Kafka {
    config: KafkaConfig,
    /// Every metadata response must have this id.
    cluster_id: OnceCell<String>,
    /// The addresses to ask for metadata, in order.
    known: RefCell<Vec<String>>,
    idle: RefCell<BTreeMap<String, Vec<Connection>>>,
    has_signed_in: Cell<bool>,
}

impl Kafka {
    /// Fails unless a bootstrap server responds.
    pub(crate) async fn connect(config: &KafkaConfig) -> Result<Self> {
        let kafka = Self {
            config: config.clone(),
            cluster_id: config.cluster_id.clone().map(OnceCell::from).unwrap_or_default(),
            known: RefCell::new(config.bootstrap.clone()),
            idle: RefCell::default(),
            has_signed_in: Cell::default(),
        };
        kafka.metadata(Some(&[])).await?;
        Ok(kafka)
    }

    pub(crate) fn cluster_id(&self) -> &str {
        self.cluster_id.get().expect("connecting has set it")
    }

    /// A connection that is not shared.
    pub(crate) async fn open(&self, address: &str) -> Result<Connection> {
        let deadline = Instant::now() + SIGN_IN_RETRY_PERIOD;
        let mut delay = RETRY_DELAY;
        loop {
            match Box::pin(Connection::open(&self.config, address)).await {
                Err(Error::Authentication { .. })
                    if self.has_signed_in.get() && Instant::now() < deadline =>
                {
                    sleep(delay).await;
                    delay = (delay * 2).min(SIGN_IN_RETRY_PERIOD / 10);
                }
                opened => return opened.inspect(|_| self.has_signed_in.set(true)),
            }
        }
    }

    async fn take_connection(&self, address: &str) -> Result<Connection> {
        let idle = self.idle.borrow_mut().get_mut(address).and_then(|idle| {
            idle.retain(Connection::is_usable);
            idle.pop()
        });
        match idle {
            Some(connection) => Ok(connection),
            None => self.open(address).await,
        }
    }

    fn keep_connection(&self, connection: Connection) {
        self.idle.borrow_mut().entry(connection.address.clone()).or_default().push(connection);
    }

    pub(crate) async fn call<R: Api>(&self, address: &str, request: &R) -> Result<R::Response> {
        let mut connection = self.take_connection(address).await?;
        let response =
            connection.call(request).await.inspect_err(|_| _ = self.idle.borrow_mut().remove(address))?;
        self.keep_connection(connection);
        Ok(response)
    }

    /// Fails unless a broker supports all of these APIs.
    pub(crate) async fn require(&self, apis: &[Needed]) -> Result {
        let connection = self.take_connection(&self.metadata(Some(&[])).await?.origin).await?;
        apis.iter().try_for_each(|api| connection.version_of(api).map(drop))?;
        self.keep_connection(connection);
        Ok(())
    }

    /// Describes these topics or all, according to any broker.
    pub(crate) async fn metadata(&self, topics: Option<&[StreamName]>) -> Result<Metadata> {
        let mut first_error = None;
        let known = self.known.borrow().clone();
        for address in known {
            match self.metadata_at(&address, topics).await {
                Ok(metadata) => {
                    // Brokers take turns, so that one with stale metadata can't hide a change for long.
                    let mut next = Vec::from_iter(metadata.brokers.iter().cloned());
                    next.sort_by_key(|broker| (*broker <= address, broker.clone()));
                    next.extend(
                        self.config
                            .bootstrap
                            .iter()
                            .filter(|server| !metadata.brokers.contains(*server))
                            .cloned(),
                    );
                    self.known.replace(next);
                    return Ok(metadata);
                }
                Err(error) if error.is_transient() => _ = first_error.get_or_insert(error),
                Err(error) => return Err(error),
            }
        }
        Err(first_error.expect("there is a bootstrap server"))
    }

    pub(crate) async fn metadata_at(&self, address: &str, topics: Option<&[StreamName]>) -> Result<Metadata> {
        let response = self.call(address, &metadata::request(topics)).await?;
        let found = format!("{:.200}", response.cluster_id.as_deref().unwrap_or_default());
        let metadata = Metadata::parse(address, response)?;
        let expected = self.cluster_id.get_or_init(|| found.clone());
        if *expected == found {
            Ok(metadata)
        } else {
            Err(Error::ClusterChanged { expected: expected.clone(), found })
        }
    }

    pub(crate) async fn topic(&self, name: &StreamName) -> Result<SourceTopic> {
        self.metadata(Some(std::slice::from_ref(name))).await?.topic(name).cloned()
    }
}

/// Turns a response's error code into an error. `what` is a noun phrase for the request.
pub(crate) fn check(code: i16, message: Option<&StrBytes>, what: std::fmt::Arguments<'_>) -> Result {
    let Some(error) = ResponseError::try_from_code(code) else { return Ok(()) };
    let reason = match message.filter(|message| !message.is_empty()) {
        Some(message) => format!("{error} ({:.500})", message.as_str()),
        None => error.to_string(),
    };
    Err(Error::Kafka { what: what.to_string(), code, reason })
}

pub(crate) fn omitted(what: impl std::fmt::Display) -> Error {
    Error::NotReady(format!("Kafka's response lacks {what}"))
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub(crate) fn topic_name(name: &StreamName) -> TopicName {
    TopicName(text(name.as_str()))
}

/// Kafka sends -1 for a missing offset.
pub(crate) fn offset(number: i64) -> Option<Offset> {
    u64::try_from(number).ok().map(Offset::new)
}

/// Groups the adjacent partitions of each topic, as requests list them.
fn by_topic<'a, T>(
    items: impl IntoIterator<Item = (&'a Partition, T)>,
) -> impl Iterator<Item = (TopicName, Vec<T>)> {
    let mut topics = Vec::<(TopicName, Vec<T>)>::new();
    for (partition, item) in items {
        match topics.last_mut() {
            Some((name, items)) if name.as_str() == partition.topic.as_str() => items.push(item),
            _ => topics.push((topic_name(&partition.topic), vec![item])),
        }
    }
    topics.into_iter()
}
