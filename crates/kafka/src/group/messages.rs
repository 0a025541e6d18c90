//! The requests and replies of the group protocol.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use duramen_streams::topics::ErrorCode;
use duramen_streams::topics::lookup::Partition;
use duramen_types::kafka::GroupMember;

const SESSION_TIMEOUTS_MS: RangeInclusive<u32> = 1000..=3_600_000;
const MAX_PROTOCOLS: usize = 64;
/// The maximum length of a protocol's name or type, an instance id or a client id.
const MAX_NAME_BYTES: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum GroupState {
    Empty,
    /// The coordinator waits for the members to rejoin.
    PreparingRebalance,
    /// The coordinator waits for the leader's assignments.
    CompletingRebalance,
    Stable,
    /// In the consumer protocol, some members are giving up partitions or waiting for them.
    Reconciling,
}

impl GroupState {
    /// The name in the Kafka protocol.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
            Self::Reconciling => "Reconciling",
        }
    }
}

/// The member that a client claims to be.
#[derive(Debug, Clone, Copy)]
pub struct MemberRef<'a> {
    pub id: &'a str,
    pub instance: Option<&'a str>,
    pub generation: i32,
}

/// A client that wants to commit offsets.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommitClaim<'a> {
    pub(crate) member: MemberRef<'a>,
    pub(crate) partitions: &'a [Partition],
    pub(crate) is_transactional: bool,
}

#[derive(Debug, Clone, Default)]
pub struct JoinRequest {
    /// Empty for a new or restarted member.
    pub member_id: String,
    pub protocol_type: String,
    /// The joining member, whose assignment must be empty.
    pub member: GroupMember,
    /// The client understands [`JoinOutcome::IdAssigned`].
    pub requires_id: bool,
    /// The client understands [`Joined::skip_assignment`].
    pub can_skip_assignment: bool,
}

impl JoinRequest {
    pub(super) fn validate(&self) -> Result<(), ErrorCode> {
        let GroupMember { instance, client_id, session_timeout_ms, protocols, .. } = &self.member;
        let mut names =
            protocols.iter().map(|(name, _)| name).chain(instance).chain([client_id, &self.protocol_type]);
        if !SESSION_TIMEOUTS_MS.contains(session_timeout_ms) {
            Err(ErrorCode::InvalidSessionTimeout)
        } else if self.protocol_type.is_empty() {
            Err(ErrorCode::InconsistentGroupProtocol)
        } else if protocols.len() > MAX_PROTOCOLS || names.any(|name| name.len() > MAX_NAME_BYTES) {
            Err(ErrorCode::InvalidRequest)
        } else {
            Ok(())
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JoinOutcome {
    /// The client must join again with this id.
    IdAssigned(String),
    Joined(Joined),
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Joined {
    pub member_id: String,
    pub generation: i32,
    pub protocol_type: String,
    pub protocol: String,
    pub leader: String,
    /// For the leader only: each member's id, instance id and subscription.
    pub members: Vec<(String, Option<String>, Bytes)>,
    /// The leader must not compute new assignments.
    pub skip_assignment: bool,
}

#[derive(Debug, Clone, Default)]
pub struct SyncRequest {
    pub protocol_type: Option<String>,
    pub protocol: Option<String>,
    /// From the leader only: the assignments by member id.
    pub assignments: BTreeMap<String, Bytes>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Assigned {
    pub protocol_type: String,
    pub protocol: String,
    pub assignment: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    Join(JoinOutcome),
    Sync(Assigned),
}
