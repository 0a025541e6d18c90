//! Brings one copied branch up to date: its owner, its entries, its founding, and then its closed timestamps.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_archive::cluster_restore::Founding;
use duramen_archive::second_archive::{StallCode, is_detached};
use duramen_archive::{Branch, BranchView, LogOptions, ObjectKey, Owner, for_shards};
use duramen_state::ShardState;
use duramen_types::{BranchName, FeatureLevel, HybridTime, ShardId};
use futures::future::BoxFuture;
use tokio::task::JoinSet;

use super::closed::{ClosedCopy, Unmet};
use super::context::Context;
use super::fault::{Fault, Result};
use super::shard::ShardCopy;
use crate::Error;

const MAX_SHARDS_IN_FLIGHT: usize = 64;
/// After this many manifests, a source's log adopts its newest checkpoint, so that it doesn't keep every row in memory.
const MANIFESTS_PER_RELOAD: u64 = 256;

pub(super) struct BranchCopy {
    context: Arc<Context>,
    /// The branch's file in the copy.
    branch: Branch,
    /// Each side is opened again after a fault, because it may have been swept, repaired or written by another service.
    source: Option<BranchView>,
    target: Option<Target>,
}

/// What is known about the branch in the copy.
struct Target {
    view: BranchView,
    owner: Option<Owner>,
    /// Set for a restore branch whose founding the copy lacks.
    awaits_founding: bool,
    closed: ClosedCopy,
    states: BTreeMap<ShardId, ShardState>,
}

impl BranchCopy {
    pub(super) const fn new(context: Arc<Context>, branch: Branch) -> Self {
        Self { context, branch, source: None, target: None }
    }

    pub(super) const fn branch(&self) -> &Branch {
        &self.branch
    }

    pub(super) fn recovery_point(&self) -> Option<HybridTime> {
        Some(self.target.as_ref()?.closed.recovery_point())
    }

    /// Whether no node can ever write the branch.
    pub(super) fn is_kept(&self) -> bool {
        self.target.as_ref().is_some_and(Target::is_kept)
    }

    /// The branch whose clients have moved to this one, once it is a founded restore.
    pub(super) fn takes_over(&self) -> Option<&BranchName> {
        if self.target.as_ref()?.awaits_founding { None } else { self.branch.replaces() }
    }

    pub(super) fn forget_source(&mut self) {
        self.source = None;
    }

    /// Copies the entries that new closed timestamps name. Costs one request if there are none.
    pub(super) fn quick_pass(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let passed = match (&self.source, &mut self.target) {
                (Some(source), Some(target)) => target.quick_pass(&self.context, source).await,
                _ => self.attempt_full_pass().await,
            };
            passed.inspect_err(|fault| self.forget(fault))
        })
    }

    /// Compares the branch's file, owner and every shard's end with the source, and copies what is new.
    pub(super) fn full_pass(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            if let Err(fault) = self.attempt_full_pass().await {
                self.forget(&fault);
                if !matches!(fault, Fault::Stall(..)) {
                    return Err(fault);
                }
                // Only a fault that a new view finds too is in the stored objects.
                return self.attempt_full_pass().await.inspect_err(|fault| self.forget(fault));
            }
            Ok(())
        })
    }

    fn forget(&mut self, fault: &Fault) {
        self.source = None;
        if fault.concerns_copy() {
            self.target = None;
        }
    }

    async fn attempt_full_pass(&mut self) -> Result<()> {
        let context = &self.context;
        let name = &self.branch.name;
        // The copy is read first, so that another service can't take it past the view of the source.
        let target = match &mut self.target {
            Some(target) => target,
            empty => empty.insert(Target::open(context, &self.branch).await?),
        };
        if Branch::open(&context.source, name).await.map_err(Fault::in_source)? != self.branch {
            return Err(Fault::contradiction(format!(
                "{} differs in the source",
                ObjectKey::Branch(name.clone())
            )));
        }
        if target.is_kept() {
            return target.copy_owner(context).await;
        }
        let source = match &self.source {
            Some(source) => source,
            None => {
                let options =
                    LogOptions { rows_per_page: MANIFESTS_PER_RELOAD as usize, ..LogOptions::default() };
                let opened = BranchView::open_with(&context.source, name, options).await;
                &*self.source.insert(opened.map_err(Fault::in_source)?)
            }
        };
        target.full_pass(context, source).await
    }
}

impl Target {
    async fn open(context: &Context, branch: &Branch) -> Result<Self> {
        let view = BranchView::open(&context.copy, &branch.name).await.map_err(Fault::in_copy)?;
        let owner = Owner::read(&context.copy, &branch.name).await.map_err(Fault::in_copy)?;
        let awaits_founding = branch.restore.is_some()
            && Founding::read(&context.copy, &branch.name).await.map_err(Fault::in_copy)?.is_none();
        let closed = ClosedCopy::open(&context.source, &view).await?;
        Ok(Self { view, owner, awaits_founding, closed, states: BTreeMap::new() })
    }

    fn is_kept(&self) -> bool {
        self.owner.is_some_and(|owner| owner.cluster == Owner::KEPT)
    }

    async fn quick_pass(&mut self, context: &Arc<Context>, source: &BranchView) -> Result<()> {
        let keys = self.closed.list_recent().await?;
        if keys.is_empty() {
            return Ok(());
        }
        let (is_detached, shards) =
            futures::join!(is_detached(&context.copy), self.closed.shards_with_news(&keys));
        if is_detached.map_err(Fault::in_copy)? {
            return Err(Fault::Copy(Error::Interrupted("the copy is detached".to_owned())));
        }
        if self.owner.is_none() || self.awaits_founding {
            return self.full_pass(context, source).await;
        }
        let shards = Vec::from_iter(shards?);
        for_shards(shards.iter().map(|shard| refresh(source, *shard))).await?;
        self.copy_shards(context, source, &shards, HybridTime::MAX).await?;
        self.closed.copy(&keys).await.map(drop)
    }

    async fn full_pass(&mut self, context: &Arc<Context>, source: &BranchView) -> Result<()> {
        let name = &source.branch().name;
        let shards = Vec::from_iter(source.shard_ids());
        // Listed before the manifests are read, so that an object which claims more proves a loss.
        let keys = self.closed.list_all().await?;
        for_shards(shards.iter().map(|shard| check_and_refresh(source, *shard))).await?;
        self.copy_owner(context).await?;
        // Without a founding, the entries that were read before it have none from clients.
        if self.awaits_founding
            && let Some(founding) = Founding::read(&context.source, name).await.map_err(Fault::in_source)?
        {
            // A restore that isn't founded is skipped by the next one, which would lose its clients' records. One that is founded must
            // have the tokens and schemas that were carried over.
            for_shards(shards.iter().map(|shard| refresh(source, *shard))).await?;
            self.copy_owner(context).await?;
            self.copy_shards(context, source, &shards, founding.time).await?;
            founding.write(&context.copy, name).await.map_err(Fault::in_copy)?;
            self.awaits_founding = false;
        }
        match self.copy_shards(context, source, &shards, HybridTime::MAX).await {
            Ok(()) => match self.closed.copy(&keys).await? {
                Some(unmet) => check_unmet(source, &unmet).await,
                None => Ok(()),
            },
            // The closed timestamps of another history don't apply to the copy's.
            Err(
                fault @ (Fault::Stall(StallCode::SourceContradicts, _) | Fault::Copy(_) | Fault::Source(_)),
            ) => Err(fault),
            Err(fault) => self.closed.copy(&keys).await.and(Err(fault)),
        }
    }

    async fn copy_owner(&mut self, context: &Context) -> Result<()> {
        let name = &self.view.branch().name;
        let key = ObjectKey::Owner(name.clone());
        match (self.owner, Owner::read(&context.source, name).await.map_err(Fault::in_source)?) {
            (None, Some(found)) => {
                found.write_copy(&context.copy, name).await.map_err(Fault::in_copy)?;
                self.owner = Some(found);
                Ok(())
            }
            // Nodes claim their branch again if its owner object is lost.
            (Some(own), Some(found)) if own.cluster != found.cluster => {
                Err(Fault::contradiction(format!("{key} names another cluster in the source")))
            }
            (Some(_), None) => Err(Fault::contradiction(format!("{key} is missing from the source"))),
            _ => Ok(()),
        }
    }

    /// Copies each shard in a task of its own. One shard's fault doesn't stop the others.
    async fn copy_shards(
        &mut self,
        context: &Arc<Context>,
        source: &BranchView,
        shards: &[ShardId],
        until: HybridTime,
    ) -> Result<()> {
        let mut faults = BTreeMap::new();
        let mut waiting = shards.iter().copied();
        let mut tasks = JoinSet::new();
        loop {
            while tasks.len() < MAX_SHARDS_IN_FLIGHT
                && let Some(shard) = waiting.next()
            {
                let mut job = ShardCopy {
                    context: Arc::clone(context),
                    source: source.clone(),
                    copy: self.view.clone(),
                    shard,
                    owner: self.owner,
                    closed: self.closed.of_shard(shard),
                    until,
                    state: self.states.remove(&shard),
                };
                tasks.spawn(async move { (job.run().await, job) });
            }
            let (outcome, job) = match tasks.join_next().await {
                Some(Ok(finished)) => finished,
                Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Some(Err(error)) => return Err(Fault::Copy(Error::Interrupted(error.to_string()))),
                None => break,
            };
            if let Some(state) = job.state {
                self.states.insert(job.shard, state);
            }
            if let Err(fault) = outcome {
                let is_contradiction = matches!(fault, Fault::Stall(StallCode::SourceContradicts, _));
                // The caller acts on the first fault, so those that change its next step come first.
                faults.insert((!fault.concerns_copy(), !is_contradiction, job.shard), fault);
            }
        }
        faults.into_values().next().map_or(Ok(()), Err)
    }
}

/// Reads the shard's new manifests. A log that ends at an obstacle is left as it is, so that the rows before it are copied.
async fn refresh(source: &BranchView, shard: ShardId) -> Result<()> {
    let view = source.readable(shard).await.map_err(Fault::in_source)?;
    let (None, Some(rows)) = (view.obstacle(), view.rows_of(&source.branch().name)) else { return Ok(()) };
    let found = rows.log().refresh_own().await.map_err(Fault::in_source)?;
    if rows.log().next_number().get() % MANIFESTS_PER_RELOAD < found {
        rows.log().refresh().await.map_err(Fault::in_source)?;
    }
    Ok(())
}

/// Like [`refresh`], but first checks that the source still has the last manifest that was read.
async fn check_and_refresh(source: &BranchView, shard: ShardId) -> Result<()> {
    let view = source.readable(shard).await.map_err(Fault::in_source)?;
    if let Some(rows) = view.rows_of(&source.branch().name) {
        rows.log().check_end().await.map_err(Fault::in_source)?;
    }
    refresh(source, shard).await
}

/// At the base level, a node may have stored a closed timestamp before its manifests.
async fn check_unmet(source: &BranchView, Unmet { key, shard }: &Unmet) -> Result<()> {
    if source.highest_level(*shard).await.map_err(Fault::in_source)? == FeatureLevel::BASE {
        return Ok(());
    }
    Err(Fault::corruption(format!(
        "the source has lost the last manifests of shard {shard}, to which {key} refers"
    )))
}
