//! The steps of a restore, in their order. Each one can be repeated.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use duramen_client::ErrorCode;
use duramen_types::mirror::{ChangeKind, MirrorName, TopicCopy};
use duramen_types::{Offset, StreamName, listed};
use futures::lock::Mutex;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::acls::AclRestore;
use super::padding::Padder;
use super::progress::{Checkpoint, Mode, Phase, Progress};
use super::request::Request;
use super::source::SourceTopic;
use super::survey::Retention;
use super::target::{self, Target, suggesting_other_settings};
use super::topic_settings::{self, TopicSettings};
use super::verification::{Verified, Verifier};
use super::writer::PartitionWriter;
use super::{MappedRange, RestorePlan};
use crate::error::retry;
use crate::kafka::Kafka;
use crate::kafka::groups::GroupOffsets;
use crate::settings::has_policy;
use crate::{Backup, Error, Mirror, Result};

pub(super) const CONCURRENT_TOPICS: usize = 8;
pub(super) const CONCURRENT_PARTITIONS: usize = 16;
/// How often the checkpoints of a topic are stored while they change.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// Kafka expires the offsets of a group without members after a week.
const REWRITE_INTERVAL: Duration = Duration::from_secs(3600);
const MAX_LISTED_PARTITIONS: usize = 10;

pub(super) struct Observer<'a> {
    /// Gets the number of records that have reached Kafka, including the padding.
    pub(super) written: &'a dyn Fn(u64),
    pub(super) verified: &'a dyn Fn(&StreamName, MappedRange) -> Result,
}

/// The restore of one topic.
#[derive(Debug)]
pub(super) struct TopicRestore {
    pub(super) target: Target,
    pub(super) plan: RestorePlan,
    /// The offsets to commit, as offsets of the source.
    pub(super) groups: BTreeMap<String, GroupOffsets>,
    pub(super) progress: RefCell<Progress>,
    /// With `--keep-offsets`, the first offset of each partition from which every record keeps its offset.
    pub(super) exact_from: BTreeMap<u32, Offset>,
    /// The copy that follows this very topic, and so will get the restored records too.
    pub(super) follower: Option<(MirrorName, TopicCopy)>,
    pub(super) verified: BTreeMap<u32, Verified>,
    /// When the progress was last stored. The lock keeps an older state from overtaking a newer one.
    saved: Mutex<Instant>,
    has_unsaved_checkpoint: Cell<bool>,
}

impl TopicRestore {
    pub(super) fn new(target: Target, plan: RestorePlan, progress: Progress) -> Self {
        Self {
            target,
            plan,
            groups: BTreeMap::new(),
            progress: RefCell::new(progress),
            exact_from: BTreeMap::new(),
            follower: None,
            verified: BTreeMap::new(),
            saved: Mutex::new(Instant::now()),
            has_unsaved_checkpoint: Cell::default(),
        }
    }

    pub(super) fn phase(&self) -> Phase {
        self.progress.borrow().topic.phase
    }

    pub(super) fn records(&self) -> u64 {
        self.verified.values().map(|verified| verified.survey.records).sum()
    }

    pub(super) fn set_checkpoint(&self, index: u32, checkpoint: Checkpoint) {
        self.progress
            .borrow_mut()
            .partitions
            .entry(index)
            .and_modify(|stored| stored.checkpoint = checkpoint);
        self.has_unsaved_checkpoint.set(true);
    }

    /// Fails if another restore has taken the topic over, or if this one was cancelled.
    pub(super) async fn save(&self) -> Result {
        let mut saved = self.saved.lock().await;
        let progress = self.progress.borrow().clone();
        self.has_unsaved_checkpoint.set(false);
        if let Some(stored) = self.target.load(progress.topic.topic_id).await?
            && (stored.topic.producer_id != progress.topic.producer_id
                || stored.topic.phase == Phase::Cancelled)
        {
            let what =
                format!("another command has cancelled or replaced the restore of {}", self.target.name);
            return Err(Error::rejected(what, "check what that command has done"));
        }
        self.target.save(&progress).await?;
        *saved = Instant::now();
        Ok(())
    }

    async fn enter(&self, phase: Phase) -> Result {
        if self.phase() >= phase {
            return Ok(());
        }
        self.progress.borrow_mut().topic.phase = phase;
        self.save().await
    }

    async fn save_if_due(&self) -> Result {
        let is_old = self.saved.lock().await.elapsed() >= REWRITE_INTERVAL;
        if is_old || self.has_unsaved_checkpoint.get() { self.save().await } else { Ok(()) }
    }

    /// Only the records that the plan has counted may be deleted.
    async fn check_unwritten(&self) -> Result {
        let progress = self.progress.borrow().clone();
        if self.plan.is_resumed
            || self.plan.replication_factor.is_some()
            || progress.topic.mode == Mode::Append
        {
            return Ok(());
        }
        let ends = self.target.bounds().await?.into_values().map(|offsets| offsets.end);
        let is_padded = progress.topic.mode == Mode::KeepOffsets;
        if ends.eq(progress
            .partitions
            .values()
            .map(|partition| if is_padded { Offset::ZERO } else { partition.base }))
        {
            return Ok(());
        }
        let what = format!("topic {} is being written on Kafka", self.target.name);
        Err(Error::rejected(what, "stop its producers, and repeat the command"))
    }

    /// Creates the topic, and stores its progress.
    async fn begin(&self) -> Result {
        let mut progress = self.progress.borrow().clone();
        progress.topic.settings.clone_from(&self.plan.settings);
        if !self.plan.is_resumed {
            self.target.create(&self.plan, false).await?;
            let name = &self.target.name;
            progress.topic.topic_id =
                self.target.retry(async |metadata| Ok(metadata.topic(name)?.id)).await?;
        }
        if progress.topic.is_created && !self.plan.is_resumed {
            let current = TopicSettings(&self.target).read().await?;
            // A service may add its own settings to a new topic.
            for (name, value) in &current.own {
                progress.topic.settings.entry(name.clone()).or_insert_with(|| value.clone());
            }
            progress.topic.original = current.undo(&progress.topic.settings);
        }
        if progress.is_unfinished() {
            self.target.save(&progress).await?;
        }
        self.progress.replace(progress);
        Ok(())
    }

    /// Before the first record, each change is also undone once. A service that rejects this would otherwise leave a full topic with the
    /// temporary settings.
    async fn suspend_settings(&self) -> Result {
        let settings = TopicSettings(&self.target);
        let mut progress = self.progress.borrow().topic.clone();
        if progress.phase >= Phase::Verified {
            return Ok(());
        } else if progress.mode == Mode::Append {
            settings.apply(topic_settings::at_end(&progress)).await?;
            return self.enter(Phase::Records).await;
        } else if progress.phase > Phase::Preparing {
            return settings.apply(topic_settings::while_writing(&progress)).await.map(drop);
        }
        let has_changed = match settings.apply(topic_settings::while_writing(&progress)).await {
            Err(error) if topic_settings::is_refusal(&error) && self.may_keep_compaction() => {
                progress.keeps_compaction = true;
                self.progress.borrow_mut().topic.keeps_compaction = true;
                settings.apply(topic_settings::while_writing(&progress)).await?
            }
            result => result?,
        };
        if has_changed {
            settings.apply(progress.original.clone()).await?;
            settings.apply(topic_settings::while_writing(&progress)).await?;
        }
        if progress.mode != Mode::KeepOffsets {
            return self.enter(Phase::Records).await;
        }
        let bases = self.progress.borrow().padding().unwrap_or_default();
        if let Some((index, _)) = bases.into_iter().find(|(_, base)| *base > Offset::ZERO) {
            self.target.delete_before(index, Offset::ZERO).await?;
        }
        self.enter(Phase::Padding).await
    }

    /// Whether the topic is compacted, and needs no deletion of records. Kafka rejects that for a topic which is only compacted.
    pub(super) fn may_keep_compaction(&self) -> bool {
        let Progress { topic, partitions } = &*self.progress.borrow();
        let is_deletable = topic.mode == Mode::KeepOffsets && has_policy(&topic.settings, "delete");
        has_policy(&topic.settings, "compact")
            && (is_deletable || partitions.values().all(|partition| partition.base == Offset::ZERO))
    }

    /// Deletes the old records, and gives the topic its final settings.
    async fn complete(&self) -> Result {
        if self.phase() > Phase::Verified {
            return Ok(());
        }
        for (index, partition) in &mut self.progress.borrow_mut().partitions {
            partition.first_foreign = partition.first_foreign.or(self.verified[index].foreign.first());
        }
        self.enter(Phase::Verified).await?;
        let Progress { topic: mut progress, partitions } = self.progress.borrow().clone();
        if progress.mode == Mode::Append {
            return Ok(());
        }
        // A restore that can't write must not have deleted anything.
        if partitions.values().any(|partition| partition.base > Offset::ZERO) {
            for (index, offsets) in self.target.bounds().await? {
                if let Some(partition) =
                    partitions.get(&index).filter(|partition| partition.base > offsets.start)
                {
                    self.target.delete_before(index, partition.base).await?;
                }
            }
        }
        progress.settings.extend(self.plan.settings.clone());
        let changes = topic_settings::at_end(&progress);
        TopicSettings(&self.target).apply(changes).await.map(drop).map_err(suggesting_other_settings)
    }

    /// The offsets to commit on Kafka. A group is never moved past a foreign record.
    fn translated_groups(&self) -> BTreeMap<String, GroupOffsets> {
        let progress = self.progress.borrow();
        let mut groups = self.groups.clone();
        for (partition, committed) in groups.values_mut().flatten() {
            let first_foreign = progress.partitions[&partition.index].first_foreign.unwrap_or(Offset::MAX);
            committed.offset = self.verified[&partition.index].translate(committed.offset).min(first_foreign);
        }
        groups
    }
}

/// The restore of all topics that a command has selected.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) backup: Rc<dyn Backup>,
    pub(super) kafka: Rc<Kafka>,
    pub(super) request: Request,
    pub(super) topics: Vec<TopicRestore>,
    pub(super) acls: Option<AclRestore>,
}

impl Job {
    /// The number of offsets that [`Observer::written`] gets at most.
    pub(super) fn offsets_to_write(&self) -> u64 {
        let padding = |topic: &TopicRestore| {
            topic.progress.borrow().padding().into_iter().flatten().map(|(_, base)| base.get()).sum::<u64>()
        };
        self.topics.iter().map(|topic| topic.plan.offsets + padding(topic)).sum()
    }

    pub(super) async fn run(&mut self, observer: &Observer<'_>) -> Result {
        if self.request.only_groups.is_some() {
            return self.commit_groups(self.topics.iter().map(|topic| topic.groups.clone())).await;
        }
        self.for_each_topic(TopicRestore::check_unwritten).await?;
        self.for_each_topic(TopicRestore::begin).await?;
        self.for_each_topic(async |topic| topic.suspend_settings().await.map_err(suggesting_other_settings))
            .await?;
        self.for_each_topic(async |topic| self.announce(topic).await).await?;

        let is_written = Notify::new();
        let write = async {
            let verified = self.write(observer).await?;
            is_written.notify_one();
            Ok(verified)
        };
        let (verified, ()) = futures::try_join!(write, self.keep_saving(&is_written))?;
        for (number, index, verified) in verified {
            self.topics[number].verified.insert(index, verified);
        }
        if self.request.mode != Mode::Append {
            for TopicRestore { plan, verified, .. } in &mut self.topics {
                let RestorePlan { topic, settings, warnings, .. } = plan;
                let chosen = &self.request.options.settings;
                Retention { topic, settings, chosen, warnings }
                    .fit(verified.values().map(|one| &one.survey), false);
            }
        }
        self.for_each_topic(TopicRestore::complete).await?;
        let unfinished = self.topics.iter().filter(|topic| topic.phase() == Phase::Verified);
        self.commit_groups(unfinished.map(TopicRestore::translated_groups)).await?;

        let Some(acls) = &self.acls else {
            return self.for_each_topic(async |topic| topic.enter(Phase::Done).await).await;
        };
        self.for_each_topic(async |topic| topic.enter(Phase::Acls).await).await?;
        acls.create(&self.kafka).await?;
        match self.for_each_topic(async |topic| topic.enter(Phase::Done).await).await {
            Err(error) if error.is_denied() => Ok(()),
            result => result,
        }
    }

    async fn for_each_topic(&self, step: impl AsyncFn(&TopicRestore) -> Result) -> Result {
        let steps = stream::iter(&self.topics).map(|topic| Box::pin(step(topic)));
        steps.buffer_unordered(CONCURRENT_TOPICS).try_collect().await
    }

    /// Tells the mirror of the target that its copy will have records twice. The mirror finds that in the progress too, but only with
    /// its next refresh, and another restore could read the copy before that.
    async fn announce(&self, topic: &TopicRestore) -> Result {
        let (Some((mirror, copy)), Some(client)) = (&topic.follower, self.backup.node()) else {
            return Ok(());
        };
        if topic.phase() > Phase::Records {
            return Ok(());
        }
        let mirror = Mirror::new(client, mirror);
        let name = &topic.target.name;
        retry(async || {
            let status = mirror.status(None).await?;
            let stored = status.stored.pending.get(&(name.clone(), ChangeKind::Trim));
            let Some(change) = topic.progress.borrow().duplicates_in(copy, stored) else { return Ok(()) };
            match mirror.set_pending(&status.stored, name, ChangeKind::Trim, Some(change)).await {
                // A token for restores may only read. A stopped mirror reads the progress before it copies again.
                Err(error) if error.has_code(ErrorCode::PermissionDenied) => {
                    if !status.is_running() || self.request.options.force {
                        return Ok(());
                    }
                    Err(Error::NotReady(format!(
                        "mirror {} has not noticed the restore of {name}; let it describe the group {}, or use a token with the permission `admin`",
                        mirror.name,
                        topic.target.progress_group()
                    )))
                }
                result => result,
            }
        })
        .await
    }

    /// Pads, writes and verifies all partitions. Each result has the position of its topic, and its index.
    async fn write(&self, observer: &Observer<'_>) -> Result<Vec<(usize, u32, Verified)>> {
        let mut partitions = Vec::new();
        for (number, topic) in self.topics.iter().enumerate() {
            partitions.extend(topic.progress.borrow().partitions.keys().map(|index| (number, topic, *index)));
        }
        let unpadded =
            Vec::from_iter(partitions.iter().filter(|(_, topic, _)| topic.phase() == Phase::Padding));
        let pad = stream::iter(unpadded)
            .map(|(_, topic, index)| Box::pin(Padder::new(topic, *index, observer.written).run()));
        pad.buffer_unordered(CONCURRENT_PARTITIONS).try_collect::<()>().await?;
        self.for_each_topic(async |topic| topic.enter(Phase::Records).await).await?;

        let write = async |(number, topic, index): (usize, &TopicRestore, u32)| {
            let source = SourceTopic {
                backup: &*self.backup,
                name: &topic.plan.source,
                as_of: topic.plan.as_of,
                before_timestamp: self.request.options.before_timestamp,
            };
            if topic.phase() == Phase::Records {
                Box::pin(PartitionWriter::new(topic, source, index, observer.written).run()).await?;
            }
            let report = |range| (observer.verified)(&topic.target.name, range);
            Ok((number, index, Box::pin(Verifier::run(topic, source, index, &report)).await?))
        };
        stream::iter(partitions).map(write).buffer_unordered(CONCURRENT_PARTITIONS).try_collect().await
    }

    /// Stores the progress until `stop` is notified. It never abandons a commit, which could then overtake a later one.
    async fn keep_saving(&self, stop: &Notify) -> Result {
        loop {
            tokio::select! {
                () = stop.notified() => return Ok(()),
                () = sleep(SAVE_INTERVAL) => self.for_each_topic(TopicRestore::save_if_due).await?,
            }
        }
    }

    /// Commits each group once, with its offsets in all topics.
    async fn commit_groups(&self, topics: impl Iterator<Item = BTreeMap<String, GroupOffsets>>) -> Result {
        let mut groups = BTreeMap::<_, GroupOffsets>::new();
        for (name, offsets) in topics.flatten() {
            groups.entry(name).or_default().extend(offsets);
        }
        let commits = stream::iter(&groups).map(|(name, offsets)| target::commit(&self.kafka, name, offsets));
        commits.buffer_unordered(CONCURRENT_TOPICS).try_collect().await
    }

    /// Fails if the restore has finished around the records of other producers.
    pub(super) fn check_no_foreign_records(&self) -> Result {
        if self.request.mode == Mode::Append {
            return Ok(());
        }
        let mut found = Vec::new();
        for topic in &self.topics {
            for (index, partition) in &topic.progress.borrow().partitions {
                let Some(first) = partition.first_foreign else { continue };
                let partition = topic.target.partition(*index);
                found.push(match topic.verified.get(index).filter(|verified| verified.foreign.records > 0) {
                    Some(verified) => verified.foreign.describe(&partition),
                    None => format!("{partition} had a record of another producer at offset {first}"),
                });
            }
        }
        let Some(found) = listed(found, MAX_LISTED_PARTITIONS) else { return Ok(()) };
        Err(Error::rejected(
            format!("the restore has finished, but {found}"),
            "those records are kept, and no group was moved past them; check their order with the topic's owner, because they may precede older restored records",
        ))
    }
}
