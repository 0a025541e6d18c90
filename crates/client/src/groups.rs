//! Kafka consumer groups. A group that doesn't exist gives the error code `unknown_cursor`.

use std::collections::BTreeMap;

use duramen_proto::v1;
use duramen_proto::v1::reset_group_request::To;
use duramen_types::{CursorName, HybridTime, Offset, StreamName};
use serde::Serialize;

use crate::retry::Effect;
use crate::{Client, Error, Page};

/// The options of [`Client::list_groups`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupFilter {
    /// Selects the groups of this topic, and counts only its records.
    pub topic: Option<StreamName>,
    /// With `topic`: the log time from which [`GroupInfo::consumed_records`] counts.
    pub since: Option<HybridTime>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupInfo {
    pub name: String,
    /// `Empty`, `PreparingRebalance`, `CompletingRebalance`, `Reconciling` or `Stable`.
    pub state: String,
    /// For example `consumer` or `connect`. It is empty if the group has never had members.
    pub protocol_type: String,
    pub member_count: u64,
    pub topics: Vec<String>,
    /// The readable records after the committed offsets, if there are any offsets.
    pub lag_records: Option<u64>,
    /// The partitions that have records but no offset. Their lag is unknown.
    pub uncommitted_partitions: u64,
    /// The records after the committed offsets that were trimmed, so that the group will miss them.
    pub trimmed_records: u64,
    /// How many of the records from [`GroupFilter::since`] on precede the committed offsets, if that is known.
    pub consumed_records: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupDescription {
    pub group: GroupInfo,
    /// The members' assignment strategy, such as `range`.
    pub assignor: String,
    pub members: Vec<MemberInfo>,
    pub partitions: Vec<PartitionOffset>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PartitionOffset {
    pub topic: String,
    pub partition: u32,
    /// The offset of the next record to read.
    pub offset: Option<Offset>,
    pub committed: Option<HybridTime>,
    pub first_readable: Offset,
    pub tail: Offset,
    pub lag_records: Option<u64>,
    /// The id of the member that has the partition.
    pub member: Option<String>,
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

/// The options of [`Client::reset_group`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ResetOptions {
    /// If it is empty, the reset covers all of the group's topics.
    pub topics: Vec<StreamName>,
    /// If it is empty, the reset covers all partitions. Otherwise there must be only one topic.
    pub partitions: Vec<u32>,
    pub dry_run: bool,
}

/// The plan or the result of a reset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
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
    /// A reset as of this time undoes this one. It is `None` in a dry run.
    pub undo_as_of: Option<HybridTime>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct OffsetChange {
    pub topic: String,
    pub partition: u32,
    pub before: Option<Offset>,
    pub after: Offset,
}

impl Client {
    /// Lists the groups of one topic, or all whose topics the token covers, sorted by name.
    pub async fn list_groups(
        &self,
        filter: &GroupFilter,
        page_size: u32,
        page: Option<&str>,
    ) -> Result<Page<GroupInfo>, Error> {
        let request = v1::ListGroupsRequest {
            tenant: self.tenant().to_string(),
            topic: filter.topic.as_ref().map(ToString::to_string),
            since: filter.since.map(HybridTime::as_micros),
            page_size,
            page_token: page.unwrap_or_default().to_owned(),
        };
        let list = self.call("listing groups", Effect::None, request, |mut log, request| async move {
            log.list_groups(request).await
        });
        let list = list.await?;
        Ok(Page::new(list.groups.into_iter().map(group_info).collect(), list.next_page_token))
    }

    pub async fn describe_group(&self, group: &CursorName) -> Result<GroupDescription, Error> {
        let request = v1::GroupRequest { tenant: self.tenant().to_string(), name: group.to_string() };
        let found = self.call("describing a group", Effect::None, request, |mut log, request| async move {
            log.describe_group(request).await
        });
        let found = found.await?;
        Ok(GroupDescription {
            group: group_info(found.group.unwrap_or_default()),
            assignor: found.assignor,
            members: found.members.into_iter().map(member_info).collect(),
            partitions: found.partitions.into_iter().map(partition_offset).collect(),
        })
    }

    /// Moves the offsets of a group that has no members. If the outcome is unknown, only some may have moved, so call it again.
    pub async fn reset_group(
        &self,
        group: &CursorName,
        to: ResetTarget,
        options: &ResetOptions,
    ) -> Result<GroupReset, Error> {
        let request = v1::ResetGroupRequest {
            tenant: self.tenant().to_string(),
            name: group.to_string(),
            to: Some(match to {
                ResetTarget::Start => To::Start(true),
                ResetTarget::End => To::End(true),
                ResetTarget::Time(time) => To::Time(time.as_micros()),
                ResetTarget::Timestamp(time) => To::Timestamp(time.as_micros()),
                ResetTarget::AsOf(time) => To::AsOf(time.as_micros()),
            }),
            topics: options.topics.iter().map(ToString::to_string).collect(),
            partitions: options.partitions.clone(),
            dry_run: options.dry_run,
        };
        // A retry would report the first attempt's offsets as the old ones.
        let effect = if options.dry_run { Effect::None } else { Effect::Once };
        let reset = self.call("resetting a group", effect, request, |mut log, request| async move {
            log.reset_group(request).await
        });
        let reset = reset.await?;
        Ok(GroupReset {
            partitions: reset.partitions.into_iter().map(offset_change).collect(),
            replayed_records: reset.replayed_records,
            skipped_records: reset.skipped_records,
            member_count: reset.member_count,
            warnings: reset.warnings,
            undo_as_of: reset.undo_as_of.map(HybridTime::from_micros),
        })
    }

    /// Deletes a group that has no members. A reset as of the returned time brings its offsets back.
    pub async fn delete_group(&self, group: &CursorName) -> Result<HybridTime, Error> {
        let request = v1::GroupRequest { tenant: self.tenant().to_string(), name: group.to_string() };
        let deleted = self.call("deleting a group", Effect::Once, request, |mut log, request| async move {
            log.delete_group(request).await
        });
        Ok(HybridTime::from_micros(deleted.await?.undo_as_of))
    }
}

fn group_info(group: v1::GroupInfo) -> GroupInfo {
    GroupInfo {
        name: group.name,
        state: group.state,
        protocol_type: group.protocol_type,
        member_count: group.member_count,
        topics: group.topics,
        lag_records: group.lag_records,
        uncommitted_partitions: group.uncommitted_partitions,
        trimmed_records: group.trimmed_records,
        consumed_records: group.consumed_records,
    }
}

fn member_info(
    v1::MemberInfo { id, instance_id, client_id, host, assignment }: v1::MemberInfo,
) -> MemberInfo {
    let assignment = assignment.into_iter().map(|assigned| (assigned.topic, assigned.partitions)).collect();
    MemberInfo { id, instance_id, client_id, host, assignment }
}

fn partition_offset(found: v1::PartitionOffset) -> PartitionOffset {
    PartitionOffset {
        topic: found.topic,
        partition: found.partition,
        offset: found.offset.map(Offset::new),
        committed: found.committed.map(HybridTime::from_micros),
        first_readable: Offset::new(found.first_readable),
        tail: Offset::new(found.tail),
        lag_records: found.lag_records,
        member: found.member,
    }
}

fn offset_change(v1::OffsetChange { topic, partition, before, after }: v1::OffsetChange) -> OffsetChange {
    OffsetChange { topic, partition, before: before.map(Offset::new), after: Offset::new(after) }
}
