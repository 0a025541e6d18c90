//! Reads a group's offsets in all partitions of its topics, in a view that is loaded.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_shards::errors::require_topic_name;
use duramen_shards::query::stream::RestoreStart;
use duramen_streams::topics::lookup::{Directory, Located, Lookup, Partition};
use duramen_streams::topics::past::{PastViews, View};
use duramen_types::kafka::{CommittedOffset, GroupId};
use duramen_types::{HybridTime, Offset, StreamName};

use crate::offsets::{read_cursor, topic_of};

pub(super) const JUST_BEFORE: Duration = Duration::from_micros(1);

#[derive(Debug)]
pub(super) struct GroupPosition {
    pub(super) partition: Partition,
    pub(super) found: Located,
    pub(super) commit: Option<(CommittedOffset, HybridTime)>,
}

impl GroupPosition {
    pub(super) fn offset(&self) -> Option<Offset> {
        self.commit.as_ref().map(|(commit, _)| commit.offset)
    }

    /// When the partition's stream was created, or its restore began.
    pub(super) fn created(&self) -> Option<HybridTime> {
        Some(self.found.state.get().stream(self.found.id)?.created)
    }

    pub(super) fn lag(&self) -> Option<u64> {
        Some(self.found.layout.count(self.offset()?.max(self.found.first)..self.found.tail))
    }
}

pub(super) struct Positions<'a>(Lookup<'a>);

impl<'a> Positions<'a> {
    pub(super) fn new(directory: &'a Directory, view: &'a View) -> Self {
        Self(directory.lookup(view))
    }

    pub(super) fn require_topic(&self, topic: &StreamRef) -> Result<()> {
        require_topic_name(topic)?;
        Ok(self.0.local_topic(topic).map(drop)?)
    }

    /// The partitions in order, without commits. A topic that doesn't exist has none.
    pub(super) fn partitions(&self, topic: &StreamRef) -> Result<Vec<GroupPosition>> {
        let count = self.0.local_topic(topic).map_or(0, |topic| topic.partitions);
        let find =
            |partition| Ok(GroupPosition { found: self.0.local(&partition)?, partition, commit: None });
        (0..count).map(|index| find(Partition::new(topic, index))).collect()
    }

    pub(super) fn of_group(&self, id: &GroupId, topics: &BTreeSet<StreamName>) -> Result<Vec<GroupPosition>> {
        let mut positions = Vec::new();
        for name in topics {
            positions.extend(self.partitions(&topic_of(id, name))?);
        }
        for GroupPosition { found, commit, .. } in &mut positions {
            *commit = read_cursor(found, &id.name);
        }
        Ok(positions)
    }

    /// The topics in which the group has ever committed an offset.
    pub(super) fn topics_of(&self, id: &GroupId) -> BTreeSet<StreamName> {
        let shard = self.0.directory.local.shards.of_group(id);
        self.0
            .view
            .read_replica(shard, |state| state.kafka().groups.get(id).map(|group| group.topics.clone()))
            .unwrap_or_default()
    }
}

/// The partitions just before a record's log time. It rejects the time of a restore's copy, which says nothing about the record's place.
pub(super) async fn partitions_before(
    directory: &Directory,
    past: &PastViews,
    topic: &StreamRef,
    time: HybridTime,
) -> Result<Vec<GroupPosition>> {
    let view = past.at(time.before(JUST_BEFORE), async {}).await?;
    if directory.lookup(&view).query(topic, RestoreStart)?.is_some() {
        let message = format!(
            "a restore was copying the records of {topic} at that time; for a record's original time, search the topic \
             as it was before that restore"
        );
        return Err(Error::new(Code::InvalidArgument, message));
    }
    Positions::new(directory, &view).partitions(topic)
}
