//! Opens the archive, retrying for as long as it takes.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use duramen_archive::{
    AccessProblem, Blocking, BranchView, Closed, ClosedTimes, Committer, History, HistoryOptions, Identity,
    Owner, SegmentCache, Store, StoreOptions, for_shards,
};
use duramen_config as config;
use duramen_replication::shard::Shard;
use duramen_state::ShardState;
use duramen_tiering::{ShardArchiver, check_own};
use duramen_types::placement::RECOVERY_TERM_STEP;
use duramen_types::{ArchiveId, BranchName, ClusterId, Compression, Index, ManifestNumber, ShardId, Term};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use super::backup_health::LOOKUP_TIMEOUT;
use super::context::Context;
use super::cycles::Closing;
use super::errors::Activity;
use super::key_monitor::KeyMonitor;
use super::namesake::check_not_namesake;
use super::reports::Reports;
use super::{ArchiverSlot, OpenArchive, OpenShard};

/// The number of shards that release 0.4.0 replayed concurrently at startup. It has no effect, because a memory budget limits the replays.
pub const SHARDS_AT_ONCE: usize = 4;
const FIRST_RETRY: Duration = Duration::from_millis(500);
const LONGEST_RETRY: Duration = Duration::from_secs(30);
/// The zstd level of archived blocks. It is low because blocks are written continuously and seldom read.
const COMPRESSION_LEVEL: i32 = 1;

/// What startup has already read from the archive.
#[derive(Debug)]
pub struct Entered {
    /// `None` if startup read only the part that a restore had downloaded.
    pub view: Option<BranchView>,
    /// The states that shards begin with.
    pub states: BTreeMap<ShardId, ShardState>,
}

/// The progress of opening the archive.
#[derive(Debug)]
pub(super) struct Opening {
    opened: watch::Sender<Option<Arc<OpenArchive>>>,
    /// Whether the first attempt has finished.
    attempted: watch::Sender<bool>,
    /// Whether the store is known to hold this node's archive, even if its history is unreadable.
    is_claimed: AtomicBool,
    /// Why this node must exit, if its archive is ahead of it.
    outdated: Mutex<Option<String>>,
}

impl Opening {
    pub(super) fn new() -> Self {
        Self {
            opened: watch::Sender::new(None),
            attempted: watch::Sender::new(false),
            is_claimed: AtomicBool::new(false),
            outdated: Mutex::new(None),
        }
    }

    /// The archive, once it is open.
    pub(super) fn opened(&self) -> Option<Arc<OpenArchive>> {
        self.opened.borrow().clone()
    }

    pub(super) fn is_claimed(&self) -> bool {
        self.is_claimed.load(Ordering::Relaxed)
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Option<Arc<OpenArchive>>> {
        self.opened.subscribe()
    }

    /// Waits for the end of the first attempt, whether it succeeds or not.
    pub(super) async fn attempted(&self) {
        // The sender is held here.
        let _ = self.attempted.subscribe().wait_for(|attempted| *attempted).await;
    }

    /// Why this node must exit, if its archive is ahead of it.
    pub(super) fn outdated(&self) -> Option<String> {
        self.outdated.lock().clone()
    }

    /// Makes the node exit for this reason.
    pub(super) fn outdate(&self, reason: String) {
        *self.outdated.lock() = Some(reason);
    }
}

/// Why the confirmed leader of a shard must exit, if the archive's last entry has the term of a `cluster recover` that it has missed.
pub(super) fn replaced_by_recovery(shard: &Shard, archived: Term) -> Option<String> {
    // The old replicas may have held some elections that the recovery didn't know of.
    let is_replaced = archived.get() > shard.term().saturating_add(RECOVERY_TERM_STEP / 2);
    is_replaced.then(|| {
        format!(
            "`duramenctl cluster recover` has continued shard {} without this node, so the cluster lacks the records that this node has \
             acknowledged since. Don't start the node again, and keep its directory (runbook, \"Committed entries contradicted\")",
            shard.id
        )
    })
}

/// How the store is reached, as the configuration says.
pub fn store_options(config: &config::Archive) -> StoreOptions {
    StoreOptions {
        endpoint: config.endpoint.clone(),
        region: config.region.clone(),
        path_style: config.path_style,
        allow_http: config.allow_http,
        key: config.key.clone(),
        key_id: config.key_id.clone(),
        ..StoreOptions::default()
    }
}

/// The history that a view holds; segments that were restored to `hydrated` are read from there.
pub fn open_history(
    view: &BranchView,
    hydrated: PathBuf,
    config: &config::Archive,
    blocking: Blocking,
) -> History {
    let cache = SegmentCache::new(usize::try_from(config.cache.as_u64()).unwrap_or(usize::MAX));
    let options = HistoryOptions { mirror: Some(hydrated), blocking, ..HistoryOptions::default() };
    History::new(view.store().clone(), view.identity().archive, cache, options)
}

/// Why a node may not write where its configuration points.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    #[error("archive error: {0}")]
    Archive(#[from] duramen_archive::Error),
    #[error(
        "{url} contains archive {found}, but this node's data belongs to archive {expected}; set \
         archive.url to the location of that archive. If it is lost, move the data directory away, and \
         then restore from another copy or start a new log in an empty directory"
    )]
    Foreign { url: String, found: ArchiveId, expected: ArchiveId },
}

impl ClaimError {
    /// Whether the error proves that this is the wrong archive, as opposed to a temporary failure.
    pub fn is_proof(&self) -> bool {
        match self {
            // An empty directory may be a network share that isn't mounted yet.
            Self::Archive(duramen_archive::Error::NoArchive { url }) => !url.starts_with("file:"),
            Self::Archive(error) => {
                error.is_wrong_archive()
                    || matches!(
                        error.access_problem(),
                        Some(
                            AccessProblem::NotEncrypted
                                | AccessProblem::KeyIdMismatch
                                | AccessProblem::CopyAttached
                        )
                    )
            }
            Self::Foreign { .. } => true,
        }
    }
}

/// Makes sure that the store holds the archive that the node belongs to, and that its branch is the node's.
///
/// An emptied store is rejected, because a new archive there would have a history that begins in the middle.
pub async fn claim(
    store: &Store,
    expected: ArchiveId,
    branch: &BranchName,
    cluster: ClusterId,
) -> Result<(), ClaimError> {
    identify(store, expected).await?;
    Owner::claim(store, branch, cluster).await?;
    Ok(())
}

/// Makes sure that the store holds the archive that the node belongs to.
pub(super) async fn identify(store: &Store, expected: ArchiveId) -> Result<(), ClaimError> {
    let found = Identity::open(store).await?.archive;
    if found == expected {
        return Ok(());
    }
    Err(ClaimError::Foreign { url: store.url().to_string(), found, expected })
}

/// Why the archive, or one shard's part of it, can't be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum OpenError {
    #[error("the data directory does not belong to an archive")]
    Unbound,
    #[error(
        "shard {shard}: the data directory is older than its archive: the archive has entries up to index \
         {archived} that are not in this node's WAL, which ended at {local}. Rebuild the node from the \
         archive with `duramen-restore hydrate`"
    )]
    ArchiveIsAhead { shard: ShardId, archived: Index, local: Index },
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error(transparent)]
    Archive(#[from] duramen_archive::Error),
    #[error(transparent)]
    History(#[from] duramen_archive::HistoryError),
    #[error(transparent)]
    Tiering(#[from] duramen_tiering::Error),
}

/// Opens the archive, and initialises the components that depend on its contents.
pub(super) struct Opener<'a> {
    pub(super) context: &'a Context,
    pub(super) key: &'a KeyMonitor,
    pub(super) closing: &'a Closing,
    pub(super) reports: &'a Reports,
}

impl Opener<'_> {
    /// Opens the archive, retrying until it succeeds. Appends continue in the meantime. The first attempt uses what startup has read.
    pub(super) async fn open(&self, mut entered: Option<Entered>) -> Arc<OpenArchive> {
        let mut pause = FIRST_RETRY;
        loop {
            match self.try_open(entered.take()).await {
                Ok(opened) => {
                    self.context.errors.clear(Activity::Opening);
                    let opened = Arc::new(opened);
                    self.context.opening.opened.send_replace(Some(Arc::clone(&opened)));
                    self.context.opening.attempted.send_replace(true);
                    return opened;
                }
                Err(error) => {
                    self.context.opening.attempted.send_replace(true);
                    if let OpenError::Claim(ClaimError::Archive(error)) = &error {
                        self.key.note_open_error(error);
                    }
                    tracing::error!(%error, "failed to open the archive; retrying in {pause:?}");
                    self.context.errors.set(Activity::Opening, error.to_string());
                    if self.context.opening.is_claimed() {
                        // A lost object must not clear the alerts on the verification or the drill that has found it.
                        let reports = futures::future::join(
                            self.reports.refresh_verification(),
                            self.reports.refresh_drills(),
                        );
                        let _ = Box::pin(tokio::time::timeout(LOOKUP_TIMEOUT, reports)).await;
                    }
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(LONGEST_RETRY);
                }
            }
        }
    }

    async fn try_open(&self, entered: Option<Entered>) -> Result<OpenArchive, OpenError> {
        let settings = &self.context.settings;
        let archive = settings.id.ok_or(OpenError::Unbound)?;
        check_not_namesake(&self.context.store, &settings.branch, self.context.cut).await?;
        claim(&self.context.store, archive, &settings.branch, settings.cluster).await?;
        self.context.opening.is_claimed.store(true, Ordering::Relaxed);
        self.key.remember_key_id().await;
        let Entered { view, mut states } =
            entered.unwrap_or_else(|| Entered { view: None, states: BTreeMap::new() });
        let view = match view {
            Some(view) => view,
            None => BranchView::open(&self.context.store, &settings.branch).await?,
        };
        let last_closed = Closed::last_of(&view, settings.node).await?;
        // No new entry may get a time at or before a closed timestamp, whatever the clock says.
        self.context.clock.recover(last_closed.unwrap_or_default());
        // An idle node runs no archive cycle that would load these.
        self.closing.begin(ClosedTimes::of_own_branch(&view).await?, last_closed);
        if settings.restored.has_downloads() {
            // Downloaded records must stay readable if the store fails later, and the ancestors' manifests list them.
            for_shards(view.shard_ids().map(|shard| view.readable(shard))).await?;
        }
        let history =
            open_history(&view, settings.restored.hydrated.clone(), &settings.archive, settings.blocking);
        let archiver = duramen_tiering::Settings {
            archive,
            committer: Committer { cluster: settings.cluster, node: settings.node },
            segment_bytes: settings.archive.segment_size.as_u64(),
            compression: Compression::Zstd,
            level: COMPRESSION_LEVEL,
            threads: NonZeroUsize::MIN,
            blocking: settings.blocking,
            uploads: Arc::new(Semaphore::new(settings.archive.uploads)),
        };
        let opening = self.context.shards.replicas().iter().map(|shard| {
            let replayed = states.remove(&shard.id);
            async {
                let log = view.log(shard.id).await?;
                let begins_branch = replayed.is_some()
                    && log.next_number() == ManifestNumber::ZERO
                    && log.start().end > Index::ZERO;
                // In a cluster, a shard's leader opens the archiver when it has something to archive.
                if shard.has_peers() && !begins_branch {
                    return Ok(ArchiverSlot::default());
                }
                let mut archiver =
                    open_shard(self.context, shard, replayed, &view, &history, &archiver).await?;
                if begins_branch {
                    snapshot_start(&mut archiver).await;
                }
                // Another node may lead by now, so a member opens its archiver again before it uploads.
                let archiver = (!shard.has_peers()).then_some(archiver);
                Ok::<_, OpenError>(ArchiverSlot { archiver, term: shard.term() })
            }
        });
        let archivers = for_shards(opening).await?;
        let mut shards = BTreeMap::new();
        for (shard, slot) in self.context.shards.replicas().iter().zip(archivers) {
            let boundary = slot.archiver.as_ref().map(|archiver| Arc::clone(archiver.boundary()));
            let end = match &boundary {
                Some(boundary) => boundary.end(),
                None => view.log(shard.id).await?.tip().end,
            };
            shard.archived.send_if_modified(|known| std::mem::replace(known, end.max(*known)) < end);
            shards.insert(
                shard.id,
                OpenShard { archiver: tokio::sync::Mutex::new(slot), boundary: ArcSwapOption::new(boundary) },
            );
        }

        Ok(OpenArchive { view, history, shards, tiering: archiver })
    }
}

/// Commits the state at the branch's start as its first manifest, so that no other node or later start has to replay the ancestors.
async fn snapshot_start(archiver: &mut ShardArchiver) {
    if let Err(error) = Box::pin(archiver.snapshot()).await {
        let shard = archiver.shard();
        tracing::warn!(%shard, %error, "failed to write the branch's first snapshot; nodes start more slowly until the next snapshot");
    }
}

/// Opens the archiver of a shard, if its Raft log continues the archived history. The archiver's state is always replayed from the
/// archive's own objects and never taken from the node, so that new uploads are checked against what is already there.
pub(super) async fn open_shard(
    context: &Context,
    shard: &Shard,
    replayed: Option<ShardState>,
    view: &BranchView,
    history: &History,
    settings: &duramen_tiering::Settings,
) -> Result<ShardArchiver, OpenError> {
    let log = view.log(shard.id).await?.clone();
    let end = log.tip().end;
    if end > shard.recovered_end && !shard.has_peers() {
        let error = OpenError::ArchiveIsAhead { shard: shard.id, archived: end, local: shard.recovered_end };
        context.opening.outdate(error.to_string());
        return Err(error);
    }
    if let Err(error) = check_own(&context.wal, &context.settings.branch, shard.id, log.tip()) {
        // A rejected start has appended an entry of its own, so the next start sees a conflict instead of a short Raft log. But if
        // another node leads now, the conflict only means that it has archived entries that this node lacks.
        if matches!(error, duramen_tiering::Error::Rival { .. }) && shard.is_up_to_date().await {
            let reason = replaced_by_recovery(shard, log.tip().term).unwrap_or_else(|| error.to_string());
            context.opening.outdate(reason);
        }
        return Err(error.into());
    }
    let boundary = match replayed.filter(|state| state.end() == end) {
        Some(state) => state,
        None => history.state_of(view, shard.id, end).await?,
    };
    Ok(ShardArchiver::new(log, boundary, settings.clone()).await?)
}
