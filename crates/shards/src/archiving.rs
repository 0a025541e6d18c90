//! The node's archiver. It uploads the shards in the background, and serves reads of data that is no longer local.

mod ancestors;
mod backup_health;
mod backups;
mod changes;
mod cold;
mod cold_shard;
mod compat;
mod context;
mod cycles;
mod deleted_branch;
mod downtime;
mod errors;
mod horizon_images;
mod hydrated;
mod key_monitor;
mod lag;
mod log_throttle;
mod lost_periods;
mod lost_policy;
mod maintenance;
mod moved;
mod namesake;
mod open;
mod probe;
mod read_damage;
mod reconciliation;
mod recovery_file;
mod reports;
mod restored;
mod retention;
mod retention_horizon;
mod schedule;
mod status;
mod sync_points;
mod test_access;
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
use duramen_types::mirror::MirrorName;
use duramen_types::{ArchiveId, BranchName, ClusterId, HybridTime, Index, NodeId, ShardId, TenantName};
use duramen_wal::{Disk, Wal};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use crate::shard_map::ShardMap;
use cold::ColdReads;
use context::{Context, STORE_TIMEOUT};
use cycles::Closing;
use hydrated::HydratedFiles;
use key_monitor::KeyMonitor;
use lag::LagTracker;
use maintenance::MaintenanceHost;
use probe::Probe;
use reports::Reports;
use retention::Purging;
use retention_horizon::Horizon;
use schedule::Schedule;
use uploads::Uploads;
use watermarks::WatermarkCache;

pub use watermarks::archived_ends;

pub use cold::ColdReader;
pub use cold::ReadPurpose;
pub use cold_shard::ColdShard;
pub use context::archive_error;
pub use downtime::ArchivedDowntime;
#[doc(hidden)]
pub use namesake::{check_not_namesake, is_own_branch};
pub use open::{ClaimError, Entered, SHARDS_AT_ONCE, claim, open_history, store_options};
pub use restored::{Folders, open_restored};
pub(crate) use status::ArchiveProgress;
pub use test_access::TestAccess;

/// How long a stop waits for the tasks to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of a store check. A healthy store needs a second or two.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a flush waits for the store.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a flush may take in addition, to check whether failed purges would succeed now. A peer waits for it for 70 seconds in total.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(5);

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
        shards.replicas().iter().filter_map(|shard| Some((shard, &self.shards.get(&shard.id)?.archiver)))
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

/// The snapshots that a request has written. Its JSON is the admin port's response, and also a peer's.
#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotReport {
    pub(crate) snapshots: Vec<WrittenSnapshot>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WrittenSnapshot {
    pub(crate) shard: ShardId,
    index: Index,
    bytes: u64,
}

/// The running archive of a node: a facade over components that each own their state.
#[derive(Debug)]
pub struct ArchiveTask {
    context: Arc<Context>,
    uploads: Arc<Uploads>,
    closing: Arc<Closing>,
    lag: Arc<LagTracker>,
    watermarks: Arc<WatermarkCache>,
    schedule: Arc<Schedule>,
    horizon: Arc<Horizon>,
    maintenance: Arc<MaintenanceHost>,
    pub(crate) hydrated: Arc<HydratedFiles>,
    reports: Arc<Reports>,
    key: Arc<KeyMonitor>,
    #[doc(hidden)]
    pub cold: ColdReads,
    probe: Probe,
    backups: backups::BackupCache,
    lookups: backup_health::Lookups,
    sync_points: Mutex<sync_points::SyncPoints<(TenantName, MirrorName)>>,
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
        Self::spawn_restored((store, None), entered, settings, wal, shards, clock, metrics)
    }

    /// Like [`Self::spawn`]. The store comes with the `cut` in the node's `node.json`, which tells its branch from a namesake there.
    #[doc(hidden)]
    pub fn spawn_restored(
        (store, cut): (Store, Option<HybridTime>),
        entered: Option<Entered>,
        settings: Settings,
        wal: Wal,
        shards: Vec<Arc<Shard>>,
        clock: Arc<HybridClock>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let data_shards = shards.iter().map(|shard| shard.id.get()).max().unwrap_or(0);
        let shards = ShardMap::new(settings.cluster, settings.node.into(), data_shards, shards);
        let key = Arc::new(KeyMonitor::new(&store, &settings));
        let watermarks = Arc::new(WatermarkCache::load(
            Arc::clone(&settings.disk),
            settings.note.clone(),
            settings.id,
            settings.branch.clone(),
        ));
        let context = Arc::new(Context {
            read_damage: read_damage::ReadDamage::load(&settings, clock.wall().now()),
            store,
            settings,
            cut,
            wal,
            shards,
            errors: errors::Errors::new(Arc::clone(&clock)),
            clock,
            metrics,
            stopping: CancellationToken::new(),
            opening: open::Opening::new(),
        });
        if let Some(why) = &context.settings.away {
            context.errors.set(errors::Activity::Opening, why.clone());
        }
        let uploads = Arc::new(Uploads::new(context.clone()));
        let closing = Arc::new(Closing::new(context.clone(), uploads.clone()));
        let horizon = Arc::new(Horizon::new(context.clone()));
        let reports = Arc::new(Reports::new(context.clone(), horizon.clone()));
        let archive = Self {
            lag: Arc::new(LagTracker::new(context.clone(), uploads.clone(), watermarks.clone())),
            schedule: Arc::new(Schedule::new(
                context.clone(),
                uploads.clone(),
                closing.clone(),
                reports.clone(),
            )),
            cold: ColdReads::new(context.clone(), horizon.clone()),
            hydrated: Arc::new(HydratedFiles::new(context.clone(), horizon.clone())),
            maintenance: Arc::new(MaintenanceHost::new(context.clone(), horizon.clone())),
            probe: Probe::new(context.clone()),
            backups: backups::BackupCache::default(),
            lookups: backup_health::Lookups::default(),
            sync_points: Mutex::default(),
            task: Mutex::default(),
            context,
            uploads,
            closing,
            watermarks,
            horizon,
            reports,
            key,
        };
        *archive.task.lock() = Some(tokio::spawn(archive.run(entered)));
        archive
    }

    /// Runs the components' tasks until the archiver is stopped.
    fn run(&self, entered: Option<Entered>) -> impl Future<Output = ()> + use<> {
        let context = self.context.clone();
        let uploads = self.uploads.clone();
        let closing = self.closing.clone();
        let lag = self.lag.clone();
        let watermarks = self.watermarks.clone();
        let schedule = self.schedule.clone();
        let reports = self.reports.clone();
        let key = self.key.clone();
        let maintenance = self.maintenance.clone();
        let hydrated = self.hydrated.clone();
        async move {
            let mut tasks = JoinSet::new();
            // The lag is tracked even if the archive can't be opened.
            for shard in context.shards.replicas() {
                tasks.spawn(lag.clone().watch(shard.clone()));
            }
            tasks.spawn(read_damage::save_changes(context.clone()));
            let monitor = key.clone();
            tasks.spawn(async move { monitor.run().await });
            let opener = open::Opener { context: &context, key: &key, closing: &closing, reports: &reports };
            let opened = tokio::select! {
                opened = opener.open(entered) => opened,
                () = context.stopping.cancelled() => return,
                () = propagate_panic(&mut tasks) => return,
            };
            for shard in context.shards.replicas() {
                tasks.spawn(uploads.clone().run(opened.clone(), shard.clone()));
            }
            if !opened.view.branch().ancestry.is_empty() {
                tasks.spawn(ancestors::watch(context.clone(), uploads.clone(), opened.clone()));
            }
            let purging = Arc::new(Purging::new(context.clone(), uploads));
            tasks.spawn(watermarks.run(context.clone()));
            tasks.spawn(purging.clone().free_space_on_demand(opened.clone()));
            if let Some(age) = context.settings.local_retention.age {
                tasks.spawn(purging.clone().limit_age(opened.clone(), age));
            }
            tasks.spawn(hydrated.run());
            tasks.spawn(closing.run(purging, opened.clone()));
            tasks.spawn(read_damage::clear_resolved(context.clone(), opened.clone()));
            tasks.spawn(schedule.run(opened));
            tasks.spawn(maintenance.run());
            context.stopping.run_until_cancelled(propagate_panic(&mut tasks)).await;
            tasks.shutdown().await;
        }
    }

    /// Waits at most `limit` for the first attempt to open the archive, whether it succeeds or not.
    pub async fn attempted(&self, limit: Duration) {
        let _ = tokio::time::timeout(limit, self.context.opening.attempted()).await;
    }

    /// Why the node must exit, if its archive has entries that its Raft log lacks.
    pub fn outdated(&self) -> Option<String> {
        self.context.opening.outdated()
    }

    /// The number of objects that are known to be altered or missing.
    #[doc(hidden)]
    pub fn count_findings(&self) -> u64 {
        self.reports.outcome().findings
    }

    /// Whether archiving has ended without [`stop`](Self::stop), which only a panic causes.
    #[doc(hidden)]
    pub fn has_stopped_early(&self) -> bool {
        self.task.lock().as_ref().is_some_and(JoinHandle::is_finished)
            && !self.context.stopping.is_cancelled()
    }

    #[doc(hidden)]
    pub fn store(&self) -> &Store {
        &self.context.store
    }

    #[doc(hidden)]
    pub fn branch(&self) -> &BranchName {
        &self.context.settings.branch
    }

    /// The archive's address, without secrets.
    pub fn url(&self) -> String {
        self.context.store.url().to_string()
    }

    /// The health check `archive_key`, or `None` if the node neither has nor needs a key.
    #[doc(hidden)]
    pub async fn key_condition(&self) -> Option<(Condition, String)> {
        self.key.condition().await
    }

    /// Replaces the snapshot schedule, which must be a valid cron expression.
    pub fn reschedule_snapshots(&self, schedule: &str) {
        self.schedule.change(schedule);
    }

    /// Requests an upload of `shard` as soon as possible.
    pub fn request_cut(&self, shard: ShardId) {
        self.uploads.request(shard);
    }

    /// On the leader: archives the shard's entries before `end`, even if no user has caused them.
    pub(crate) async fn upload_through(&self, shard: &Shard, end: Index) -> Result<()> {
        let opened = self.context.opened().await?;
        // The upload records its own errors.
        let _ = self.uploads.cut(&opened, shard, end, uploads::UploadTrigger::AnyEntry).await;
        if archived(shard) >= end {
            return Ok(());
        }
        let why = self.context.errors.summary().unwrap_or_else(|| "its leader has changed".to_owned());
        Err(Error::new(Code::Unavailable, format!("failed to archive shard {}: {why}", shard.id)))
    }

    /// Archives the uncommitted log of a replica that takes its shard over. It fails unless that log continues the archive.
    pub(crate) async fn upload_fence(&self, shard: &Shard, end: Index) -> Result<()> {
        let opened = self.context.opened().await?;
        let upload = async {
            let mut archiver =
                open::open_shard(&self.context, shard, None, &opened.view, &opened.history, &opened.tiering)
                    .await?;
            Ok::<_, open::OpenError>(archiver.cut(&self.context.wal, end, |_| {}).await?)
        };
        upload.await.map(drop).map_err(|error| Error::new(Code::Unavailable, error.to_string()))
    }

    /// Triggers the removal of archived WAL segments if disk space is low.
    pub fn look_at_room(&self) {
        if self.context.wal.shortage() > 0 {
            self.context.settings.room.request();
        }
    }

    /// Archives everything that was committed before the call, and advances the closed timestamp of every led shard past it.
    pub async fn flush(&self) -> Result<()> {
        self.archive_led_shards().await?;
        // After the recovery of a bucket, the operator checks the node's health next. An error that outlasts the timeout just stays.
        let opened = self.context.opened().await?;
        let _ =
            tokio::time::timeout(RECHECK_TIMEOUT, retention::clear_resolved_errors(&self.context, &opened))
                .await;
        Ok(())
    }

    async fn archive_led_shards(&self) -> Result<()> {
        self.context.opened().await?;
        if self.uploads.led().next().is_none() {
            return Ok(());
        }
        match tokio::time::timeout(
            FLUSH_TIMEOUT,
            self.closing.run_cycle(Duration::MAX, cycles::CycleScope::All),
        )
        .await
        {
            Ok(true) => Ok(()),
            _ => {
                let why = self.context.errors.summary().unwrap_or_else(|| "the flush timed out".to_owned());
                let message =
                    format!("failed to flush the archive at {}: {why}; the node keeps retrying", self.url());
                Err(Error::new(Code::Unavailable, message))
            }
        }
    }

    /// Archives what is committed, as far as `timeout` allows, and ends the tasks.
    pub async fn stop(&self, timeout: Duration) {
        // Any entries that remain unarchived are logged below.
        let _ = tokio::time::timeout(timeout, self.closing.run_final_cycle(timeout)).await;
        self.lag.log_unarchived();
        self.watermarks.save(&self.context).await;
        self.context.read_damage.save().await;
        self.context.stopping.cancel();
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
        let report = tokio::time::timeout(CHECK_TIMEOUT, self.context.store.check()).await.map_err(|_| {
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
        let opened = self.context.opened().await?;
        let mut written = Vec::new();
        for (shard, slot) in opened.archivers(&self.context.shards) {
            // An archiver holds its lock for as long as the store is down.
            let Ok(mut slot) = tokio::time::timeout(STORE_TIMEOUT, slot.lock()).await else {
                return Err(self.context.store_timeout());
            };
            let archiver = self
                .context
                .bounded(async { Ok(self.uploads.led_archiver(&opened, shard, &mut slot).await) })
                .await?;
            let Some(archiver) = archiver.map_err(|_| self.context.not_open())? else { continue };
            let shard = archiver.shard();
            if self.uploads.has_competing_writer() {
                let why = self.context.errors.summary().unwrap_or_default();
                return Err(Error::new(Code::Unavailable, why));
            }
            match self.context.bounded(async { Ok(archiver.snapshot().await) }).await? {
                Ok(Some(snapshot)) => {
                    written.push(WrittenSnapshot { shard, index: snapshot.index, bytes: snapshot.bytes })
                }
                Ok(None) => {}
                Err(error) => return Err(Error::new(Code::Unavailable, error.to_string())),
            }
        }
        // Also do the schedule's other work.
        let _ = tokio::time::timeout(STORE_TIMEOUT, self.reports.refresh()).await;
        Ok(SnapshotReport { snapshots: written })
    }
}

/// The shard's published archived end.
fn archived(shard: &Shard) -> Index {
    *shard.archived.borrow()
}

/// Waits until one of the tasks panics, and then panics too. That stops the others, and the node notices it.
async fn propagate_panic(tasks: &mut JoinSet<()>) {
    while let Some(finished) = tasks.join_next().await {
        if let Err(Ok(panic)) = finished.map_err(tokio::task::JoinError::try_into_panic) {
            std::panic::resume_unwind(panic);
        }
    }
    std::future::pending().await
}
