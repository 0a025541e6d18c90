//! Asks the coordinators of groups, on this node or on a peer. Requests and responses are JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{Code, Error, Result};
use duramen_replication::peers::{Message, ReplicaId, RpcError};
use duramen_replication::shard::Shard;
use duramen_streams::topics::consumers::{assigned_partitions, topics_of};
use duramen_streams::topics::lookup::Directory;
use duramen_streams::topics::past::View;
use duramen_streams::topics::{ErrorCode, KafkaResult};
use duramen_types::kafka::{GroupId, GroupMember};
use duramen_types::{CursorName, FeatureLevel, HybridTime, ShardId, StreamName, TenantName};
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::{MemberInfo, has_members, unknown_group};
use crate::coordinator::{Coordinator, GroupKey, OpenGroup};
use crate::offsets::{GroupOffsets, ResetOffset, stored_topics};
use crate::{GroupState, GroupSummary};

const READ_TIMEOUT: Duration = Duration::from_secs(5);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// Lists the tenant's groups in these shards. Fails unless the receiver leads all of them.
    List {
        tenant: TenantName,
        shards: Vec<ShardId>,
    },
    Group {
        tenant: TenantName,
        name: CursorName,
        action: Action,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Describe,
    Reset(Vec<ResetOffset>),
    Delete,
}

/// The groups, or an error's code and message.
type Response = std::result::Result<Vec<LiveGroup>, (String, String)>;

/// What a coordinator knows of a group.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LiveGroup {
    pub(super) name: CursorName,
    pub(super) state: String,
    pub(super) protocol_type: String,
    pub(super) topics: BTreeSet<StreamName>,
    pub(super) member_count: u64,
    /// These two are empty in a list.
    pub(super) assignor: String,
    pub(super) members: Vec<MemberInfo>,
}

#[derive(Debug)]
pub struct Coordinators {
    pub(crate) directory: Arc<Directory>,
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) offsets: Arc<GroupOffsets>,
}

impl Coordinators {
    /// All groups of the tenant, sorted by name.
    pub(super) async fn list(&self, tenant: &TenantName) -> Result<Vec<LiveGroup>> {
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for shard in self.directory.local.shards.data_replicas() {
            by_leader.entry(self.leader_of(shard)?).or_default().push(shard.id);
        }
        let list = |(leader, shards)| self.ask(leader, Request::List { tenant: tenant.clone(), shards });
        let mut groups =
            Vec::from_iter(try_join_all(by_leader.into_iter().map(list)).await?.into_iter().flatten());
        groups.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        Ok(groups)
    }

    pub(super) async fn describe(&self, id: &GroupId) -> Result<Option<LiveGroup>> {
        Ok(self.ask_about(id, Action::Describe).await?.pop())
    }

    pub(super) async fn reset(&self, id: &GroupId, offsets: Vec<ResetOffset>) -> Result<()> {
        self.ask_about(id, Action::Reset(offsets)).await.map(drop)
    }

    pub(super) async fn delete(&self, id: &GroupId) -> Result<()> {
        self.ask_about(id, Action::Delete).await.map(drop)
    }

    /// Serves a peer's request.
    pub async fn receive(self: Arc<Self>, body: Bytes) -> serde_json::Result<Bytes> {
        let result = self.serve(serde_json::from_slice(&body)?).await;
        let response: Response = result.map_err(|error| (error.code.to_string(), error.message));
        serde_json::to_vec(&response).map(Bytes::from)
    }

    fn leader_of(&self, shard: &Shard) -> Result<ReplicaId> {
        self.directory.cluster.leader_of(shard).ok_or_else(is_moving)
    }

    async fn ask_about(&self, id: &GroupId, action: Action) -> Result<Vec<LiveGroup>> {
        let request = Request::Group { tenant: id.tenant.clone(), name: id.name.clone(), action };
        self.ask(self.leader_of(self.coordinator.shard(id))?, request).await
    }

    async fn ask(&self, leader: ReplicaId, request: Request) -> Result<Vec<LiveGroup>> {
        let Some(peers) = self.directory.cluster.peers().filter(|peers| peers.id() != leader) else {
            return Box::pin(self.serve(request)).await;
        };
        if peers.levels_of(leader).ok_or_else(is_moving)?.supported < FeatureLevel::TOPIC_RECOVERY {
            let message = format!(
                "node {} coordinates consumer groups, but runs a release before 0.4.0",
                leader.number()
            );
            return Err(Error::new(Code::Unimplemented, message));
        }
        let (timeout, code) = match request {
            Request::Group { action: Action::Reset(_) | Action::Delete, .. } => {
                (CHANGE_TIMEOUT, Code::UnknownOutcome)
            }
            _ => (READ_TIMEOUT, Code::Unavailable),
        };
        let failed = |code| {
            Error::new(
                code,
                format!("the request to the coordinator on node {} failed; try again", leader.number()),
            )
        };
        let message = Message::Groups(serde_json::to_vec(&request).expect("it has only string keys").into());
        let body = peers.send(leader, &message, timeout).await;
        let body = body
            .map_err(|error| failed(if let RpcError::Lost(_) = error { code } else { Code::Unavailable }))?;
        let response: Response = serde_json::from_slice(&body).map_err(|_| failed(code))?;
        response.map_err(|(theirs, message)| Error::new(theirs.parse().unwrap_or(code), message))
    }

    async fn serve(&self, request: Request) -> Result<Vec<LiveGroup>> {
        let (id, action) = match request {
            Request::List { tenant, shards } => return self.list_led(&tenant, &shards),
            Request::Group { tenant, name, action } => (GroupId { tenant, name }, action),
        };
        let group = self.coordinator.open(GroupKey { id, as_of: None });
        let result = match action {
            Action::Describe => describe(&group).await,
            Action::Reset(offsets) => self.offsets.reset(&group, offsets).await.map(|()| None),
            Action::Delete => self.offsets.delete_group(&group, HybridTime::MAX).await.map(|_| None),
        };
        result.map(Vec::from_iter).map_err(|error| match error.code {
            ErrorCode::NonEmptyGroup => has_members(&group.key.id),
            ErrorCode::GroupIdNotFound => unknown_group(&group.key.id),
            _ if error.cause.message.is_empty() => is_moving(),
            _ => error.cause,
        })
    }

    fn list_led(&self, tenant: &TenantName, shards: &[ShardId]) -> Result<Vec<LiveGroup>> {
        let leads = |id: &ShardId| {
            self.directory.local.shards.get(*id).is_some_and(|shard| self.directory.leads(shard))
        };
        let has_led = shards.iter().all(leads);
        let mut groups = self.coordinator.list(&View::Live, None);
        if !has_led || !shards.iter().all(leads) {
            return Err(is_moving());
        }
        groups.retain(|group| {
            group.id.tenant == *tenant && shards.contains(&self.coordinator.shard(&group.id).id)
        });
        let convert = |GroupSummary { id, state, protocol_type, members, topics, .. }| LiveGroup {
            name: id.name,
            state: state.as_str().to_owned(),
            protocol_type,
            topics,
            member_count: members as u64,
            assignor: String::new(),
            members: Vec::new(),
        };
        Ok(groups.into_iter().map(convert).collect())
    }
}

async fn describe(group: &OpenGroup<'_>) -> KafkaResult<Option<LiveGroup>> {
    let Some((state, membership)) = group.describe(&View::Live).await? else { return Ok(None) };
    let has_assignments = matches!(state, GroupState::Stable | GroupState::Reconciling)
        && membership.protocol_type == "consumer";
    let member = |(id, member): (String, GroupMember)| {
        let mut assignment = BTreeMap::<_, Vec<_>>::new();
        if has_assignments {
            for (topic, index) in BTreeSet::from_iter(assigned_partitions(&member)) {
                assignment.entry(topic.into()).or_default().push(index);
            }
        }
        let host = member.host.trim_start_matches('/').to_owned();
        MemberInfo { id, instance_id: member.instance, client_id: member.client_id, host, assignment }
    };
    Ok(Some(LiveGroup {
        name: group.key.id.name.clone(),
        state: state.as_str().to_owned(),
        topics: &topics_of(&membership) | &stored_topics(&View::Live, group),
        protocol_type: membership.protocol_type,
        member_count: membership.members.len() as u64,
        assignor: membership.protocol,
        members: membership.members.into_iter().map(member).collect(),
    }))
}

fn is_moving() -> Error {
    Error::new(Code::Unavailable, "a consumer group's coordinator is changing; try again")
}
