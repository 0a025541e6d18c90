//! The requests about groups, and the reports as the HTTP API serialises them.

use std::collections::{BTreeMap, BTreeSet};

use duramen_replication::time::rfc3339;
use duramen_types::{HybridTime, StreamName};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The request for one page of groups.
#[derive(Debug, Clone, Default)]
pub struct GroupQuery {
    /// Selects the groups of this topic, and counts only its records.
    pub topic: Option<StreamName>,
    /// The log time from which the topic's consumed records are counted.
    pub since: Option<HybridTime>,
    /// The page starts after this name.
    pub after: String,
    pub limit: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResetTarget {
    Start,
    End,
    /// The first record with this log time or a later one.
    Time(HybridTime),
    /// The first record with this timestamp or a later one.
    Timestamp(HybridTime),
    /// The offsets that the group had at this time.
    AsOf(HybridTime),
}

impl ResetTarget {
    /// The target, as the audit log shows it.
    #[doc(hidden)]
    pub fn describe(self) -> String {
        match self {
            Self::Start => "to=start".to_owned(),
            Self::End => "to=end".to_owned(),
            Self::Time(time) => format!("to_time={}", rfc3339(time)),
            Self::Timestamp(time) => format!("to_timestamp={}", rfc3339(time)),
            Self::AsOf(time) => format!("as_of={}", rfc3339(time)),
        }
    }
}

#[derive(Debug, Clone)]
pub struct ResetRequest {
    pub to: ResetTarget,
    /// If it is empty, the reset covers all of the group's topics.
    pub topics: BTreeSet<StreamName>,
    /// If it is empty, the reset covers all partitions.
    pub partitions: BTreeSet<u32>,
    pub dry_run: bool,
}

/// A Kafka consumer group.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct GroupInfo {
    pub name: String,
    /// `Empty`, `PreparingRebalance`, `CompletingRebalance`, `Reconciling` or `Stable`.
    pub state: String,
    /// For example `consumer` or `connect`. It is empty if the group has never had members.
    pub protocol_type: String,
    pub member_count: u64,
    /// The topics that the group subscribes to, or has committed offsets in.
    pub topics: Vec<String>,
    /// The readable records after the committed offsets. It is null if the group has no offset.
    pub lag_records: Option<u64>,
    /// The partitions that have records but no offset. Their lag is unknown.
    pub uncommitted_partitions: u64,
    /// The records after the committed offsets that were trimmed, so that the group will miss them.
    pub trimmed_records: u64,
    /// With `since`: how many of the records from that time on precede the committed offsets, if that is known.
    pub consumed_records: Option<u64>,
}

/// A page of groups, sorted by name.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct GroupList {
    pub groups: Vec<GroupInfo>,
    /// The value of `page` for the next page, if there is one.
    pub next_page: Option<String>,
}

/// A member of a group.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct MemberInfo {
    pub id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    /// The member's partitions, by topic.
    pub assignment: BTreeMap<String, Vec<u32>>,
}

/// A group's position in one partition.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct PartitionOffset {
    pub topic: String,
    pub partition: u32,
    /// The committed offset, which is that of the next record to read.
    pub offset: Option<u64>,
    /// The time of that commit, in microseconds since 1970.
    pub committed: Option<u64>,
    pub first_readable: u64,
    pub tail: u64,
    pub lag_records: Option<u64>,
    /// The id of the member that has the partition.
    pub member: Option<String>,
}

/// A group with its members and offsets.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct GroupDescription {
    pub group: GroupInfo,
    /// The members' assignment strategy, such as `range`.
    pub assignor: String,
    pub members: Vec<MemberInfo>,
    pub partitions: Vec<PartitionOffset>,
}

/// The effect of a reset on one partition.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[non_exhaustive]
pub struct OffsetChange {
    pub topic: String,
    pub partition: u32,
    pub before: Option<u64>,
    pub after: u64,
}

/// The plan or the result of a reset.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct GroupReset {
    pub partitions: Vec<OffsetChange>,
    /// The records that the group will read again.
    pub replayed_records: u64,
    /// The records that the group will skip.
    pub skipped_records: u64,
    /// In a dry run: the members that must stop before the reset.
    pub member_count: u64,
    pub warnings: Vec<String>,
    /// A reset `as_of` this time undoes this one. It is null in a dry run.
    pub undo_as_of: Option<u64>,
}
