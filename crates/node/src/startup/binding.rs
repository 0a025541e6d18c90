//! Binds a data directory to its cluster, archive and branch.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_archive::cluster_restore::{branch_for_empty_node, current_branch, may_continue};
use duramen_archive::second_archive::check_may_write;
use duramen_archive::{
    Branch, BranchView, DeletionMarker, Floor, History, Identity, Owner, ProbeOutcome, Random, Store,
    for_shards,
};
use duramen_config::{self as config, Config};
use duramen_failpoint::Point;
use duramen_replication::shard::{Checkpoint, ShardContext, seed};
use duramen_shards::archiving;
use duramen_state::ShardState;
use duramen_text::when;
use duramen_tiering::maintenance::host_new_archive;
use duramen_types::{BranchName, Clock, ClusterId, FeatureLevel, HybridTime, Index, NodeId, ShardId};
use duramen_wal::datadir::{DataDir, FORMAT_VERSION, KeyIdFile, MEMBER_VERSION, NodeDescription};
use tokio::sync::oneshot;

use super::StartError;
use super::rejection::Rejection;
use crate::replacement::restore_command;

/// The archive that a starting node is bound to.
pub(super) struct Binding {
    pub(super) store: Store,
    pub(super) description: NodeDescription,
    pub(super) branch: BranchName,
    /// Why the archive is currently unavailable, if it is.
    pub(super) away: Option<String>,
}

/// Establishes the data directory's identity, and checks that this cluster owns its archive branch.
///
/// A new directory without any history is pinned at `cluster.level`, or else at `supported`.
pub(super) async fn bind(
    config: &Config,
    directory: &DataDir,
    store: Option<Store>,
    clock: &Arc<dyn Clock>,
    random: &Random,
    supported: FeatureLevel,
) -> Result<(NodeDescription, Option<Binding>), StartError> {
    // A WAL without `node.json` has a history, and losing that file must not finalize an upgrade.
    let is_empty = directory.disk().list(&directory.wal()).is_ok_and(|files| files.is_empty());
    let mut level = match config.cluster.level.map_or(supported, FeatureLevel::new) {
        level if is_empty => level.min(supported),
        _ => FeatureLevel::BASE,
    };
    let known = directory.node()?;
    // A member's id is assigned by its cluster, so `node.id` doesn't apply.
    let member = known.as_ref().filter(|known| known.format_version == MEMBER_VERSION);
    let node = member.map_or_else(|| NodeId::new(config.node.id), |member| member.node);
    let fresh = || NodeDescription {
        format_version: FORMAT_VERSION,
        node,
        cluster: ClusterId::from_random(random.bytes16()),
        archive: None,
        branch: None,
        shards: config.cluster.shards.unwrap_or_else(|| config.cluster.default_shards()),
        created: clock.now(),
        cut: None,
    };
    let mut wanted = known.clone().unwrap_or_else(fresh);
    wanted.node = node;
    wanted.shards = config.cluster.shards.unwrap_or(wanted.shards);
    if known.as_ref().is_some_and(|known| known.shards != wanted.shards) {
        // Fail before an archive is created with the wrong number of shards.
        directory.bind(&wanted)?;
    }
    let Some(url) = &config.archive.url else {
        return match wanted.archive {
            Some(archive) => Err(StartError::NeedsArchive { archive, url: directory.archive_url() }),
            None => {
                tracing::warn!(
                    "no archive is configured, so records are stored only on this machine's disk. To back \
                     them up, set archive.url, --archive or DURAMEN_ARCHIVE"
                );
                Ok((directory.bind_at(&wanted, level)?, None))
            }
        };
    };
    let store = match store {
        Some(store) => store,
        None => {
            let options = archiving::store_options(&config.archive);
            Store::open(url, &options, Arc::clone(clock), random.clone()).await?
        }
    };
    if config.archive.key.is_some() && store.key().is_none() {
        return Err(Rejection::StoreWithoutKey.into());
    }
    let mut branch = branch_of(&wanted, &config.archive)?;
    if let Some(archive) =
        known.as_ref().filter(|known| known.branch.is_some()).and_then(|known| known.archive)
    {
        let description = directory.bind(&wanted)?;
        let known_key_id = KeyIdFile::new(directory.disk(), directory.root(), archive).read();
        let store = store.expecting_key_id(known_key_id);
        let mut away = None;
        let claimed = async {
            archiving::check_not_namesake(&store, &branch, description.cut).await?;
            archiving::claim(&store, archive, &branch, description.cluster).await
        };
        match claimed.await {
            Ok(()) => {
                // A restored directory that has never served is a new node too. A failing store must not stop it, as below.
                if is_empty
                    && member.is_none()
                    && matches!(DeletionMarker::read(&store, &branch).await, Ok(Some(_)))
                {
                    return Err(Rejection::DeletedBranch(branch).into());
                }
                note_url(directory, url);
            }
            // A node with a healthy disk must start despite an unreachable store, or a wrong key, permission or clock.
            Err(error) if !error.is_proof() && has_claimed(directory)? => {
                tracing::warn!(%error, "starting without the archive; appends are accepted, and will be \
                    archived once the archive is available");
                away = Some(match error {
                    archiving::ClaimError::Archive(error) => error.to_string(),
                    error @ archiving::ClaimError::Foreign { .. } => error.to_string(),
                });
            }
            Err(archiving::ClaimError::Archive(error @ duramen_archive::Error::UnknownBranch { .. })) => {
                return Err(
                    Rejection::UnknownBranch { file: directory.root().join("node.json"), error }.into()
                );
            }
            Err(error) => return Err(error.into()),
        }
        return Ok((
            description.clone(),
            Some(Binding { store: store.bound_to(archive), description, branch, away }),
        ));
    }
    tracing::info!(url = %store.url(), "new node: checking that the archive is usable");
    let report = store.check().await;
    for probe in report.probes {
        if let ProbeOutcome::Failed(reason) = probe.outcome {
            return Err(
                Rejection::UnusableStore { url: Arc::clone(store.url()), probe: probe.name, reason }.into()
            );
        }
    }
    if known.is_none() && config.cluster.shards.is_none() {
        match Identity::open(&store).await {
            Ok(identity) => wanted.shards = identity.shards,
            Err(duramen_archive::Error::NoArchive { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let first_level = if known.is_some() { directory.pinned_level()? } else { level };
    check_encryption_level(&store, first_level).await?;
    let identity = Identity::open_or_create(&store, wanted.shards).await?;
    duramen_failpoint::reached(Point::ClaimCreated);
    if known.is_none() && is_empty {
        branch = branch_of_new_node(&store, &config.archive, directory).await?;
    }
    check_may_write(&store, &branch).await?;
    let mut is_founding = false;
    if branch == BranchName::default() {
        Branch::open_or_create_root(&store, &branch, &format!("node {node}")).await?;
    } else {
        // Store the restore position locally, because a later start may not reach the store.
        let found = Branch::open(&store, &branch).await.map_err(|error| match error {
            duramen_archive::Error::UnknownBranch { .. } => StartError::NoBranch(error),
            error => error.into(),
        })?;
        if let Some(cut) = found.cut {
            // The restored states decide the level, once they are loaded.
            wanted.cut = Some(cut.time);
            is_founding = found.restore.is_some();
            // Only this release and later ones read a restore branch, so there is no way back to keep open.
            level = if is_founding { supported } else { FeatureLevel::BASE };
            if !Branch::is_copy(&branch) {
                Box::pin(warn_if_only_the_branch_keeps(&store, &branch, cut.time)).await;
            }
        }
    }
    if DeletionMarker::read(&store, &branch).await?.is_some() {
        return Err(Rejection::DeletedBranch(branch).into());
    }
    wanted.archive = Some(identity.archive);
    wanted.branch = Some(branch.to_string());
    directory.set_founding(is_founding.then_some(&branch))?;
    let is_written = is_empty && Branch::is_written(&store, &branch).await?;
    if Owner::read(&store, &branch).await?.is_some() {
        // Fail before writing anything locally, so that the directory stays empty for the restore that the error advises.
        Owner::claim(&store, &branch, wanted.cluster).await?;
    } else if is_written {
        return Err(Rejection::OwnerMissing(branch, restore_command(config.archive.branch.as_ref())).into());
    } else if config.archive.maintenance && first_level >= FeatureLevel::MERGING {
        Box::pin(host_maintenance_if_new(&store)).await?;
    }
    // Durable before the branch is claimed, so that the node has the same cluster id after a crash.
    let description = directory.bind_at(&wanted, level)?;
    duramen_failpoint::reached(Point::ClaimKept);
    Owner::claim(&store, &branch, description.cluster).await?;
    duramen_failpoint::reached(Point::ClaimOwned);
    note_url(directory, url);
    let store = store.bound_to(identity.archive);
    Ok((description.clone(), Some(Binding { store, description, branch, away: None })))
}

/// Warns before the first node takes over a branch whose `start` has expired in its parent, because that point in time then expires too.
async fn warn_if_only_the_branch_keeps(store: &Store, branch: &BranchName, start: HybridTime) {
    let Ok(Some(horizon)) = Floor::newest_readable(store).await else { return };
    if horizon.has_window() && start < horizon.time && matches!(Owner::read(store, branch).await, Ok(None)) {
        // The branch still has its first state at this time, and the horizon takes a whole window to pass it.
        let now = when::format(store.clock().now());
        tracing::warn!(
            %branch,
            start = %when::format(start),
            "this branch begins before the retention horizon, and that point in time will expire now that a node runs on it. To keep it, \
             run `duramen-restore branch {branch}-kept --branch {branch} --target-time {now} --keep` within the retention window"
        );
    }
}

/// Enables hosted maintenance in an archive without any history. That precedes the claim, so a crash can't skip it.
async fn host_maintenance_if_new(store: &Store) -> Result<(), StartError> {
    let root = BranchName::default();
    if Branch::list(store).await? != [root.clone()] || Branch::is_written(store, &root).await? {
        return Ok(());
    }
    match host_new_archive(store).await {
        Err(error) if error.is_retryable() => return Err(error.into()),
        Err(error) => {
            tracing::info!(%error, "this node can't maintain the archive; run `duramen-archiver expire --merge --delete` daily")
        }
        Ok(()) => {}
    }
    Ok(())
}

/// Rejects the creation of an encrypted archive while the previous release, which can't read it, is still a way back.
async fn check_encryption_level(store: &Store, level: FeatureLevel) -> Result<(), StartError> {
    let (Some(_), Err(too_low)) = (store.key(), level.require(FeatureLevel::ENCRYPTION)) else {
        return Ok(());
    };
    match Identity::open(store).await {
        Err(duramen_archive::Error::NoArchive { .. }) => Err(Rejection::EncryptionLevel(too_low).into()),
        opened => Ok(opened.map(drop)?),
    }
}

/// Stores the archive's URL, for the error message of a later start without `archive.url`.
fn note_url(directory: &DataDir, url: &str) {
    if let Err(error) = directory.note_archive_url(&duramen_archive::without_secrets(url)) {
        tracing::debug!(%error, "failed to save the archive URL");
    }
}

/// Whether the node certainly owns its branch: it has written to its WAL since the claim, or a restore claimed the branch for it.
///
/// A node that crashed between storing its branch and claiming it may find that another cluster owns it. Records that it accepted without
/// checking could never be archived.
fn has_claimed(directory: &DataDir) -> Result<bool, StartError> {
    Ok(directory.is_activated()?
        || directory.is_member()?
        || !directory.disk().list(&directory.wal())?.is_empty())
}

/// The branch that the directory is bound to, which the configuration need not name. For an unbound directory, the configured branch.
fn branch_of(description: &NodeDescription, configured: &config::Archive) -> Result<BranchName, StartError> {
    let Some(bound) = &description.branch else { return Ok(configured.branch.clone().unwrap_or_default()) };
    let bound = BranchName::parse(bound).map_err(|error| StartError::Other(format!("node.json: {error}")))?;
    match &configured.branch {
        Some(wanted) if *wanted != bound && !may_continue(wanted, &bound) => {
            Err(StartError::OtherBranch { bound, wanted: wanted.clone() })
        }
        _ => Ok(bound),
    }
}

/// The branch of a new data directory: the configured one, unless a cluster restore has replaced it or the branch that the node has left.
pub(super) async fn branch_of_new_node(
    store: &Store,
    configured: &config::Archive,
    directory: &DataDir,
) -> duramen_archive::Result<BranchName> {
    let named = configured.branch.clone().unwrap_or_default();
    if !configured.follow_restores {
        return Ok(named);
    }
    let mut branch = branch_for_empty_node(store, &named).await?;
    // After `hydrate`, nothing in the archive may lead from the configured branch to the one on which the node ran.
    for (_, left) in directory.left_branches() {
        let current = current_branch(store, &left.branch).await?;
        let is_allowed = configured.branch.as_ref().is_none_or(|named| may_continue(named, &current));
        if is_allowed
            && current != left.branch
            && current != branch
            && Branch::open(store, &current).await?.created > Branch::open(store, &branch).await?.created
        {
            branch = current;
        }
    }
    Ok(branch)
}

/// Loads the initial state from the archive for each shard whose Raft log doesn't start at the first entry and has no checkpoint. That
/// happens on a branch that continues another, and after a repair. Returns what was read from the archive.
///
/// It is safe to repeat after a crash: a shard counts as seeded once its Raft log says so, and its checkpoint is durable before that.
pub(super) async fn seed_from_archive(
    binding: &Binding,
    context: &ShardContext,
    directory: &DataDir,
    config: &Config,
) -> Result<Option<archiving::Entered>, StartError> {
    let lacking: Vec<ShardId> = (0..=binding.description.shards)
        .map(ShardId::new)
        .filter(|shard| lacks_state(context, *shard))
        .collect();
    if lacking.is_empty() {
        return Ok(None);
    }
    let folders = archiving::Folders::of(directory);
    if binding.away.is_some()
        && let Some(id) = binding.description.archive
    {
        let branch = &binding.branch;
        let clock = context.clock.wall();
        let config = &config.archive;
        let store = &binding.store;
        let restored =
            archiving::open_restored(&folders, id, branch, config, clock, store, context.blocking).await;
        if let Some(restored) = restored {
            // Only the archive could prove that the node has lost entries. Without it, the cached archived ends are the best evidence.
            let archived = archiving::archived_ends(&directory.archived(), &binding.description);
            let states =
                seed_shards(lacking, &restored.view, &restored.history, &archived, context, directory)
                    .await?;
            return Ok(Some(archiving::Entered { view: None, states }));
        }
    }
    let view = BranchView::open(&binding.store, &binding.branch).await?;
    let history = archiving::open_history(&view, folders.hydrated, &config.archive, context.blocking);
    let states = seed_shards(lacking, &view, &history, &[], context, directory).await?;
    Ok(Some(archiving::Entered { view: Some(view), states }))
}

async fn seed_shards(
    lacking: Vec<ShardId>,
    view: &BranchView,
    history: &History,
    archived: &[Index],
    context: &ShardContext,
    directory: &DataDir,
) -> Result<BTreeMap<ShardId, ShardState>, StartError> {
    let entering = lacking.into_iter().map(|shard| {
        let archived = archived.get(usize::from(shard.get())).copied().unwrap_or_default();
        seed_shard(shard, view, history, archived, context, directory)
    });
    Ok(for_shards(entering).await?.into_iter().collect())
}

/// `archived` is an index up to which the shard is known to be archived.
async fn seed_shard(
    shard: ShardId,
    view: &BranchView,
    history: &History,
    archived: Index,
    context: &ShardContext,
    directory: &DataDir,
) -> Result<(ShardId, ShardState), StartError> {
    let manifests = view.log(shard).await?;
    let start = manifests.start();
    let tip = manifests.tip();
    let archived = archived.max(tip.end);
    let log = context.wal.log_state(shard);
    let end = match log.purged {
        Some(purged) => purged.index.next(),
        None if archived == start.end => start.end,
        None => return Err(Rejection::WalLost { shard, archived }.into()),
    };
    let state = match history.state_of(view, shard, end).await {
        // The local Raft log starts before the retention horizon. Any archived state within that log is a valid start.
        Err(error) if log.purged.is_some() && history.has_expired(&error).await? => {
            let state = history.state_of(view, shard, tip.end.min(log.end)).await?;
            let is_own =
                state.applied().is_some_and(|id| context.wal.term_of(shard, id.index) == Some(id.term));
            is_own.then_some(state).ok_or(error)?
        }
        state => state?,
    };
    if state.level() > directory.pinned_level()? {
        // Durable before the checkpoint, which an older release can't read.
        directory.pin(state.level())?;
    }
    let records = seed(context, state.clone(), &log)?;
    if records.is_empty() {
        return Ok((shard, state));
    }
    let (done, written) = oneshot::channel();
    context.wal.submit(
        records,
        Box::new(move |result| {
            // The receiver is gone if the start was cancelled.
            let _ = done.send(result);
        }),
    );
    written.await.map_err(|_| Rejection::WalStopped(shard))??;
    Ok((shard, state))
}

/// Whether the shard's Raft log is empty, or starts after the end of its checkpoint.
fn lacks_state(context: &ShardContext, shard: ShardId) -> bool {
    let log = context.wal.log_state(shard);
    let Some(purged) = log.purged else { return log.last.is_none() };
    let checkpoint = Checkpoint::load(&*context.disk, &context.checkpoints, shard);
    if let Err(error) = &checkpoint {
        // Treat the checkpoint as missing. The archive has the same state.
        tracing::warn!(%shard, %error, "ignoring an unusable checkpoint; loading the state from the archive instead");
    }
    !matches!(checkpoint, Ok(Some(checkpoint)) if checkpoint.state.end() > purged.index)
}
