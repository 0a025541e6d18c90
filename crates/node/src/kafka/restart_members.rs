//! The group members that have outlasted the restart of a single node (ADR 37).
//!
//! The node may have started on a disk snapshot. A member that checks no leader epochs would not notice, so its group must rejoin at its
//! committed offsets. That is harmless only if the group has an offset in every partition. Otherwise `auto.offset.reset` would apply after
//! every ordinary restart, so such a group is kept unless [`restart_watch`](super::restart_watch) finds evidence of a loss.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_api::StreamRef;
use duramen_types::kafka::{GroupId, GroupMember};
use duramen_types::{ControlOp, Offset};
use parking_lot::Mutex;

use super::KafkaResult;
use super::coordinator::{Coordinator, GroupKey, OpenGroup};
use super::offsets::GroupOffsets;
use super::restart_watch::Sender;
use crate::topics::consumers::assigned_partitions;
use crate::topics::lookup::{Directory, Located, Partition};
use crate::topics::past::View;

/// A group, and a member's id in it.
pub(super) type Member = (GroupId, String);

/// A partition that a member owned at the start.
pub(super) struct Ownership {
    pub(super) member: Member,
    pub(super) sender: Sender,
    pub(super) partition: StreamRef,
    pub(super) tail: Offset,
}

/// A group as it was at the start.
#[derive(Debug, Default)]
struct StartingGroup {
    /// The members that have sent no request since. It is empty if the group could skip records by rejoining.
    unchecked: BTreeSet<String>,
    /// The restart has begun no leader epoch in some partition, because of its feature level.
    lacks_epoch: bool,
    /// The partitions that had neither records nor a committed offset. Every `auto.offset.reset` gave the same position in them.
    empty: Vec<(Partition, Located)>,
}

#[derive(Debug)]
pub(crate) struct RestartMembers {
    coordinator: Arc<Coordinator>,
    offsets: Arc<GroupOffsets>,
    groups: Mutex<BTreeMap<GroupId, StartingGroup>>,
}

impl RestartMembers {
    pub(super) fn new(coordinator: Arc<Coordinator>, offsets: Arc<GroupOffsets>) -> Self {
        Self { coordinator, offsets, groups: Mutex::default() }
    }

    /// Notes the stored consumer groups, and returns their partitions.
    pub(super) fn begin(&self, directory: &Directory) -> Vec<Ownership> {
        let mut owned = Vec::new();
        for shard in directory.local.shards.data_replicas() {
            let groups: Vec<_> = (shard.local_state().kafka().groups.iter())
                .filter(|(_, group)| group.membership.protocol_type == "consumer")
                .map(|(id, group)| (id.clone(), group.membership.members.clone()))
                .collect();
            for (id, members) in groups.into_iter().filter(|(_, members)| !members.is_empty()) {
                owned.extend(self.note_group(directory, id, members));
            }
        }
        owned
    }

    fn note_group(
        &self,
        directory: &Directory,
        id: GroupId,
        members: BTreeMap<String, GroupMember>,
    ) -> Vec<Ownership> {
        let lookup = directory.lookup(&View::Live);
        let mut group = StartingGroup { unchecked: members.keys().cloned().collect(), ..Default::default() };
        let mut owned = Vec::new();
        for (member_id, member) in members {
            let sender = Sender { client_id: member.client_id, host: member.host };
            for (name, index) in assigned_partitions(&member.assignment) {
                let partition = Partition::new(&StreamRef { tenant: id.tenant.clone(), name }, index);
                let found = lookup.local(&partition);
                owned.push(Ownership {
                    member: (id.clone(), member_id.clone()),
                    sender: sender.clone(),
                    partition: partition.stream.clone(),
                    tail: found.as_ref().map_or(Offset::ZERO, |found| found.tail),
                });
                let Ok(found) = found else { continue };
                group.lacks_epoch |= found.shard.view.level() < ControlOp::Restart.feature_level();
                match self.offsets.committed(&id, &found) {
                    Some(offset) if offset >= found.first => {}
                    None if found.first == found.tail => group.empty.push((partition, found)),
                    _ => group.unchecked.clear(),
                }
            }
        }
        self.groups.lock().insert(id, group);
        owned
    }

    /// Call it before each request that continues a membership. It drops the group if the member can't check its positions.
    pub(crate) async fn check(&self, id: &GroupId, member: &str, checks_epochs: bool) -> KafkaResult<()> {
        let must_rejoin = match self.groups.lock().get(id) {
            Some(group) if group.unchecked.contains(member) => group.lacks_epoch || !checks_epochs,
            _ => return Ok(()),
        };
        if must_rejoin && Box::pin(self.drop_group_of(&(id.clone(), member.to_owned()))).await? {
            tracing::info!(
                tenant = %id.tenant, group = id.name.as_str(),
                "a consumer cannot check its position after this node's restart, so its group rejoins at its committed offsets"
            );
        }
        if let Some(group) = self.groups.lock().get_mut(id) {
            group.unchecked.remove(member);
        }
        Ok(())
    }

    pub(super) async fn is_member(&self, (id, member): &Member) -> KafkaResult<bool> {
        self.open(id).step(|group, _| group.membership().members.contains_key(member)).await
    }

    /// Makes the group rejoin. Returns false if the member has left it already.
    pub(super) async fn drop_group_of(&self, member: &Member) -> KafkaResult<bool> {
        if !self.is_member(member).await? {
            return Ok(false);
        }
        let (id, name) = member;
        let group = self.open(id);
        // This comes first, because `auto.offset.reset=latest` would skip the records that these partitions have got since the start.
        let empty = self.groups.lock().get(id).map(|group| group.empty.clone());
        self.offsets.commit_first_offsets(&group, empty.unwrap_or_default()).await?;
        let drop_members = group.step(|group, _| {
            let is_member = group.membership().members.contains_key(name);
            if is_member {
                group.drop_members();
            }
            is_member
        });
        drop_members.await
    }

    fn open(&self, id: &GroupId) -> OpenGroup<'_> {
        self.coordinator.open(GroupKey { id: id.clone(), as_of: None })
    }
}

/// Whether a client library is known to check its positions against leader epochs. The arguments are from its ApiVersions request.
pub(crate) fn checks_epochs(name: &str, version: &str) -> bool {
    let since = match name {
        // These began to check epochs before they began to send their names.
        "apache-kafka-java" | "kgo" => return true,
        "kafka-python" => [3, 0],
        _ if name == "librdkafka" || name.starts_with("confluent-kafka-") => [2, 1],
        _ => return false,
    };
    // A binding appends librdkafka's version to its own.
    let version = version.rsplit_once("rdkafka-").map_or(version, |(_, core)| core);
    version.trim_start_matches('v').split('.').map_while(|part| part.parse::<u32>().ok()).ge(since)
}

#[cfg(test)]
mod tests {
    use super::checks_epochs;

    #[test]
    fn only_known_releases_count_as_checking_epochs() {
        for (name, version, expected) in [
            ("apache-kafka-java", "unknown", true),
            ("librdkafka", "2.0.2", false),
            ("librdkafka", "2.1.0", true),
            ("librdkafka", "v2.16.0-RC1", true),
            ("librdkafka", "", false),
            ("confluent-kafka-python", "2.2.0-rdkafka-1.9.2", false),
            ("confluent-kafka-javascript", "1.0.0-librdkafka-2.6.1", true),
            ("kafka-python", "2.2.15", false),
            ("kafka-python", "3.0.13", true),
            ("sarama", "9.9.9", false),
        ] {
            assert_eq!(checks_epochs(name, version), expected, "{name} {version}");
        }
    }
}
