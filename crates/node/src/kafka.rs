//! Kafka's semantics without its wire format: topics, producing, fetching and consumer groups (ADR 32).
//!
//! A connection opens a [`Session`] from its `Guard`, and makes each request through a [`Client`]. The server only translates.
//!
//! | Module | Job |
//! | --- | --- |
//! | `maintenance` | the periodic jobs |
//! | `offsets` | committed offsets, which are cursors |
//! | `coordinator`, `group` | group membership: its storage and timers, and its rules |
//! | `subscriptions`, `position_reset`, `epoch_echo` | making consumers forget or check their positions after a restore |
//! | `produce`, `sequence_gate`, `fetch`, `list_offsets` | records |
//! | `metadata`, `misdirection` | brokers and leaders, and clients that confuse them |
//! | `topics`, `reconciler`, `settings` | creating, changing and deleting topics |
//! | `repair` | topics whose shards disagree after a cluster restore |
//! | `lookup`, `past` | finding a partition, now or at a point in time |

pub(crate) mod coordinator;
pub(crate) mod epoch_echo;
mod error;
pub(crate) mod fetch;
pub(crate) mod group;
pub(crate) mod list_offsets;
pub(crate) mod lookup;
pub(crate) mod maintenance;
pub(crate) mod metadata;
pub(crate) mod misdirection;
pub(crate) mod offsets;
pub(crate) mod past;
pub(crate) mod position_reset;
pub(crate) mod produce;
pub(crate) mod reconciler;
mod repair;
pub(crate) mod sequence_gate;
pub(crate) mod settings;
pub(crate) mod subscriptions;
pub(crate) mod topics;

use std::sync::Arc;

use duramen_config::Config;

pub use self::coordinator::GroupSummary;
pub use self::error::{ErrorCode, KafkaError, KafkaResult};
pub use self::fetch::{FetchLimits, FetchPosition, Fetched, FetchedPartition};
pub use self::group::{Assigned, GroupState, JoinOutcome, JoinRequest, Joined, MemberRef, SyncRequest};
pub use self::list_offsets::{FoundOffset, OffsetQuery};
pub use self::metadata::{Broker, ClusterMetadata, Listener, PartitionMetadata, TopicMetadata};
pub use self::offsets::{FetchedOffset, OffsetCommit};
pub use self::produce::{Acks, Produced};
pub use self::settings::{Setting, SettingChange, SettingType};
pub use self::topics::{NewTopic, TopicChange, TopicInfo};
pub use crate::guard::kafka::{Client, Session, TopicPartition};

use crate::access_control::Access;
use crate::append::Appends;
use crate::read::Reads;

/// The components behind the Kafka protocol.
#[derive(Debug)]
pub(crate) struct Kafka {
    pub(crate) directory: Arc<lookup::Directory>,
    pub(crate) past: past::PastViews,
    pub(crate) topics: topics::Topics,
    pub(crate) producing: produce::Producing,
    pub(crate) fetching: fetch::Fetching,
    pub(crate) coordinator: Arc<coordinator::Coordinator>,
    pub(crate) offsets: offsets::GroupOffsets,
}

impl Kafka {
    pub(crate) fn new(
        directory: Arc<lookup::Directory>,
        appends: Arc<Appends>,
        reads: Arc<Reads>,
        access: Arc<Access>,
        config: &Config,
    ) -> Self {
        let coordinator = Arc::new(coordinator::Coordinator::new(directory.clone()));
        Self {
            past: past::PastViews::new(directory.local.clone(), reads.clone()),
            topics: topics::Topics::new(directory.clone(), access, config.kafka.default_partitions.into()),
            producing: produce::Producing::new(directory.clone(), appends),
            fetching: fetch::Fetching::new(directory.clone(), reads),
            offsets: offsets::GroupOffsets::new(
                directory.clone(),
                coordinator.clone(),
                config.kafka.offsets_retention,
            ),
            coordinator,
            directory,
        }
    }
}
