//! Consumer groups for operators. Unlike Kafka's requests, these may go to any node (ADR 43).
//!
//! | Module | Job |
//! | --- | --- |
//! | `plan` | choosing the offsets of a reset |
//! | `consumption` | counting what a group has consumed since a time |
//! | `positions` | reading a group's offsets, now or in the past |
//! | `coordinators` | the steps that only a group's coordinator can take |
//! | `messages` | the requests and reports |

mod consumption;
mod coordinators;
mod messages;
mod plan;
mod positions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_streams::read::Reads;
use duramen_streams::topics::lookup::Directory;
use duramen_streams::topics::past::{PastViews, View};
use duramen_types::kafka::GroupId;
use duramen_types::{FeatureLevel, StreamName, TenantName};

use self::consumption::Consumption;
pub(crate) use self::coordinators::Coordinators;
use self::coordinators::LiveGroup;
pub use self::messages::{
    GroupDescription, GroupInfo, GroupList, GroupQuery, GroupReset, MemberInfo, OffsetChange,
    PartitionOffset, ResetRequest, ResetTarget,
};
use self::plan::Planner;
use self::positions::{GroupPosition, Positions};

/// Fails unless the caller may use a group that has these topics.
pub(crate) type CheckTopics<'a> = dyn Fn(&BTreeSet<StreamName>) -> Result<()> + Send + Sync + 'a;

#[derive(Debug)]
pub struct GroupAdmin {
    pub(super) directory: Arc<Directory>,
    pub(super) reads: Arc<Reads>,
    pub(super) past: Arc<PastViews>,
    pub coordinators: Arc<Coordinators>,
}

impl GroupAdmin {
    pub async fn list(
        &self,
        tenant: &TenantName,
        query: &GroupQuery,
        check: &CheckTopics<'_>,
    ) -> Result<GroupList> {
        let present = self.sync(tenant).await?;
        let positions = Positions::new(&self.directory, &present);
        let topic = query.topic.clone().map(|name| StreamRef { tenant: tenant.clone(), name });
        if let Some(topic) = &topic {
            positions.require_topic(topic)?;
        }
        let consumption = match (&topic, query.since) {
            (Some(topic), Some(since)) => {
                Some(Consumption::since(&self.directory, &self.past, &present, topic, since).await?)
            }
            (None, Some(_)) => return Err(Error::new(Code::InvalidArgument, "`since` requires `topic`")),
            (_, None) => None,
        };
        // The list for one topic includes all of its groups, because the token can already list that topic's cursors.
        let is_wanted = |group: &LiveGroup| {
            group.name.as_str() > query.after.as_str()
                && query
                    .topic
                    .as_ref()
                    .map_or_else(|| check(&group.topics).is_ok(), |topic| group.topics.contains(topic))
        };
        let mut list = GroupList { groups: Vec::new(), next_page: None };
        for mut group in self.coordinators.list(tenant).await?.into_iter().filter(is_wanted) {
            if list.groups.len() >= query.limit {
                list.next_page = list.groups.last().map(|last| last.name.clone());
                break;
            }
            let id = GroupId { tenant: tenant.clone(), name: group.name.clone() };
            let topics = query.topic.clone().map_or_else(|| group.topics.clone(), |topic| [topic].into());
            let found = positions.of_group(&id, &topics)?;
            if check(&group.topics).is_err() {
                group.topics = topics;
            }
            let consumed_records =
                consumption.as_ref().map(|consumption| consumption.of(&id)).transpose()?.flatten();
            list.groups.push(GroupInfo { consumed_records, ..summarise(&group, &found) });
            tokio::task::yield_now().await;
        }
        Ok(list)
    }

    pub async fn describe(&self, id: &GroupId, check: &CheckTopics<'_>) -> Result<GroupDescription> {
        let (group, present) = self.find(id, check).await?;
        let group = group.ok_or_else(|| unknown_group(id))?;
        let found = Positions::new(&self.directory, &present).of_group(id, &group.topics)?;
        let mut owners = BTreeMap::new();
        for member in &group.members {
            for (topic, partitions) in &member.assignment {
                owners.extend(partitions.iter().map(|index| ((topic.as_str(), *index), &member.id)));
            }
        }
        let describe = |position: &GroupPosition| {
            let topic = position.partition.topic.name.as_str();
            PartitionOffset {
                topic: topic.to_owned(),
                partition: position.partition.index,
                offset: position.offset().map(|offset| offset.get()),
                committed: position.commit.as_ref().map(|(_, time)| time.as_micros()),
                first_readable: position.found.first.get(),
                tail: position.found.tail.get(),
                lag_records: position.lag(),
                member: owners.get(&(topic, position.partition.index)).copied().cloned(),
            }
        };
        let partitions = found.iter().map(describe).collect();
        Ok(GroupDescription {
            group: summarise(&group, &found),
            assignor: group.assignor,
            members: group.members,
            partitions,
        })
    }

    pub async fn reset(
        &self,
        id: &GroupId,
        request: &ResetRequest,
        check: &CheckTopics<'_>,
    ) -> Result<GroupReset> {
        let (group, present) = self.find(id, check).await?;
        let members = group.as_ref().map_or(0, |group| group.member_count);
        if members > 0 && !request.dry_run {
            return Err(has_members(id));
        }
        let undo_as_of = self.directory.local.latest_time().as_micros();
        let planner =
            Planner { directory: &self.directory, reads: &self.reads, past: &self.past, present: &present };
        let (mut report, commits) = planner.plan(id, group.map(|group| group.topics), request, check).await?;
        report.member_count = members;
        if !request.dry_run {
            self.coordinators.reset(id, commits).await?;
            report.undo_as_of = Some(undo_as_of);
        }
        Ok(report)
    }

    /// Returns a time at which the group still had its offsets, in microseconds.
    pub async fn delete(&self, id: &GroupId, check: &CheckTopics<'_>) -> Result<u64> {
        self.find(id, check).await?.0.ok_or_else(|| unknown_group(id))?;
        let undo_as_of = self.directory.local.latest_time().as_micros();
        self.coordinators.delete(id).await.map(|()| undo_as_of)
    }

    /// The view has all commits of the members that have left.
    async fn find(&self, id: &GroupId, check: &CheckTopics<'_>) -> Result<(Option<LiveGroup>, View)> {
        self.sync(&id.tenant).await?;
        let group = self.coordinators.describe(id).await?;
        group.iter().try_for_each(|group| check(&group.topics))?;
        self.sync(&id.tenant).await.map(|present| (group, present))
    }

    async fn sync(&self, tenant: &TenantName) -> Result<View> {
        let Directory { local, cluster, catalog, .. } = &*self.directory;
        catalog.check_tenant(tenant).await?;
        cluster.require_level(local.shards.meta(), FeatureLevel::KAFKA).await?;
        Ok(self.directory.tenant_view(tenant, None).await?)
    }
}

fn summarise(group: &LiveGroup, positions: &[GroupPosition]) -> GroupInfo {
    let is_unread =
        |position: &&GroupPosition| position.commit.is_none() && position.found.first < position.found.tail;
    GroupInfo {
        name: group.name.to_string(),
        state: group.state.clone(),
        protocol_type: group.protocol_type.clone(),
        member_count: group.member_count,
        topics: group.topics.iter().map(ToString::to_string).collect(),
        lag_records: positions.iter().filter_map(GroupPosition::lag).reduce(u64::saturating_add),
        uncommitted_partitions: positions.iter().filter(is_unread).count() as u64,
        trimmed_records: positions
            .iter()
            .filter_map(|position| {
                Some(position.found.layout.count(position.offset()?..position.found.first))
            })
            .sum(),
        consumed_records: None,
    }
}

fn unknown_group(id: &GroupId) -> Error {
    Error::new(
        Code::UnknownCursor,
        format!("tenant {} has no consumer group {:?}", id.tenant, id.name.as_str()),
    )
}

fn has_members(id: &GroupId) -> Error {
    Error::new(
        Code::InvalidArgument,
        format!("consumer group {:?} has members; stop them first", id.name.as_str()),
    )
}
