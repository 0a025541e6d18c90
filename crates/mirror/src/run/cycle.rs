//! Reaches sync points. The order of a cycle's steps keeps every mirrored cursor behind the output of the records that it has passed:
//!
//! 1. Note Duramen's time, and read the source's start offsets and then its group offsets.
//! 2. Refresh the topics, and read every high watermark. A last stable offset could precede the output of a committed transaction.
//! 3. Wait until every partition is copied that far.
//! 4. Store the cursors, then the trims, and then the noted time as the sync point.
//!
//! The client sends the latest time that it has seen with each request, so every point in time has these writes in this order.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_types::kafka::TopicId;
use duramen_types::mirror::{ChangeKind, MirrorStatus, StatusStep};
use duramen_types::{HybridTime, StreamName};
use tokio::time::{Instant, sleep};

use super::cursors::{CursorPlanner, SourceGroups};
use super::discovery::{Discovery, View};
use super::positions::Delay;
use super::trims::Copies;
use super::{Event, Session, losses, trims};
use crate::error::RETRY_FOR;
use crate::kafka::offsets::{self, Bound, Offsets};
use crate::stored::pending_change;
use crate::{Error, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_SKIPPED: usize = 1000;

/// What steps 1 and 2 have read.
struct Cycle {
    time: HybridTime,
    starts: Offsets,
    /// The topics that start earlier than their copies, as skipped items.
    untrimmed: BTreeMap<String, String>,
    groups: SourceGroups,
    watermarks: Offsets,
    watermarks_read: Instant,
    /// The count of accepted losses before the watermarks were read. If it changes, the cycle is invalid.
    accepted_losses: u64,
    /// The copies that the offsets refer to.
    topics: BTreeMap<StreamName, TopicId>,
}

impl Cycle {
    fn is_valid_in(&self, view: &View) -> bool {
        let is_copied = |(name, id): (&StreamName, &TopicId)| {
            view.topics.get(name).is_some_and(|copy| copy.topic.id == *id)
        };
        view.status.reset <= self.time && self.topics.iter().all(is_copied)
    }
}

pub(super) struct Cycles<'a> {
    session: &'a Session<'a>,
    discovery: Discovery<'a>,
    cursors: CursorPlanner,
    view: View,
    cycle: Option<Cycle>,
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
            view: View::default(),
            cycle: None,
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
                Ok(Progress::Synced(_) | Progress::Idle) => None,
                Ok(Progress::Waiting(delay)) => Some(delay),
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
                        && (!error.is_transient() || last_healthy.elapsed() > RETRY_FOR + interval * 6) =>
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
            self.cycle = Some(cycle);
        }
        let Some(cycle) = &self.cycle else { return Ok(Progress::Idle) };
        if !cycle.is_valid_in(&self.view) {
            return Err(Error::NotReady("the topics have changed".to_owned()));
        }
        // Kafka Streams purges a record once it has written its output, which may be beyond this cycle's watermarks.
        if cycle.accepted_losses != positions.accepted_losses.get() {
            return Err(Error::NotReady("records were purged before they were copied".to_owned()));
        }
        if let Some(delay) = positions.delay(&cycle.watermarks, cycle.watermarks_read) {
            return Ok(Progress::Waiting(delay));
        }
        let cycle = self.cycle.take().expect("it was checked above");
        self.finish(cycle).await.map(|status| Progress::Synced(Box::new(status)))
    }

    async fn refresh(&mut self) -> Result {
        let view = self.discovery.refresh().await;
        self.refreshed = Some(Instant::now());
        self.view = view?;
        // While no cycle ends, purged records grow old, and their removal would later look like retention.
        if (self.cycle.is_some() || self.view.obstacle.is_some())
            && let Ok(starts) = self.list(Bound::Start).await
        {
            losses::check_stalled(self.session, &self.view.status, &starts).await?;
            let tails = starts.keys().filter_map(|partition| {
                Some((
                    partition.clone(),
                    self.view.topics.get(&partition.topic)?.partitions.get(&partition.index)?.offsets.end,
                ))
            });
            trims::plan(self.session, &self.view, &starts, &tails.collect(), Copies::MayLag).await?;
            self.view.status = self.session.mirror.status(None).await?.stored;
        }
        Ok(())
    }

    /// Reports a loss and fails if a high watermark has gone back since the cycle read it. An unclean election may remove records that were
    /// not copied yet, and the cycle could then wait forever.
    async fn check_watermarks(&self) -> Result {
        let Some(cycle) = &self.cycle else { return Ok(()) };
        let current = self.read_watermarks().await.unwrap_or_default();
        if !cycle.is_valid_in(&self.view) {
            return Ok(());
        }
        for (partition, end) in &current {
            if let Some(earlier) = cycle.watermarks.get(partition).filter(|earlier| *earlier > end) {
                let detail =
                    format!("the high watermark of {partition} has gone back from {earlier} to {end}");
                self.session
                    .mirror
                    .note(StatusStep::Raise(
                        partition.topic.clone(),
                        ChangeKind::Loss,
                        pending_change(&detail),
                    ))
                    .await?;
                return Err(Error::NotReady(detail));
            }
        }
        Ok(())
    }

    async fn begin(&mut self) -> Result<Cycle> {
        let Session { config, kafka, mirror, .. } = self.session;
        let time = mirror.status(None).await?.time;
        let known = ids_of(&self.view);
        let read = async {
            let starts = self.list(Bound::Start).await?;
            Ok::<_, Error>((
                trims::find_undone(self.session, &self.view, &starts),
                starts,
                SourceGroups::read(kafka, config, &self.view.metadata, &self.view.topics).await?,
            ))
        };
        // New topics must be copied even while the groups can't be read.
        let read = read.await;
        self.refresh().await?;
        self.view.obstacle.clone().map_or(Ok(()), Err)?;
        let (untrimmed, starts, groups) = read?;
        let accepted_losses = self.session.positions.accepted_losses.get();
        let watermarks = self.read_watermarks().await?;
        let mut topics = ids_of(&self.view);
        topics.extend(known);
        Ok(Cycle {
            time,
            starts,
            untrimmed,
            groups,
            watermarks,
            watermarks_read: Instant::now(),
            accepted_losses,
            topics,
        })
    }

    async fn list(&self, bound: Bound) -> Result<Offsets> {
        let View { metadata, topics, .. } = &self.view;
        offsets::list(self.session.kafka, metadata, &metadata.partitions(topics.keys())?, bound).await
    }

    async fn read_watermarks(&self) -> Result<Offsets> {
        let watermarks = self.list(Bound::HighWatermark).await?;
        self.discovery.deletions.note_watermarks(&self.view, &watermarks);
        Ok(watermarks)
    }

    /// Stores the cycle's group offsets, trims and sync point. Every partition must be copied up to its watermark.
    async fn finish(&mut self, cycle: Cycle) -> Result<MirrorStatus> {
        let Session { config, mirror, positions, .. } = self.session;
        let tails = positions.tails();
        for (partition, watermark) in &cycle.watermarks {
            assert!(
                tails.get(partition) >= Some(watermark),
                "{partition}: a sync point must cover only copied records"
            );
        }
        for updates in
            self.cursors.plan(config, &cycle.groups, &self.view.topics, &cycle.watermarks, cycle.time)
        {
            mirror.sync(updates).await?;
        }
        let trims = trims::plan(self.session, &self.view, &cycle.starts, &cycle.watermarks, Copies::CaughtUp);
        mirror.sync(trims.await?).await?;

        let skipped = BTreeMap::from_iter(
            self.view
                .skipped
                .clone()
                .into_iter()
                .chain(cycle.untrimmed)
                .chain(cycle.groups.skipped)
                .take(MAX_SKIPPED),
        );
        if skipped != self.view.status.skipped {
            for (what, reason) in
                skipped.iter().filter(|(what, _)| !self.view.status.skipped.contains_key(*what))
            {
                self.session.notice("skipped", format!("{what}: {reason}"));
            }
            mirror.note(StatusStep::Skip(skipped)).await?;
        }
        mirror.client.note_seen(cycle.time);
        mirror.note(StatusStep::SyncPoint(cycle.time)).await?;
        let status = self.discovery.review_pending().await?;
        if status.sync_point < Some(cycle.time) {
            return Err(Error::NotReady("a topic was replaced".to_owned()));
        }
        self.session.delay.take();
        (self.session.report)(Event::SyncPoint {
            time: cycle.time,
            partitions: cycle.watermarks.len(),
            copied_bytes: positions.copied_bytes.get(),
        });
        Ok(status)
    }
}

enum Progress {
    /// The next cycle is not due yet.
    Idle,
    Waiting(Delay),
    Synced(Box<MirrorStatus>),
}

fn ids_of(view: &View) -> BTreeMap<StreamName, TopicId> {
    view.topics.iter().map(|(name, copy)| (name.clone(), copy.topic.id)).collect()
}
