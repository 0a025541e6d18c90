//! Creates a branch at a restore position of another branch. This takes a few requests per shard and one PUT, and copies no data.

use duramen_archive::second_archive::check_not_attached;
use duramen_archive::{Branch, BranchView, Cut, DeletionMarker, Store};
use duramen_failpoint::Point;
use duramen_types::{BranchName, FeatureLevel};
use futures::future::BoxFuture;
use serde::Serialize;

use crate::continuation::name;
use crate::expiry::{self, HoldGuard};
use crate::transactions::Cutoff;
use crate::{Error, Plan, Result, Target, plan};

/// What to do instead of creating a branch with a default name in an attached copy. The source's tools would choose the same name.
pub(crate) const NAME_ADVICE: &str = "to fail over, run `duramen-restore cluster`. For a rehearsal, use --copy, or give the new branch a name \
     that begins with `copy-`";

/// Options for [`branch()`].
#[derive(Debug, Clone)]
pub struct BranchOptions {
    /// A human-readable description of the branch's creator.
    pub creator: String,
    /// Plan only, and write nothing.
    pub dry_run: bool,
}

impl Default for BranchOptions {
    fn default() -> Self {
        Self { creator: "duramen-restore".to_owned(), dry_run: false }
    }
}

/// The result of [`branch()`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BranchReport {
    pub branch: BranchName,
    pub plan: Plan,
    /// `false` if an earlier run already created this exact branch, and for a dry run.
    pub created: bool,
    /// A remark for the user that doesn't prevent use of the branch.
    pub note: Option<String>,
}

/// Creates the branch `name` at `target` of `parent`. The default name is derived from the parent's name and the restore time.
///
/// Places a hold, chooses the restore position, writes the branch with one PUT, checks the retention horizon, and releases the hold. The
/// parent is not modified and may be in use. On `Ok` the branch is durable. After an interruption, running it again with the same name and
/// a fixed target finds the branch and succeeds. Fails if a branch of that name exists at a different position.
pub async fn branch(
    store: &Store,
    parent: &BranchName,
    name: Option<&BranchName>,
    target: &Target,
    options: &BranchOptions,
) -> Result<BranchReport> {
    branch_and_parent(store, parent, name, target, options).await.map(|(report, _)| report)
}

/// Like [`branch()`], but also returns the view of the parent that was used, so that the caller doesn't have to read it again.
pub async fn branch_and_parent(
    store: &Store,
    parent: &BranchName,
    name: Option<&BranchName>,
    target: &Target,
    options: &BranchOptions,
) -> Result<(BranchReport, BranchView)> {
    if options.dry_run {
        let view = BranchView::open(store, parent).await?;
        let plan = plan_start(&view, target).await?;
        let branch = choose_name(store, &view, name, &plan).await?;
        return Ok((BranchReport { branch, plan, created: false, note: None }, view));
    }
    let guard = HoldGuard::place(store, parent, "a branch is being created").await?;
    let made = async {
        let view = BranchView::open(store, parent).await?;
        let plan = plan_start(&view, target).await?;
        let (branch, created) = create(store, &view, name, &plan, &options.creator).await?;
        let floor = expiry::check_plan(store, view.branch(), &plan).await?;
        let note = expiry::join_notes(
            expiry::note_on_copy(floor.as_ref(), &branch),
            note_on_rollback(&view, &plan).await?,
        );
        Ok::<_, Error>((BranchReport { branch: branch.name, plan, created, note }, view))
    };
    let made = made.await;
    let note = guard.release().await;
    made.map(|(report, view)| (BranchReport { note: expiry::join_notes(report.note, note), ..report }, view))
}

async fn plan_start(view: &BranchView, target: &Target) -> Result<Plan> {
    check_not_torn(view, plan::cut_to_start(view, target).await?).await
}

/// A branch writes no entries, so it can't abort the transactions that its position would tear.
pub(crate) async fn check_not_torn(view: &BranchView, plan: Plan) -> Result<Plan> {
    if Cutoff::of(view, &plan).await?.is_some() {
        let reason =
            "it has only a part of a transaction, which `hydrate` can abort but a branch can't".to_owned();
        return Err(Error::Position { reason });
    }
    Ok(plan)
}

/// Warns an operator who is about to stop the cluster for a rollback that merging has ruled out.
async fn note_on_rollback(view: &BranchView, plan: &Plan) -> Result<Option<String>> {
    let is_rollback =
        matches!(&plan.target, Target::Name(name) if name.as_str().starts_with("before-level-"));
    let Some(meta) = plan.shards.first() else { return Ok(None) };
    if !is_rollback || view.horizon().await?.is_none_or(|floor| floor.merging.is_none()) {
        return Ok(None);
    }
    let state = plan::history(view).state_at(&view.shard(meta.shard).await?, meta.cut.end).await?;
    let note = "this archive is merged, so release 0.3.0 can't start on the branch once the first merge is a week old";
    Ok((state.level() < FeatureLevel::MERGING).then(|| note.to_owned()))
}

/// Writes the branch for `plan` unless the same branch already exists. Returns the branch and whether this call wrote it.
pub(crate) fn create<'a>(
    store: &'a Store,
    view: &'a BranchView,
    name: Option<&'a BranchName>,
    plan: &'a Plan,
    creator: &'a str,
) -> BoxFuture<'a, Result<(Branch, bool)>> {
    Box::pin(async move {
        let name = choose_name(store, view, name, plan).await?;
        let branch = Branch::child(store, view.branch(), name.clone(), plan.cut(), creator)?;
        duramen_failpoint::reached(Point::BranchPlanned);
        match branch.create(store).await {
            Ok(()) => {
                duramen_failpoint::reached(Point::BranchCreated);
                Ok((branch, true))
            }
            Err(error @ duramen_archive::Error::BranchExists { .. }) => {
                let found = Branch::open(store, &name).await?;
                if is_reusable(store, &found, view.branch(), &plan.cut()).await? {
                    Ok((found, false))
                } else {
                    Err(error.into())
                }
            }
            Err(error) => Err(error.into()),
        }
    })
}

/// Whether `found` is the result of branching `parent` at `cut`, and has not been deleted since.
pub(crate) async fn is_reusable(store: &Store, found: &Branch, parent: &Branch, cut: &Cut) -> Result<bool> {
    Ok(found.cut.as_ref() == Some(cut)
        && found.restore.is_none()
        && found.ancestry.last().is_some_and(|last| last.branch == parent.name)
        && DeletionMarker::read(store, &found.name).await?.is_none())
}

/// Returns the given name, or else the first default name that no different branch uses.
async fn choose_name(
    store: &Store,
    parent: &BranchView,
    name: Option<&BranchName>,
    plan: &Plan,
) -> Result<BranchName> {
    if let Some(name) = name {
        return Ok(name.clone());
    }
    check_not_attached(store, NAME_ADVICE).await?;
    let mut number = 1_u32;
    loop {
        let is_copy = false;
        let name = name::numbered(&parent.branch().name, plan.time, is_copy, number);
        match Branch::open_if_present(store, &name).await? {
            Some(other) if !is_reusable(store, &other, parent.branch(), &plan.cut()).await? => {
                number = number.saturating_add(1)
            }
            _ => return Ok(name),
        }
    }
}
