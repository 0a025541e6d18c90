//! Tokens after a restore. They are taken from the end of the parent's history, whichever point in time was restored. Otherwise a restore
//! to yesterday would revive a token that was revoked today.
//!
//! After a salvage, the old cluster's newest tokens are in this cluster's own log, which continues the survivors' logs.

use duramen_api::{Code, Error, Result};
use duramen_archive::cluster_restore::is_restore_name;
use duramen_archive::{Branch, BranchView, DeletionMarker, History, Store, last_token_table, token_shard};
use duramen_config::Tokens;
use duramen_shards::archiving::archive_error;
use duramen_shards::errors::not_proposed;
use duramen_types::access::ACCESS_STREAM;
use duramen_types::{BranchName, FeatureLevel, HybridTime, TokenName};
use futures::future::BoxFuture;

use super::Access;
use super::audit::Entry;
use super::log::reserved;
use super::table::{Restrictions, Table};
use super::trimmed::TrimmedReader;

/// The pause after a failed read of the parent's table. Each attempt takes many requests to the archive.
const RETRY_DELAY: std::time::Duration = std::time::Duration::from_secs(10);

impl Access {
    /// Takes over the parent's tokens and limits. Returns the tokens whose mapping or SCRAM keys must wait for a higher feature level.
    pub async fn accept_restored(&self) -> Result<Vec<TokenName>> {
        let mut parents = self.parents_table().await.map_err(with_advice)?.ok_or_else(|| {
            Error::new(
                Code::InvalidArgument,
                "this cluster was not restored, so there are no tokens to accept",
            )
        })?;
        let meta = self.local.shards.meta();
        meta.read_barrier().await.map_err(|reason| not_proposed("cannot read the feature level", &reason))?;
        let postponed = if meta.view.level() < FeatureLevel::CREDENTIALS {
            parents.remove_credentials()
        } else {
            Vec::new()
        };
        if !postponed.is_empty() {
            tracing::warn!(
                tokens = postponed.len(),
                "for certificates and SCRAM, run `duramenctl cluster finalize` and then `token accept-restored` again"
            );
        }
        self.sync
            .change_table(|table| {
                table.inherit(&parents);
                table.accepted = true;
                Ok(())
            })
            .await
            .map(|()| postponed)
    }

    /// On the founder of a restored cluster: adopts `table`, which is the newest one that was written on `source`.
    ///
    /// Tokens that `source` had not accepted from its own parent keep waiting. Otherwise a restored staging cluster would admit those of
    /// production.
    pub async fn take_over(&self, table: &str, source: &Branch) -> Result<()> {
        let newest = Table::decode(table.as_bytes())?;
        let change = |table: &mut Table| {
            table.inherit(&newest);
            table.accepted = newest.accepted || source.cut.is_none();
            Ok(())
        };
        self.sync.change_table(change).await
    }

    /// Whether a restore with `--no-tokens` has left out tokens that nobody has accepted since. That outranks `access.accept_restored`.
    async fn was_restored_without_tokens(&self) -> Result<bool> {
        let Some(archive) = &self.local.archive else { return Ok(false) };
        let (view, history) = archive.cold.history().await?;
        let failed = |error: duramen_archive::Error| archive_error(&error.into());
        let mut names = vec![view.branch().name.clone()];
        names.extend(predecessors(view.store(), view.branch()).await.map_err(failed)?);
        for (at, name) in names.iter().enumerate() {
            if is_restore_name(name)
                && Branch::open(view.store(), name)
                    .await
                    .map_err(failed)?
                    .restore
                    .is_some_and(|restore| !restore.tokens)
            {
                for later in names.iter().take(at + 1).skip(1) {
                    if newest(&history, later, LostEnd::Ignore).await?.is_some_and(|table| table.accepted) {
                        return Ok(false);
                    }
                }
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Loads, once, the parent's tokens that wait for acceptance. Accepts them if the configuration says so.
    pub(super) async fn load_parent_tokens(&self) {
        let known = &self.store.known;
        let accepts = self.store.config.load().access.accept_restored;
        let is_settled = || {
            let known = known.read();
            known.stored.table.accepted || known.of_parent.is_some()
        };
        if (self.store.mode == Tokens::Off && !accepts)
            || is_settled()
            || self.sync.refresh().await.is_err()
            || is_settled()
        {
            return;
        }
        let look = async {
            let mut table = self.parents_table().await?;
            if let Some(table) = &mut table {
                // A cluster restore has taken over some of the tokens already.
                let own = known.read().effective();
                table.restrict(&own.restrictions);
                table.tokens.retain(|token| own.tokens.iter().all(|other| other.hash != token.hash));
            }
            if table.is_some() && self.was_restored_without_tokens().await? {
                // Neither the health check nor a client's error may ask for tokens that an intruder may have created.
                table = None;
                tracing::warn!(
                    "the restore has left out the earlier tokens; `duramenctl token accept-restored` would admit all of them, \
                     including those that were created after the restored time"
                );
            } else if accepts && table.is_some() {
                self.accept_restored().await?;
                self.trail.record(&Entry::of_node("accept_restored", "ok"));
            } else if table.as_ref().is_some_and(|table| !table.tokens.is_empty()) {
                tracing::warn!(
                    "tokens from before the restore are rejected until you run `duramenctl token accept-restored`"
                );
            }
            known.write().of_parent =
                Some(table.iter().flat_map(|table| &table.tokens).map(|token| token.hash).collect());
            Ok::<_, Error>(())
        };
        if let Err(error) = look.await {
            tracing::warn!(%error, "failed to read or accept the tokens from before the restore; retrying");
        }
        if !is_settled() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// The tokens and limits of the clusters that this one was restored or salvaged from; `None` if there are none.
    pub(super) fn parents_table(&self) -> BoxFuture<'_, Result<Option<Table>>> {
        Box::pin(async move {
            let mut table = Table::empty(self.local.description.cluster);
            let is_restored = self.local.description.cut.is_some();
            if !self.local.has_archive() && is_restored {
                self.inherit_salvaged(&mut table, HybridTime::ZERO).await?;
                return Ok(Some(table));
            }
            let (view, history) = self.local.archive()?.cold.history().await?;
            let ancestors = predecessors(view.store(), view.branch())
                .await
                .map_err(|error| archive_error(&error.into()))?;
            let branch_start = view.branch().cut.as_ref().map_or(HybridTime::ZERO, |cut| cut.time);
            let has_salvaged = is_restored && self.inherit_salvaged(&mut table, branch_start).await?;
            if ancestors.is_empty() {
                return Ok(has_salvaged.then_some(table));
            }
            let mut others =
                Branch::list(view.store()).await.map_err(|error| archive_error(&error.into()))?;
            // A parent that was itself restored may not have accepted its own parent's tokens yet.
            for branch in ancestors {
                others.retain(|other| *other != branch);
                if let Some(found) = newest(&history, &branch, LostEnd::Fail).await? {
                    table.inherit(&found);
                    if found.accepted {
                        break;
                    }
                }
            }
            // An earlier restore of the same parent may have revoked tokens. Revocations on copy branches don't count.
            others.retain(|other| !Branch::is_copy(other));
            for branch in others {
                match newest(&history, &branch, LostEnd::Ignore).await {
                    Err(error) if error.code == Code::Corruption => {
                        tracing::warn!(%branch, %error, "failed to read the token revocations of another branch")
                    }
                    found => {
                        let revoked = found?.map(|found| found.restrictions.revoked).unwrap_or_default();
                        table.restrict(&Restrictions { revoked, ..Restrictions::default() });
                    }
                }
            }
            Ok(Some(table))
        })
    }

    /// Adds the last table of each other cluster that wrote to this log after `branch_start`. Returns whether there was one.
    async fn inherit_salvaged(&self, table: &mut Table, branch_start: HybridTime) -> Result<bool> {
        let mut records = TrimmedReader::open(&*self.log, reserved(ACCESS_STREAM)).await?;
        let mut newer_cluster = table.cluster;
        loop {
            let record = match records.previous().await {
                // An old table may have expired from the archive. Revocations are safe, because `salvage` copies them separately.
                Err(error) if error.code == Code::Corruption => {
                    tracing::warn!(%error, "skipping an older token table that cannot be read");
                    None
                }
                record => record?,
            };
            let Some((_, value)) = record.filter(|(time, _)| *time > branch_start) else { break };
            let found = Table::decode(&value)?;
            if found.cluster != newer_cluster {
                table.inherit(&found);
                newer_cluster = found.cluster;
                if found.accepted {
                    break;
                }
            }
        }
        Ok(newer_cluster != table.cluster)
    }
}

fn with_advice(mut error: Error) -> Error {
    if error.code == Code::Corruption {
        error.message = format!(
            "cannot read the tokens from before the restore: {}. Put that object back from a copy of the archive, or make new \
             tokens with `duramenctl token create`",
            error.message
        );
    }
    error
}

/// The branches whose tokens `branch` inherits, the nearest first. A restore branch continues the one that it replaces, not its parent.
async fn predecessors(store: &Store, branch: &Branch) -> duramen_archive::Result<Vec<BranchName>> {
    let mut names = Vec::new();
    let mut branch = branch.clone();
    while let Some(replaced) = branch.replaces() {
        names.push(replaced.clone());
        branch = Branch::open(store, replaced).await?;
    }
    names.extend(branch.ancestry.into_iter().rev().map(|ancestor| ancestor.branch));
    Ok(names)
}

/// What to do if a branch has lost its last manifests, which may have held a newer table.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LostEnd {
    /// The older table could revive a revoked token.
    Fail,
    /// The caller takes no tokens from the table, and its revocations are better than none.
    Ignore,
}

/// The last table that was written on the branch itself. A deleted branch's marker has a copy, which outlives the segments.
async fn newest(history: &History, branch: &BranchName, lost_end: LostEnd) -> Result<Option<Table>> {
    let find = async {
        let view = BranchView::open(history.store(), branch).await?;
        let mut found = last_token_table(history, &view).await;
        if found.is_ok()
            && lost_end == LostEnd::Fail
            && let Err(error) = view.check_end_is_last(token_shard(&view)).await
        {
            found = Err(error.into());
        }
        match found {
            Err(error) if error.is_damage() => match DeletionMarker::read(history.store(), branch).await? {
                Some(marker) if history.has_expired(&error).await? || !marker.is_suspended(&view).await? => {
                    Ok(marker.tokens)
                }
                // A copy that has lapsed.
                None if history.has_expired(&error).await? => Ok(None),
                _ => Err(error),
            },
            found => found,
        }
    };
    let found = find.await.map_err(|error| archive_error(&error))?;
    found.map(|table| Table::decode(table.as_bytes())).transpose()
}
