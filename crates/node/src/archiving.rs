//! The node's archiver. It uploads the shards in the background, and serves reads of data that is no longer local.

mod backup_health;
mod backups;
mod cold;
mod cycles;
mod deleted_branch;
mod downtime;
mod errors;
mod key_monitor;
mod lag;
mod log_throttle;
mod moved;
mod open;
mod recovery_file;
mod restored;
mod retention;
mod retention_horizon;
mod schedule;
mod status;
#[cfg(test)]
mod tests;
mod uploads;
mod watermarks;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use duramen_api::status::Condition;
use duramen_api::{Code, Error, Result};
use duramen_archive::{Blocking, BranchView, History, Store};
use duramen_config as config;
use duramen_replication::shard::{DiskSpace, Shard};
use duramen_replication::time::HybridClock;
use duramen_state::ShardState;
use duramen_telemetry::Metrics;
use duramen_tiering::ShardArchiver;
use duramen_types::{ArchiveId, BranchName, ClusterId, Index, NodeId, ShardId};
use duramen_wal::{Disk, Wal};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, OnceCell};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::shard_map::ShardMap;
use cold::STORE_TIMEOUT;

pub use watermarks::archived_ends;

pub use cold::ColdReader;
pub(crate) use cold::ReadPurpose;
pub(crate) use cold::archive_error;
pub use open::{ClaimError, Entered, SHARDS_AT_ONCE, claim, open_history, store_options};
pub use restored::{Folders, open_restored};

/// How long an operation waits for an archive that is being opened.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a stop waits for the tasks to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of a store check. A healthy store needs a second or two.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a flush waits for the store.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

/// The identity of the node and its archive, and the archiver's configuration.
#[derive(Debug, Clone)]
pub struct Settings {
    pub node: NodeId,
    pub cluster: ClusterId,
    /// The archive that the data directory belongs to.
    pub id: Option<ArchiveId>,
    pub branch: BranchName,
    /// The directories where a restore put archived segments, which are read in preference to the store.
    pub restored: Folders,
    /// Why the archive was unavailable when the node started, if it was.
    pub away: Option<String>,
    pub archive: config::Archive,
    pub local_retention: config::LocalRetention,
    /// The path of `archived.json`, which caches the archived end of each shard.
    pub note: PathBuf,
    /// The disk that holds that file.
    pub disk: Arc<dyn Disk>,
    /// Where segments are built and checked.
    pub blocking: Blocking,
    /// Requests for disk space arrive here.
    pub room: Arc<DiskSpace>,
}

/// An opened archive.
#[derive(Debug)]
struct OpenArchive {
    view: BranchView,
    history: History,
    shards: BTreeMap<ShardId, OpenShard>,
    /// The settings for each shard's archiver.
    tiering: duramen_tiering::Settings,
}

/// The part of an opened archive that belongs to one local replica.
#[derive(Debug)]
struct OpenShard {
    /// Locked while the archiver works.
    archiver: tokio::sync::Mutex<ArchiverSlot>,
    /// The state at the end of the archived history, for readers, who must not wait for the archiver.
    boundary: ArcSwapOption<ShardState>,
}

/// The archiver of a shard, while this node leads the shard.
#[derive(Debug, Default)]
struct ArchiverSlot {
    archiver: Option<ShardArchiver>,
    /// The term in which the archiver was opened. In any other term, another node may have archived.
    term: u64,
}

impl OpenArchive {
    /// Each of these replicas with its archiver.
    fn archivers<'a>(
        &'a self,
        shards: &'a ShardMap,
    ) -> impl Iterator<Item = (&'a Arc<Shard>, &'a tokio::sync::Mutex<ArchiverSlot>)> {
        shards.all().iter().filter_map(|shard| Some((shard, &self.shards.get(&shard.id)?.archiver)))
    }

    /// Publishes a shard's new archived end.
    fn reached(&self, shard: &Shard, boundary: &Arc<ShardState>) {
        if let Some(open) = self.shards.get(&shard.id) {
            open.boundary.store(Some(Arc::clone(boundary)));
        }
        // Publish the end after the state, so that a task which sees the end also finds its state.
        shard.archived.send_replace(boundary.end());
    }
}

/// The pending archive work of one shard.
#[derive(Debug, Default)]
struct Pending {
    requests: uploads::Requests,
    /// The latest count; `None` before the first.
    backlog: Mutex<Option<lag::Backlog>>,
}

/// The state that the archiver's tasks share. State that only one task changes is private to its module.
#[derive(Debug)]
struct Shared {
    store: Store,
    settings: Settings,
    wal: Wal,
    shards: ShardMap,
    clock: Arc<HybridClock>,
    metrics: Arc<Metrics>,
    /// Triggers an archive cycle, because a shard has unarchived entries.
    activity: Notify,
    /// Cancelled when the tasks should stop.
    stopping: CancellationToken,
    opening: open::Opening,
    pending: BTreeMap<ShardId, Pending>,
    competing_writer: uploads::CompetingWriter,
    closing: cycles::Closing,
    purging: retention::Purging,
    schedule: schedule::Schedule,
    errors: errors::Errors,
    key: key_monitor::KeyMonitor,
    backups: backups::BackupCache,
    lookups: backup_health::Lookups,
    watermarks: watermarks::WatermarkCache,
    /// The history that a restore put into the data directory.
    restored: OnceCell<Option<restored::Readable>>,
}

impl Shared {
    /// Each local replica with its pending work.
    fn backlogs(&self) -> impl Iterator<Item = (&Arc<Shard>, &Pending)> {
        self.shards.all().iter().filter_map(|shard| Some((shard, self.pending.get(&shard.id)?)))
    }
}

/// The snapshots that a request has written. Its JSON is the admin port's response, and also a peer's.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotReport {
    pub(crate) snapshots: Vec<WrittenSnapshot>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WrittenSnapshot {
    pub(crate) shard: ShardId,
    index: Index,
    bytes: u64,
}

/// The running archive of a node.
#[derive(Debug)]
pub struct ArchiveTask {
    shared: Arc<Shared>,
    task: Mutex<Option<JoinHandle<()>>>,
}

impl ArchiveTask {
    /// Starts archiving. The archive is opened in the background, with retries until that succeeds. `entered` is what startup has already
    /// read from it.
    pub fn spawn(
        store: Store,
        entered: Option<Entered>,
        settings: Settings,
        wal: Wal,
        shards: Vec<Arc<Shard>>,
        clock: Arc<HybridClock>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let data_shards = shards.iter().map(|shard| shard.id.get()).max().unwrap_or(0);
        let shared = Arc::new(Shared {
            key: key_monitor::KeyMonitor::new(&store, &settings),
            store,
            activity: Notify::new(),
            stopping: CancellationToken::new(),
            opening: open::Opening::new(),
            pending: shards.iter().map(|shard| (shard.id, Pending::default())).collect(),
            competing_writer: uploads::CompetingWriter::default(),
            closing: cycles::Closing::default(),
            purging: retention::Purging::default(),
            schedule: schedule::Schedule::new(&settings.archive.snapshot_schedule),
            errors: errors::Errors::new(Arc::clone(&clock)),
            watermarks: watermarks::WatermarkCache::load(
                Arc::clone(&settings.disk),
                settings.note.clone(),
                settings.id,
                settings.branch.clone(),
            ),
            backups: backups::BackupCache::default(),
            lookups: backup_health::Lookups::default(),
            restored: OnceCell::new(),
            settings,
            wal,
            shards: ShardMap::new(data_shards, shards),
            clock,
            metrics,
        });
        if let Some(why) = &shared.settings.away {
            shared.errors.set(errors::Activity::Opening, why.clone());
        }
        let task = tokio::spawn(cycles::run(Arc::clone(&shared), entered));
        Self { shared, task: Mutex::new(Some(task)) }
    }

    /// Waits at most `limit` for the first attempt to open the archive, whether it succeeds or not.
    pub async fn attempted(&self, limit: Duration) {
        let _ = tokio::time::timeout(limit, self.shared.opening.attempted()).await;
    }

    /// Why the node must exit, if its archive has entries that its Raft log lacks.
    pub fn outdated(&self) -> Option<String> {
        self.shared.opening.outdated()
    }

    /// Whether archiving has ended without [`stop`](Self::stop), which only a panic causes.
    pub(crate) fn has_stopped_early(&self) -> bool {
        self.task.lock().as_ref().is_some_and(JoinHandle::is_finished) && !self.shared.stopping.is_cancelled()
    }

    /// The archive's address, without secrets.
    pub fn url(&self) -> String {
        self.shared.store.url().to_string()
    }

    /// The health check `archive_key`, or `None` if the node neither has nor needs a key.
    pub(crate) async fn key_condition(&self) -> Option<(Condition, String)> {
        self.shared.key.condition().await
    }

    /// Replaces the snapshot schedule, which must be a valid cron expression.
    pub fn reschedule_snapshots(&self, schedule: &str) {
        self.shared.schedule.change(schedule);
    }

    /// Requests an upload of `shard` as soon as possible.
    pub fn request_cut(&self, shard: ShardId) {
        if let Some(pending) = self.shared.pending.get(&shard) {
            pending.requests.request();
        }
    }

    /// Triggers the removal of archived WAL segments if disk space is low.
    pub fn look_at_room(&self) {
        if self.shared.wal.shortage() > 0 {
            self.shared.settings.room.request();
        }
    }

    /// Archives everything that was committed before the call, and advances the closed timestamp of every led shard past it.
    pub async fn flush(&self) -> Result<()> {
        self.opened().await?;
        if self.shared.led().next().is_none() {
            return Ok(());
        }
        match tokio::time::timeout(
            FLUSH_TIMEOUT,
            self.shared.run_cycle(Duration::MAX, cycles::CycleScope::All),
        )
        .await
        {
            Ok(true) => Ok(()),
            _ => {
                let why = self.shared.errors.summary().unwrap_or_else(|| "the flush timed out".to_owned());
                let message =
                    format!("failed to flush the archive at {}: {why}; the node keeps retrying", self.url());
                Err(Error::new(Code::Unavailable, message))
            }
        }
    }

    /// Archives what is committed, as far as `timeout` allows, and ends the tasks.
    pub async fn stop(&self, timeout: Duration) {
        // Any entries that remain unarchived are logged below.
        let _ = tokio::time::timeout(timeout, self.shared.run_final_cycle(timeout)).await;
        self.shared.log_unarchived();
        self.shared.save_watermarks().await;
        self.shared.stopping.cancel();
        let task = self.task.lock().take();
        if let Some(task) = task {
            // The task ends by itself, but an unresponsive store must not delay the shutdown.
            let abort = task.abort_handle();
            if tokio::time::timeout(STOP_TIMEOUT, task).await.is_err() {
                abort.abort();
            }
        }
    }

    /// Checks which operations the store supports.
    pub async fn check(&self) -> Result<serde_json::Value> {
        // Each probe has its own retries, and an unresponsive store would use all of them.
        let report = tokio::time::timeout(CHECK_TIMEOUT, self.shared.store.check()).await.map_err(|_| {
            let message = format!(
                "the check of {} timed out after {CHECK_TIMEOUT:?}: the object store is not responding",
                self.url()
            );
            Error::new(Code::Unavailable, message)
        })?;
        serde_json::to_value(report).map_err(|error| Error::new(Code::Internal, error.to_string()))
    }

    /// Writes a snapshot of every shard at its archived end.
    pub async fn snapshot(&self) -> Result<serde_json::Value> {
        Ok(serde_json::json!(self.write_snapshots().await?))
    }

    pub(crate) async fn write_snapshots(&self) -> Result<SnapshotReport> {
        let opened = self.opened().await?;
        let mut written = Vec::new();
        for (shard, slot) in opened.archivers(&self.shared.shards) {
            // An archiver holds its lock for as long as the store is down.
            let Ok(mut slot) = tokio::time::timeout(STORE_TIMEOUT, slot.lock()).await else {
                return Err(self.store_timeout());
            };
            let archiver =
                self.bounded(async { Ok(self.shared.led_archiver(&opened, shard, &mut slot).await) }).await?;
            let Some(archiver) = archiver.map_err(|_| self.not_open())? else { continue };
            let shard = archiver.shard();
            if self.shared.has_competing_writer() {
                let why = self.shared.errors.summary().unwrap_or_default();
                return Err(Error::new(Code::Unavailable, why));
            }
            match self.bounded(async { Ok(archiver.snapshot().await) }).await? {
                Ok(Some(snapshot)) => {
                    written.push(WrittenSnapshot { shard, index: snapshot.index, bytes: snapshot.bytes })
                }
                Ok(None) => {}
                Err(error) => return Err(Error::new(Code::Unavailable, error.to_string())),
            }
        }
        // Also do the schedule's other work.
        let _ = tokio::time::timeout(STORE_TIMEOUT, self.shared.refresh_reports()).await;
        Ok(SnapshotReport { snapshots: written })
    }

    /// The opened archive. Waits briefly, in case the node has only just started.
    async fn opened(&self) -> Result<Arc<OpenArchive>> {
        let mut opened = self.shared.opening.subscribe();
        let opened = tokio::time::timeout(OPEN_TIMEOUT, opened.wait_for(Option::is_some)).await;
        if let Ok(Ok(opened)) = opened
            && let Some(opened) = opened.as_ref()
        {
            return Ok(Arc::clone(opened));
        }
        Err(self.not_open())
    }

    fn not_open(&self) -> Error {
        let why = self.shared.errors.summary().unwrap_or_else(|| "the node is still opening it".to_owned());
        Error::new(Code::Unavailable, format!("the archive at {} is not open: {why}", self.url()))
    }
}

/// The shard's published archived end.
fn archived(shard: &Shard) -> Index {
    *shard.archived.borrow()
}
