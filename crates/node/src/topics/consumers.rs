//! Finds the groups that consume a topic, in the stored memberships and offsets.

use std::collections::BTreeSet;

use bytes::Buf as _;
use duramen_api::StreamRef;
use duramen_state::StoredGroup;
use duramen_types::kafka::{GroupId, GroupMember, Membership};
use duramen_types::{CursorName, StreamName};

use super::lookup::{Directory, Partition};
use super::past::View;

/// A stored group whose members subscribe to the topic, according to this node's replicas.
pub(crate) fn subscribed_group(directory: &Directory, topic: &StreamRef) -> Option<GroupId> {
    // A restored shard is about to drop its members.
    let mut shards =
        directory.local.shards.every_data_shard().iter().filter(|shard| shard.view.pending_epoch().is_none());
    let subscribes = |(id, group): &(&GroupId, &StoredGroup)| {
        id.tenant == topic.tenant && topics_of(&group.membership).contains(&topic.name)
    };
    shards.find_map(|shard| Some(shard.view.state.read().kafka().groups.iter().find(subscribes)?.0.clone()))
}

/// The stored groups that subscribe to the topic, or that have an offset in it.
pub(crate) fn consuming_groups(directory: &Directory, topic: &StreamRef) -> BTreeSet<CursorName> {
    let count = directory.lookup(&View::Live).local_topic(topic, |_, _, topic| topic.config.partitions);
    let mut cursors = BTreeSet::new();
    for index in 0..count.unwrap_or_default() {
        let partition = Partition::new(topic, index).stream;
        if let Some((_, stream)) =
            directory.shard(&partition).view.state.read().find(&partition.tenant, &partition.name)
        {
            cursors.extend(stream.cursors.keys().cloned());
        }
    }
    let mut names = BTreeSet::new();
    for shard in directory.local.shards.every_data_shard() {
        let state = shard.view.state.read();
        for (id, group) in state.kafka().groups.iter().filter(|(id, _)| id.tenant == topic.tenant) {
            let has_offset = group.topics.contains(&topic.name) && cursors.contains(&id.name);
            if has_offset || topics_of(&group.membership).contains(&topic.name) {
                names.insert(id.name.clone());
            }
        }
    }
    names
}

pub(crate) fn topics_of(membership: &Membership) -> BTreeSet<StreamName> {
    subscribed_topics(&membership.protocol_type, membership.members.values())
}

/// The topics that consumers subscribe to. Every version of their subscriptions starts with the version and the list of topics.
pub(crate) fn subscribed_topics<'a>(
    protocol_type: &str,
    members: impl IntoIterator<Item = &'a GroupMember>,
) -> BTreeSet<StreamName> {
    let mut topics = BTreeSet::new();
    let mut read = |mut bytes: &[u8]| {
        bytes.try_get_i16().ok()?;
        for _ in 0..bytes.try_get_i32().ok()? {
            let length = bytes.try_get_u16().ok()?;
            let name = str::from_utf8(bytes.split_off(..usize::from(length))?).ok()?;
            topics.extend(StreamName::parse(name));
        }
        Some(())
    };
    if protocol_type == "consumer" {
        members
            .into_iter()
            .flat_map(|member| &member.protocols)
            .for_each(|(_, subscription)| _ = read(subscription));
    }
    topics
}
