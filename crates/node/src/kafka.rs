//! Kafka's semantics without its wire format: producing, fetching and consumer groups (ADR 32).
//!
//! A connection opens a [`Session`] from its `Guard`, and makes each request through a [`Client`]. The server only translates.

pub use duramen_kafka::{
    Acks, Assigned, Broker, ClusterMetadata, ConsumerGroupDescription, ConsumerHeartbeat, FetchLimits,
    FetchPosition, FetchSession, Fetched, FetchedOffset, FetchedPartition, FoundOffset, GroupDescription,
    GroupInfo, GroupList, GroupQuery, GroupReset, GroupState, GroupSummary, HeartbeatReply, Isolation,
    JoinOutcome, JoinRequest, Joined, Listener, LogDirectory, MemberInfo, MemberRef, OffsetChange,
    OffsetCommit, OffsetQuery, PartitionMetadata, PartitionOffset, Produced, ProducerInfo, ProducerRef,
    Protocol, ResetRequest, ResetTarget, SyncRequest, TopicMetadata, TopicPartition, TransactionInfo,
    TransactionList, TransactionPartition,
};
#[doc(hidden)]
pub use duramen_kafka::{Quirk, Quirks};
pub use duramen_streams::topics::{
    ErrorCode, KafkaError, KafkaResult, NewTopic, Setting, SettingChange, SettingType, TopicChange, TopicInfo,
};

pub use crate::guard::kafka::{Client, Session};
