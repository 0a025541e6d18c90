//! The assignors of the consumer protocol. Both are deterministic and leave their own result unchanged, so a failover moves nothing.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use duramen_types::kafka::{PartitionId, Subscription};
use uuid::Uuid;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Assignor {
    /// Balances the members' partition counts, and moves as little as it can.
    Uniform,
    /// Gives the equal partition numbers of equally large topics to the same member.
    Range,
}

/// A member's subscription, and the partitions that it would like to keep.
pub(super) type Candidate<'a> = (&'a Subscription, BTreeSet<PartitionId>);

#[derive(Default)]
struct Topic {
    partitions: u32,
    /// Positions in the list of members, in ascending order.
    subscribers: Vec<usize>,
}

/// One member's partitions.
#[derive(Clone, Default)]
struct Share {
    by_topic: BTreeMap<Uuid, Vec<u32>>,
    count: usize,
}

impl Share {
    fn add(&mut self, (topic, index): PartitionId) {
        self.by_topic.entry(topic).or_default().push(index);
        self.count += 1;
    }

    fn take(&mut self, topic: Uuid) -> PartitionId {
        self.count -= 1;
        (
            topic,
            self.by_topic.get_mut(&topic).and_then(Vec::pop).expect("only a topic with partitions is chosen"),
        )
    }

    fn into_set(self) -> BTreeSet<PartitionId> {
        self.by_topic
            .into_iter()
            .flat_map(|(topic, indexes)| indexes.into_iter().map(move |index| (topic, index)))
            .collect()
    }
}

impl Assignor {
    pub(super) fn parse(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range].into_iter().find(|assignor| assignor.name() == name)
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// The partitions of each member, in the order of `members`.
    pub(super) fn assign(self, members: &[Candidate<'_>]) -> Vec<BTreeSet<PartitionId>> {
        let mut topics = BTreeMap::<Uuid, Topic>::new();
        for (member, (subscription, _)) in members.iter().enumerate() {
            for subscribed in subscription.topics.values() {
                let topic = topics.entry(subscribed.id).or_default();
                // The members learn of added partitions one by one.
                topic.partitions = topic.partitions.max(subscribed.partitions);
                topic.subscribers.push(member);
            }
        }
        let mut shares = vec![Share::default(); members.len()];
        match self {
            Self::Uniform => assign_uniformly(&topics, members, &mut shares),
            Self::Range => assign_ranges(&topics, &mut shares),
        }
        shares.into_iter().map(Share::into_set).collect()
    }
}

fn assign_ranges(topics: &BTreeMap<Uuid, Topic>, shares: &mut [Share]) {
    for (id, Topic { partitions, subscribers }) in topics {
        let mut unassigned = 0..*partitions;
        for (done, member) in subscribers.iter().enumerate() {
            let count = unassigned.len().div_ceil(subscribers.len() - done);
            unassigned.by_ref().take(count).for_each(|index| shares[*member].add((*id, index)));
        }
    }
}

fn assign_uniformly(topics: &BTreeMap<Uuid, Topic>, members: &[Candidate<'_>], shares: &mut [Share]) {
    let mut kept = BTreeSet::new();
    for (member, (_, previous)) in members.iter().enumerate() {
        for &(id, index) in previous {
            let is_valid =
                |topic: &Topic| index < topic.partitions && topic.subscribers.binary_search(&member).is_ok();
            if topics.get(&id).is_some_and(is_valid) && kept.insert((id, index)) {
                shares[member].add((id, index));
            }
        }
    }
    // The topics that leave the least choice go first.
    let mut ordered = Vec::from_iter(topics);
    ordered.sort_by_key(|(_, topic)| topic.subscribers.len());
    for (id, topic) in ordered {
        for partition in
            (0..topic.partitions).map(|index| (*id, index)).filter(|partition| !kept.contains(partition))
        {
            shares[least_loaded(topic, shares)].add(partition);
        }
    }
    // Each move lowers the sum of the squared counts, so this ends.
    while let Some((donor, topic, receiver)) = next_move(topics, shares) {
        let partition = shares[donor].take(topic);
        shares[receiver].add(partition);
    }
}

fn least_loaded(topic: &Topic, shares: &[Share]) -> usize {
    *topic
        .subscribers
        .iter()
        .min_by_key(|member| shares[**member].count)
        .expect("a topic is known from its subscribers")
}

/// The most loaded member that can give a partition to one with at least two fewer. It gives from its largest topic.
fn next_move(topics: &BTreeMap<Uuid, Topic>, shares: &[Share]) -> Option<(usize, Uuid, usize)> {
    let lowest = shares.iter().map(|share| share.count).min()?;
    let mut donors = Vec::from_iter((0..shares.len()).filter(|member| shares[*member].count > lowest + 1));
    donors.sort_by_key(|member| Reverse(shares[*member].count));
    for donor in donors {
        let mut owned =
            Vec::from_iter(shares[donor].by_topic.iter().filter(|(_, indexes)| !indexes.is_empty()));
        owned.sort_by_key(|(_, indexes)| Reverse(indexes.len()));
        for (topic, _) in owned {
            let receiver = least_loaded(&topics[topic], shares);
            if shares[receiver].count + 1 < shares[donor].count {
                return Some((donor, *topic, receiver));
            }
        }
    }
    None
}
