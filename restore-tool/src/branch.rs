//! A new branch at a cut of another one: a few requests for each shard, one PUT, no data copied.

use duramen_archive::{Branch, BranchView, Cut, Store};
use duramen_failpoint::Point;
use duramen_types::BranchName;
use futures::future::BoxFuture;
use serde::Serialize;

use crate::continuation::name;
use crate::expiry::{self, Guard};
use crate::{Error, Plan, Result, Target, plan};

/// How a branch is made.
#[derive(Debug, Clone)]
pub struct BranchOptions {
    /// Who makes it, for people.
    pub creator: String,
    /// Plan only, and write nothing.
    pub dry_run: bool,
}

impl Default for BranchOptions {
    fn default() -> Self {
        Self { creator: "duramen-restore".to_owned(), dry_run: false }
    }
}

/// What [`branch()`] did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BranchReport {
    pub branch: BranchName,
    pub plan: Plan,
    /// `false` where this very branch was there already, made by an earlier run, and for a dry run.
    pub created: bool,
    /// Something worth knowing that keeps nobody from using the branch.
    pub note: Option<String>,
}

/// Creates the branch `name` at the `target` of `parent`; without a name, one is made of the parent and the instant.
///
/// Writes a hold, then chooses the cut, then writes the branch with one PUT, looks at the floor, and drops the hold. The parent is untouched
/// and may be in use. On `Ok` the branch is durable. Running it again after an interruption with the same name and a
/// fixed target finds the branch and succeeds; a branch of that name with another cut is refused.
pub async fn branch(
    store: &Store,
    parent: &BranchName,
    name: Option<&BranchName>,
    target: &Target,
    options: &BranchOptions,
) -> Result<BranchReport> {
    branch_and_parent(store, parent, name, target, options).await.map(|(report, _)| report)
}

/// Like [`branch()`]; also gives the parent as it was read for it, for whoever wants to know more of it without reading it again.
pub async fn branch_and_parent(
    store: &Store,
    parent: &BranchName,
    name: Option<&BranchName>,
    target: &Target,
    options: &BranchOptions,
) -> Result<(BranchReport, BranchView)> {
    if options.dry_run {
        let view = BranchView::open(store, parent).await?;
        let plan = plan::cut_to_start(&view, target).await?;
        let branch = named(store, &view, name, &plan).await?;
        return Ok((BranchReport { branch, plan, created: false, note: None }, view));
    }
    let guard = Guard::place(store, parent, "a branch is being created").await?;
    let made = async {
        let view = BranchView::open(store, parent).await?;
        let plan = plan::cut_to_start(&view, target).await?;
        let (branch, created) = create(store, &view, name, &plan, &options.creator).await?;
        let floor = expiry::look(store, view.branch(), &plan).await?;
        let note = expiry::note_on_copy(floor.as_ref(), &branch);
        Ok::<_, Error>((BranchReport { branch: branch.name, plan, created, note }, view))
    };
    let made = made.await;
    let note = guard.release().await;
    made.map(|(report, view)| (BranchReport { note: expiry::both(report.note, note), ..report }, view))
}

/// Writes the branch of a plan, or finds that it is there; whether it was written.
pub(crate) fn create<'a>(
    store: &'a Store,
    view: &'a BranchView,
    name: Option<&'a BranchName>,
    plan: &'a Plan,
    creator: &'a str,
) -> BoxFuture<'a, Result<(Branch, bool)>> {
    Box::pin(async move {
        let name = named(store, view, name, plan).await?;
        let branch = Branch::child(store, view.branch(), name.clone(), plan.cut(), creator)?;
        duramen_failpoint::reached(Point::BranchPlanned);
        match branch.create(store).await {
            Ok(()) => {
                duramen_failpoint::reached(Point::BranchCreated);
                Ok((branch, true))
            }
            Err(error @ duramen_archive::Error::BranchExists { .. }) => {
                let found = Branch::open(store, &name).await?;
                if is_same(&found, view.branch(), &plan.cut()) {
                    Ok((found, false))
                } else {
                    Err(error.into())
                }
            }
            Err(error) => Err(error.into()),
        }
    })
}

/// Whether `found` is what branching `parent` at `cut` makes.
pub(crate) fn is_same(found: &Branch, parent: &Branch, cut: &Cut) -> bool {
    found.cut.as_ref() == Some(cut) && found.ancestry.last().is_some_and(|last| last.branch == parent.name)
}

/// The name that was given, or the first of the default ones that no other branch has.
async fn named(
    store: &Store,
    parent: &BranchView,
    name: Option<&BranchName>,
    plan: &Plan,
) -> Result<BranchName> {
    if let Some(name) = name {
        return Ok(name.clone());
    }
    let mut number = 1_u32;
    loop {
        let is_copy = false;
        let name = name::numbered(&parent.branch().name, plan.time, is_copy, number);
        match Branch::open_if_present(store, &name).await? {
            Some(other) if !is_same(&other, parent.branch(), &plan.cut()) => {
                number = number.saturating_add(1)
            }
            _ => return Ok(name),
        }
    }
}
