//! A running node's part in cluster restores (ADR 65): it notices that its branch was replaced, and reports records that stayed behind.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, Result};
use duramen_archive::cluster_restore::Replacement;
use duramen_archive::{Branch, BranchView, Store, for_shards};
use duramen_shards::archiving::is_own_branch;
use duramen_shards::local::LocalNode;
use duramen_shards::shell::quoted;
use duramen_streams::access_control::{Access, Entry};
use duramen_text::when;
use duramen_types::{BranchName, FeatureLevel};
use duramen_wal::datadir::{DataDir, NodeDescription, ReplacedFiles};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// How often a node looks for a restore that replaces its branch.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The time from a restore's commit until every node has seen it, and has closed its client ports.
const NOTICE_TIME: Duration = POLL_INTERVAL.saturating_add(Duration::from_secs(1));
/// The longest interval between two checks of records that the old branch lacks. Another old node may still archive them.
const MAX_STRANDED_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// A start waits for this check, so a failing store must not prolong it.
const STRANDED_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a node with data stays on a replaced branch, or `None` if it follows the restore.
pub(crate) fn reason_to_stay(follows_restores: bool, pinned: FeatureLevel) -> Option<&'static str> {
    if !follows_restores {
        Some(
            "archive.follow_restores is false. To follow the restore, enable that setting and restart the node",
        )
    } else if pinned < FeatureLevel::CLUSTER_RESTORES {
        Some(
            "its cluster is below feature level 4. To follow the restore, stop the node, move its files aside, and start it",
        )
    } else {
        None
    }
}

/// The restore that replaces the node's branch. One that replaces another site's branch of the same name doesn't count.
pub(crate) async fn replacement_of(
    store: &Store,
    branch: &BranchName,
    node: &NodeDescription,
) -> duramen_archive::Result<Option<Branch>> {
    let Some(restore) = Replacement::of(store, branch).await?.branch() else { return Ok(None) };
    Ok(is_own_branch(store, branch, node.cluster, node.cut).await?.then_some(restore))
}

/// The command that restores the latest state of the cluster whose nodes have this `archive.branch`. Unlike `--branch`, the variable
/// follows the branch's successors.
pub(crate) fn restore_command(configured: Option<&BranchName>) -> String {
    let variable = configured
        .filter(|branch| **branch != BranchName::default())
        .map(|branch| format!("DURAMEN_BRANCH={branch} "));
    format!("{}duramen-restore cluster --latest", variable.unwrap_or_default())
}

/// Describes a restore branch for the audit log.
pub(crate) fn audit_entry(act: &'static str, restore: &Branch) -> Entry {
    let time = when::format(restore.cut.as_ref().map(|cut| cut.time).unwrap_or_default());
    let parent = restore.ancestry.last().map_or(&restore.name, |parent| &parent.branch);
    let detail = format!(
        "branch {} restores {parent} at {time}; its creator claims to be {:?}",
        restore.name, restore.creator
    );
    Entry { outcome: "ok", detail: Some(detail), ..Entry::of(act) }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Standing {
    Current,
    /// The node must stop, and start again with an empty directory.
    Leaving {
        by: BranchName,
        /// When its peers have noticed the restore too, and serve no more clients.
        known_to_all: Instant,
    },
    Staying {
        by: BranchName,
        reason: &'static str,
    },
}

#[derive(Debug)]
pub(crate) struct ReplacementWatch {
    local: Arc<LocalNode>,
    access: Arc<Access>,
    follows_restores: bool,
    standing: watch::Sender<Standing>,
    /// The folders of replaced branches that may have records which the archive lacks.
    stranded: Mutex<BTreeMap<PathBuf, BranchName>>,
}

impl ReplacementWatch {
    pub(crate) fn new(local: Arc<LocalNode>, access: Arc<Access>, follows_restores: bool) -> Self {
        let standing = watch::Sender::new(Standing::Current);
        Self { local, access, follows_restores, standing, stranded: Mutex::default() }
    }

    fn directory(&self) -> Option<DataDir> {
        self.local.directory.lock().clone()
    }

    /// Looks for a replacement now, and then regularly. A node that won't follow looks only as often as it checks its store.
    pub(crate) async fn run(self: Arc<Self>, check_interval: Duration) {
        let interval = if self.follows_restores { POLL_INTERVAL } else { check_interval };
        loop {
            // The health check `archive` reports a failing store.
            if let Err(error) = self.look().await {
                tracing::debug!(%error, "failed to look for a cluster restore");
            }
            tokio::time::sleep(interval).await;
        }
    }

    pub(crate) async fn look(&self) -> duramen_archive::Result<()> {
        let Some(archive) = &self.local.archive else { return Ok(()) };
        if self.leaving_for().is_some() {
            return Ok(());
        }
        let Some(restore) =
            replacement_of(archive.store(), archive.branch(), &self.local.description).await?
        else {
            self.standing.send_if_modified(|standing| {
                std::mem::replace(standing, Standing::Current) != Standing::Current
            });
            return Ok(());
        };
        let pinned = self
            .directory()
            .and_then(|directory| directory.pinned_level().ok())
            .unwrap_or(FeatureLevel::BASE);
        let by = restore.name.clone();
        let standing = match reason_to_stay(self.follows_restores, pinned) {
            Some(reason) => Standing::Staying { by, reason },
            None => {
                // A wrong clock can only shorten this wait.
                let age = archive.store().clock().now().since(restore.created);
                Standing::Leaving { by, known_to_all: Instant::now() + NOTICE_TIME.saturating_sub(age) }
            }
        };
        if *self.standing.borrow() != standing {
            self.access.trail.record(&audit_entry("cluster_replaced", &restore));
            self.standing.send_replace(standing);
        }
        Ok(())
    }

    /// The restore branch that this node has to move to.
    pub(crate) fn leaving_for(&self) -> Option<BranchName> {
        match &*self.standing.borrow() {
            Standing::Leaving { by, .. } => Some(by.clone()),
            _ => None,
        }
    }

    /// The time until every peer of this leaving node has noticed the restore. It is zero for any other node.
    pub(crate) fn time_until_peers_notice(&self) -> Duration {
        match &*self.standing.borrow() {
            Standing::Leaving { known_to_all, .. } => known_to_all.saturating_duration_since(Instant::now()),
            _ => Duration::ZERO,
        }
    }

    /// Waits until the node has to move to a restore branch.
    pub(crate) async fn left(&self) {
        // This holds the sender, so the channel stays open.
        let _ =
            self.standing.subscribe().wait_for(|standing| matches!(standing, Standing::Leaving { .. })).await;
    }

    /// Rejects a rise of the feature level that would make the nodes follow a restore which they have ignored so far.
    pub(crate) async fn check_not_replaced(&self) -> Result<()> {
        let rejected =
            |code, reason| Error::new(code, format!("cannot finalize the feature level: {reason}"));
        // Finalizing checks the store itself.
        let _ = tokio::time::timeout(POLL_INTERVAL, self.look()).await;
        self.ignored().map_or(Ok(()), |reason| Err(rejected(Code::InvalidArgument, reason)))
    }

    fn ignored(&self) -> Option<String> {
        let Standing::Staying { by, reason } = &*self.standing.borrow() else { return None };
        Some(format!(
            "branch {by} has replaced this node's branch, but the node stays because {reason}. If no node has followed it and \
             it is a mistake, remove branches/{by}.json from the archive"
        ))
    }

    /// The detail of the health check `cluster_restore`, if an operator has to act.
    pub(crate) fn problem(&self) -> Option<String> {
        let mut stranded = self.stranded.lock();
        stranded.retain(|folder, _| self.local.disk.list(folder).is_ok());
        let describe = |(folder, branch): (&PathBuf, &BranchName)| describe_stranded(folder, branch);
        self.ignored().or_else(|| stranded.iter().next().map(describe))
    }

    /// Compares the files of replaced branches with the archive, and returns the folders that may have further records.
    pub(crate) async fn find_stranded_records(&self) -> BTreeMap<PathBuf, BranchName> {
        let Some(archive) = &self.local.archive else { return BTreeMap::new() };
        let mut stranded = BTreeMap::new();
        for (folder, files) in self.directory().map(|directory| directory.left_branches()).unwrap_or_default()
        {
            if !matches!(
                tokio::time::timeout(STRANDED_CHECK_TIMEOUT, is_archived(archive.store(), &files)).await,
                Ok(Ok(true))
            ) {
                stranded.insert(folder, files.branch);
            }
        }
        self.stranded.lock().clone_from(&stranded);
        stranded
    }

    /// Repeats that comparison until the folders are removed or their records are archived.
    pub(crate) async fn watch_stranded_records(self: Arc<Self>) {
        let mut interval = POLL_INTERVAL;
        while !self.stranded.lock().is_empty() {
            tokio::time::sleep(interval).await;
            interval = (interval * 2).min(MAX_STRANDED_CHECK_INTERVAL);
            self.find_stranded_records().await;
        }
    }
}

async fn is_archived(store: &Store, files: &ReplacedFiles) -> duramen_archive::Result<bool> {
    let Some(ends) = &files.record_ends else { return Ok(false) };
    let view = BranchView::open(store, &files.branch).await?;
    let archived = for_shards(view.shard_ids().map(|shard| view.end(shard))).await?;
    Ok(ends.iter().zip(archived).all(|(end, archived)| *end <= archived.end))
}

fn describe_stranded(folder: &Path, branch: &BranchName) -> String {
    let folder = quoted(&folder.display().to_string());
    format!(
        "{folder} may have records or other changes of the replaced branch {branch} that were never archived. To read them, run `duramen-restore salvage \
         --copy --from {folder} --to NEW_DIRECTORY` and start a node there. Each node's folder may have other records. Remove the folder when you no longer need them"
    )
}
