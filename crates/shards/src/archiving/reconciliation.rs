//! Compares the archive's ends with the store, and uploads again what the store has lost (ADR 54).
//!
//! A new upload reuses the numbers of the lost manifests, which conflicts with a copy that is still putting them back. So only an
//! operator's flush starts this. Until then, a shard whose last manifest is missing stops archiving, and reports an error.

use std::time::Duration;

use duramen_api::{Code, Error, Result};
use duramen_archive::cluster_restore::{Carried, Founding, last_serving};
use duramen_archive::{Branch, Closed, Owner};
use duramen_tiering::ShardArchiver;
use duramen_types::{Index, ShardId};
use futures::future::{BoxFuture, join_all};
use tokio::time::timeout;

use super::moved::refresh_fence;
use super::namesake::check_not_namesake;
use super::open::{OpenError, claim};
use super::uploads::{UploadTrigger, advice_after_purge};
use super::{ArchiveTask, FLUSH_TIMEOUT, OpenArchive, ancestors};

/// How long to wait for the store before leaving a shard to its upload task, which retries.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum RewindError {
    #[error("it ends at index {stored}, but this node's WAL begins at index {local}")]
    Purged { stored: Index, local: Index },
    #[error(transparent)]
    Open(#[from] OpenError),
}

impl ArchiveTask {
    /// Makes this node continue from the manifests that the store has now. Fails if a shard that it leads has lost entries that it can't
    /// upload again. Whatever the result, the next flush succeeds only if the store has the last manifest of each such shard.
    #[doc(hidden)]
    pub fn reconcile(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // The flush reports an archive that is not open.
            let Some(opened) = self.context.opening.opened() else { return Ok(()) };
            self.uploads.doubt_ends();
            self.closing.doubt_last_object();
            let shards = join_all(opened.view.shard_ids().map(|id| self.reconcile_shard(&opened, id)));
            // The recovery of a bucket can bring back the fence of an aborted move.
            let fence = timeout(LOOKUP_TIMEOUT, refresh_fence(&self.context));
            let inherited = ancestors::check_led(&self.context, &self.uploads, &opened);
            let (results, _, inherited) = tokio::join!(timeout(FLUSH_TIMEOUT, shards), fence, inherited);
            // The health check reports a maintenance policy that the store has lost.
            let _ = timeout(LOOKUP_TIMEOUT, Box::pin(self.horizon.refresh(Duration::ZERO))).await;
            results.unwrap_or_default().into_iter().collect::<Result<()>>()?;
            self.restore_owner().await?;
            self.restore_founding(opened.view.branch()).await.and(inherited)
        })
    }

    /// Claims the branch again if the store has lost its owner object, without which a new cluster could take the branch over.
    /// Fails if one has already done so.
    async fn restore_owner(&self) -> Result<()> {
        let store = &self.context.store;
        let settings = &self.context.settings;
        // The flush reports a store that doesn't respond.
        let Ok(Ok(owner)) = timeout(LOOKUP_TIMEOUT, Owner::read(store, &settings.branch)).await else {
            return Ok(());
        };
        if let Some(owner) = owner {
            if owner.cluster == settings.cluster {
                return Ok(());
            }
            let message = format!(
                "{}/owner.json in the archive at {} names another cluster, {}, so this cluster's nodes can't restart. A new node has probably \
                 claimed the branch while that object was lost. Stop that node, delete the object, and flush again",
                settings.branch,
                self.url(),
                owner.cluster
            );
            return Err(Error::new(Code::Unavailable, message));
        }
        tracing::warn!(branch = %settings.branch, "the archive has lost the branch's owner object; writing it again");
        self.claim_branch().await.map_err(|error| {
            let message = format!(
                "the archive at {} has lost the owner of branch {}, which can't be written again: {error}. Put the missing objects back, \
                 or see \"Bucket lost\" in the runbook",
                self.url(),
                settings.branch
            );
            Error::new(Code::Unavailable, message)
        })
    }

    /// Marks a restore branch as founded again if the store has lost that object. The next restore would otherwise skip the branch, with
    /// all its records. A founder takes no flush request before it has founded its branch.
    async fn restore_founding(&self, branch: &Branch) -> Result<()> {
        let store = &self.context.store;
        let Some(replaced) = branch.replaces() else { return Ok(()) };
        // The flush reports a store that doesn't respond.
        let Ok(Ok(None)) = timeout(LOOKUP_TIMEOUT, Founding::read(store, &branch.name)).await else {
            return Ok(());
        };
        tracing::warn!(branch = %branch.name, "the archive has lost the branch's founding; writing it again");
        let written = async {
            // The true time is a little later, so only more times count as ambiguous.
            let time = branch.created;
            let source = last_serving(store, replaced).await?;
            let source_end = Closed::last_since(store, &source, time).await?.unwrap_or_default();
            Founding { time, source, source_end, carried: Carried::default() }
                .write(store, &branch.name)
                .await
        };
        Box::pin(written).await.map_err(|error| {
            let message = format!(
                "the archive at {} has lost {}/founded.json, which can't be written again: {error}",
                self.url(),
                branch.name
            );
            Error::new(Code::Unavailable, message)
        })
    }

    async fn claim_branch(&self) -> std::result::Result<(), OpenError> {
        let settings = &self.context.settings;
        let archive = settings.id.ok_or(OpenError::Unbound)?;
        check_not_namesake(&self.context.store, &settings.branch, self.context.cut).await?;
        Ok(claim(&self.context.store, archive, &settings.branch, settings.cluster).await?)
    }

    /// Fails unless the store has each of these shards up to its index. Call it after [`Self::reconcile`] and a flush, for the shards
    /// whose leaders can't reconcile.
    pub(crate) async fn confirm_ends(&self, ends: &[(ShardId, Index)]) -> Result<()> {
        let Some(opened) = self.context.opening.opened() else { return Ok(()) };
        for &(id, end) in ends {
            let read_end = async {
                let log = opened.view.log(id).await?;
                log.refresh().await?;
                // The view may still have lost manifests, because a follower's failure to rewind is no error.
                log.check_end().await.map(|()| log.tip().end)
            };
            let problem = match timeout(FLUSH_TIMEOUT, read_end).await {
                Ok(Ok(stored)) if stored >= end => continue,
                Ok(Ok(stored)) => format!(
                    "it has lost the entries from index {stored} on. The shard's leader runs release 0.4.0 or older, so upgrade that \
                     node, and flush again"
                ),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "the store doesn't respond".to_owned(),
            };
            let message = format!("failed to confirm shard {id} in the archive at {}: {problem}", self.url());
            return Err(Error::new(Code::Unavailable, message));
        }
        Ok(())
    }

    async fn reconcile_shard(&self, opened: &OpenArchive, id: ShardId) -> Result<()> {
        if !matches!(timeout(LOOKUP_TIMEOUT, needs_rewind(opened, id)).await, Ok(Ok(true))) {
            return Ok(());
        }
        let Err(error) = self.rewind(opened, id).await else { return Ok(()) };
        let Some((shard, _)) = self.uploads.led().find(|(shard, _)| shard.id == id) else {
            tracing::debug!(shard = %id, %error, "failed to follow an archive that has lost manifests");
            return Ok(());
        };
        let mut message = format!(
            "the archive at {} has lost entries of shard {id}, which can't be uploaded again: {error}. Put the missing objects back, or \
             see \"Bucket lost\" in the runbook",
            self.url()
        );
        if matches!(error, RewindError::Purged { .. }) {
            message += &advice_after_purge(shard);
        }
        Err(Error::new(Code::Unavailable, message))
    }

    async fn rewind(&self, opened: &OpenArchive, id: ShardId) -> std::result::Result<(), RewindError> {
        let context = &self.context;
        self.claim_branch().await?;
        let no_cycles = self.closing.forget(id).await;
        let led = self.uploads.led().find(|(shard, _)| shard.id == id);
        let (Some((shard, _)), Some(open)) = (led, opened.shards.get(&id)) else {
            // This node only reads the shard, and will find the leader's new manifests.
            opened.view.rewind(id, Index::ZERO).await.map_err(OpenError::from)?;
            return Ok(());
        };
        let mut slot = open.archiver.lock().await;
        let lost_end = super::archived(shard);
        let local = context.wal.log_state(id).purged.map_or(Index::ZERO, |purged| purged.index.next());
        let stored = opened.view.rewind(id, local).await.map_err(OpenError::from)?;
        if stored < local {
            return Err(RewindError::Purged { stored, local });
        }
        tracing::warn!(shard = %id, %stored, %lost_end, "the archive has lost manifests; uploading their entries again");
        if let Some(archiver) = &mut slot.archiver {
            archiver.reload(&context.wal, &opened.view, &opened.history).await.map_err(OpenError::from)?;
            opened.reached(shard, archiver.boundary());
        }
        drop(slot);
        drop(no_cycles);
        // This includes the node's own entries, because a follower may have purged them. It goes past the lost end, so that a node which
        // remembers the lost manifests can't continue them with the new ones. The flush retries, and reports any error.
        let through = lost_end.max(shard.view.progress().end);
        let _ = self.uploads.cut(opened, shard, through, UploadTrigger::AnyEntry).await;
        Ok(())
    }
}

/// Whether the store has lost the shard's end, or an earlier rewind has failed halfway.
async fn needs_rewind(opened: &OpenArchive, id: ShardId) -> duramen_archive::Result<bool> {
    if opened.view.has_lost_end(id).await? {
        return Ok(true);
    }
    let Some(open) = opened.shards.get(&id) else { return Ok(false) };
    let slot = open.archiver.lock().await;
    Ok(slot.archiver.as_ref().is_some_and(ShardArchiver::is_ahead_of_manifests))
}
