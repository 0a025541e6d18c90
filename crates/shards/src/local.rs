//! The resources that all components of a node share: its identity, data directory, WAL, shards, archive and clock.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, Result};
use duramen_archive::{Blocking, Random};
use duramen_replication::peers::ReplicaId;
use duramen_replication::shard::DiskSpace;
use duramen_replication::time::HybridClock;
use duramen_telemetry::Metrics;
use duramen_types::batch::Limits;
use duramen_types::{Acknowledgement, Compression, HybridTime, TimestampPolicy};
use duramen_wal::datadir::{DataDir, NodeDescription};
use duramen_wal::{Disk, Wal};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::archiving::ArchiveTask;
use crate::history::CurrentHistory;
use crate::shard_map::ShardMap;

/// The part of the configuration that requests use.
#[derive(Debug, Clone)]
pub struct Settings {
    pub limits: Limits,
    pub acknowledgement: Acknowledgement,
    pub compression: Compression,
    pub timestamps: TimestampPolicy,
    pub auto_create_streams: bool,
    pub append_timeout: Duration,
    pub byte_budget: usize,
    pub recovery_window: Duration,
    pub segment_age: Duration,
}

/// Handles only. Behaviour and changing state belong to the component that needs them.
#[derive(Debug)]
pub struct LocalNode {
    pub settings: Settings,
    /// `node.json` at the node's start.
    pub description: NodeDescription,
    pub history: CurrentHistory,
    /// The path of the data directory.
    pub root: PathBuf,
    pub checkpoints: PathBuf,
    /// Holds the directory's lock. A shutdown releases it, even while clones of the node exist.
    pub directory: Mutex<Option<DataDir>>,
    pub disk: Arc<dyn Disk>,
    pub wal: Wal,
    pub disk_space: Arc<DiskSpace>,
    pub blocking: Blocking,
    pub clock: Arc<HybridClock>,
    pub random: Random,
    /// The monotonic time of the node's start.
    pub started: Duration,
    /// When the node first started in the history of `description`. `None` for a cluster member with an archive.
    pub first_start: Option<HybridTime>,
    pub shards: ShardMap,
    pub archive: Option<ArchiveTask>,
    pub metrics: Arc<Metrics>,
    /// Cancelled during a shutdown, when the node stops responding to its peers.
    pub closing: CancellationToken,
}

duramen_types::impl_send_and_sync!(LocalNode {
    settings,
    description,
    history,
    root,
    checkpoints,
    directory,
    disk,
    wal,
    disk_space,
    blocking,
    clock,
    random,
    started,
    first_start,
    shards,
    archive,
    metrics,
    closing
});

impl LocalNode {
    /// Switches to the history that begins at `start`, unless the current one is as late. That is durable when it returns.
    pub(crate) async fn begin_history(&self, start: HybridTime) -> Result<()> {
        if Some(start) <= self.history.start() {
            return Ok(());
        }
        let stopping = || Error::new(Code::Unavailable, "the node is shutting down");
        let directory = self.directory.lock().clone().ok_or_else(stopping)?;
        let stored = self.blocking.run(move || directory.stamp_after(start)).await.map_err(|_| stopping())?;
        stored.map_err(|error| Error::new(Code::Unavailable, error.to_string()))?;
        self.clock.recover(start);
        self.history.advance(start);
        Ok(())
    }

    pub const fn id(&self) -> ReplicaId {
        ReplicaId::new(self.description.node.get())
    }

    /// The node's number in its cluster, as it is displayed.
    pub const fn number(&self) -> u64 {
        self.id().number()
    }

    pub fn wall_time(&self) -> HybridTime {
        self.clock.wall().now()
    }

    pub fn latest_time(&self) -> HybridTime {
        self.clock.latest()
    }

    /// The cluster's time as a record timestamp, in milliseconds since 1970.
    pub fn now_millis(&self) -> i64 {
        i64::try_from(self.clock.cluster_time().as_micros() / 1000).unwrap_or(i64::MAX)
    }

    pub fn uptime(&self) -> Duration {
        self.clock.wall().monotonic().saturating_sub(self.started)
    }

    /// Whether a restore drill is comparing this node's streams with the archive. No background job may change them then.
    pub fn is_drill(&self) -> bool {
        self.disk.open_read(&self.root.join(duramen_wal::datadir::DRILL)).is_ok()
    }

    /// The WAL's directory, which may be on a disk of its own.
    pub fn log_directory(&self) -> PathBuf {
        self.directory.lock().as_ref().map_or_else(|| self.root.clone(), DataDir::wal)
    }

    /// Free bytes on the WAL's disk.
    pub fn available(&self) -> u64 {
        self.disk.available(&self.log_directory()).unwrap_or(0)
    }

    pub const fn has_archive(&self) -> bool {
        self.archive.is_some()
    }

    /// The archive, for a request that needs one.
    pub fn archive(&self) -> Result<&ArchiveTask> {
        self.archive.as_ref().ok_or_else(|| {
            Error::new(
                Code::InvalidArgument,
                "this node has no archive; set archive.url and restart the node",
            )
        })
    }
}
