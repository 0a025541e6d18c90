//! Rebuilds a node's corrupt data directory from the archive and every valid local frame beyond it.
//!
//! Only files that can be rebuilt are deleted, such as checkpoints and index files. The corrupt WAL is moved aside. The steps are:
//!
//! 1. The complete new WAL is written to `wal.repair/`.
//! 2. `restore.json` records the repair, and the activation marker is removed. From then on, no node starts on the directory.
//! 3. `wal/` is moved aside, and `wal.repair/` takes its place.
//! 4. Checkpoints and index files are removed.
//! 5. Step 2 is undone, so that a node can start again.
//!
//! Each step is safe to repeat: after a crash, running the repair again resumes it.

mod exchange;
pub(crate) mod hydrated;
mod log;
mod report;
mod salvage;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use duramen_archive::{BranchView, Closed, HistoryError, HistoryPoint, Identity, Owner, Store};
use duramen_state::ShardState;
use duramen_types::{ArchiveId, BranchName, EntryHead, HybridTime, Index, ShardId};
use duramen_wal::datadir::{DataDir, NodeDescription};
use duramen_wal::{Disk, RealDisk, inspect};

pub(crate) use self::exchange::note_before;
pub use self::report::{Gone, RepairReport, RepairedShard};

use self::exchange::RepairState;
use self::salvage::RecoveredWal;
use crate::{Error, Result, new_wal, plan};

const STAGED_WAL_DIR: &str = "wal.repair";
const SPLIT_WARNING: &str = "entries are lost, so a repair may keep only a part of a Kafka transaction. `duramen-restore salvage` keeps \
                             transactions whole, in a new directory";

/// Options for [`repair`].
#[derive(Debug, Clone)]
pub struct RepairOptions {
    /// Report what would be done, and change nothing.
    pub dry_run: bool,
    /// The disk that the directory is on.
    pub disk: Arc<dyn Disk>,
}

impl Default for RepairOptions {
    fn default() -> Self {
        Self { dry_run: false, disk: Arc::new(RealDisk) }
    }
}

/// Repairs the data directory `data` of a stopped node, if its WAL or its downloaded files are corrupt.
///
/// On its next start, the node rebuilds its checkpoints from the archive and the new WAL. Local entries beyond the archive are kept as long
/// as they follow it without a gap and their heads replay over the archived state. The report lists the entries known to be lost. Holds the
/// heads of all unarchived entries in memory.
///
/// Fails if entries are lost and the node has Kafka transactions, because it could then keep a part of one.
pub async fn repair(store: &Store, data: &Path, options: &RepairOptions) -> Result<RepairReport> {
    run(store, data, options, false).await
}

/// Like [`repair`], but accepts that it may keep a part of a transaction.
pub async fn repair_splitting_transactions(
    store: &Store,
    data: &Path,
    options: &RepairOptions,
) -> Result<RepairReport> {
    run(store, data, options, true).await
}

async fn run(store: &Store, data: &Path, options: &RepairOptions, may_split: bool) -> Result<RepairReport> {
    let disk = &options.disk;
    let reject = |reason: String| Error::NotRepairable { dir: data.to_owned(), reason };
    // Opening would create it.
    disk.list(data).map_err(|source| Error::Io { action: "list", path: data.to_owned(), source })?;
    let dir = DataDir::open_unfinished(Arc::clone(disk), data)?;
    let Some(node) = dir.node()? else {
        return Err(reject(
            "it is not a node's data directory, because it has no node.json; to restore into it, run `duramen-restore hydrate`".into(),
        ));
    };
    if dir.is_member()? {
        return Err(reject(format!(
            "it belongs to a cluster, and may hold the only copy of some records, so keep it. If a majority of the nodes is \
             intact, replace this node (runbook, \"Cluster node replaced\"). Otherwise rebuild the cluster with \
             `duramen-restore salvage --from {} --to NEW`",
            data.display()
        )));
    }
    let mut before = dir.restore()?;
    if let Some(repair) = before.as_ref().and_then(exchange::noted) {
        if !dir.is_activated()? {
            if options.dry_run {
                return Ok(repair.report(None));
            }
            return exchange::finish(&dir, repair);
        }
        // The earlier repair had either just begun or finished except for restoring `restore.json`. The node may have run since.
        before = repair.before;
        if let Some(before) = before.as_ref()
            && !options.dry_run
        {
            exchange::write_note(&dir, before)?;
        }
    }
    if before.is_some() && !dir.is_activated()? {
        return Err(reject(
            "a restore into it was interrupted; run `duramen-restore hydrate --to DIR` again".into(),
        ));
    }
    let copies = hydrated::remove_corrupt_copies(store, &dir, &node, options).await?;
    let found = inspect(&**disk, &dir.wal())?;
    if found.segments.is_empty() && disk.list(&dir.checkpoint()).is_ok_and(|files| !files.is_empty()) {
        return Err(reject(
            "its WAL is missing, so there is nothing to repair. If you have the files of the `wal` directory, put them back. Otherwise \
             rebuild the node from the archive in another directory with `duramen-restore hydrate --to ANOTHER --latest`"
                .into(),
        ));
    }
    if found.is_sound() {
        if copies.damage.is_empty() {
            owned_branch(store, &node, data).await?;
        }
        return Ok(RepairReport {
            sound: copies.damage.is_empty(),
            dry_run: options.dry_run,
            damage: copies.damage,
            removed: copies.removed,
            left: copies.left,
            shards: vec![],
            gone: vec![],
            unread: None,
            notes: copies.notes,
            moved_aside: None,
        });
    }
    let branch = owned_branch(store, &node, data).await?;
    let damage = found
        .damage
        .iter()
        .map(|damage| format!("{} at byte {}: {}", damage.file.display(), damage.offset, damage.reason));
    let damage: Vec<String> = copies.damage.into_iter().chain(damage).collect();
    let view = BranchView::open(store, &branch).await?;
    let archived = archived(&view).await?;
    let ends = archived.iter().map(|(shard, (point, _))| (*shard, point.end)).collect();
    let wal = dir.wal();
    let with = Arc::clone(disk);
    let recovered = tokio::task::spawn_blocking(move || salvage::salvage(&*with, &wal, &ends)).await;
    let mut recovered = recovered.map_err(|error| Error::Interrupted(error.to_string()))??;
    if let Some(reason) = find_divergence(&view, &recovered).await? {
        return Err(reject(reason));
    }
    for (shard, state) in &found.shards {
        recovered.extend_end(*shard, state.end);
    }
    let mut repair = RepairState {
        aside: format!("wal.damaged-{}", store.clock().now()),
        before,
        shards: vec![],
        gone: vec![],
        damage,
        removed: copies.removed,
        left: copies.left,
        unread: found.unread.or_else(|| recovered.unread()),
        notes: copies.notes.into_iter().chain(recovered.notes()).collect(),
    };
    let has_transactions = archived
        .iter()
        .any(|(shard, (_, state))| !state.transactions().is_empty() || recovered.has_transactions(*shard));
    let mut kept = BTreeMap::new();
    let mut latest_kept = HybridTime::ZERO;
    for (shard, (point, mut state)) in archived {
        let end = repair.decide(shard, point, &mut state, &recovered);
        latest_kept = latest_kept.max(state.time());
        kept.insert(shard, (point, end));
    }
    if has_transactions && (repair.unread.is_some() || !repair.gone.iter().all(Gone::is_nothing)) {
        if !(may_split || options.dry_run) {
            return Err(reject(format!("{SPLIT_WARNING}. Add --split-transactions to repair it anyway")));
        }
        repair.notes.push(SPLIT_WARNING.to_owned());
    }
    if options.dry_run {
        return Ok(repair.report(None));
    }
    // The tick that backs a closed timestamp is not archived, and may be among the lost entries. A lagging clock could then stamp new
    // entries with a time that the archive has already declared closed.
    let closed = Closed::last_of(&view, node.node).await?.unwrap_or_default();
    // The bound must rise in any case, because that starts the leader epoch from which Kafka consumers learn of lost records.
    // Every kept entry must precede it, because it may rely on a lost entry of another shard, as a mirror's sync point does.
    dir.stamp_after(closed.max(latest_kept).max(node.cut.unwrap_or_default().next()))?;
    let staged = data.join(STAGED_WAL_DIR);
    let clock = Arc::clone(store.clock());
    let random = store.random().clone();
    let wal = dir.wal();
    let with = Arc::clone(disk);
    let node = node.node;
    let write = move || {
        let written = log::write(Arc::clone(&with), &wal, &staged, node, clock, random, &recovered, &kept);
        if written.is_err() {
            // The disk may be full, so free the partial WAL's space. The next repair removes anything that remains.
            let _ = new_wal::clear(&*with, &staged);
        }
        written
    };
    tokio::task::spawn_blocking(write).await.map_err(|error| Error::Interrupted(error.to_string()))??;
    exchange::begin(&dir, store, &branch, &repair)?;
    exchange::finish(&dir, repair)
}

/// Returns the branch that the directory's cluster writes, after checking that the archive and the branch belong to that cluster.
async fn owned_branch(store: &Store, node: &NodeDescription, data: &Path) -> Result<BranchName> {
    let reject = |reason: String| Error::NotRepairable { dir: data.to_owned(), reason };
    let (Some(archive), Some(branch)) = (node.archive, &node.branch) else {
        return Err(reject("its node has no archive to repair it from".into()));
    };
    let branch = BranchName::parse(branch).map_err(|error| reject(format!("node.json: {error}")))?;
    check_archive_id(store, archive, data).await?;
    match Owner::read(store, &branch).await? {
        Some(owner) if owner.cluster == node.cluster => Ok(branch),
        Some(owner) => Err(reject(format!(
            "branch {branch} is written by cluster {}, but this directory belongs to cluster {}",
            owner.cluster, node.cluster
        ))),
        None => Err(reject(format!(
            "branch {branch} of {} has no owner, so this node has never written to it",
            store.url()
        ))),
    }
}

/// Fails unless the store holds the directory's archive.
async fn check_archive_id(store: &Store, expected: ArchiveId, dir: &Path) -> Result<()> {
    let found = Identity::open(store).await?.archive;
    if found == expected {
        return Ok(());
    }
    Err(Error::OtherArchive { dir: dir.to_owned(), url: Arc::clone(store.url()), expected, found })
}

/// The end of each shard's archived history, and the state at that point.
async fn archived(view: &BranchView) -> Result<BTreeMap<ShardId, (HistoryPoint, ShardState)>> {
    let history = plan::history(view);
    let mut archived = BTreeMap::new();
    for shard in view.shard_ids() {
        let rows = view.shard(shard).await?;
        let point = rows.tip();
        archived.insert(shard, (point, history.state_at(&rows, point.end).await?));
    }
    Ok(archived)
}

/// Checks whether the local WAL has diverged from the archive by comparing the last entry that both have, and returns the reason if so.
/// Repairing a diverged WAL would append its later entries to a different history, and silently lose its earlier ones.
async fn find_divergence(view: &BranchView, recovered: &RecoveredWal) -> Result<Option<String>> {
    let history = plan::history(view);
    for shard in view.shard_ids() {
        let Some((id, entry)) = recovered.shared(shard) else { continue };
        let Some(row) = view.shard(shard).await?.containing(id.index).await? else { continue };
        let page = async {
            let reader = history.open(&row).await?;
            Ok::<_, HistoryError>(reader.entry_page(reader.index().entry_page_of(id.index)).await?)
        };
        let page = match page.await {
            // A corrupt segment is no evidence about the local WAL.
            Err(error) if error.is_damage() => continue,
            page => page?,
        };
        let archived = page.iter().find(|archived| archived.id.index == id.index);
        if archived.is_some_and(|found| found.id != id || found.head_bytes != entry.head_bytes()) {
            return Ok(Some(format!(
                "its WAL has diverged from the archive at entry {id} of shard {shard}. Two nodes ran on copies of one data directory, \
                 and the other node wrote the archive. To continue from the archive, run `duramen-restore hydrate` into a new \
                 directory; records that only this node accepted remain in this directory"
            )));
        }
    }
    Ok(None)
}

impl RepairState {
    /// Keeps a shard's local entries as long as they apply to the archived state, and records the rest as lost. Returns the end of the kept
    /// entries.
    fn decide(
        &mut self,
        shard: ShardId,
        point: HistoryPoint,
        state: &mut ShardState,
        recovered: &RecoveredWal,
    ) -> Index {
        let mut reason = "the first of these entries is not in any valid frame".to_owned();
        while let Some((id, head)) = recovered.entry(shard, state.end()) {
            if let Err(error) = EntryHead::decode(head)
                .map_err(|error| error.to_string())
                .and_then(|decoded| state.apply(id, &decoded, head).map_err(|error| error.to_string()))
            {
                reason = format!("entry {id} does not continue the log: {error}");
                break;
            }
        }
        let end = state.end();
        let known = recovered.end_of(shard);
        self.shards.push(RepairedShard { shard, archived: point.end, kept: end.since(point.end), end });
        if end < known {
            self.gone.push(Gone::new(shard, end..known, reason, recovered));
        }
        end
    }
}
