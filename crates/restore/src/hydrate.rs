//! Creates a branch and downloads its history into a data directory.
//!
//! Each step is safe to repeat after a crash at any point:
//!
//! 1. `restore.json` is written. From then on, no node starts on the directory ([`duramen_wal::datadir`]).
//! 2. One PUT creates the branch, which protects the objects that it references from expiry. A second PUT claims the branch, so that no
//!    other restore can use it. Then the retention horizon is checked, once.
//! 3. The segments that the restore position needs, and the snapshots that replay starts from, are downloaded, verified and renamed to
//!    `hydrated/<key>`. The archive reader finds them there under their archive keys.
//! 4. Their manifests are summarised in `outline/`, so that a node can read them while the archive is unreachable.
//! 5. `node.json` binds the directory to the branch, with a new cluster id.
//! 6. The activation marker allows a node to start.

mod dry_run;
mod fetch;
mod level;
mod rewritten;

use std::path::Path;
use std::sync::Arc;

use duramen_archive::second_archive::check_not_attached;
use duramen_archive::{Blocking, Branch, BranchView, Identity, Owner, Store};
use duramen_failpoint::Point;
use duramen_text::when;
use duramen_types::{ArchiveId, BranchName, ClusterId, FeatureLevel, HybridTime, NodeId};
use duramen_wal::datadir::{self, DataDir, FORMAT_VERSION, NodeDescription, RestoreDescription};
use duramen_wal::{Disk, RealDisk};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use self::rewritten::RewrittenTail;
use crate::continuation::name;
use crate::expiry::{self, HoldGuard};
use crate::{Error, Observer, Plan, Position, Reach, Result, Target, branch, plan, salvage};

/// The limit on concurrent downloads, each of which holds up to about 12 MiB, and on concurrently verified shards.
pub const MAX_PARALLELISM: usize = 16;

/// Options for [`hydrate`].
#[derive(Debug, Clone)]
pub struct HydrateOptions {
    /// The node that will run on the directory.
    pub node: NodeId,
    /// The branch to create. If `None`, the name is derived from the parent's name and the restore time. An existing branch of that name is
    /// reused if it starts at the same position and has no owner yet.
    pub branch: Option<BranchName>,
    /// Whether the restore is a copy for inspection or a drill. The default name of a copy starts with `copy-`, and
    /// [`meant`](crate::meant()) never treats a copy as a successor.
    pub copy: bool,
    /// How many objects are downloaded at once, 1 to [`MAX_PARALLELISM`]. Eight times as many small objects are prefetched, up to 32.
    pub parallelism: usize,
    /// A human-readable description of the branch's creator.
    pub creator: String,
    /// Report what would be done, and write nothing. A dry run applies the same checks as a real restore.
    pub dry_run: bool,
    pub observer: Observer,
    /// The disk that the directory is on.
    pub disk: Arc<dyn Disk>,
    /// Where blocking disk operations run.
    pub blocking: Blocking,
}

impl HydrateOptions {
    /// The defaults, for one node.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            branch: None,
            copy: false,
            parallelism: 4,
            creator: "duramen-restore".to_owned(),
            dry_run: false,
            observer: Observer::default(),
            disk: Arc::new(RealDisk),
            blocking: Blocking::Threads,
        }
    }
}

/// The result of a restore into a directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HydrateReport {
    pub branch: BranchName,
    pub plan: Plan,
    /// Whether this was a dry run, which wrote nothing.
    pub dry_run: bool,
    /// The objects that this run downloaded, or would download in a dry run. `present` counts those from an earlier run.
    pub fetched: Reach,
    pub present: Reach,
    /// Whether this run resumed an earlier one.
    pub resumed: bool,
    pub note: Option<String>,
}

/// The state that `restore.json` stores so that an interrupted restore can resume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Details {
    pub archive: ArchiveId,
    pub parent: BranchName,
    pub branch: BranchName,
    pub node: NodeId,
    /// The owner of the new branch. It is chosen once and reused on resume.
    pub cluster: ClusterId,
    pub started: HybridTime,
    pub plan: Plan,
    /// Whether the retention horizon was checked after the branch was created, and had not passed the restore position. From then on,
    /// expiry is certain to see the branch.
    #[serde(default)]
    pub looked: bool,
    /// Set if the restore is a step of a salvage, which only `salvage` may finish. Releases without `salvage` reject the field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub salvage: Option<salvage::Inputs>,
    /// The entries after `plan`, if the restore must abort transactions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tail: Option<RewrittenTail>,
}

/// Restores `parent` at `target` into the directory `to`, as a new branch that a node can be started on.
///
/// `to` must be new or empty, or hold an interrupted run of this same restore, which is then finished. On `Ok` everything is durable and
/// verified, and a node can start on the directory. Until then a node fails to start there and says why.
///
/// Dropping the future or killing the process is safe at any moment: another call resumes, and doesn't download completed objects again.
/// Uses about 12 MiB of memory per concurrent download.
pub async fn hydrate(
    store: &Store,
    parent: &BranchName,
    target: &Target,
    to: &Path,
    options: &HydrateOptions,
) -> Result<HydrateReport> {
    hydrate_and_parent(store, parent, target, to, options).await.map(|(report, _)| report)
}

/// Like [`hydrate`], but also returns the view of the parent, so that the caller doesn't have to read it again. A dry run or a resumed
/// restore returns no view.
pub async fn hydrate_and_parent(
    store: &Store,
    parent: &BranchName,
    target: &Target,
    to: &Path,
    options: &HydrateOptions,
) -> Result<(HydrateReport, Option<BranchView>)> {
    if !check_empty(&options.disk, to)? {
        if options.dry_run {
            return Ok((dry_run::new_restore(store, parent, target, to, options).await?, None));
        }
        let mut parent_view = None;
        // Nothing is created in the directory before `restore.json` can be written, so an earlier failure leaves it empty.
        let restore = async {
            let (view, mut details) = choose(store, parent, target, options).await?;
            let dir = begin(&view, &mut details, to, options).await?;
            let resumed = false;
            finish(store, Some(parent_view.insert(view)), &dir, details, resumed, options).await
        };
        return Ok((restore_under_hold(store, parent, to, restore).await?, parent_view));
    }
    let dir = open(&options.disk, to)?;
    if let Some(restore) = dir.restore()? {
        let details = details_of(&dir, &restore)?;
        // Don't resume a copy as a real restore: after the next loss, the successor rule would ignore that branch.
        let other_name = match &options.branch {
            Some(name) => *name != details.branch,
            None => options.copy != Branch::is_copy(&details.branch),
        };
        if details.parent != *parent || details.plan.target != *target || other_name {
            let at = when::format(details.plan.time);
            let started = format!(
                "branch {} at {at}, as branch {}. Finish that restore with `duramen-restore hydrate --to {}` and no target, or use \
                 another directory",
                details.parent,
                details.branch,
                to.display()
            );
            return Err(Error::OtherRestore { dir: to.to_owned(), started });
        }
        return Ok((resume_from(store, &dir, details, options).await?, None));
    }
    let found = match dir.node()? {
        Some(node) => format!("node.json of node {}", node.node),
        None => "restore.json, which has just disappeared".to_owned(),
    };
    Err(Error::NotEmpty { dir: to.to_owned(), found })
}

/// Finishes the restore that was begun in `to`, whatever its target was; see [`hydrate`].
pub async fn resume(store: &Store, to: &Path, options: &HydrateOptions) -> Result<HydrateReport> {
    let nothing = || Error::NothingToResume { dir: to.to_owned() };
    // Opening would create it.
    if !check_empty(&options.disk, to)? {
        return Err(nothing());
    }
    let dir = open(&options.disk, to)?;
    let restore = dir.restore()?.ok_or_else(nothing)?;
    let details = details_of(&dir, &restore)?;
    resume_from(store, &dir, details, options).await
}

/// The source branch of the restore that was begun in `to`, if there is one. Creates nothing in the directory.
pub fn begun(to: &Path, options: &HydrateOptions) -> Result<Option<BranchName>> {
    if !check_empty(&options.disk, to)? {
        return Ok(None);
    }
    let dir = DataDir::open_to_look(Arc::clone(&options.disk), to)?;
    let Some(restore) = dir.restore()? else { return Ok(None) };
    Ok(Some(details_of(&dir, &restore)?.parent))
}

/// Finishes an interrupted restore or, in a dry run, reports what remains.
async fn resume_from(
    store: &Store,
    dir: &DataDir,
    details: Details,
    options: &HydrateOptions,
) -> Result<HydrateReport> {
    match options.dry_run {
        true => dry_run::resumed_restore(store, dir, details, options).await,
        false => {
            identity(store, dir, &details).await?;
            // Once the retention horizon has passed the restore position, only the new branch retains it.
            let held = if details.looked { &details.branch } else { &details.parent }.clone();
            let resumed = true;
            restore_under_hold(store, &held, dir.root(), finish(store, None, dir, details, resumed, options))
                .await
        }
    }
}

/// Restores under a hold on `branch`.
async fn restore_under_hold(
    store: &Store,
    branch: &BranchName,
    to: &Path,
    restore: impl Future<Output = Result<HydrateReport>>,
) -> Result<HydrateReport> {
    let guard = HoldGuard::place(store, branch, &format!("being restored to {}", to.display())).await?;
    let report = Box::pin(restore).await;
    let note = guard.release().await;
    report.map(|report| HydrateReport { note: expiry::join_notes(report.note, note), ..report })
}

/// Fails if the directory belongs to a node or contains other files. Returns whether a restore has begun in it. Writes nothing.
pub(crate) fn check_empty(disk: &Arc<dyn Disk>, to: &Path) -> Result<bool> {
    let unreadable = |path: &Path, source| {
        let path = path.to_owned();
        Error::NoDirectory { dir: to.to_owned(), action: "list", path, source }
    };
    let names = |dir: &Path| match disk.list(dir) {
        Ok(names) => Ok(names),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(source) => Err(unreadable(dir, source)),
    };
    let here = names(to)?;
    let has = |wanted: &str| here.iter().any(|name| name == wanted);
    if has("restore.json") {
        return Ok(true);
    }
    if has(datadir::NODE) {
        return Err(Error::NotEmpty { dir: to.to_owned(), found: datadir::NODE.to_owned() });
    }
    let mut others = datadir::others_in(&**disk, to).map_err(|source| unreadable(to, source))?;
    // The runbook tells operators to move a lost node's files aside under such names.
    others.retain(|name| !name.starts_with("lost."));
    // WAL files without `node.json` are left over from something else.
    let log = names(&to.join("wal"))?.into_iter().next().map(|name| format!("wal/{name}"));
    match others.into_iter().next().or(log) {
        Some(found) => Err(Error::NotEmpty { dir: to.to_owned(), found }),
        None => Ok(false),
    }
}

/// Opens the directory even if a restore into it is unfinished. Creates it if it doesn't exist.
pub(crate) fn open(disk: &Arc<dyn Disk>, to: &Path) -> Result<DataDir> {
    DataDir::open_unfinished(Arc::clone(disk), to).map_err(|error| match error {
        datadir::Error::Io { action: action @ "create", path, source } => {
            Error::NoDirectory { dir: to.to_owned(), action, path, source }
        }
        other => other.into(),
    })
}

/// Opens a directory that was found empty, unless another process has begun to use it since.
pub(crate) fn open_unused(disk: &Arc<dyn Disk>, to: &Path) -> Result<DataDir> {
    let dir = open(disk, to)?;
    if dir.restore()?.is_some() || dir.node()?.is_some() {
        let found = "files of another restore or node that has just started".to_owned();
        return Err(Error::NotEmpty { dir: to.to_owned(), found });
    }
    Ok(dir)
}

fn details_of(dir: &DataDir, restore: &RestoreDescription) -> Result<Details> {
    if salvage::Inputs::of(restore).is_some() {
        let dir_path = dir.root().to_owned();
        return Err(match dir.is_activated()? {
            true => Error::NotEmpty { dir: dir_path, found: datadir::NODE.to_owned() },
            // Activating it would start a node without the survivors' records.
            false => Error::OtherRestore { dir: dir_path, started: salvage::RERUN_HINT.to_owned() },
        });
    }
    let details: Details = serde_json::from_value(restore.details.clone()).map_err(|error| {
        let started = format!(
            "{}; its restore.json can't be read ({error}), so use another directory",
            restore.progress
        );
        Error::OtherRestore { dir: dir.root().to_owned(), started }
    })?;
    match dir.is_activated()? {
        true => Err(Error::AlreadyRestored { dir: dir.root().to_owned(), branch: details.branch }),
        false => Ok(details),
    }
}

/// Starts a restore: records its parameters in `restore.json` and creates the branch.
pub(crate) async fn begin(
    view: &BranchView,
    details: &mut Details,
    to: &Path,
    options: &HydrateOptions,
) -> Result<DataDir> {
    let store = view.store();
    let dir = open_unused(&options.disk, to)?;
    loop {
        note(&dir, store, details, "nothing is downloaded yet".to_owned())?;
        duramen_failpoint::reached(Point::HydrateNoted);
        match create_branch(store, view, details, &options.creator).await {
            // A concurrent restore to the same point in time took the name.
            Err(Error::Archive(duramen_archive::Error::BranchExists { .. })) if options.branch.is_none() => {
                details.branch = free_name(store, &details.parent, details.plan.time, options.copy).await?;
            }
            created => return created.map(|()| dir),
        }
    }
}

/// Chooses the restore position, an available branch name and the cluster id. Writes nothing.
async fn choose(
    store: &Store,
    parent: &BranchName,
    target: &Target,
    options: &HydrateOptions,
) -> Result<(BranchView, Details)> {
    let view = BranchView::open(store, parent).await?;
    let (start, tail) = Box::pin(RewrittenTail::split(&view, plan(&view, target).await?)).await?;
    let details = Details { tail, ..name(&view, start, options).await? };
    Ok((view, details))
}

/// Chooses the new branch and cluster for a plan of `view`; writes nothing.
pub(crate) async fn name(view: &BranchView, plan: Plan, options: &HydrateOptions) -> Result<Details> {
    let store = view.store();
    let parent = &view.branch().name;
    if options.branch.is_none() && !options.copy {
        check_not_attached(store, branch::NAME_ADVICE).await?;
    }
    let branch = match &options.branch {
        Some(name) => name.clone(),
        // Nothing is archived yet, so the restore position has no time.
        None if plan.time == HybridTime::ZERO => {
            free_name(store, parent, view.branch().created, options.copy).await?
        }
        None => free_name(store, parent, plan.time, options.copy).await?,
    };
    let details = Details {
        archive: plan.archive,
        parent: parent.clone(),
        branch,
        node: options.node,
        cluster: ClusterId::from_random(store.random().bytes16()),
        started: store.clock().now(),
        plan,
        looked: false,
        salvage: None,
        tail: None,
    };
    // Reject a name that is taken before anything is written.
    if let Some(found) = Branch::open_if_present(store, &details.branch).await? {
        check_reusable(store, &found, view.branch(), &details).await?;
    }
    Ok(details)
}

/// The first default name that is free. Several directories may be restored to the same point in time.
async fn free_name(store: &Store, parent: &BranchName, time: HybridTime, copy: bool) -> Result<BranchName> {
    let mut number = 1_u32;
    loop {
        let name = name::numbered(parent, time, copy, number);
        if Branch::open_if_present(store, &name).await?.is_none() {
            return Ok(name);
        }
        number = number.saturating_add(1);
    }
}

async fn create_branch(store: &Store, view: &BranchView, details: &Details, creator: &str) -> Result<()> {
    branch::create(store, view, Some(&details.branch), &details.plan, creator).await?;
    claim_branch(store, details).await
}

/// Claims the branch for the new cluster before anything is downloaded, so that the second of two restores to one branch fails early.
async fn claim_branch(store: &Store, details: &Details) -> Result<()> {
    match Owner::claim(store, &details.branch, details.cluster).await {
        Ok(_) => Ok(()),
        Err(duramen_archive::Error::Owned { url, branch, .. }) => {
            Err(duramen_archive::Error::BranchExists { url, branch }.into())
        }
        Err(error) => Err(error.into()),
    }
}

/// Fails unless the existing branch can be reused: it starts at the same position and no other cluster owns it.
async fn check_reusable(store: &Store, found: &Branch, parent: &Branch, details: &Details) -> Result<()> {
    let owner = Owner::read(store, &details.branch).await?;
    let ours = owner.is_none_or(|owner| owner.cluster == details.cluster);
    if ours && branch::is_reusable(store, found, parent, &details.plan.cut()).await? {
        return Ok(());
    }
    let url = Arc::clone(store.url());
    let branch = details.branch.clone();
    Err(duramen_archive::Error::BranchExists { url, branch }.into())
}

/// Runs every step after the first. Each step skips the work that an earlier run completed.
fn finish<'a>(
    store: &'a Store,
    parent: Option<&'a BranchView>,
    dir: &'a DataDir,
    mut details: Details,
    resumed: bool,
    options: &'a HydrateOptions,
) -> BoxFuture<'a, Result<HydrateReport>> {
    Box::pin(async move {
        let Downloaded { node, level, fetched, note } =
            download(store, parent, dir, &mut details, resumed, true, options).await?;
        match &details.tail {
            Some(tail) => {
                dir.bind_at(&node, level.max(tail.write(store, dir, &details, options).await?))?;
                dir.stamp_after(tail.end.time)?;
            }
            None => _ = dir.bind_at(&node, level)?,
        }
        duramen_failpoint::reached(Point::HydrateBound);
        dir.activate(store.clock().now())?;
        duramen_failpoint::reached(Point::HydrateActivated);
        let report = report(details, fetched);
        Ok(HydrateReport { resumed, note: expiry::join_notes(report.note, note), ..report })
    })
}

/// A restore that lacks only `node.json` and the activation marker.
pub(crate) struct Downloaded {
    /// The content to write to `node.json`.
    pub node: NodeDescription,
    /// The feature level of the restored state.
    pub level: FeatureLevel,
    pub note: Option<String>,
    fetched: fetch::FetchTotals,
}

/// Steps 2 to 4. The manifests that `parent` has read are not read again.
pub(crate) fn download<'a>(
    store: &'a Store,
    parent: Option<&'a BranchView>,
    dir: &'a DataDir,
    details: &'a mut Details,
    resumed: bool,
    fetches_history: bool,
    options: &'a HydrateOptions,
) -> BoxFuture<'a, Result<Downloaded>> {
    Box::pin(async move {
        let identity = identity(store, dir, details).await?;
        if resumed {
            ensure_branch(store, details, options).await?;
        }
        let view = match parent {
            Some(parent) => parent.open_child(&details.branch).await?,
            None => BranchView::open(store, &details.branch).await?,
        };
        // Expiry never deletes a branch's own restore position, unless the branch is a copy.
        let parent = view.line().find(|branch| branch.name == details.parent && !details.looked);
        let floor = expiry::check_plan(store, parent.unwrap_or(view.branch()), &details.plan).await?;
        if !std::mem::replace(&mut details.looked, true) {
            note(dir, store, details, "nothing is downloaded yet".to_owned())?;
        }
        let mut fetched = fetch::FetchTotals::default();
        if fetches_history {
            fetched = loop {
                match fetch::fetch(&view, dir, details, options).await {
                    Err(error) if error.suspect_in(store) => {}
                    fetched => break fetched?,
                }
            };
            fetch::outline(&view, dir, options).await?;
            note(dir, store, details, "everything is downloaded and verified".to_owned())?;
        }
        let node = NodeDescription {
            format_version: FORMAT_VERSION,
            node: details.node,
            cluster: details.cluster,
            archive: Some(details.archive),
            branch: Some(details.branch.to_string()),
            shards: identity.shards,
            created: details.started,
            cut: view.branch().cut.as_ref().map(|cut| cut.time),
        };
        let level = level::at_restore_position(&view, &details.plan).await?;
        Ok(Downloaded { node, level, fetched, note: expiry::note_on_copy(floor.as_ref(), view.branch()) })
    })
}

/// Builds the report for a restore that completed in its first run.
fn report(details: Details, fetched: fetch::FetchTotals) -> HydrateReport {
    let Details { branch, plan, tail, .. } = details;
    let (plan, note) = tail.map_or((plan, None), |tail| (tail.end, Some(tail.cutoff.describe())));
    let fetch::FetchTotals { fetched, present } = fetched;
    HydrateReport { branch, plan, dry_run: false, fetched, present, resumed: false, note }
}

/// Reads the archive's identity, and fails if the restore began with a different archive.
async fn identity(store: &Store, dir: &DataDir, details: &Details) -> Result<Identity> {
    let identity = Identity::open(store).await?;
    if identity.archive == details.archive {
        return Ok(identity);
    }
    let url = Arc::clone(store.url());
    let dir = dir.root().to_owned();
    Err(Error::OtherArchive { dir, url, expected: details.archive, found: identity.archive })
}

/// Creates and claims the branch if the first run was interrupted before doing so. If the branch is missing, the plan is checked again
/// first.
async fn ensure_branch(store: &Store, details: &Details, options: &HydrateOptions) -> Result<()> {
    let parent = Branch::open(store, &details.parent).await?;
    if let Some(found) = Branch::open_if_present(store, &details.branch).await? {
        check_reusable(store, &found, &parent, details).await?;
        return claim_branch(store, details).await;
    }
    let view = BranchView::open(store, &details.parent).await?;
    plan(&view, &Target::Position(Position::from(&details.plan))).await?;
    create_branch(store, &view, details, &options.creator).await
}

/// Records the restore's progress in `restore.json`.
pub(crate) fn note(dir: &DataDir, store: &Store, details: &Details, progress: String) -> Result<()> {
    let json = serde_json::to_value(details).expect("the details of a restore have only text keys");
    let progress = match details.salvage {
        Some(_) => format!("{progress}; {}", salvage::RERUN_HINT),
        None => progress,
    };
    Ok(dir.note_restore(&RestoreDescription {
        format_version: FORMAT_VERSION,
        source: store.url().to_string(),
        branch: details.parent.to_string(),
        progress,
        details: json,
    })?)
}
