//! A mirror's state in Duramen.

use std::collections::BTreeMap;

use duramen_client::Client;
use duramen_types::mirror::{
    ChangeKind, CursorUpdate, MirrorName, MirrorStatus, PartitionSync, PendingChange, StatusStep, Step,
    TopicCopy,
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
}

impl Status {
    pub(crate) fn is_running(&self) -> bool {
        self.stored.is_running(self.time) && !self.is_paused
    }

    /// Fails if this is the mirror of another Kafka cluster.
    pub(crate) fn check_cluster(&self, found: &str) -> Result {
        let expected = &self.stored.registration.cluster_id;
        if expected == found {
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
        let mut list = self.client.describe_mirrors(as_of).await?;
        Ok(list.mirrors.remove(&self.name).map(|stored| Status {
            time: list.time,
            state: stored.state(list.time, list.history_start),
            is_paused: stored.is_paused(list.history_start),
            history_start: list.history_start,
            stored,
        }))
    }

    pub async fn topics(&self, as_of: Option<HybridTime>) -> Result<BTreeMap<StreamName, TopicCopy>> {
        Ok(self.client.mirrored_topics(&self.name, as_of).await?)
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
