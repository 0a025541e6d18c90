//! The node: its parts put together, and the operations that every interface calls.

mod append;
mod binding;
mod catalogue;
mod certificates;
mod damage;
mod environment;
mod joining;
mod members;
mod operator;
mod past;
mod probe;
mod read;
mod recalled;
mod refusals;
mod reserved;
mod retention;
mod start;
mod uses;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use duramen_api::{Code, Error, More, Result, StreamRef};
use duramen_archive::Blocking;
use duramen_replication::shard::{Room, Shard};
use duramen_replication::time::HybridClock;
use duramen_state::ShardState;
use duramen_telemetry::{Metrics, ReadSource};
use duramen_types::batch::Limits;
use duramen_types::{
    Acknowledgement, Compression, HybridTime, Offset, ShardId, StreamId, TimestampPolicy, shard_of,
};
use duramen_wal::datadir::{DataDir, NodeDescription};
use duramen_wal::{Disk, Wal};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::damage::Damages;
use self::members::Membership;
use self::probe::Probe;
use self::read::Places;
use self::refusals::{corrupt, not_proposed, rejected, rejected_what, unread, users_only};
use crate::access::Access;
use crate::archive::{ArchiveTask, ColdReader};

pub use append::PendingAppend;
pub(crate) use catalogue::page;
pub use environment::{Environment, LogDriver};
pub use members::{Position, has_had_peers};
pub use read::{Extent, ReadSession};
pub(crate) use reserved::{Tail, first_value, reserved};
pub use start::{Failure, StartError, StartupStatus};

/// The settings that operations look at.
#[derive(Debug, Clone)]
struct Settings {
    limits: Limits,
    acknowledgement: Acknowledgement,
    compression: Compression,
    timestamps: TimestampPolicy,
    auto_create_streams: bool,
    append_timeout: Duration,
    byte_budget: usize,
    recovery_window: Duration,
    segment_age: Duration,
}

#[derive(Debug)]
struct Inner {
    settings: Settings,
    description: NodeDescription,
    root: PathBuf,
    checkpoints: PathBuf,
    /// Locks the directory; given back at the end of a shutdown, even while clones of the node are still around.
    directory: parking_lot::Mutex<Option<DataDir>>,
    disk: Arc<dyn Disk>,
    wal: Wal,
    room: Arc<Room>,
    blocking: Blocking,
    clock: Arc<HybridClock>,
    started: Duration,
    /// By shard id: meta first.
    shards: Vec<Arc<Shard>>,
    budget: Arc<Semaphore>,
    /// For reads of the local log, and for reads of the archive.
    places: [Arc<Places>; 2],
    archive: Option<ArchiveTask>,
    metrics: Arc<Metrics>,
    damages: Damages,
    probe: Probe,
    access: Access,
    /// `None` for a node that is alone and stays so.
    membership: Option<Membership>,
    /// Cancelled when other nodes are answered no more.
    closing: CancellationToken,
}

/// A running node. Cheap to clone; all clones are the same node.
#[derive(Debug, Clone)]
pub struct Node(Arc<Inner>);

/// A node, for tasks that must not keep it alive.
#[derive(Debug, Clone)]
pub(crate) struct WeakNode(Weak<Inner>);

impl WeakNode {
    /// `None` once it has stopped.
    pub(crate) fn running(&self) -> Option<Node> {
        self.0.upgrade().filter(|inner| !inner.closing.is_cancelled()).map(Node)
    }
}

impl Node {
    pub(crate) fn downgrade(&self) -> WeakNode {
        WeakNode(Arc::downgrade(&self.0))
    }

    pub(crate) fn access(&self) -> &Access {
        &self.0.access
    }

    /// What this machine's clock shows.
    pub fn wall_time(&self) -> HybridTime {
        self.0.clock.wall().now()
    }

    /// The highest hybrid time that this node has stamped or seen: every response carries it.
    pub fn latest_time(&self) -> HybridTime {
        self.0.clock.latest()
    }

    /// Merges a time that a client has seen; one too far ahead is refused.
    pub fn observe_time(&self, seen: HybridTime) -> Result<()> {
        self.0.clock.observe(seen).map_err(|ahead| {
            let message = format!(
                "the time that the request has seen is {ahead:?} ahead of this node: check the clocks of \
                 the client and of this machine"
            );
            Error::new(Code::FutureTime, message).with_more(More { ahead: Some(ahead), ..More::default() })
        })
    }

    /// Like [`Node::observe_time`], but asks the peers before it rejects the time: the client may have it from one of them.
    pub async fn merge_client_time(&self, seen: HybridTime) -> Result<()> {
        if self.observe_time(seen).is_ok() {
            return Ok(());
        }
        Box::pin(self.refresh_time()).await;
        self.observe_time(seen)
    }

    /// The node's number in its cluster, as people see it.
    pub fn number(&self) -> u64 {
        duramen_replication::peers::shown(self.description().node.get())
    }

    /// What the node counts and measures.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.0.metrics
    }

    /// The acknowledgement level of appends to streams that set none.
    pub fn default_acknowledgement(&self) -> Acknowledgement {
        self.0.settings.acknowledgement
    }

    fn places(&self, source: ReadSource) -> &Arc<Places> {
        let [local, archive] = &self.0.places;
        match source {
            ReadSource::Local => local,
            ReadSource::Archive => archive,
        }
    }

    fn damages(&self) -> &Damages {
        &self.0.damages
    }

    fn settings(&self) -> &Settings {
        &self.0.settings
    }

    pub(crate) fn description(&self) -> &NodeDescription {
        &self.0.description
    }

    pub fn clock(&self) -> &HybridClock {
        &self.0.clock
    }

    pub fn uptime(&self) -> Duration {
        self.0.clock.wall().monotonic().saturating_sub(self.0.started)
    }

    fn disk(&self) -> &Arc<dyn Disk> {
        &self.0.disk
    }

    fn data(&self) -> &Path {
        &self.0.root
    }

    fn checkpoints(&self) -> &Path {
        &self.0.checkpoints
    }

    pub(crate) fn blocking(&self) -> Blocking {
        self.0.blocking
    }

    fn wal(&self) -> &Wal {
        &self.0.wal
    }

    fn budget(&self) -> &Arc<Semaphore> {
        &self.0.budget
    }

    fn shards(&self) -> &[Arc<Shard>] {
        &self.0.shards
    }

    fn data_shards(&self) -> &[Arc<Shard>] {
        self.0.shards.get(1..).unwrap_or(&[])
    }

    fn shard(&self, id: ShardId) -> &Arc<Shard> {
        self.0.shards.get(usize::from(id.get())).expect("a node runs every shard of its cluster")
    }

    fn shard_of(&self, stream: &StreamRef) -> &Arc<Shard> {
        let shards = u16::try_from(self.data_shards().len()).expect("a cluster has at most 256 shards");
        self.shard(shard_of(&stream.tenant, &stream.name, shards))
    }
}

/// What the node asks of its archive, where it has one.
impl Node {
    pub(crate) fn has_archive(&self) -> bool {
        self.0.archive.is_some()
    }

    fn archive_url(&self) -> Option<String> {
        self.0.archive.as_ref().map(ArchiveTask::url)
    }

    fn request_cut(&self, shard: ShardId) {
        let replica = self.shard(shard);
        if replica.has_others() && !replica.is_leader() {
            return self.request_cut_elsewhere(replica);
        }
        if let Some(archive) = &self.0.archive {
            archive.request_cut(shard);
        }
    }

    fn archive_status_now(&self) -> Option<duramen_api::status::ArchiveStatus> {
        self.0.archive.as_ref().map(ArchiveTask::status)
    }

    #[cfg(test)]
    pub fn archive_task(&self) -> &ArchiveTask {
        self.0.archive.as_ref().expect("the test gave it an archive")
    }

    pub(crate) fn archive(&self) -> Result<&ArchiveTask> {
        self.0.archive.as_ref().ok_or_else(|| {
            Error::new(Code::InvalidArgument, "this node has no archive: set archive.url and restart it")
        })
    }

    /// How far the archive is, and whether its store answers.
    pub async fn archive_status(&self) -> Result<duramen_api::status::ArchiveStatus> {
        let archive = self.archive()?;
        archive.probe().await;
        Ok(archive.status())
    }

    /// Proves what the store can do; the report has a line for each probe.
    pub async fn archive_check(&self) -> Result<serde_json::Value> {
        self.archive()?.check().await
    }

    async fn archived_state(&self, shard: &Shard, time: HybridTime) -> Result<Option<Arc<ShardState>>> {
        match &self.0.archive {
            Some(archive) => archive.state_as_of(shard.id, time).await,
            None => Ok(None),
        }
    }

    async fn archive_boundary(&self, shard: ShardId) -> Result<Option<Arc<ShardState>>> {
        match &self.0.archive {
            Some(archive) => archive.boundary(shard).await.map(Some),
            None => Ok(None),
        }
    }

    async fn cold_reader(
        &self,
        shard: &Shard,
        name: &StreamRef,
        stream: StreamId,
        from: Offset,
        end: Offset,
    ) -> Result<ColdReader> {
        match &self.0.archive {
            Some(archive) => archive.reader(shard.id, name, stream, from, end).await,
            None => Err(Error::new(
                Code::Corruption,
                format!(
                    "stream {name}: offset {from} is not in the local segments and there is no archive; run \
                     `duramen doctor --data {}`",
                    self.data().display()
                ),
            )),
        }
    }

    async fn cold_timestamp(
        &self,
        shard: &Shard,
        stream: StreamId,
        from: Offset,
        end: Offset,
        timestamp: i64,
    ) -> Result<Option<Offset>> {
        match &self.0.archive {
            Some(archive) => archive.find_timestamp(shard.id, stream, from, end, timestamp).await,
            None => Ok(None),
        }
    }
}
