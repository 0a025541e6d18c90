//! Moves the files of a replaced branch aside, so that the node starts as a new one and follows the restore.

use std::time::Duration;

use duramen_archive::Store;
use duramen_types::{BranchName, Entry, Index, ShardId};
use duramen_wal::Wal;
use duramen_wal::datadir::ReplacedFiles;

use super::StartError;
use super::storage::{Opener, Storage};
use crate::replacement::{POLL_INTERVAL, reason_to_stay, replacement_of};

/// A slow store must not prevent a start. The running node notices the restore then.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

impl Opener<'_> {
    async fn must_leave(&self, store: &Store, branch: &BranchName) -> bool {
        let follows = self.config.archive.follow_restores;
        let Ok(Some(node)) = self.directory.node() else { return false };
        let replacement = replacement_of(store, branch, &node);
        self.directory.pinned_level().is_ok_and(|pinned| reason_to_stay(follows, pinned).is_none())
            && matches!(tokio::time::timeout(LOOKUP_TIMEOUT, replacement).await, Ok(Ok(Some(_))))
    }

    /// Returns the storage, unless its branch was replaced and its files have moved.
    pub(super) async fn unless_replaced(&self, storage: Storage) -> Result<Option<Storage>, StartError> {
        let Some(binding) = storage.binding.as_ref().filter(|binding| binding.away.is_none()) else {
            return Ok(Some(storage));
        };
        if !self.must_leave(&binding.store, &binding.branch).await {
            return Ok(Some(storage));
        }
        let shards = (0..=storage.description.shards).map(ShardId::new);
        let record_ends = shards.map(|shard| end_of_writes(&storage.wal, shard)).collect();
        let files = ReplacedFiles { branch: binding.branch.clone(), record_ends };
        drop(storage);
        self.leave(&files).map(|()| None)
    }

    /// For a member with corrupt files, which waits for its cluster: returns once a restore has replaced that cluster.
    pub(super) async fn wait_until_replaced(&self) -> ReplacedFiles {
        let bound =
            self.directory.node().ok().flatten().and_then(|node| BranchName::parse(&node.branch?).ok());
        let (Some(branch), Ok(Some(store))) = (bound, self.open_store().await) else {
            return std::future::pending().await;
        };
        while !self.must_leave(&store, &branch).await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        ReplacedFiles { branch, record_ends: None }
    }

    pub(super) fn leave(&self, files: &ReplacedFiles) -> Result<(), StartError> {
        let folder = self.directory.leave_branch(files)?;
        tracing::warn!(
            branch = %files.branch,
            folder = %folder.display(),
            "a cluster restore has replaced this node's branch; its files were moved, and it starts as a new node"
        );
        duramen_failpoint::reached_named("restore.left");
        Ok(())
    }
}

/// The index after the shard's last entry with records or a client's change, or zero if its log has none. `None` if an entry is unreadable.
fn end_of_writes(wal: &Wal, shard: ShardId) -> Option<Index> {
    let log = wal.log_state(shard);
    for index in (log.first.get()..log.end.get()).rev().map(Index::new) {
        let (_, payload) = wal.entries(shard, index..index.next(), u64::MAX).ok()?.pop()?;
        let entry = Entry::decode(payload).ok()?;
        if !entry.body().batches().is_empty() || entry.body().is_client_change() {
            return Some(index.next());
        }
    }
    Some(Index::ZERO)
}
