//! Counts the records of a topic from some log time on that a group has consumed, even if they were trimmed or rolled back since.

use std::time::Duration;

use duramen_api::{Result, StreamRef};
use duramen_types::kafka::GroupId;
use duramen_types::{HybridTime, Offset, StreamName};

use super::positions::{Position, Positions};
use crate::positions::shared_end;
use crate::topics::lookup::Directory;
use crate::topics::past::{PastViews, View};

const JUST_BEFORE: Duration = Duration::from_micros(1);

pub(super) struct Consumption<'a> {
    directory: &'a Directory,
    topic: StreamName,
    /// The present, and the moments before the restores since that time. Each has the first offset to count, by partition.
    versions: Vec<(View, Vec<Offset>)>,
}

impl<'a> Consumption<'a> {
    pub(super) async fn since(
        directory: &'a Directory,
        past: &PastViews,
        topic: &StreamRef,
        time: HybridTime,
    ) -> Result<Self> {
        let start = past.at(time.before(JUST_BEFORE), async {}).await?;
        let earlier = Positions::new(directory, &start).partitions(topic)?;
        let first_to_count = |Position { partition, found, .. }: &Position| {
            let then = &earlier.get(partition.index as usize)?.found;
            Some(then.tail.min(shared_end(&found.shard.local_state(), then.id, found.id)?))
        };
        let mut versions = Vec::new();
        let mut view = View::Live;
        loop {
            let partitions = Positions::new(directory, &view).partitions(topic)?;
            let created = partitions.first().and_then(|first| first.created(&view));
            versions.push((
                view,
                partitions.iter().map(|position| first_to_count(position).unwrap_or_default()).collect(),
            ));
            match created.filter(|created| *created > time) {
                Some(created) => view = past.at(created.before(JUST_BEFORE), async {}).await?,
                None => return Ok(Self { directory, topic: topic.name.clone(), versions }),
            }
        }
    }

    /// A rollback lowers the group's offsets, so this is the highest count of any version.
    pub(super) fn of(&self, group: &GroupId) -> Result<u64> {
        let mut highest = 0;
        for (view, firsts) in &self.versions {
            let positions =
                Positions::new(self.directory, view).of_group(group, &[self.topic.clone()].into())?;
            let counts = positions
                .iter()
                .zip(firsts)
                .filter_map(|(position, first)| Some(position.offset()?.since(*first)));
            highest = highest.max(counts.sum());
        }
        Ok(highest)
    }
}
