//! Turns mirrored topics into ordinary ones.

mod cursors;
mod retention;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_client::Client;
use duramen_types::mirror::{CursorUpdate, CycleStep, PartitionSync, StatusStep, Step, TopicCopy, TopicStep};
use duramen_types::{HybridTime, Offset, StreamName};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::{Instant, sleep};

use self::retention::needs_unlimited_retention;
use crate::check::records::{Comparison, Extent};
use crate::coverage::{Coverage, mirror_warnings};
use crate::error::retry;
use crate::kafka::groups::{self, GroupOffsets};
use crate::kafka::offsets::{self, Bound, Offsets};
use crate::kafka::{Kafka, Partition};
use crate::run::group_label;
use crate::settings::{RETENTION_BYTES, RETENTION_MS, UNLIMITED_RETENTION};
use crate::{Config, Error, Mirror, Result, Status, baseline};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Kafka doesn't show whether a producer is running, so its topics must be idle for this many sync intervals, or twice as many once
/// the promotion has seen a write.
const IDLE_INTERVALS: u32 = 3;
const CONCURRENT_TOPICS: usize = 32;
const OTHER_FILTERS: &str = "the mirror was started with other filters than those in the file";

#[derive(Debug)]
pub struct Promotion<'a> {
    config: &'a Config,
    mirror: Mirror,
    pub topics: BTreeSet<StreamName>,
    pub status: Status,
    pub warnings: Vec<String>,
    is_all: bool,
    copies: BTreeMap<StreamName, TopicCopy>,
    /// The state that the copies have, unless the promotion is forced.
    source: Option<SourceState>,
}

/// Everything that clients can still change in the source's topics.
#[derive(Debug, Clone, PartialEq)]
struct SourceState {
    ends: Offsets,
    groups: BTreeMap<String, GroupOffsets>,
}

impl SourceState {
    fn written_since(&self, earlier: &Self) -> Option<StreamName> {
        let (partition, _) =
            self.ends.iter().find(|(partition, end)| earlier.ends.get(partition) != Some(end))?;
        Some(partition.topic.clone())
    }
}

impl<'a> Promotion<'a> {
    /// Plans the promotion of the named topics, or of the whole mirror if `names` is empty.
    pub async fn plan(client: &Client, config: &'a Config, names: &[StreamName]) -> Result<Self> {
        let mirror = Mirror::new(client, config.name()?);
        let mut copies = mirror.topics(None).await?;
        let status = mirror.status(None).await?;
        if let Some(name) =
            names.iter().find(|name| !copies.contains_key(*name) && !status.stored.promoted.contains(*name))
        {
            return Err(Error::rejected(
                format!("mirror {} has no topic {name}", mirror.name),
                "see `duramenctl mirror status`",
            ));
        }
        let is_all = names.is_empty();
        copies.retain(|name, _| is_all || names.contains(name));
        let mut warnings = mirror_warnings(&status);
        if has_other_filters(config, &status) {
            warnings.push(OTHER_FILTERS.to_owned());
        }
        let skipped = status.stored.skipped.keys().filter(|what| is_all && what.starts_with("topic "));
        warnings.extend(skipped.map(|what| format!("{what} is not mirrored")));
        for (name, copy) in &copies {
            let coverage = Coverage { status: &status, name, copy };
            warnings.extend(coverage.defect().into_iter().chain(coverage.warnings()));
        }
        let topics = copies.keys().chain(names).cloned().collect();
        let mut promotion = Self { config, mirror, topics, status, warnings, is_all, copies, source: None };
        promotion.review_retention().await;
        Ok(promotion)
    }

    /// Adds the warnings about the group offsets of a promotion that doesn't wait until the copy is exact.
    #[doc(hidden)]
    pub async fn review_forced(&mut self) -> Result {
        self.safe_copies().await.map(drop)
    }

    async fn safe_copies(&mut self) -> Result<BTreeMap<StreamName, TopicCopy>> {
        let (copies, warnings) = cursors::of_safe_time(&self.mirror, &self.status, &self.copies).await?;
        for warning in warnings {
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
        Ok(copies)
    }

    /// The time up to which all promoted topics are complete.
    fn sync_point(&self) -> Option<HybridTime> {
        let stored = &self.status.stored;
        let undecided = self.topics.difference(&stored.promoted);
        if self.is_all {
            stored.sync_point
        } else {
            undecided.map(|name| stored.sync_point_of(name)).min()?
        }
    }

    /// Returns the topics that need unlimited retention, and adds their warnings.
    async fn review_retention(&mut self) -> Vec<StreamName> {
        let Self { mirror, status, copies, .. } = &*self;
        let review = async |name: &StreamName| {
            let is_needed =
                Box::pin(needs_unlimited_retention(&mirror.client, status, name, &copies[name])).await;
            is_needed.then(|| name.clone())
        };
        let undecided = Vec::from_iter(copies.keys().filter(|name| !status.stored.promoted.contains(*name)));
        let reviewed: Vec<_> =
            stream::iter(undecided).map(review).buffered(CONCURRENT_TOPICS).collect().await;
        let names = Vec::from_iter(reviewed.into_iter().flatten());
        for name in &names {
            let warning = format!(
                "topic {name} gets unlimited retention; set its limits again when its records are no longer needed"
            );
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
        names
    }

    fn is_decided(&self) -> bool {
        self.status.stored.has_ended || (!self.is_all && self.topics.is_subset(&self.status.stored.promoted))
    }

    /// Waits until the source has been idle from before a sync point until after it. `report` gets what it is waiting for.
    pub async fn wait_until_exact(&mut self, longest: Duration, report: &dyn Fn(&str)) -> Result {
        if self.is_decided() {
            return Ok(());
        }
        let start = Instant::now();
        let kafka = Kafka::connect(&self.config.kafka).await?;
        self.status.check_cluster(kafka.cluster_id())?;
        let mut idle = None::<(SourceState, HybridTime)>;
        let mut written = None;
        loop {
            self.status = self.mirror.status(None).await?;
            self.check_can_be_exact()?;
            let (state, active) = retry(async || self.source_state(&kafka).await).await?;
            if idle.as_ref().is_none_or(|(earlier, _)| *earlier != state) {
                written = idle.and_then(|(earlier, _)| state.written_since(&earlier)).or(written);
                idle = Some((state.clone(), self.mirror.status(None).await?.time));
            }
            let required = self.config.sync_interval * IDLE_INTERVALS * if written.is_some() { 2 } else { 1 };
            let reason = match (&idle, &active) {
                (_, Some(group)) => format!("group {group:?} still has members on Kafka"),
                (Some((_, since)), _) if self.status.time < since.after(required) => {
                    let cause = written.as_ref().map(|topic| format!("clients still write to {topic}, and "));
                    format!(
                        "{}the topics must be idle on Kafka for {}",
                        cause.unwrap_or_default(),
                        humantime::format_duration(required)
                    )
                }
                (Some((_, since)), _) if self.sync_point() > Some(*since) => {
                    self.source = Some(state);
                    self.reload().await?;
                    self.check_can_be_exact()?;
                    return self.compare_deleted_keys(&kafka).await;
                }
                _ => format!("the mirror has not reached a new sync point. {}", self.status.stored.delay)
                    .trim_end_matches(['.', ' '])
                    .to_owned(),
            };
            if start.elapsed() >= longest {
                return Err(Error::rejected(
                    format!("nothing was promoted, because {reason}"),
                    "stop the clients, raise --wait, or use --force",
                ));
            }
            report(&reason);
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn reload(&mut self) -> Result {
        self.copies = self.mirror.topics(None).await?;
        self.copies.retain(|name, _| self.is_all || self.topics.contains(name));
        self.topics.extend(self.copies.keys().cloned());
        self.status = self.mirror.status(None).await?;
        Ok(())
    }

    /// The records that a compacted copy has missed may include tombstones.
    async fn compare_deleted_keys(&self, kafka: &Kafka) -> Result {
        for (name, copy) in self.copies.iter().filter(|(_, copy)| copy.topic.config.is_or_was_compacted()) {
            let coverage = Coverage { status: &self.status, name, copy };
            for index in coverage.lossy_partitions() {
                let end = copy.partitions[&index].offsets.end;
                let comparison = Comparison {
                    client: &self.mirror.client,
                    kafka,
                    partition: Partition::new(name, index),
                    end,
                    time: self.status.time,
                    is_compacted: true,
                };
                if let (_, Some(difference)) = Box::pin(comparison.run(Extent::Whole)).await? {
                    return Err(Error::rejected(
                        format!("the copy can't be exact, because of {difference}"),
                        "to copy the topic again, exclude it, accept that, and include it again; or use --force",
                    ));
                }
            }
        }
        Ok(())
    }

    /// Fails if waiting can't help.
    pub fn check_can_be_exact(&self) -> Result {
        let stored = &self.status.stored;
        let partitions = self.copies.values().flat_map(|copy| copy.partitions.values());
        let mut groups = BTreeSet::from_iter(
            partitions.flat_map(|partition| partition.cursors.keys()).map(|name| name.as_str()),
        );
        groups.extend(self.source.iter().flat_map(|source| source.groups.keys()).map(String::as_str));
        let groups = BTreeSet::from_iter(groups.into_iter().map(group_label));
        let is_relevant = |what: &&String| {
            self.is_all
                || groups.contains(*what)
                || what.strip_prefix("topic ").is_some_and(|name| self.topics.contains(name))
        };
        let what = if self.is_decided() {
            return Ok(());
        } else if has_other_filters(self.config, &self.status) {
            return Err(Error::rejected(
                format!("the copy can't be exact, because {OTHER_FILTERS}"),
                "restart the mirror with this file, or use the mirror's own file",
            ));
        } else if let Some((topic, kind)) =
            stored.pending.keys().find(|(topic, _)| self.is_all || self.topics.contains(topic))
        {
            format!("topic {topic} has a pending change ({kind})")
        } else if let Some((what, reason)) = stored.skipped.iter().find(|(what, _)| is_relevant(what)) {
            format!("{what} is not mirrored ({reason})")
        } else if !self.status.is_running() {
            format!("the mirror is {}", self.status.state)
        } else {
            return Ok(());
        };
        Err(Error::rejected(
            format!("the copy can't be exact, because {what}"),
            "see `duramenctl mirror status`, or use --force to promote the copy as it is",
        ))
    }

    /// Reads the high watermarks and group offsets of the topics on Kafka. Also returns a group whose members may be reading the topics.
    async fn source_state(&self, kafka: &Kafka) -> Result<(SourceState, Option<String>)> {
        let metadata = kafka.metadata(None).await?;
        let mut names = self.topics.clone();
        names.extend(
            metadata
                .topics
                .keys()
                .filter(|name| self.is_all && self.config.includes_topic(name.as_str()))
                .cloned(),
        );
        names.retain(|name| !self.status.stored.promoted.contains(name));
        let ends =
            offsets::list(kafka, &metadata, &metadata.partitions(&names)?, Bound::HighWatermark).await?;
        let mut state = SourceState { ends, groups: Default::default() };
        let mut active = None;
        let mut listed = groups::list(kafka, &metadata).await?;
        listed.retain(|group| self.config.includes_group(&group.name));
        for (group, offsets) in listed.iter().zip(groups::offsets_of(&listed).await) {
            let mut offsets = offsets?;
            let may_read = self.is_all || offsets.is_empty();
            offsets.retain(|partition, _| names.contains(&partition.topic));
            if group.has_members().await?
                && (!offsets.is_empty() || group.reads_any(&names).await?.unwrap_or(may_read))
            {
                active = Some(group.name.clone());
            }
            // A share group's topics are unknown.
            if !offsets.is_empty() || group.is_share_group {
                state.groups.insert(group.name.clone(), offsets);
            }
        }
        Ok((state, active))
    }

    /// Carries out the promotion. The call can be repeated after any error, and may add to the warnings.
    pub async fn apply(&mut self) -> Result {
        self.reload().await?;
        // The decision clears the pending changes, so a repeated command could not do this any more.
        let safe = if self.source.is_some() { BTreeMap::new() } else { self.safe_copies().await? };
        self.drop_lost_cursors().await?;
        self.set_cursors(&safe).await?;
        // The settled cursors decide which records are unread.
        self.reload().await?;
        for name in self.review_retention().await {
            self.suspend_retention(&name, &self.copies[&name]).await?;
        }
        let topics = self.topics.iter().map(|name| {
            // A mirror that has ended watches no topic, so it needs no offsets.
            let copy = if self.is_all { None } else { self.copies.get(name) };
            (
                name.clone(),
                copy.map(|copy| baseline::after_copy(&self.status.stored, name, copy)).unwrap_or_default(),
            )
        });
        let topics = topics.collect();
        let is_all = self.is_all;
        if self.status.has_topic_sync_points {
            self.mirror.note_cycle(CycleStep::Promote { topics, is_all }).await?;
        } else {
            self.mirror.note(StatusStep::Promote { topics, is_all }).await?;
        }
        // A running mirror may have stored later offsets before the decision.
        self.reload().await?;
        self.set_cursors(&safe).await?;
        let promote = async |name: &StreamName| {
            self.mirror.change(Step::Topic(name.clone(), TopicStep::Promote)).await.map(drop)
        };
        stream::iter(&self.topics).map(Ok).try_for_each_concurrent(CONCURRENT_TOPICS, promote).await
    }

    /// An exact copy drops the cursors that Kafka has lost.
    async fn drop_lost_cursors(&self) -> Result {
        let Some(source) = &self.source else { return Ok(()) };
        let mut updates = Vec::new();
        let undecided = self.copies.iter().filter(|(name, _)| !self.status.stored.promoted.contains(*name));
        for (name, copy) in undecided {
            for (&index, stored) in &copy.partitions {
                let partition = Partition::new(name, index);
                let mut cursors = BTreeMap::new();
                for (group, cursor) in &stored.cursors {
                    let offsets = source.groups.get(group.as_str());
                    let is_lost = offsets.is_none_or(|offsets| !offsets.contains_key(&partition));
                    if is_lost && cursor.is_mirrored && self.config.includes_group(group.as_str()) {
                        cursors.insert(group.clone(), CursorUpdate::Delete);
                    }
                }
                updates.push(PartitionSync {
                    stream: partition.stream(),
                    id: stored.id,
                    trim: Offset::ZERO,
                    cursors,
                });
            }
        }
        updates.retain(|update| !update.cursors.is_empty());
        self.mirror.sync(updates).await
    }

    /// Gives the copies the mirrored cursors of `wanted`.
    async fn set_cursors(&self, wanted: &BTreeMap<StreamName, TopicCopy>) -> Result {
        let mut updates = Vec::new();
        for (name, copy) in wanted {
            for (index, partition) in &copy.partitions {
                let stored = self.copies.get(name).and_then(|copy| copy.partitions.get(index));
                let Some(stored) = stored else { continue };
                let mut cursors = BTreeMap::new();
                for (group, cursor) in &partition.cursors {
                    if cursor.is_mirrored && stored.cursors.get(group) != Some(cursor) {
                        cursors.insert(group.clone(), CursorUpdate::Set(cursor.committed.clone()));
                    }
                }
                let stream = name.partition(*index);
                updates.push(PartitionSync { stream, id: partition.id, trim: Offset::ZERO, cursors });
            }
        }
        updates.retain(|update| !update.cursors.is_empty());
        self.mirror.sync(updates).await
    }

    async fn suspend_retention(&self, name: &StreamName, copy: &TopicCopy) -> Result {
        let mut topic = copy.topic.config.clone();
        topic.settings.extend(
            [RETENTION_MS, RETENTION_BYTES]
                .map(|setting| (setting.to_owned(), UNLIMITED_RETENTION.to_owned())),
        );
        let existing = copy.partitions.get(&0).map(|first| first.id);
        self.mirror
            .change(Step::Topic(
                name.clone(),
                TopicStep::Define { existing, config: Default::default(), topic },
            ))
            .await
            .map(drop)
    }
}

/// The file's filters decide what a promotion watches on Kafka, but a sync point covers only what the process's filters select.
fn has_other_filters(config: &Config, status: &Status) -> bool {
    status.stored.registration.filters != config.digest_of_filters()
}
