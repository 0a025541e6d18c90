//! The requests and replies of the consumer protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_streams::topics::{ErrorCode, KafkaResult};
use duramen_types::kafka::{Membership, PartitionId};

use super::assignors::Assignor;
use super::{JOINING, RESTARTING};
use crate::GroupState;

/// The maximum length of a member id or an instance id.
const MAX_ID_BYTES: usize = 1024;

/// A ConsumerGroupHeartbeat request. `None` means that a field is unchanged.
#[derive(Debug, Clone, Default)]
pub struct ConsumerHeartbeat {
    /// A joining member may leave it empty.
    pub member_id: String,
    /// 0 joins, -1 leaves, and -2 announces the restart of a static member.
    pub epoch: i32,
    pub instance: Option<String>,
    pub rebalance_timeout_ms: Option<u32>,
    pub topics: Option<Vec<String>>,
    pub pattern: Option<String>,
    pub assignor: Option<String>,
    /// The partitions that the member is consuming.
    pub owned: Option<BTreeSet<PartitionId>>,
}

impl ConsumerHeartbeat {
    #[doc(hidden)]
    pub const fn is_joining(&self) -> bool {
        self.epoch == JOINING
    }

    /// Clients send every field when they join, and after they have missed a response.
    pub(super) const fn is_full(&self) -> bool {
        self.rebalance_timeout_ms.is_some() && (self.topics.is_some() || self.pattern.is_some())
    }

    #[doc(hidden)]
    pub fn validate(&self) -> KafkaResult<()> {
        let invalid = |reason: &str| Err(ErrorCode::InvalidRequest.with(reason));
        if self.assignor.as_deref().is_some_and(|name| Assignor::parse(name).is_none()) {
            Err(ErrorCode::UnsupportedAssignor.with("group.remote.assignor must be `uniform` or `range`"))
        } else if self.instance.iter().chain([&self.member_id]).any(|id| id.len() > MAX_ID_BYTES) {
            invalid("the member id or the instance id is too long")
        } else if self.epoch < RESTARTING {
            invalid("the member epoch is invalid")
        } else if self.is_joining() && !self.is_full() {
            invalid("a joining member must send its rebalance timeout and its subscription")
        } else {
            Ok(())
        }
    }
}

#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct HeartbeatReply {
    pub member_id: String,
    pub epoch: i32,
    pub interval: Duration,
    /// `None` if the member knows it.
    pub assignment: Option<BTreeSet<PartitionId>>,
}

#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ConsumerGroupDescription {
    pub state: GroupState,
    pub membership: Membership,
    /// The partitions that each member will have once the group is stable.
    pub target: BTreeMap<String, BTreeSet<PartitionId>>,
}
