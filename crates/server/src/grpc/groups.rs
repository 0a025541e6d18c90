//! The gRPC methods for consumer groups.

use duramen_api::Result;
use duramen_node::access::Guard;
use duramen_node::kafka::{
    GroupInfo, GroupQuery, GroupReset, MemberInfo, OffsetChange, PartitionOffset, ResetRequest, ResetTarget,
};
use duramen_proto::v1;
use duramen_proto::v1::reset_group_request::To;
use duramen_types::kafka::GroupId;
use duramen_types::{CursorName, HybridTime, StreamName};

use super::convert::{invalid, tenant};
use super::page;

pub(super) async fn list_groups(
    guard: Guard,
    message: v1::ListGroupsRequest,
) -> Result<v1::ListGroupsResponse> {
    let query = GroupQuery {
        topic: message.topic.as_deref().map(topic).transpose()?,
        since: message.since.map(HybridTime::from_micros),
        after: message.page_token,
        limit: page::size(message.page_size),
    };
    let list = guard.list_groups(tenant(&message.tenant)?, query).await?;
    Ok(v1::ListGroupsResponse {
        groups: list.groups.into_iter().map(group_info).collect(),
        next_page_token: list.next_page.unwrap_or_default(),
    })
}

pub(super) async fn describe_group(guard: Guard, message: v1::GroupRequest) -> Result<v1::GroupDescription> {
    let found = guard.describe_group(group_id(&message.tenant, &message.name)?).await?;
    Ok(v1::GroupDescription {
        group: Some(group_info(found.group)),
        assignor: found.assignor,
        members: found.members.into_iter().map(member_info).collect(),
        partitions: found.partitions.into_iter().map(partition_offset).collect(),
    })
}

pub(super) async fn reset_group(guard: Guard, message: v1::ResetGroupRequest) -> Result<v1::GroupReset> {
    let request = ResetRequest {
        to: match message.to {
            Some(To::Start(true)) => ResetTarget::Start,
            Some(To::End(true)) => ResetTarget::End,
            Some(To::Time(time)) => ResetTarget::Time(HybridTime::from_micros(time)),
            Some(To::Timestamp(time)) => ResetTarget::Timestamp(HybridTime::from_micros(time)),
            Some(To::AsOf(time)) => ResetTarget::AsOf(HybridTime::from_micros(time)),
            _ => return Err(invalid("set one of start, end, time, timestamp and as_of")),
        },
        topics: message.topics.iter().map(|name| topic(name)).collect::<Result<_>>()?,
        partitions: message.partitions.into_iter().collect(),
        dry_run: message.dry_run,
    };
    let GroupReset {
        partitions, replayed_records, skipped_records, member_count, warnings, undo_as_of, ..
    } = guard.reset_group(group_id(&message.tenant, &message.name)?, request).await?;
    let change = |OffsetChange { topic, partition, before, after, .. }| v1::OffsetChange {
        topic,
        partition,
        before,
        after,
    };
    let partitions = partitions.into_iter().map(change).collect();
    Ok(v1::GroupReset { partitions, replayed_records, skipped_records, member_count, warnings, undo_as_of })
}

pub(super) async fn delete_group(guard: Guard, message: v1::GroupRequest) -> Result<v1::DeleteGroupResponse> {
    Ok(v1::DeleteGroupResponse {
        undo_as_of: guard.delete_group(group_id(&message.tenant, &message.name)?).await?,
    })
}

fn group_id(owner: &str, name: &str) -> Result<GroupId> {
    Ok(GroupId {
        tenant: tenant(owner)?,
        name: CursorName::parse(name).map_err(|error| invalid(error.to_string()))?,
    })
}

fn topic(name: &str) -> Result<StreamName> {
    StreamName::parse(name).map_err(|error| invalid(error.to_string()))
}

fn group_info(group: GroupInfo) -> v1::GroupInfo {
    v1::GroupInfo {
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
    MemberInfo { id, instance_id, client_id, host, assignment, .. }: MemberInfo,
) -> v1::MemberInfo {
    let assignment =
        assignment.into_iter().map(|(topic, partitions)| v1::TopicAssignment { topic, partitions });
    v1::MemberInfo { id, instance_id, client_id, host, assignment: assignment.collect() }
}

fn partition_offset(found: PartitionOffset) -> v1::PartitionOffset {
    let PartitionOffset {
        topic,
        partition,
        offset,
        committed,
        first_readable,
        tail,
        lag_records,
        member,
        ..
    } = found;
    v1::PartitionOffset { topic, partition, offset, committed, first_readable, tail, lag_records, member }
}
