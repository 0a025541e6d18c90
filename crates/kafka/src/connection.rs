//! The state of one client's connection, and the context in which its requests are served.

use std::net::IpAddr;
use std::sync::Arc;

use duramen_replication::shard::Shard;
use duramen_streams::topics::lookup::{Items, Partition};
use duramen_types::TenantName;
use parking_lot::Mutex;

use super::fetch::FetchState;
use super::misdirection::Misdirection;
use super::position_reset::PositionReset;
use super::quirks::{ConnectionQuirks, Quirk, Quirks};
use super::restart_watch::{Checked, Sender};
use super::{Kafka, KafkaResult};

/// A partition as a client names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicPartition<'a> {
    pub topic: &'a str,
    pub index: i32,
}

/// A function that finds a named partition, if the client has the right to use it.
pub(crate) type Authorize<'a> = dyn Fn(TopicPartition<'_>) -> KafkaResult<Partition> + Sync + 'a;

/// The quirks of a connection's client, and the state that its requests leave behind.
#[derive(Debug)]
pub struct Connection {
    pub quirks: Arc<ConnectionQuirks>,
    pub(super) fetches: FetchState,
    pub(super) position_reset: Mutex<PositionReset>,
    pub(super) checked_after_restart: Checked,
    misdirection: Mutex<Misdirection>,
}

impl Connection {
    pub fn new(kafka: &Kafka, tenant: TenantName) -> Self {
        let quirks = Arc::<ConnectionQuirks>::default();
        Self {
            fetches: kafka.fetching.connect(tenant, Arc::clone(&quirks)),
            quirks,
            position_reset: Mutex::default(),
            checked_after_restart: Checked::default(),
            misdirection: Mutex::default(),
        }
    }

    /// Applies the quirks of the client library with this name.
    pub fn set_software(&self, name: &str) {
        if self.quirks.set_software(name).has(Quirk::PositionReset) {
            *self.position_reset.lock() = PositionReset::NotDue;
        }
    }

    /// Whether the client takes this node for another broker.
    pub fn is_misdirected(&self) -> bool {
        self.misdirection.lock().is_persistent()
    }
}

/// The client that has sent one request, with the components that serve it.
#[derive(Debug, Clone, Copy)]
pub struct Requester<'a> {
    pub kafka: &'a Kafka,
    pub connection: &'a Connection,
    pub client_id: &'a str,
    pub address: IpAddr,
    /// Whether the client id selects no point in time, not even an invalid one.
    pub is_live: bool,
}

impl Requester<'_> {
    /// The client id and the host, as they are stored for a group's member.
    pub fn sender(&self) -> Sender {
        let host = format!("/{}", self.address.to_canonical());
        Sender { client_id: format!("{:.250}", self.client_id), host }
    }

    /// Whether the client may get a list of all topics that is marked as incomplete.
    pub fn accepts_incomplete_topic_list(&self) -> bool {
        self.connection.quirks.has(Quirk::IncompleteTopicList)
            && !Quirks::of_client_id(self.client_id).has(Quirk::CompleteTopicListOnly)
    }

    /// Notes a request that must be sent to the leader of this shard.
    pub fn note_request_to_coordinator(&self, shard: &Shard) {
        self.note_destination(self.kafka.directory.has_other_leader(shard));
    }

    /// Notes a request that must be sent to the leader of its partitions.
    pub fn note_request_to_leader<T>(&self, items: &Items<T>) {
        self.note_destination(self.have_other_leaders(items));
    }

    /// Whether there are partitions, and other nodes lead all of them.
    pub(super) fn have_other_leaders<T>(&self, items: &Items<T>) -> bool {
        let directory = &self.kafka.directory;
        let mut partitions = items.iter().flatten().peekable();
        partitions.peek().is_some()
            && partitions.all(|(partition, _)| directory.has_other_leader(directory.shard(&partition.stream)))
    }

    /// Notes whether the request should have gone to other nodes.
    pub(super) fn note_destination(&self, is_for_others: bool) {
        let mut misdirection = self.connection.misdirection.lock();
        // Any node serves the past.
        if is_for_others && self.is_live {
            misdirection.record(self.kafka.directory.local.uptime());
        } else {
            misdirection.reset();
        }
    }
}
