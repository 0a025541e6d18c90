//! Follows a committed restore until its cluster is writable, and finds what has stayed on the replaced branch.

use duramen_archive::cluster_restore::{
    Carried, Founding, RestoreReport, RestoreStage, SchemaError, later_schemas,
};
use duramen_archive::second_archive::attached;
use duramen_archive::{Branch, BranchView, ClosedTimes, Store, last_token_table};
use duramen_types::{BranchName, HybridTime};
use serde::Serialize;

use super::{ClusterOptions, StayingWrites};
use crate::{Result, Target, plan};

/// The result of a restore whose cluster is writable.
#[derive(Debug, Clone, Serialize)]
pub struct ClusterOutcome {
    /// The branch that served the clients before.
    pub previous: BranchName,
    /// The recovery point of `previous`. A restore to that time undoes this one.
    pub previous_end: HybridTime,
    pub leaves: StayingWrites,
    /// See [`ClusterSummary::aborted_transactions`](super::ClusterSummary::aborted_transactions).
    pub aborted_transactions: u64,
    /// The branch that was restored, which has the later commits of those transactions.
    pub parent: BranchName,
    /// The nodes' folders that may have records or other changes which the archive lacks.
    pub stranded: Vec<String>,
    /// What the restored cluster should have, but lacks.
    pub missed: Vec<String>,
}

/// A restore branch whose file exists.
#[derive(Debug)]
pub struct CommittedRestore {
    store: Store,
    branch: Branch,
    /// The plan's view of the last serving branch, which saves reading its manifests again.
    planned_source: Option<BranchView>,
}

impl CommittedRestore {
    pub(super) fn new(store: &Store, branch: Branch, planned_source: Option<BranchView>) -> Self {
        Self { store: store.clone(), branch, planned_source }
    }

    /// Returns the restore that has created `current`, if the command with these options and this confirmation is a repeat of it.
    pub async fn repeated(
        store: &Store,
        current: &BranchName,
        options: &ClusterOptions,
    ) -> Result<Option<Self>> {
        let branch = Branch::open(store, current).await?;
        let is_confirmed = branch.replaces().is_some_and(|replaced| options.may_replace(replaced));
        if !is_confirmed || options.dry_run || !options.matches(&branch) {
            return Ok(None);
        }
        let restore = Self::new(store, branch, None);
        Ok(if restore.is_from_other_location().await? { None } else { Some(restore) })
    }

    /// Whether the restore was copied or moved here. Its reports have stayed behind, so it would seem unfinished for ever.
    async fn is_from_other_location(&self) -> Result<bool> {
        if attached(&self.store).await?.is_some_and(|state| state.has_copied(&self.branch)) {
            return Ok(true);
        }
        // A founder reports before it founds the branch.
        Ok(Founding::read(&self.store, &self.branch.name).await?.is_some() && self.report().await?.is_none())
    }

    pub async fn is_finished(&self) -> Result<bool> {
        Ok(self.report().await?.is_some_and(|report| report.stage == RestoreStage::Writable))
    }

    pub const fn branch(&self) -> &Branch {
        &self.branch
    }

    /// The nodes' newest report; `None` until one of them has become the founder.
    pub async fn report(&self) -> Result<Option<RestoreReport>> {
        Ok(RestoreReport::newest(&self.store, &self.branch.name).await?)
    }

    /// Compares the replaced branch with what the founder has taken from it. Returns `None` if the branch is not founded.
    pub async fn outcome(&self, target: &Target) -> Result<Option<ClusterOutcome>> {
        let Some(founding) = Founding::read(&self.store, &self.branch.name).await? else { return Ok(None) };
        let source = match &self.planned_source {
            // A view with a gap can't be refreshed.
            Some(view) if view.branch().name == founding.source && view.refresh().await.is_ok() => {
                view.clone()
            }
            _ => BranchView::open(&self.store, &founding.source).await?,
        };
        let closed = ClosedTimes::of(&source).await?;
        let (leaves, mut missed) = futures::try_join!(
            StayingWrites::count(&source, &closed, &self.branch, target),
            self.missed_by_founder(&source, &founding.carried),
        )?;
        let announced = self.branch.restore.as_ref().map_or(0, |restore| restore.leaves);
        let stranded = RestoreReport::stranded(&self.store, &self.branch.name).await?;
        if target.is_latest() && (leaves.total() > announced || leaves.or_more) {
            missed.push("records or other changes that were archived after the plan".to_owned());
        }
        // A folder from an earlier restore has nothing that this one should have taken over.
        if stranded.iter().any(|(_, branch)| *branch == founding.source) {
            let schemas = self.branch.restore.as_ref().and_then(|restore| restore.schemas.as_ref());
            if target.is_latest() {
                missed.push("records or other changes that were never archived".to_owned());
            } else if let Some(topic) = schemas
                && !founding.carried.schemas.is_empty()
            {
                missed.push(format!("writes that were never archived, and may include records of {topic}"));
            }
        }
        for stream in self.branch.restore.iter().flat_map(|restore| &restore.stalls) {
            missed.push(format!("a running stream restore of {stream} with an expired source"));
        }
        let parent = self.branch.ancestry.last().map_or(&founding.source, |parent| &parent.branch).clone();
        Ok(Some(ClusterOutcome {
            parent,
            previous: founding.source,
            previous_end: closed.latest(),
            leaves,
            aborted_transactions: self.branch.restore.as_ref().map_or(0, |restore| restore.aborts),
            stranded: stranded.into_iter().map(|(folder, _)| folder).collect(),
            missed,
        }))
    }

    async fn missed_by_founder(&self, source: &BranchView, carried: &Carried) -> Result<Vec<String>> {
        let (Some(restore), Some(cut)) = (&self.branch.restore, &self.branch.cut) else {
            return Ok(Vec::new());
        };
        let history = plan::history(source);
        let mut missed = Vec::new();
        if restore.tokens
            && Carried::new(last_token_table(&history, source).await?.as_deref(), &[]).tokens
                != carried.tokens
        {
            missed.push("changes of tokens, which may include revocations".to_owned());
        }
        if let Some(topic) = &restore.schemas {
            let restored = source.open_child(&self.branch.name).await?;
            match later_schemas(&history, source, (&restored, cut), topic).await {
                Ok(later) if Carried::new(None, &later).schemas == carried.schemas => {}
                Err(SchemaError::History(error)) => return Err(error.into()),
                Ok(_) | Err(SchemaError::Conflict { .. }) => missed.push(format!("records of {topic}")),
            }
        }
        Ok(missed)
    }
}
