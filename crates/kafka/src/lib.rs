//! Kafka's semantics without its wire format: producing, fetching and consumer groups (ADR 32).
//!
//! The server only translates. It passes each request to `guard/kafka` in `duramen-node`, which authorises it and calls this crate.
//!
//! **This crate is internal.** Its items may change in any release, except for those that `duramen-node` re-exports.
//!
//! | Module | Job |
//! | --- | --- |
//! | `maintenance` | the periodic jobs |
//! | `connection` | a connection's state, and the context of a request |
//! | `quirks` | the table of workarounds that only some clients get |
//! | `group_admin` | listing, resetting and deleting groups through the native interfaces |
//! | `member_requests`, `offset_fetch` | the group requests that depend on the client's connection |
//! | `offsets` | committed offsets, which are cursors |
//! | `coordinator`, `any_group` | group membership: its storage and timers |
//! | `group`, `consumer_group`, `topic_matcher` | the rules of the classic protocol, and those of KIP-848 |
//! | `subscriptions`, `position_reset`, `epoch_echo`, `commit_epochs`, `restart_watch` | making consumers forget or check their positions after a restore |
//! | `produce`, `sequence_gate`, `fetch`, `list_offsets`, `sizes` | records |
//! | `transactions` | their coordinators and markers |
//! | `metadata`, `misdirection` | brokers and leaders, and clients that confuse them |

#![allow(rustdoc::private_intra_doc_links, reason = "an internal crate is read with its private items")]

mod any_group;
pub mod commit_epochs;
pub mod connection;
mod consumer_group;
pub mod coordinator;
mod epoch_echo;
pub mod fetch;
pub(crate) mod group;
mod group_admin;
pub mod list_offsets;
pub mod maintenance;
pub mod member_requests;
pub mod metadata;
mod misdirection;
pub mod offset_fetch;
pub(crate) mod offsets;
pub mod pattern;
mod position_reset;
pub(crate) mod produce;
mod quirks;
pub mod restart_watch;
pub mod sequence_gate;
pub mod sizes;
pub(crate) mod subscriptions;
mod topic_matcher;
pub mod transactions;

use std::sync::Arc;

use duramen_config::Config;
use duramen_streams::append::Appends;
use duramen_streams::read::Reads;
use duramen_streams::topics::lookup::Directory;
use duramen_streams::topics::past::PastViews;
use duramen_streams::topics::{ErrorCode, KafkaError, KafkaResult, Topics};

pub use self::connection::TopicPartition;
pub use self::consumer_group::{ConsumerGroupDescription, ConsumerHeartbeat, HeartbeatReply};
pub use self::coordinator::GroupSummary;
pub use self::fetch::{FetchLimits, FetchPosition, FetchSession, Fetched, FetchedPartition};
pub use self::group::{Assigned, GroupState, JoinOutcome, JoinRequest, Joined, MemberRef, SyncRequest};
pub use self::group_admin::{
    GroupDescription, GroupInfo, GroupList, GroupQuery, GroupReset, MemberInfo, OffsetChange,
    PartitionOffset, ResetRequest, ResetTarget,
};
pub use self::list_offsets::{FoundOffset, OffsetQuery};
pub use self::metadata::{Broker, ClusterMetadata, Listener, PartitionMetadata, TopicMetadata};
pub use self::offsets::{FetchedOffset, OffsetCommit};
pub use self::produce::{Acks, Produced};
#[doc(hidden)]
pub use self::quirks::{Quirk, Quirks};
pub use self::sizes::LogDirectory;
pub use self::transactions::listing::{ProducerInfo, TransactionInfo, TransactionList, TransactionPartition};
pub use self::transactions::{Isolation, ProducerRef, Protocol};

/// The components behind the Kafka protocol.
#[derive(Debug)]
pub struct Kafka {
    pub directory: Arc<Directory>,
    reads: Arc<Reads>,
    pub past: Arc<PastViews>,
    pub topics: Arc<Topics>,
    pub producing: produce::Producing,
    pub fetching: fetch::Fetching,
    pub coordinator: Arc<coordinator::Coordinator>,
    pub offsets: Arc<offsets::GroupOffsets>,
    pub transactions: transactions::Transactions,
    pub matcher: topic_matcher::TopicMatcher,
    pub admin: group_admin::GroupAdmin,
    pub restart_watch: restart_watch::RestartWatch,
}

impl Kafka {
    pub fn new(topics: Arc<Topics>, appends: Arc<Appends>, reads: Arc<Reads>, config: &Config) -> Self {
        let directory = topics.directory.clone();
        let coordinator = Arc::new(coordinator::Coordinator::new(directory.clone(), config));
        let past = Arc::new(PastViews::new(directory.local.clone(), reads.clone()));
        let offsets = Arc::new(offsets::GroupOffsets::new(
            directory.clone(),
            coordinator.clone(),
            config.kafka.offsets_retention,
        ));
        let coordinators = Arc::new(group_admin::Coordinators {
            directory: directory.clone(),
            coordinator: coordinator.clone(),
            offsets: offsets.clone(),
        });
        Self {
            admin: group_admin::GroupAdmin {
                directory: directory.clone(),
                reads: reads.clone(),
                past: past.clone(),
                coordinators,
            },
            past,
            matcher: topic_matcher::TopicMatcher::new(directory.clone()),
            transactions: transactions::Transactions::new(
                directory.clone(),
                config.kafka.transaction_max_timeout,
            ),
            topics,
            producing: produce::Producing::new(directory.clone(), appends),
            fetching: fetch::Fetching::new(
                directory.clone(),
                reads.clone(),
                usize::try_from(config.archive.read_ahead.as_u64()).unwrap_or(usize::MAX),
            ),
            reads,
            offsets,
            restart_watch: restart_watch::RestartWatch::new(directory.local.clone(), coordinator.clone()),
            coordinator,
            directory,
        }
    }

    pub fn register_calls(&self) {
        duramen_streams::topics::excerpts::register_calls(&self.directory);
        offsets::register_calls(&self.directory);
        self.transactions.register_calls();
    }
}
