//! Group membership, and the administration of groups.
//!
//! Subscriptions and assignments are copied, because the group would otherwise keep their whole frame in memory.

use std::collections::BTreeSet;

use bytes::Bytes;
use duramen_node::kafka::{
    Client, ErrorCode, GroupState, GroupSummary, JoinOutcome, JoinRequest, MemberRef, SyncRequest,
};
use duramen_types::kafka::{GroupMember, Membership};
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, ListGroupsRequest, ListGroupsResponse, SyncGroupRequest, SyncGroupResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::Context;
use super::consumer_groups::classic_assignment;
use super::context::Results;

/// Some clients send an empty string instead of null.
pub(super) fn non_empty(text: &Option<StrBytes>) -> Option<&str> {
    text.as_deref().filter(|text| !text.is_empty())
}

pub(super) async fn join(cx: &Context, client: &Client<'_>, request: JoinGroupRequest) -> JoinGroupResponse {
    let session_timeout_ms = u32::try_from(request.session_timeout_ms).unwrap_or_default();
    let join = JoinRequest {
        member_id: request.member_id.to_string(),
        protocol_type: request.protocol_type.to_string(),
        member: GroupMember {
            instance: non_empty(&request.group_instance_id).map(str::to_owned),
            session_timeout_ms,
            rebalance_timeout_ms: u32::try_from(request.rebalance_timeout_ms)
                .ok()
                .filter(|timeout| *timeout > 0)
                .unwrap_or(session_timeout_ms),
            protocols: request
                .protocols
                .iter()
                .map(|protocol| (protocol.name.to_string(), Bytes::copy_from_slice(&protocol.metadata)))
                .collect(),
            ..GroupMember::default()
        },
        requires_id: cx.version >= 4,
        can_skip_assignment: cx.version >= 9,
    };
    let response = JoinGroupResponse::default();
    let joined = match client.join_group(&request.group_id, join).await {
        Ok(JoinOutcome::Joined(joined)) => joined,
        // This is a regular step of joining, so it doesn't count as an error.
        Ok(JoinOutcome::IdAssigned(id)) => {
            return response.with_error_code(ErrorCode::MemberIdRequired as i16).with_member_id(id.into());
        }
        Err(error) => return response.with_error_code(cx.error(&error)).with_member_id(request.member_id),
    };
    let members = joined.members.into_iter().map(|(id, instance, subscription)| {
        JoinGroupResponseMember::default()
            .with_member_id(id.into())
            .with_group_instance_id(instance.map(StrBytes::from))
            .with_metadata(subscription)
    });
    response
        .with_generation_id(joined.generation)
        .with_protocol_type(Some(joined.protocol_type.into()))
        .with_protocol_name(Some(joined.protocol.into()))
        .with_leader(joined.leader.into())
        .with_skip_assignment(joined.skip_assignment)
        .with_member_id(joined.member_id.into())
        .with_members(members.collect())
}

pub(super) async fn sync(cx: &Context, client: &Client<'_>, request: SyncGroupRequest) -> SyncGroupResponse {
    let member = MemberRef {
        id: &request.member_id,
        instance: non_empty(&request.group_instance_id),
        generation: request.generation_id,
    };
    let sync = SyncRequest {
        protocol_type: non_empty(&request.protocol_type).map(str::to_owned),
        protocol: non_empty(&request.protocol_name).map(str::to_owned),
        assignments: request
            .assignments
            .iter()
            .map(|member| (member.member_id.to_string(), Bytes::copy_from_slice(&member.assignment)))
            .collect(),
    };
    match client.sync_group(&request.group_id, member, sync).await {
        Ok(assigned) => SyncGroupResponse::default()
            .with_protocol_type(Some(assigned.protocol_type.into()))
            .with_protocol_name(Some(assigned.protocol.into()))
            .with_assignment(assigned.assignment),
        Err(error) => SyncGroupResponse::default()
            .with_error_code(cx.error(&error.retried_as(ErrorCode::NotCoordinator))),
    }
}

pub(super) async fn heartbeat(
    cx: &Context,
    client: &Client<'_>,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    let member = MemberRef {
        id: &request.member_id,
        instance: non_empty(&request.group_instance_id),
        generation: request.generation_id,
    };
    let result = client
        .heartbeat(&request.group_id, member)
        .await
        .map_err(|error| error.retried_as(ErrorCode::NotCoordinator));
    HeartbeatResponse::default().with_error_code(cx.code(&result))
}

pub(super) async fn leave(
    cx: &Context,
    client: &Client<'_>,
    request: LeaveGroupRequest,
) -> LeaveGroupResponse {
    if cx.version < 3 {
        let result =
            Results::new(client.leave_group(&request.group_id, &[(&request.member_id, None)]).await).take();
        return LeaveGroupResponse::default().with_error_code(cx.code(&result));
    }
    let leaving: Vec<_> = request
        .members
        .iter()
        .map(|member| (member.member_id.as_str(), non_empty(&member.group_instance_id)))
        .collect();
    let results = client.leave_group(&request.group_id, &leaving).await;
    let members = request.members.into_iter().zip(results.iter().flatten()).map(|(member, result)| {
        MemberResponse::default()
            .with_member_id(member.member_id)
            .with_group_instance_id(member.group_instance_id)
            .with_error_code(cx.code(result))
    });
    LeaveGroupResponse::default().with_error_code(cx.code(&results)).with_members(members.collect())
}

pub(super) async fn describe(
    cx: &Context,
    client: &Client<'_>,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let mut groups = Vec::new();
    let mut seen = BTreeSet::new();
    for id in request.groups {
        if seen.insert(id.clone()) {
            let group = match client.describe_group(&id).await {
                Ok(Some((state, membership))) => described(state, membership),
                Ok(None) => DescribedGroup::default().with_group_state("Dead".into()),
                Err(error) => DescribedGroup::default().with_error_code(cx.error(&error)),
            };
            groups.push(group.with_group_id(id));
        }
    }
    DescribeGroupsResponse::default().with_groups(groups)
}

/// During a rebalance, the protocol, the subscriptions and the assignments are omitted.
fn described(state: GroupState, membership: Membership) -> DescribedGroup {
    let protocol = (state == GroupState::Stable).then_some(membership.protocol);
    let members = membership.members.into_iter().map(|(id, member)| {
        let stable = protocol
            .as_ref()
            .and_then(|protocol| Some((member.subscription(protocol)?.clone(), member.assignment.clone())));
        let (subscription, assignment) =
            stable.unwrap_or_else(|| (Bytes::new(), classic_assignment(&member)));
        DescribedGroupMember::default()
            .with_member_id(id.into())
            .with_group_instance_id(member.instance.map(StrBytes::from))
            .with_client_id(member.client_id.into())
            .with_client_host(member.host.into())
            .with_member_metadata(subscription)
            .with_member_assignment(assignment)
    });
    DescribedGroup::default()
        .with_group_state(state.as_str().into())
        .with_members(members.collect())
        .with_protocol_type(membership.protocol_type.into())
        .with_protocol_data(protocol.unwrap_or_default().into())
}

pub(super) async fn list(
    cx: &Context,
    client: &Client<'_>,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    let states: BTreeSet<_> =
        request.states_filter.iter().map(|state| state.trim().to_ascii_lowercase()).collect();
    let types: BTreeSet<_> =
        request.types_filter.iter().map(|kind| kind.trim().to_ascii_lowercase()).collect();
    let type_of = |group: &GroupSummary| if group.has_consumer_protocol { "consumer" } else { "classic" };
    let result = client.list_groups().await;
    let selected = result
        .iter()
        .flatten()
        .filter(|group| states.is_empty() || states.contains(&group.state.as_str().to_ascii_lowercase()))
        .filter(|group| types.is_empty() || types.contains(type_of(group)));
    let groups = selected.map(|group| {
        ListedGroup::default()
            .with_group_id(StrBytes::from(group.id.name.to_string()).into())
            .with_protocol_type(group.protocol_type.clone().into())
            .with_group_state(group.state.as_str().into())
            .with_group_type(type_of(group).into())
    });
    ListGroupsResponse::default().with_error_code(cx.code(&result)).with_groups(groups.collect())
}

pub(super) async fn delete(
    cx: &Context,
    client: &Client<'_>,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let mut results = Vec::new();
    for id in request.groups_names {
        results.push(
            DeletableGroupResult::default()
                .with_error_code(cx.code(&client.delete_group(&id).await))
                .with_group_id(id),
        );
    }
    DeleteGroupsResponse::default().with_results(results)
}
