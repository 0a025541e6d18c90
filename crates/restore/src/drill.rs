//! Restore drills: restore a branch into a scratch directory, start a real node on it, and compare the node with the archive.
//!
//! A drill runs the same code as [`hydrate()`], but the new branch exists only in memory. It writes only a hold and its report to the
//! archive.

mod comparison;
mod error;
mod images;
mod node;
mod scratch;
mod target;

use std::path::PathBuf;
use std::time::Duration;

use duramen_archive::{BranchView, DrillReport, Hold, Store};
use duramen_types::{BranchName, NodeId};

pub use self::error::DrillError;
use self::node::DrillNode;
use self::scratch::Scratch;
use crate::expiry::HoldGuard;
use crate::{HydrateOptions, Observer, Plan, Step, Target, hydrate};

type Result<T> = std::result::Result<T, DrillError>;

/// Options for [`drill()`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct DrillOptions {
    /// The directory in which the drill creates its private subdirectory.
    pub scratch: PathBuf,
    /// The `duramen` binary.
    pub duramen: PathBuf,
    /// If `None`, drills alternate between the recovery point and a random retained time, and repeat the target of a failed drill.
    pub target: Option<Target>,
    /// The bytes that must stay free on the scratch directory's file system, which a running node may share.
    pub keep_free: u64,
    /// How many objects are downloaded at once; the default of [`HydrateOptions`] if `None`.
    pub parallelism: Option<usize>,
    /// Receives the progress of the download and of the comparison, which each count the size of the restore once.
    pub observer: Observer,
}

impl DrillOptions {
    pub fn new(scratch: PathBuf, duramen: PathBuf, keep_free: u64) -> Self {
        Self { scratch, duramen, target: None, keep_free, parallelism: None, observer: Observer::default() }
    }
}

/// A drill that has passed or failed, and whose report is stored.
#[derive(Debug)]
#[non_exhaustive]
pub struct DrillOutcome {
    pub report: DrillReport,
    /// The report's key in the archive.
    pub key: String,
    /// The error that the report's `failure` describes.
    pub error: Option<DrillError>,
    /// The earlier target of a failed drill that this pass has cleared without testing it.
    pub untested_failure: Option<duramen_types::HybridTime>,
}

/// Chooses a target as [`drill()`] does, and checks that its objects exist and fit the disk. Writes nothing.
pub async fn plan_drill(store: &Store, branch: &BranchName, options: &DrillOptions) -> Result<Plan> {
    let (_, plan) =
        target::plan(store, options.target.as_ref(), &mut DrillReport::new(branch.clone())).await?;
    scratch::check_space(options, &plan)?;
    Ok(plan)
}

/// Runs a drill of `branch`, stores its report, and removes its scratch data. It stops early when `cancelled` completes.
///
/// A failed drill is an `Ok` whose report names the failure. An `Err` means that no report was stored: the drill was cancelled, another
/// drill is running, the branch or the requested target doesn't exist, or the archive can't be written.
pub async fn drill(
    store: &Store,
    branch: &BranchName,
    options: &DrillOptions,
    cancelled: impl Future<Output = ()>,
) -> Result<DrillOutcome> {
    let scratch = match Scratch::lock(&options.scratch) {
        Err(error @ DrillError::AlreadyRunning(_)) => return Err(error),
        scratch => scratch,
    };
    let hold = HoldGuard::place(store, branch, "a restore drill is running").await?;
    let mut report = DrillReport::new(branch.clone());
    let started = store.clock().monotonic();
    let (result, _lock) = match scratch {
        Ok(scratch) => {
            let result = tokio::select! {
                biased;
                () = cancelled => Err(DrillError::Cancelled),
                result = Box::pin(run(store, &scratch, &hold, options, &mut report)) => result,
            };
            // Before the report, which may need the space if the archive is a directory.
            (result.and(scratch.clear()), Some(scratch))
        }
        Err(error) => (Err(error), None),
    };
    report.time = store.clock().now();
    report.took_ms = millis_since(store, started);
    // The verifier's credentials may not delete. The hold then lapses.
    hold.release().await;
    let error = match result {
        Err(error @ DrillError::Cancelled) => return Err(error),
        Err(error) if options.target.is_some() && error.is_about_target() => return Err(error),
        result => result.err(),
    };
    report.failure = error.as_ref().map(DrillError::with_causes);
    let untested_failure = match error {
        None => Box::pin(target::untested_failure(store, &report)).await?,
        Some(_) => None,
    };
    let key = report.write(store).await.inspect_err(|_| {
        tracing::error!(
            passed = report.passed(),
            failure = report.failure,
            "cannot store the drill's report"
        );
    })?;
    Ok(DrillOutcome { report, key: key.to_string(), error, untested_failure })
}

async fn run(
    store: &Store,
    scratch: &Scratch,
    hold: &HoldGuard,
    options: &DrillOptions,
    report: &mut DrillReport,
) -> Result<()> {
    if let Some(abandoned) = scratch.abandoned_hold() {
        // If this fails, the hold lapses.
        let _ = Hold::release(store, abandoned).await;
    }
    scratch.clear()?;
    scratch.note_hold(hold.id())?;
    let started = store.clock().monotonic();
    let (view, plan) = target::plan(store, options.target.as_ref(), report).await?;
    report.bytes = plan.reach.unwrap_or_default().bytes;
    scratch::check_space(options, &plan)?;
    restore(&view, &plan, scratch, options).await?;
    let node = DrillNode::start(&options.duramen, scratch).await?;
    report.restore_ms = millis_since(store, started);
    node.run(async |client| {
        comparison::compare(client, &view, &plan, &scratch.data(), &options.observer, report).await
    })
    .await
}

async fn restore(view: &BranchView, plan: &Plan, scratch: &Scratch, options: &DrillOptions) -> Result<()> {
    let defaults = HydrateOptions::new(NodeId::new(1));
    let observer = options.observer.clone();
    let options = HydrateOptions {
        copy: true,
        parallelism: options.parallelism.unwrap_or(defaults.parallelism),
        observer: Observer::new(move |step| match step {
            Step::Planned { objects, bytes } => {
                observer.tell(Step::Planned { objects, bytes: bytes.saturating_mul(2) })
            }
            done @ Step::Done { .. } => observer.tell(done),
        }),
        ..defaults
    };
    // The hold protects the planned position, even if the retention horizon passes it now.
    let store = view.store().with_writes_in_memory().ignoring_floor();
    hydrate(&store, &plan.branch, &Target::Position(plan.into()), &scratch.data(), &options).await?;
    Ok(())
}

fn millis_since(store: &Store, start: Duration) -> u64 {
    u64::try_from(store.clock().monotonic().saturating_sub(start).as_millis()).unwrap_or(u64::MAX)
}
