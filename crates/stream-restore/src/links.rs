//! Finds the topics and groups that a rollback must include, so that it takes back only whole transactions.

use std::collections::{BTreeMap, BTreeSet};

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_state::{Participant, Selection, ShardState};
use duramen_types::kafka::GroupId;
use duramen_types::transaction::Footprint;
use duramen_types::{FeatureLevel, HybridTime, StreamName};

use super::sources::Sources;

/// Everything that commits after `time` have linked to the topic, directly or not. `None` if no such commit concerns it.
pub(super) async fn find(
    sources: &Sources,
    topic: &StreamRef,
    time: HybridTime,
) -> Result<Option<Footprint>> {
    if sources.directory.local.shards.meta().view.level() < FeatureLevel::TRANSACTIONS {
        return Ok(None);
    }
    let states = sources.states().latest_of_all(Selection::Links(topic.tenant.clone())).await?;
    let mut graph = Graph::default();
    let mut last_commits = BTreeMap::new();
    for state in &states {
        let pairs = state.get().transactions().links.after(&topic.tenant, time).ok_or_else(forgotten)?;
        for ([one, other], linked) in pairs {
            if let Participant::Group(name) = &other {
                let last = last_commits.entry(name.clone()).or_insert(linked);
                *last = linked.max(*last);
            }
            graph.add(one.clone(), other.clone());
            graph.add(other, one);
        }
    }
    // An application depends on the topics that it reads, but they don't depend on it.
    for (name, last_commit) in last_commits {
        let id = GroupId { tenant: topic.tenant.clone(), name };
        let mut inputs = Vec::from_iter(states.iter().flat_map(|state| inputs_of(&state.get(), &id)));
        if inputs.is_empty() {
            // The group was deleted since.
            let shard = sources.directory.local.shards.route_group(&id);
            let past = sources
                .reads
                .as_of
                .state_at_log_time(shard, Selection::Groups(id.tenant.clone()), last_commit)
                .await?;
            inputs = inputs_of(&past, &id);
        }
        for input in inputs {
            graph.add(Participant::Topic(input), Participant::Group(id.name.clone()));
        }
    }
    Ok(graph.reachable(&Participant::Topic(topic.name.clone())))
}

pub(super) fn inputs_of(state: &ShardState, group: &GroupId) -> Vec<StreamName> {
    state.kafka().groups.get(group).into_iter().flat_map(|stored| stored.topics.iter().cloned()).collect()
}

/// Whether it has more than the one topic from which the search has started.
pub(super) fn has_others(footprint: &Footprint) -> bool {
    footprint.topics.len() + footprint.groups.len() > 1
}

fn forgotten() -> Error {
    let message = "the cluster has forgotten which topics were linked by transactions at that time; roll each of the application's topics \
                   back with `split_transactions`, and reset its groups to the same time";
    Error::new(Code::InvalidArgument, message)
}

/// For each participant, those that must be rolled back with it.
#[derive(Default)]
struct Graph(BTreeMap<Participant, Vec<Participant>>);

impl Graph {
    fn add(&mut self, from: Participant, to: Participant) {
        self.0.entry(from).or_default().push(to);
    }

    fn reachable(mut self, start: &Participant) -> Option<Footprint> {
        let mut unvisited = self.0.remove(start)?;
        let mut found = BTreeSet::from([start.clone()]);
        while let Some(next) = unvisited.pop() {
            unvisited.extend(self.0.remove(&next).unwrap_or_default());
            found.insert(next);
        }
        let mut footprint = Footprint::default();
        for participant in found {
            match participant {
                Participant::Topic(name) => footprint.topics.insert(name),
                Participant::Group(name) => footprint.groups.insert(name),
            };
        }
        Some(footprint)
    }
}
