//! Reports the topics whose shards disagree, because a restore ends each shard at a different time (ADR 36).

use duramen_archive::BranchView;
use duramen_state::{Disagreement, DisagreementKind, ShardState, find_disagreements, find_unlisted_offsets};
use duramen_text::when;
use duramen_types::kafka::GroupId;
use duramen_types::{FeatureLevel, ShardId, StreamName, TenantName, counted, listed};
use serde::Serialize;

use crate::{Plan, Result, plan};

/// A message names this many partitions.
const MAX_LISTED_PARTITIONS: usize = 8;

/// Partitions of a restored topic that disagree with its partition 0, or with a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TopicDisagreement {
    pub tenant: TenantName,
    pub topic: StreamName,
    pub kind: &'static str,
    pub partitions: Vec<u32>,
    /// The number of records that these partitions have, or had when they were deleted. It is 0 for a group's offsets.
    pub records: u64,
    /// What has happened, and what to do about it.
    pub message: String,
}

/// Compares the partitions of all topics at the plan's restore position. A causally consistent plan needs no comparison.
///
/// It holds the states of all shards in memory, as a node does.
pub async fn topic_disagreements(view: &BranchView, plan: &Plan) -> Result<Vec<TopicDisagreement>> {
    if plan.consistent {
        return Ok(Vec::new());
    }
    Ok(compare(&data_states(view, plan).await?))
}

/// The states of all data shards at the plan's position, in order. Those from before topics existed are empty.
pub(crate) async fn data_states(view: &BranchView, plan: &Plan) -> Result<Vec<ShardState>> {
    let history = plan::history(view);
    let mut states = Vec::new();
    for planned in plan.shards.iter().filter(|planned| planned.shard != ShardId::META) {
        states.push(match view.highest_level(planned.shard).await? >= FeatureLevel::KAFKA {
            true => history.state_at(&view.readable(planned.shard).await?, planned.cut.end).await?,
            false => ShardState::new(planned.shard),
        });
    }
    Ok(states)
}

/// Finds where the shards disagree about topics and group offsets. `states` are those of all data shards, in order.
pub(crate) fn compare(states: &[ShardState]) -> Vec<TopicDisagreement> {
    let states = Vec::from_iter(states);
    let is_lost = |shard, time| states.iter().any(|state| state.shard() == shard && state.time() < time);
    let unlisted = find_unlisted_offsets(&states, is_lost).into_iter();
    let groups = unlisted.map(|((group, topic), partitions)| describe_unlisted(group, topic, partitions));
    find_disagreements(&states).into_iter().map(describe).chain(groups).collect()
}

fn describe_unlisted(group: GroupId, topic: StreamName, partitions: Vec<u32>) -> TopicDisagreement {
    let GroupId { tenant, name } = group;
    let message = format!(
        "topic {tenant}/{topic}: group {:?} has offsets in {}, but doesn't list the topic. The cluster adds it when it starts",
        name.as_str(),
        name_partitions(&partitions)
    );
    TopicDisagreement { tenant, topic, kind: "not_in_group", partitions, records: 0, message }
}

pub(crate) fn describe(found: Disagreement) -> TopicDisagreement {
    let Disagreement { tenant, topic, kind, partitions, records, .. } = found;
    let restore = format!("duramenctl stream restore {topic} --tenant {tenant}");
    let roll_back =
        |time| format!("Before clients connect, run `{restore} --replace --as-of {}`", when::format(time));
    let remedy = match kind {
        DisagreementKind::NewerDescription(..) => {
            "The cluster recovers the topic's description when it starts, and keeps these records".to_owned()
        }
        DisagreementKind::RestoredAlone(time) | DisagreementKind::NotRestored(time) => roll_back(time),
        DisagreementKind::DeletedAlone(time) => {
            roll_back(time.before(std::time::Duration::from_micros(1))) + ", or delete the topic again"
        }
        DisagreementKind::NotDeleted(_) => {
            format!("The cluster finishes the deletion when it starts, and `{restore}` undoes it")
        }
        DisagreementKind::NotCreated => {
            "The cluster creates empty partitions; any records that they had are lost".to_owned()
        }
        DisagreementKind::Outdated => format!(
            "These records stay. Find the event with `duramenctl stream history {topic} --tenant {tenant}`, and repeat it if it is a \
             deletion or a restore"
        ),
        _ => "Check its history".to_owned(),
    };
    let (kind, problem) = kind.describe();
    let message = format!(
        "topic {tenant}/{topic}: {problem} {} ({}). {remedy}",
        name_partitions(&partitions),
        counted(records, "record")
    );
    TopicDisagreement { tenant, topic, kind, partitions, records, message }
}

fn name_partitions(partitions: &[u32]) -> String {
    let noun = if partitions.len() == 1 { "partition" } else { "partitions" };
    format!("{noun} {}", listed(partitions, MAX_LISTED_PARTITIONS).unwrap_or_default())
}
