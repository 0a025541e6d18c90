//! Opening the archive, for as long as it takes.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use duramen_archive::{
    Blocking, BranchView, Closed, ClosedTimes, Committer, History, HistoryOptions, Identity, Owner,
    SegmentCache, Store, StoreOptions,
};
use duramen_config as config;
use duramen_replication::shard::Shard;
use duramen_state::ShardState;
use duramen_tiering::{ShardArchiver, check_own};
use duramen_types::{ArchiveId, BranchName, ClusterId, Compression, Index, ShardId};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use super::trouble::Part;
use super::{Held, Opened, Shared};

/// How many shards' histories are replayed at once when a node starts: each holds pages that were read ahead, up to some tens of
/// megabytes where a segment has tens of thousands of entries.
pub const SHARDS_AT_ONCE: usize = 4;
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The zstd level of archived blocks: a log is written once and read seldom, but it is written all the time.
const LEVEL: i32 = 1;

/// What the start of a node has read of its archive.
#[derive(Debug)]
pub struct Entered {
    /// `None` where it was not the archive that was read, but what a restore had brought of it.
    pub view: Option<BranchView>,
    /// The states that shards begin with.
    pub states: BTreeMap<ShardId, ShardState>,
}

/// How far the opening of an archive is.
#[derive(Debug)]
pub(super) struct Opening {
    opened: watch::Sender<Option<Arc<Opened>>>,
    /// Whether the archive was opened, or could not be, once.
    attempted: watch::Sender<bool>,
    /// Why this node must not go on, where its archive is ahead of it.
    outdated: Mutex<Option<String>>,
}

impl Opening {
    pub(super) fn new() -> Self {
        Self {
            opened: watch::Sender::new(None),
            attempted: watch::Sender::new(false),
            outdated: Mutex::new(None),
        }
    }

    /// The archive, once it is open.
    pub(super) fn opened(&self) -> Option<Arc<Opened>> {
        self.opened.borrow().clone()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Option<Arc<Opened>>> {
        self.opened.subscribe()
    }

    /// Waits until the archive was looked at once, whatever came of it.
    pub(super) async fn attempted(&self) {
        // The sender is held here.
        let _ = self.attempted.subscribe().wait_for(|attempted| *attempted).await;
    }

    /// Why this node must not go on, where its archive is ahead of it.
    pub(super) fn outdated(&self) -> Option<String> {
        self.outdated.lock().clone()
    }
}

/// How the store is reached, as the configuration says.
pub fn store_options(config: &config::Archive) -> StoreOptions {
    StoreOptions {
        endpoint: config.endpoint.clone(),
        region: config.region.clone(),
        path_style: config.path_style,
        allow_http: config.allow_http,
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
    #[error("the archive: {0}")]
    Archive(#[from] duramen_archive::Error),
    #[error(
        "{url} holds archive {found}, this node's data belongs to archive {expected}: set archive.url to that one. If it \
         is lost, move the data directory away and restore from another copy, or start a new log in an empty one"
    )]
    Foreign { url: String, found: ArchiveId, expected: ArchiveId },
}

impl ClaimError {
    /// Whether the node can't belong there, and not only can't ask for now.
    pub fn is_proof(&self) -> bool {
        match self {
            // An empty folder may be one where a share isn't mounted yet.
            Self::Archive(duramen_archive::Error::NoArchive { url }) => !url.starts_with("file:"),
            Self::Archive(error) => error.is_wrong_archive(),
            Self::Foreign { .. } => true,
        }
    }
}

/// Makes sure that the store holds the archive that the node belongs to, and that its branch is the node's.
///
/// A store that was emptied is refused: starting it anew would leave a history that begins in the middle.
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
    #[error("the data directory is bound to no archive")]
    Unbound,
    #[error(
        "shard {shard}: the archive holds entries to index {archived} that this node's log, which ended at {local}, does not \
         continue: the data directory is older than its archive. Start from the archive instead: `duramen-restore hydrate`"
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

impl Shared {
    /// Opens the archive; tries until it succeeds, because local appends go on without it. The first time what the start
    /// has read is used.
    pub(super) async fn open(&self, mut entered: Option<Entered>) -> Arc<Opened> {
        let mut pause = FIRST_PAUSE;
        loop {
            match self.try_open(entered.take()).await {
                Ok(opened) => {
                    self.troubles.clear(Part::Opening);
                    let opened = Arc::new(opened);
                    self.opening.opened.send_replace(Some(Arc::clone(&opened)));
                    self.opening.attempted.send_replace(true);
                    return opened;
                }
                Err(error) => {
                    self.opening.attempted.send_replace(true);
                    tracing::error!(%error, "the archive can't be opened; trying again in {pause:?}");
                    self.troubles.set(Part::Opening, error.to_string());
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(LONGEST_PAUSE);
                }
            }
        }
    }

    async fn try_open(&self, entered: Option<Entered>) -> Result<Opened, OpenError> {
        let settings = &self.settings;
        let archive = settings.id.ok_or(OpenError::Unbound)?;
        claim(&self.store, archive, &settings.branch, settings.cluster).await?;
        let Entered { view, mut states } =
            entered.unwrap_or_else(|| Entered { view: None, states: BTreeMap::new() });
        let view = match view {
            Some(view) => view,
            None => BranchView::open(&self.store, &settings.branch).await?,
        };
        let last_closed = Closed::last_of(&view, settings.node).await?;
        // What was closed stays closed, whatever the clock says.
        self.clock.recover(last_closed.unwrap_or_default());
        // Of an idle node no round would say it.
        self.closing.begin(ClosedTimes::of(&view).await?, last_closed);
        let history =
            open_history(&view, settings.restored.hydrated.clone(), &settings.archive, settings.blocking);
        let archiver = duramen_tiering::Settings {
            archive,
            committer: Committer { cluster: settings.cluster, node: settings.node },
            segment_bytes: settings.archive.segment_size.as_u64(),
            compression: Compression::Zstd,
            level: LEVEL,
            threads: NonZeroUsize::MIN,
            blocking: settings.blocking,
            uploads: Arc::new(Semaphore::new(settings.archive.uploads)),
        };
        let opening = self.shards.iter().map(|shard| {
            let replayed = states.remove(&shard.id);
            async {
                // Of a cluster's shards, the archiver is opened by whoever leads, when there is something to archive.
                if shard.has_others() {
                    return Ok(Held::default());
                }
                let archiver = self.open_shard(shard, replayed, &view, &history, &archiver).await?;
                Ok::<_, OpenError>(Held { archiver: Some(archiver), term: shard.term() })
            }
        });
        // Collected, because the compiler can't see that a future with the closure in it may go to another thread.
        let opening = stream::iter(opening.collect::<Vec<_>>());
        let archivers: Vec<_> = opening.buffered(SHARDS_AT_ONCE).try_collect().await?;
        let mut boundaries = Vec::new();
        for (shard, held) in self.shards.iter().zip(&archivers) {
            let boundary = held.archiver.as_ref().map(|archiver| Arc::clone(archiver.boundary()));
            let end = match &boundary {
                Some(boundary) => boundary.end(),
                None => view.log(shard.id).await?.tip().end,
            };
            shard.archived.send_if_modified(|known| std::mem::replace(known, end.max(*known)) < end);
            boundaries.push(ArcSwapOption::new(boundary));
        }
        let archivers = archivers.into_iter().map(tokio::sync::Mutex::new).collect();
        Ok(Opened { view, history, archivers, recipe: archiver, boundaries })
    }

    /// The archiver of a shard whose log continues what is archived of it. Its state is always one that the archive's own objects add
    /// up to, and not the node's: what it writes into the archive can then be held against what is there.
    pub(super) async fn open_shard(
        &self,
        shard: &Shard,
        replayed: Option<ShardState>,
        view: &BranchView,
        history: &History,
        settings: &duramen_tiering::Settings,
    ) -> Result<ShardArchiver, OpenError> {
        let log = view.log(shard.id).await?.clone();
        let end = log.tip().end;
        if end > shard.recovered_end && !shard.has_others() {
            let error =
                OpenError::ArchiveIsAhead { shard: shard.id, archived: end, local: shard.recovered_end };
            *self.opening.outdated.lock() = Some(error.to_string());
            return Err(error);
        }
        if let Err(error) = check_own(&self.wal, &self.settings.branch, shard.id, log.tip()) {
            // A start that is refused has lengthened the log by an entry of its own: the next one shows so.
            // Where another node leads by now, that one has archived what this log lacks.
            if matches!(error, duramen_tiering::Error::Rival { .. }) && shard.has_all().await {
                *self.opening.outdated.lock() = Some(error.to_string());
            }
            return Err(error.into());
        }
        let shard_view = view.shard(shard.id).await?;
        let boundary = match replayed.filter(|state| state.end() == end) {
            Some(state) => state,
            None => history.state_at(&shard_view, end).await?,
        };
        Ok(ShardArchiver::new(log, boundary, settings.clone()).await?)
    }
}
