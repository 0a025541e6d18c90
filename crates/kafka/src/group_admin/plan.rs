//! Chooses the offsets of a reset. If an offset of the past has lost its meaning, the group reads records again instead of skipping any.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_api::{Code, Error, Result};
use duramen_shards::errors::{mirrored, restoring};
use duramen_streams::read::Reads;
use duramen_streams::topics::lookup::Directory;
use duramen_streams::topics::past::{PastViews, View};
use duramen_types::kafka::{CommittedOffset, GroupId};
use duramen_types::{HybridTime, Offset, StreamName, counted};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};

use super::positions::{GroupPosition, JUST_BEFORE, Positions, partitions_before};
use super::{CheckTopics, GroupReset, OffsetChange, ResetRequest, ResetTarget, unknown_group};
use crate::offsets::{ResetOffset, topic_of};

const CONCURRENT_PARTITIONS: usize = 16;

/// The new offset in one partition.
#[derive(Debug)]
struct Choice {
    offset: Offset,
    metadata: String,
    /// Why it differs from the requested offset.
    warning: Option<&'static str>,
}

impl Choice {
    const fn at(offset: Offset) -> Self {
        Self { offset, metadata: String::new(), warning: None }
    }

    /// Translates an offset that the partition had in the past.
    fn from_past(
        now: &GroupPosition,
        then: &GroupPosition,
        CommittedOffset { offset, metadata }: CommittedOffset,
    ) -> Self {
        let first = now.found.first;
        let shared = now.found.state.get().lineage().shared_end(then.found.id, now.found.id);
        let (offset, warning) = match shared {
            None => (
                first,
                "the topic was created again or restored since, so the group starts at the first record",
            ),
            Some(end) if offset.min(end) < first => {
                (first, "records after the requested offset were trimmed, so the group will miss them")
            }
            Some(end) if end < offset => (
                end,
                "a restore has discarded the requested offset, so the group starts after the restored records",
            ),
            Some(_) => return Self { offset, metadata, warning: None },
        };
        Self { warning: Some(warning), ..Self::at(offset) }
    }
}

pub(super) struct Planner<'a> {
    pub(super) directory: &'a Directory,
    pub(super) present: &'a View,
    pub(super) reads: &'a Arc<Reads>,
    pub(super) past: &'a PastViews,
}

impl Planner<'_> {
    /// `topics` is `None` if the group doesn't exist.
    pub(super) async fn plan(
        &self,
        id: &GroupId,
        topics: Option<BTreeSet<StreamName>>,
        request: &ResetRequest,
        check: &CheckTopics<'_>,
    ) -> Result<(GroupReset, Vec<ResetOffset>)> {
        let earlier = match request.to {
            ResetTarget::AsOf(time) => self.past_commits(id, time, check).await?,
            _ => Vec::new(),
        };
        let mut report = GroupReset::default();
        if matches!(request.to, ResetTarget::Timestamp(time) if time > self.directory.local.clock.cluster_time())
        {
            report.warnings.push("the timestamp is in the future; check its time zone".to_owned());
        }
        let mut commits = Vec::new();
        let live = Positions::new(self.directory, self.present);
        for name in self.select_topics(id, topics, request, &earlier, &mut report.warnings)? {
            let positions = live.of_group(id, &[name.clone()].into())?;
            if let Some(index) = request.partitions.last().filter(|last| **last as usize >= positions.len()) {
                return Err(invalid(format!("topic {name} has no partition {index}")));
            }
            // Only the partitions with a mirrored cursor would reject their commits.
            for GroupPosition { partition, found, .. } in &positions {
                if found.state.get().mirrors().owns_cursor(found.id, &id.name) {
                    return Err(mirrored(&partition.stream));
                }
            }
            let choices = self.choose(&positions, request.to, &earlier).await?;
            let mut warnings = BTreeMap::<_, u64>::new();
            for (position, Choice { offset, metadata, warning }) in positions.iter().zip(choices) {
                let partition = position.partition.index;
                if !request.partitions.is_empty() && !request.partitions.contains(&partition) {
                    continue;
                }
                // A consumer that starts at the first record has no earlier values for a tombstone to delete.
                let is_in_gaps =
                    (position.found.first.next()..position.found.layout.gaps_end()).contains(&offset);
                let gaps = is_in_gaps
                    .then_some("the offset is within the compacted records, so the group may miss deletions");
                warning
                    .into_iter()
                    .chain(gaps)
                    .for_each(|warning| *warnings.entry(warning).or_default() += 1);
                // A deleted group had read the records before its past offset.
                let assumed = if earlier.is_empty() { Offset::ZERO } else { offset };
                let next = position.offset().unwrap_or(assumed).max(position.found.first);
                report.replayed_records += position.found.layout.count(offset..next);
                report.skipped_records += position.found.layout.count(next..offset);
                let before = position.offset().map(Offset::get);
                report.partitions.push(OffsetChange {
                    topic: name.to_string(),
                    partition,
                    before,
                    after: offset.get(),
                });
                commits.push(ResetOffset {
                    topic: name.clone(),
                    partition,
                    stream: position.found.id,
                    offset,
                    metadata,
                });
            }
            let describe =
                |(warning, count)| format!("in {} of {name}, {warning}", counted(count, "partition"));
            report.warnings.extend(warnings.into_iter().map(describe));
        }
        Ok((report, commits))
    }

    async fn past_commits(
        &self,
        id: &GroupId,
        time: HybridTime,
        check: &CheckTopics<'_>,
    ) -> Result<Vec<GroupPosition>> {
        let view = self.past.at(time, async {}).await?;
        let past = Positions::new(self.directory, &view);
        let topics = past.topics_of(id);
        check(&topics)?;
        let mut positions = past.of_group(id, &topics)?;
        positions.retain(|position| position.commit.is_some());
        if positions.is_empty() {
            let message = format!("consumer group {:?} had no offsets at that time", id.name.as_str());
            return Err(Error::new(Code::UnknownCursor, message));
        }
        Ok(positions)
    }

    fn select_topics(
        &self,
        id: &GroupId,
        known: Option<BTreeSet<StreamName>>,
        request: &ResetRequest,
        earlier: &[GroupPosition],
        warnings: &mut Vec<String>,
    ) -> Result<BTreeSet<StreamName>> {
        let live = Positions::new(self.directory, self.present);
        let is_new = known.is_none();
        let mut topics = request.topics.clone();
        topics.iter().try_for_each(|name| live.require_topic(&topic_of(id, name)))?;
        if topics.is_empty() {
            topics = known.unwrap_or_default();
            topics.extend(earlier.iter().map(|position| position.partition.topic.name.clone()));
        }
        for name in topics.clone() {
            let topic = topic_of(id, &name);
            if self.directory.lookup(self.present).running_restore(&topic)?.is_some() {
                return Err(restoring(&topic));
            }
            if live.require_topic(&topic).is_err() {
                warnings.push(format!("topic {name} does not exist, so it is left out"));
                topics.remove(&name);
            }
        }
        if is_new {
            warnings.push("the group does not exist, so the reset creates it".to_owned());
        }
        match topics.len() {
            0 if is_new && earlier.is_empty() => Err(unknown_group(id)),
            0 => Err(invalid("the group has no existing topic; name the topics to reset")),
            2.. if !request.partitions.is_empty() => {
                Err(invalid("a reset of single partitions needs exactly one topic"))
            }
            _ => Ok(topics),
        }
    }

    /// `positions` has all partitions of one topic.
    async fn choose(
        &self,
        positions: &[GroupPosition],
        to: ResetTarget,
        earlier: &[GroupPosition],
    ) -> Result<Vec<Choice>> {
        let each = positions.iter();
        match to {
            ResetTarget::Start => Ok(each.map(|now| Choice::at(now.found.first)).collect()),
            // The tail may be in the middle of an open transaction.
            ResetTarget::End => Ok(each.map(|now| Choice::at(now.found.stable)).collect()),
            ResetTarget::Time(time) => self.offsets_at(positions, time).await,
            ResetTarget::Timestamp(time) => {
                let millis = time.as_micros().div_ceil(1000).cast_signed();
                let lookups = each.map(|GroupPosition { partition, found, .. }| {
                    let record = self.reads.find_timestamp(
                        found.state.shard(),
                        &partition.stream,
                        found.layout.clone(),
                        found.first..found.tail,
                        millis,
                    );
                    record.map(|record| Ok(record?.map_or(found.tail, |(offset, _)| offset))).boxed()
                });
                look_up(positions, lookups.collect()).await
            }
            ResetTarget::AsOf(_) => {
                let earlier = BTreeMap::from_iter(earlier.iter().map(|then| (&then.partition.stream, then)));
                let choose = |now: &GroupPosition| match earlier.get(&now.partition.stream) {
                    Some(then @ GroupPosition { commit: Some((commit, _)), .. }) => {
                        Choice::from_past(now, then, commit.clone())
                    }
                    // Without an offset, `auto.offset.reset=latest` would skip everything since that time.
                    _ => {
                        let warning =
                            "the group had no offset at that time, so it starts at the first record";
                        Choice {
                            warning: (now.found.tail > Offset::ZERO).then_some(warning),
                            ..Choice::at(now.found.first)
                        }
                    }
                };
                Ok(each.map(choose).collect())
            }
        }
    }

    /// The first offsets that were appended at `time` or later, in all partitions of one topic.
    async fn offsets_at(&self, positions: &[GroupPosition], time: HybridTime) -> Result<Vec<Choice>> {
        if time > self.directory.local.clock.cluster_time().max(self.directory.local.latest_time()) {
            return Err(Error::new(Code::FutureTime, "the time is in the future; check its time zone"));
        }
        let before = time.before(JUST_BEFORE);
        let Some(GroupPosition { partition, found, .. }) = positions.first() else { return Ok(Vec::new()) };
        let created = positions[0].created().unwrap_or(HybridTime::MAX);
        if before
            >= self
                .reads
                .restore_times
                .get(&self.reads.as_of, &found.state, &partition.stream, found.id, created)
                .await
        {
            let lookups = positions.iter().map(|GroupPosition { partition, found, .. }| {
                self.reads
                    .first_original_after(
                        found.state.shard(),
                        &partition.stream,
                        &found.layout,
                        found.first..found.tail,
                        before,
                    )
                    .boxed()
            });
            return look_up(positions, lookups.collect()).await;
        }
        // The restored records have new log times, but their offsets are those of the past.
        let earlier = partitions_before(self.directory, self.past, &partition.topic, time).await?;
        let choose = |now: &GroupPosition| match earlier.get(now.partition.index as usize) {
            Some(then) => Choice::from_past(
                now,
                then,
                CommittedOffset { offset: then.found.tail, metadata: String::new() },
            ),
            None => {
                let warning =
                    "the partition did not exist at that time, so the group starts at the first record";
                Choice { warning: Some(warning), ..Choice::at(now.found.first) }
            }
        };
        Ok(positions.iter().map(choose).collect())
    }
}

/// Runs one lookup by time for each position.
async fn look_up(
    positions: &[GroupPosition],
    lookups: Vec<BoxFuture<'_, Result<Offset>>>,
) -> Result<Vec<Choice>> {
    let offsets: Vec<_> = stream::iter(lookups).buffered(CONCURRENT_PARTITIONS).try_collect().await?;
    let choose = |(position, offset): (&GroupPosition, Offset)| {
        let follows_trim = offset == position.found.first && offset > Offset::ZERO;
        Choice {
            warning: follows_trim.then_some("records from after that time may have been trimmed"),
            ..Choice::at(offset.min(position.found.stable))
        }
    };
    Ok(positions.iter().zip(offsets).map(choose).collect())
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(Code::InvalidArgument, message)
}
