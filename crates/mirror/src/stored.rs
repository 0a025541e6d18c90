//! A mirror's state in Duramen.

use std::collections::{BTreeMap, BTreeSet};

use duramen_client::{Client, MirrorList};
use duramen_types::mirror::{
    ChangeKind, CursorUpdate, CycleStep, MirrorName, MirrorStatus, PartitionSync, PendingChange, StatusStep,
    Step, TopicCopy, acl_topic,
};
use duramen_types::{HybridTime, StreamName};

use crate::{Error, Result};

const MAX_STEP_BYTES: usize = 256 << 10;

/// A handle for reading and changing one mirror.
#[derive(Debug, Clone)]
pub struct Mirror {
    pub(crate) client: Client,
    pub(crate) name: MirrorName,
    /// `None` for an operator's command.
    pub(crate) generation: Option<HybridTime>,
}

#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Status {
    pub stored: MirrorStatus,
    /// The cluster's time, or the requested one.
    pub time: HybridTime,
    /// See [`MirrorStatus::state`].
    pub state: &'static str,
    pub is_paused: bool,
    /// The time to which the cluster was last restored or repaired.
    pub(crate) history_start: HybridTime,
    /// Whether the feature level allows for it. Otherwise a sync point waits for every topic.
    pub(crate) has_topic_sync_points: bool,
}

/// The mirrors of a tenant at one time.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct Mirrors {
    pub statuses: BTreeMap<MirrorName, MirrorStatus>,
    pub time: HybridTime,
    /// The time to which the cluster was last restored or repaired, or zero.
    pub history_start: HybridTime,
    pub has_topic_sync_points: bool,
}

impl From<MirrorList> for Mirrors {
    fn from(list: MirrorList) -> Self {
        let MirrorList { mirrors, time, history_start, has_topic_sync_points, .. } = list;
        Self { statuses: mirrors, time, history_start, has_topic_sync_points }
    }
}

impl Mirrors {
    pub(crate) fn status(&self, name: &MirrorName) -> Option<Status> {
        let stored = self.statuses.get(name)?.clone();
        Some(Status {
            time: self.time,
            state: stored.state(self.time, self.history_start),
            is_paused: stored.is_paused(self.history_start),
            history_start: self.history_start,
            has_topic_sync_points: self.has_topic_sync_points,
            stored,
        })
    }
}

impl Status {
    pub(crate) fn is_running(&self) -> bool {
        self.stored.is_running(self.time) && !self.is_paused
    }

    /// Fails if this is the mirror of another Kafka cluster. A mirror that has never reached Kafka has no cluster yet.
    pub(crate) fn check_cluster(&self, found: &str) -> Result {
        let expected = &self.stored.registration.cluster_id;
        if expected == found || expected.is_empty() {
            Ok(())
        } else {
            Err(Error::ClusterChanged { expected: expected.clone(), found: found.to_owned() })
        }
    }
}

impl Mirror {
    pub fn new(client: &Client, name: &MirrorName) -> Self {
        Self { client: client.clone(), name: name.clone(), generation: None }
    }

    pub async fn status(&self, as_of: Option<HybridTime>) -> Result<Status> {
        let when = if as_of.is_some() { " at that time" } else { "" };
        let unknown = || {
            Error::rejected(
                format!("there is no mirror {}{when}", self.name),
                "list the mirrors with `duramenctl mirror status`",
            )
        };
        self.find(as_of).await?.ok_or_else(unknown)
    }

    pub(crate) async fn find(&self, as_of: Option<HybridTime>) -> Result<Option<Status>> {
        Ok(Mirrors::from(self.client.describe_mirrors(as_of).await?).status(&self.name))
    }

    pub async fn topics(&self, as_of: Option<HybridTime>) -> Result<BTreeMap<StreamName, TopicCopy>> {
        let mut topics = self.client.mirrored_topics(&self.name, as_of).await?;
        topics.remove(&acl_topic(&self.name));
        Ok(topics)
    }

    /// Lets a paused or promoted mirror run again.
    pub async fn resume(&self) -> Result {
        self.note(StatusStep::Resume).await
    }

    pub(crate) async fn change(&self, step: Step) -> Result<HybridTime> {
        Ok(Box::pin(self.client.change_mirror(&self.name, self.generation, step)).await?)
    }

    pub(crate) async fn note(&self, step: StatusStep) -> Result {
        self.change(Step::Status(step)).await.map(drop)
    }

    pub(crate) async fn note_cycle(&self, step: CycleStep) -> Result {
        self.note(StatusStep::Cycle(step)).await
    }

    pub(crate) async fn fall_behind(&self, topics: BTreeSet<StreamName>) -> Result {
        if topics.is_empty() { Ok(()) } else { self.note_cycle(CycleStep::FallBehind(topics)).await }
    }

    /// Stores cursors and trims, in as many steps as they need.
    pub(crate) async fn sync(&self, mut partitions: Vec<PartitionSync>) -> Result {
        while !partitions.is_empty() {
            let mut step = Vec::new();
            let mut bytes = 0;
            while let Some(next) = partitions.pop_if(|_| bytes < MAX_STEP_BYTES) {
                bytes += weight(&next);
                step.push(next);
            }
            self.change(Step::Sync(step)).await?;
        }
        Ok(())
    }

    /// Raises, updates or clears a pending change, unless `status` shows that it is stored like this.
    pub(crate) async fn set_pending(
        &self,
        status: &MirrorStatus,
        topic: &StreamName,
        kind: ChangeKind,
        change: Option<PendingChange>,
    ) -> Result {
        let stored = status.pending.get(&(topic.clone(), kind)).map(|stored| PendingChange {
            since: HybridTime::ZERO,
            sync_point: None,
            ..stored.clone()
        });
        match change {
            _ if change == stored => Ok(()),
            Some(change) => self.note(StatusStep::Raise(topic.clone(), kind, change)).await,
            None => self.note(StatusStep::Clear(topic.clone(), kind)).await,
        }
    }
}

pub(crate) fn pending_change(detail: impl Into<String>) -> PendingChange {
    PendingChange { detail: format!("{:.1000}", detail.into()), ..PendingChange::default() }
}

/// About the encoded size.
fn weight(partition: &PartitionSync) -> usize {
    let cursors = partition.cursors.iter().map(|(name, update)| match update {
        CursorUpdate::Set(committed) => 16 + name.as_str().len() + committed.metadata.len(),
        CursorUpdate::Delete | CursorUpdate::Release => 4 + name.as_str().len(),
    });
    24 + partition.stream.as_str().len() + cursors.sum::<usize>()
}
