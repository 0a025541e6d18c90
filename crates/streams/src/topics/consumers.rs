//! Finds the groups that consume a topic, in the stored memberships and offsets.

use std::collections::BTreeSet;

use bytes::Buf as _;
use duramen_api::{Result, StreamRef};
use duramen_shards::cluster::StateRef;
use duramen_shards::query::ShardQuery;
use duramen_shards::query::stream::{CursorOffsets, TopicOf};
use duramen_state::{Selection, ShardState, StoredGroup};
use duramen_types::kafka::{GroupId, GroupMember, MAX_PARTITIONS, Membership};
use duramen_types::{CursorName, StreamName};

use super::lookup::{Directory, Partition};

/// A stored group whose members subscribe to the topic, as far as this node knows.
pub async fn subscribed_group(directory: &Directory, topic: &StreamRef) -> Result<Option<GroupId>> {
    let states = directory.states().known_of_all(Selection::Groups(topic.tenant.clone())).await?;
    let history = directory.local.history.id();
    // A restored shard is about to drop its members.
    let mut current = states.iter().map(StateRef::get).filter(|state| !state.kafka().epochs.is_due(history));
    Ok(current.find_map(|state| Subscriber(topic).evaluate(&state)))
}

/// The stored groups that subscribe to the topic, or that have an offset in it.
pub async fn consuming_groups(directory: &Directory, topic: &StreamRef) -> Result<BTreeSet<CursorName>> {
    let states = directory.states();
    let count = states.query(topic, TopicOf).await?.map_or(0, |found| found.config.partitions);
    let found = states.known_of_topic(topic, count).await?;
    let partitions = (0..count).map(|index| Partition::new(topic, index).stream);
    let cursors =
        partitions.flat_map(|partition| found.query(&partition, CursorOffsets).into_keys()).collect();
    let groups = states.known_of_all(Selection::Groups(topic.tenant.clone())).await?;
    Ok(groups
        .iter()
        .flat_map(|state| Consumers { topic, cursors: &cursors }.evaluate(&state.get()))
        .collect())
}

/// A group whose members subscribe to the topic.
struct Subscriber<'a>(&'a StreamRef);

impl ShardQuery for Subscriber<'_> {
    type Response = Option<GroupId>;

    fn evaluate(&self, state: &ShardState) -> Self::Response {
        let mut groups = state.kafka().groups.iter().filter(|(id, _)| id.tenant == self.0.tenant);
        groups
            .find(|(_, group)| topics_of(&group.membership).contains(&self.0.name))
            .map(|(id, _)| id.clone())
    }
}

/// The groups that subscribe to the topic, or that own one of its `cursors`.
struct Consumers<'a> {
    topic: &'a StreamRef,
    cursors: &'a BTreeSet<CursorName>,
}

impl ShardQuery for Consumers<'_> {
    type Response = Vec<CursorName>;

    fn evaluate(&self, state: &ShardState) -> Self::Response {
        let StreamRef { tenant, name } = self.topic;
        let consumes = |(id, group): &(&GroupId, &StoredGroup)| {
            let has_offset = group.topics.contains(name) && self.cursors.contains(&id.name);
            id.tenant == *tenant && (has_offset || topics_of(&group.membership).contains(name))
        };
        state.kafka().groups.iter().filter(consumes).map(|(id, _)| id.name.clone()).collect()
    }
}

pub fn topics_of(membership: &Membership) -> BTreeSet<StreamName> {
    subscribed_topics(&membership.protocol_type, membership.members.values())
}

/// The topics that consumers subscribe to. Every version of their subscriptions starts with the version and the list of topics.
pub fn subscribed_topics<'a>(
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
        let members = Vec::from_iter(members);
        members
            .iter()
            .flat_map(|member| &member.protocols)
            .for_each(|(_, subscription)| _ = read(subscription));
        for consumer in members.iter().filter_map(|member| member.consumer.as_ref()) {
            topics.extend(
                consumer.subscription.names.iter().chain(consumer.subscription.topics.keys()).cloned(),
            );
        }
    }
    topics
}

/// The topics and partition numbers in a consumer's assignment. In the classic protocol, it starts with a version and this list.
pub fn assigned_partitions(member: &GroupMember) -> Vec<(StreamName, u32)> {
    let mut partitions = Vec::new();
    if let Some(consumer) = &member.consumer {
        for (name, topic) in &consumer.subscription.topics {
            let of_topic = (topic.id, 0)..=(topic.id, u32::MAX);
            let owned = consumer.assigned.range(of_topic.clone()).chain(consumer.revoking.range(of_topic));
            partitions.extend(owned.map(|((_, index), _)| (name.clone(), *index)));
        }
    }
    let mut bytes = &member.assignment[..];
    let mut read = || {
        bytes.try_get_i16().ok()?;
        for _ in 0..bytes.try_get_i32().ok()? {
            let length = bytes.try_get_u16().ok()?;
            let name = StreamName::parse(str::from_utf8(bytes.split_off(..usize::from(length))?).ok()?);
            for _ in 0..bytes.try_get_i32().ok()? {
                let index = bytes.try_get_u32().ok().filter(|index| *index < MAX_PARTITIONS)?;
                partitions.extend(name.iter().map(|name| (name.clone(), index)));
            }
        }
        Some(())
    };
    read();
    partitions
}
