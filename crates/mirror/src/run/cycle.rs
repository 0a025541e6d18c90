//! Reaches sync points. The order of a cycle's steps keeps every restored cursor behind the output of the records that it has passed:
//!
//! 1. Note Duramen's time, and read the source's start offsets and then its group offsets.
//! 2. Refresh the topics, and read every high watermark. A last stable offset could precede the output of a committed transaction.
//! 3. Wait until the topics are copied that far. Those that aren't after six intervals are behind.
//! 4. Store the newly behind topics, then the other topics' cursors, then the trims, and then the noted time as the sync point.
//!
//! The client sends the latest time that it has seen with each request, so every point in time has these writes in this order.
//! Below feature level 4, no topic can be behind, so step 3 waits for all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_types::kafka::TopicId;
use duramen_types::mirror::{ChangeKind, CycleStep, Lag, MirrorStatus, StatusStep};
use duramen_types::{HybridTime, StreamName};
use tokio::time::{Instant, sleep};

use super::acls::AclCopier;
use super::cursors::{CursorPlanner, SourceGroups};
use super::discovery::{Discovery, View};
use super::patience::{INTERVALS_UNTIL_BEHIND, Patience};
use super::positions::Delay;
use super::trim_queue::TrimQueue;
use super::trims::Copies;
use super::{Event, Session, losses, trims};
use crate::error::RETRY_FOR;
use crate::kafka::offsets::{self, Bound, Offsets};
use crate::stored::pending_change;
use crate::{Error, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_SKIPPED: usize = 1000;
/// Further topics that are behind are stored without a reason, which keeps the log entry small.
const MAX_REASONS: usize = 100;

type Delays = BTreeMap<StreamName, Delay>;

/// What steps 1 and 2 have read.
struct Cycle {
    time: HybridTime,
    starts: Offsets,
    /// The topics that start earlier than their copies, as skipped items.
    untrimmed: BTreeMap<String, String>,
    groups: SourceGroups,
    targets: BTreeMap<StreamName, Target>,
    watermarks_read: Instant,
    /// The topics that this cycle can't cover.
    obstacles: Delays,
    /// The count of accepted losses before the watermarks were read. If it changes, the cycle is invalid.
    accepted_losses: u64,
}

/// How far a cycle needs one topic.
struct Target {
    /// The copy that the offsets refer to.
    id: TopicId,
    watermarks: Offsets,
    is_awaited: bool,
}

impl Target {
    fn is_valid_in(&self, view: &View, name: &StreamName) -> bool {
        view.topics.get(name).is_some_and(|copy| copy.topic.id == self.id)
    }
}

pub(super) struct Cycles<'a> {
    session: &'a Session<'a>,
    discovery: Discovery<'a>,
    cursors: CursorPlanner,
    patience: Patience,
    trims: TrimQueue,
    acls: AclCopier,
    view: View,
    cycle: Option<Cycle>,
    /// Why the last cycle has left a topic behind that counts.
    remaining: Option<Delay>,
    /// When the session's first cycle began, by Duramen's clock.
    first_time: Option<HybridTime>,
    /// When the last refresh ended, and when the last cycle began.
    refreshed: Option<Instant>,
    began: Option<Instant>,
}

impl<'a> Cycles<'a> {
    pub(super) fn new(session: &'a Session<'a>) -> Self {
        Self {
            session,
            discovery: Discovery::new(session),
            cursors: CursorPlanner::default(),
            patience: Patience::default(),
            trims: TrimQueue::default(),
            acls: AclCopier::default(),
            view: View::default(),
            cycle: None,
            remaining: None,
            first_time: None,
            refreshed: None,
            began: None,
        }
    }

    /// Returns only at the first sync point with `once`, or if the source has become another cluster.
    pub(super) async fn run(mut self) -> Result<MirrorStatus> {
        let interval = self.session.config.sync_interval;
        let mut last_healthy = Instant::now();
        let mut last_report = Instant::now();
        loop {
            let mut pause = POLL_INTERVAL;
            let delay = match self.step().await {
                Ok(Progress::Synced(status)) if self.session.once => return Ok(*status),
                Ok(Progress::Synced(_) | Progress::Idle) => self.remaining.clone(),
                Ok(Progress::Waiting(delay)) => Delay::worst([&delay].into_iter().chain(&self.remaining)),
                Err(error @ Error::ClusterChanged { .. }) => return Err(error),
                Err(error) => {
                    self.session.positions.note_error(&error);
                    self.cycle = None;
                    self.began = None;
                    pause = if error.is_transient() { self.session.retry_delay() } else { interval / 2 };
                    Some(Delay::failed(error))
                }
            };
            match delay.as_ref().and_then(|delay| delay.error.as_ref()) {
                Some(error)
                    if self.session.once
                        && (!error.is_transient() || last_healthy.elapsed() > RETRY_FOR + interval * 12) =>
                {
                    return Err(error.clone());
                }
                Some(_) => {}
                None => last_healthy = Instant::now(),
            }
            if delay.is_none() || last_report.elapsed() >= interval / 2 {
                delay.inspect(|delay| self.session.set_delay(&delay.reason));
                last_report = Instant::now();
            }
            sleep(pause).await;
        }
    }

    async fn step(&mut self) -> Result<Progress> {
        let Session { config, positions, .. } = self.session;
        let is_due =
            self.cycle.is_none() && self.began.is_none_or(|began| began.elapsed() >= config.sync_interval);
        let longest = match (positions.needs_refresh.get(), is_due) {
            (true, _) => self.session.retry_delay(),
            (false, true) => Duration::MAX,
            (false, false) => config.sync_interval,
        };
        if self.refreshed.is_none_or(|refreshed| refreshed.elapsed() >= longest) {
            self.refresh().await?;
            self.check_watermarks().await?;
        }
        if is_due {
            self.began = Some(Instant::now());
            let mut cycle = self.begin().await?;
            // A sync point covers no copy that is newer than itself. Only one more attempt is made, so that new topics can't starve it.
            if self.view.has_copy_after(cycle.time) {
                cycle = self.begin().await?;
            }
            self.first_time.get_or_insert(cycle.time);
            self.cycle = Some(cycle);
        }
        let Some(cycle) = &self.cycle else { return Ok(Progress::Idle) };
        if self.view.status.reset > cycle.time {
            return Err(Error::NotReady("the topics have changed".to_owned()));
        }
        // Kafka Streams purges a record once it has written its output, which may be beyond this cycle's watermarks.
        if cycle.accepted_losses != positions.accepted_losses.get() {
            return Err(Error::NotReady("records were purged before they were copied".to_owned()));
        }
        let delays = self.delays(cycle)?;
        if let Some(delay) = self.reason_to_wait(cycle, &delays) {
            return Ok(Progress::Waiting(delay));
        }
        let cycle = self.cycle.take().expect("it was checked above");
        self.finish(cycle, delays).await
    }

    /// What keeps each topic from the cycle's watermarks.
    fn delays(&self, cycle: &Cycle) -> Result<Delays> {
        let mut delays = cycle.obstacles.clone();
        for (name, target) in &cycle.targets {
            if target.is_valid_in(&self.view, name) {
                let delay = self.session.positions.delay(&target.watermarks, cycle.watermarks_read);
                delays.extend(delay.map(|delay| (name.clone(), delay)));
                continue;
            }
            let error = self.view.obstacles.get(name).cloned().unwrap_or_else(|| has_changed(name));
            if !self.view.has_topic_sync_points {
                return Err(error);
            }
            delays.insert(name.clone(), Delay::failed(error));
        }
        Ok(delays)
    }

    fn reason_to_wait(&self, cycle: &Cycle, delays: &Delays) -> Option<Delay> {
        if !self.view.has_topic_sync_points {
            return Delay::worst(delays.values());
        }
        if cycle.watermarks_read.elapsed() >= self.session.config.sync_interval * INTERVALS_UNTIL_BEHIND {
            return None;
        }
        let awaited = delays.iter().filter(|(name, delay)| {
            let target = cycle.targets.get(*name);
            !delay.needs_operator()
                && target.is_some_and(|target| target.is_awaited && target.is_valid_in(&self.view, name))
        });
        Delay::worst(awaited.map(|(_, delay)| delay))
    }

    async fn refresh(&mut self) -> Result {
        let view = self.discovery.refresh().await;
        self.refreshed = Some(Instant::now());
        self.view = view?;
        // While no cycle covers a topic, its purged records grow old, and their removal would later look like retention.
        let (starts, _) = match (&self.cycle, self.view.has_topic_sync_points) {
            (Some(_), _) => self.list(Bound::Start).await,
            (None, false) if !self.view.obstacles.is_empty() => self.list(Bound::Start).await,
            (None, _) => {
                let View { metadata, topics, status, .. } = &self.view;
                let behind = topics.keys().filter(|name| status.cycles.behind.contains_key(*name));
                offsets::list_by_topic(self.session.kafka, metadata, behind, Bound::Start).await
            }
        };
        if starts.is_empty() {
            return Ok(());
        }
        losses::check_stalled(self.session, &self.view.status, &starts).await?;
        let tails = starts.keys().filter_map(|partition| {
            let stored = self.view.topics.get(&partition.topic)?.partitions.get(&partition.index)?;
            Some((partition.clone(), stored.offsets.end))
        });
        trims::plan(self.session, &self.view, &starts, &tails.collect(), Copies::MayLag).await?;
        self.view.status = self.session.mirror.status(None).await?.stored;
        Ok(())
    }

    /// Reports a loss and fails if a high watermark has gone back since the cycle read it. An unclean election may remove records that were
    /// not copied yet, and the cycle could then wait forever.
    async fn check_watermarks(&self) -> Result {
        let Some(cycle) = &self.cycle else { return Ok(()) };
        let (current, _) = self.read_watermarks().await;
        for (partition, end) in &current {
            let topic = &partition.topic;
            let target = cycle.targets.get(topic).filter(|target| target.is_valid_in(&self.view, topic));
            let earlier = target.and_then(|target| target.watermarks.get(partition));
            if let Some(earlier) = earlier.filter(|earlier| *earlier > end) {
                let detail =
                    format!("the high watermark of {partition} has gone back from {earlier} to {end}");
                let raise = StatusStep::Raise(topic.clone(), ChangeKind::Loss, pending_change(&detail));
                self.session.mirror.note(raise).await?;
                return Err(Error::NotReady(detail));
            }
        }
        Ok(())
    }

    async fn begin(&mut self) -> Result<Cycle> {
        let Session { config, kafka, mirror, positions, .. } = self.session;
        let time = mirror.status(None).await?.time;
        let known =
            BTreeMap::from_iter(self.view.topics.iter().map(|(name, copy)| (name.clone(), copy.topic.id)));
        let (starts, mut errors) = self.list(Bound::Start).await;
        let untrimmed = trims::find_undone(self.session, &self.view, &starts);
        let groups = SourceGroups::read(kafka, config, &self.view.metadata, &self.view.topics).await;
        // New topics must be copied even while the groups can't be read.
        self.refresh().await?;
        let accepted_losses = positions.accepted_losses.get();
        let (watermarks, failed) = self.read_watermarks().await;
        let watermarks_read = Instant::now();

        errors.retain(|name, _| self.view.topics.contains_key(name));
        errors.extend(failed);
        errors.extend(self.view.obstacles.clone());
        for (name, copy) in &self.view.topics {
            if known.get(name).is_some_and(|id| *id != copy.topic.id) {
                errors.insert(name.clone(), has_changed(name));
            }
        }
        let obstacles =
            Delays::from_iter(errors.into_iter().map(|(name, error)| (name, Delay::failed(error))));
        if !self.view.has_topic_sync_points
            && let Some(error) = Delay::worst(obstacles.values()).and_then(|delay| delay.error)
        {
            return Err(error);
        }

        let mut by_topic = BTreeMap::<_, Offsets>::new();
        for (partition, end) in watermarks {
            if !obstacles.contains_key(&partition.topic) {
                by_topic.entry(partition.topic.clone()).or_default().insert(partition, end);
            }
        }
        let mut targets = BTreeMap::new();
        for (name, watermarks) in by_topic {
            let id = self.view.topics[&name].topic.id;
            let is_awaited = self.patience.awaits(&name, positions);
            targets.insert(name, Target { id, watermarks, is_awaited });
        }
        Ok(Cycle {
            time,
            starts,
            untrimmed,
            groups: groups?,
            targets,
            watermarks_read,
            obstacles,
            accepted_losses,
        })
    }

    async fn list(&self, bound: Bound) -> (Offsets, BTreeMap<StreamName, Error>) {
        offsets::list_by_topic(self.session.kafka, &self.view.metadata, self.view.topics.keys(), bound).await
    }

    async fn read_watermarks(&self) -> (Offsets, BTreeMap<StreamName, Error>) {
        let (watermarks, failed) = self.list(Bound::HighWatermark).await;
        self.discovery.deletions.note_watermarks(&self.view, &watermarks);
        (watermarks, failed)
    }

    /// Stores the cycle. Every topic without a delay must be copied up to its watermarks.
    async fn finish(&mut self, cycle: Cycle, mut delays: Delays) -> Result<Progress> {
        let Session { config, mirror, positions, .. } = self.session;
        let Cycle { time, mut starts, untrimmed, groups, targets, watermarks_read, .. } = cycle;
        let (late, covered): (BTreeMap<_, _>, BTreeMap<_, _>) =
            targets.into_iter().partition(|(name, _)| delays.contains_key(name));
        let late = late.into_iter().map(|(name, target)| (name, target.watermarks));
        self.patience.note_behind(late.collect(), watermarks_read, config.sync_interval);
        let watermarks = Offsets::from_iter(covered.into_values().flat_map(|target| target.watermarks));
        assert!(positions.has_reached(&watermarks), "a sync point must cover only copied records");

        delays.retain(|name, _| !self.view.ended.contains(name) && !self.view.status.promoted.contains(name));
        if self.view.has_topic_sync_points {
            let stored = &self.view.status.cycles.behind;
            let counting =
                delays.keys().filter(|name| stored.get(*name).is_none_or(|topic| !topic.lag.counts()));
            let ended = self.view.ended.iter().filter(|name| !stored.contains_key(*name));
            mirror.fall_behind(counting.chain(ended).cloned().collect()).await?;
        }
        for updates in self.cursors.plan(config, &groups, &self.view.topics, &watermarks, time) {
            mirror.sync(updates).await?;
        }
        starts.retain(|partition, _| watermarks.contains_key(partition));
        let trims = trims::plan(self.session, &self.view, &starts, &watermarks, Copies::CaughtUp).await?;
        let counting = BTreeSet::from_iter(delays.keys().cloned());
        mirror.sync(self.trims.release(trims, &counting, &self.view.topics)).await?;

        self.store_skipped(untrimmed.into_iter().chain(groups.skipped)).await?;
        mirror.client.note_seen(time);
        if self.view.has_topic_sync_points {
            self.acls.copy_if_due(self.session, &self.view).await?;
            mirror.note_cycle(CycleStep::Finish { time, behind: self.describe_behind(&delays) }).await?;
        } else {
            mirror.note(StatusStep::SyncPoint(time)).await?;
        }
        self.remaining = Delay::worst(delays.values());
        if self.remaining.is_none() {
            self.session.delay.take();
        }
        self.report(time, watermarks.len()).await
    }

    async fn store_skipped(&self, others: impl Iterator<Item = (String, String)>) -> Result {
        let skipped =
            BTreeMap::from_iter(self.view.skipped.clone().into_iter().chain(others).take(MAX_SKIPPED));
        let stored = &self.view.status.skipped;
        if skipped == *stored {
            return Ok(());
        }
        for (what, reason) in skipped.iter().filter(|(what, _)| !stored.contains_key(*what)) {
            self.session.notice("skipped", format!("{what}: {reason}"));
        }
        self.session.mirror.note(StatusStep::Skip(skipped)).await
    }

    fn describe_behind(&self, delays: &Delays) -> BTreeMap<StreamName, (Lag, String)> {
        let ended = self.view.ended.iter().map(|name| (name.clone(), (Lag::Ended, String::new())));
        let mut behind = BTreeMap::from_iter(ended);
        let mut counting = Vec::from_iter(delays);
        counting.sort_by_key(|(_, delay)| !delay.needs_operator());
        for (rank, (name, delay)) in counting.into_iter().enumerate() {
            let lag = if delay.needs_operator() { Lag::Stalled } else { Lag::Delayed };
            let reason = if rank < MAX_REASONS { format!("{:.1000}", delay.reason) } else { String::new() };
            behind.insert(name.clone(), (lag, reason));
        }
        behind
    }

    /// Reports the mirror's sync point, if the cycle that began at `time` has advanced it.
    async fn report(&mut self, time: HybridTime, partitions: usize) -> Result<Progress> {
        let earlier = self.view.status.sync_point;
        let status = self.discovery.review_pending().await?.stored;
        if status.last_cycle() < Some(time) {
            return Err(Error::NotReady("a topic was replaced".to_owned()));
        }
        let Some(time) = status.sync_point.filter(|point| Some(*point) > earlier) else {
            return Ok(Progress::Idle);
        };
        let copied_bytes = self.session.positions.copied_bytes.get();
        (self.session.report)(Event::SyncPoint { time, partitions, copied_bytes });
        Ok(if Some(time) >= self.first_time { Progress::Synced(Box::new(status)) } else { Progress::Idle })
    }
}

enum Progress {
    /// The next cycle is not due yet.
    Idle,
    Waiting(Delay),
    /// The mirror has a new sync point, which is not older than the session.
    Synced(Box<MirrorStatus>),
}

fn has_changed(topic: &StreamName) -> Error {
    Error::NotReady(format!("topic {topic} has changed"))
}
