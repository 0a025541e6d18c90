//! The stored records behind the Kafka protocol: topics, consumer groups, and the operations that change them (ADR 32).
//!
//! `docs/internals/format/kafka.md` specifies the encodings.

mod consumer;
mod group;
pub mod layout;
mod op;
pub mod settings;
mod topic;

pub use consumer::{ConsumerMember, PartitionId, SubscribedTopic, Subscription};
pub use group::{GroupChange, GroupId, GroupMember, Membership};
pub use op::{CommittedOffset, HistoryId, KafkaOp};
pub use topic::{MAX_PARTITIONS, RestoreTotals, Topic, TopicConfig, TopicId, TopicRestore};
