//! The daily maintenance run: it expires, merges, thins and sweeps. `docs/internals/merging.md` states the rules.
//!
//! A run changes what readers see only by writing a retention horizon, and each of its horizons directly follows its previous one. So it
//! can be killed at any point, and it stops if any other run or command writes a horizon.
//!
//! | Module | Job |
//! | --- | --- |
//! | `liveness` | which batches and snapshots the retained positions need |
//! | `audit` | finding rewritten segments that must give way to their inputs |
//! | `plan`, `clock_jumps` | choosing the end of the next base, and the segments to rewrite |
//! | `rewrite` | writing those segments and the base |
//! | `commit` | the run's chain of horizons |
//! | `sweep` | deleting the objects that were replaced a week ago |
//! | `erasure_check` | proving that no dead batch is left |
//! | `impact` | what users lose if the horizon moves, for confirmations |
//! | `settings`, `rebuild` | the other commands that write a horizon |

mod audit;
mod clock_jumps;
mod commit;
mod erasure_check;
mod impact;
mod liveness;
mod plan;
mod rebuild;
mod report;
mod rewrite;
mod settings;
mod sweep;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_archive::{Floor, ManifestLog, Store, Usage};
use duramen_text::when;
use duramen_types::ShardId;
use futures::future::BoxFuture;
use uuid::Uuid;

use self::audit::Audit;
use self::commit::Commits;
pub use self::erasure_check::{ErasureCause, ErasureFinding, ErasureReport, ErasureRequest, check_erasure};
#[doc(hidden)]
pub use self::impact::Impact;
use self::liveness::{Liveness, Roots};
use self::plan::{Examination, Planner};
pub use self::rebuild::{RebuildOptions, RebuiltBase, rebuild};
pub use self::report::{MaintenanceReport, MergeReport};
use self::rewrite::Rewrites;
pub use self::settings::{host_new_archive, pause, reset_clock};
use self::sweep::Sweep;
use crate::expiry::{
    self, DAY, DELETION_DELAY, Error, Expiry, HURRIED_DELETION_DELAY, Inventory, Options, Reason,
};
pub use crate::expiry::{EraseRequest, Trigger};

type Result<T> = std::result::Result<T, Error>;

/// An event for a progress display.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Progress {
    /// The run is about to rewrite these segments of a shard.
    Rewriting(Usage),
    /// The run has read a segment of this many bytes.
    Read(u64),
    Sweeping,
}

type Observer<'a> = &'a (dyn Fn(Progress) + Sync);

/// Runs expiry, and in a merged archive all other maintenance. It is safe to run concurrently with nodes, restores and other runs.
///
/// An unreadable object that stops only its own rewrite or sweep is no error, but is listed in [`MergeReport::problems`].
pub fn maintain<'a>(
    store: &'a Store,
    options: &'a Options<'a>,
    trigger: Trigger,
    observer: Observer<'a>,
) -> BoxFuture<'a, Result<MaintenanceReport>> {
    maintain_and_erase(store, options, trigger, None, observer)
}

/// Like [`maintain`], with a request about erasure.
pub fn maintain_and_erase<'a>(
    store: &'a Store,
    options: &'a Options<'a>,
    trigger: Trigger,
    erase: Option<EraseRequest>,
    observer: Observer<'a>,
) -> BoxFuture<'a, Result<MaintenanceReport>> {
    Box::pin(async move {
        let expiry = Box::pin(expiry::run(store, options, trigger, erase)).await?;
        let copy_limit = expiry.held_back.clone();
        let Some(merging) = &expiry.floor.merging else {
            return Ok(MaintenanceReport { expiry: expiry.into_report()?, merging: None, copy_limit });
        };
        let mut report = MergeReport {
            hosted: merging.hosted,
            was_hosted: expiry.was_hosted,
            erases: expiry.floor.erasure().continuous,
            ..MergeReport::default()
        };
        for (name, manifests) in expiry.inventory.legacy_branches() {
            let has_lapsed = expiry.floor.branches.get(&name) == Some(&None);
            if merging.legacy.get(&name) != Some(&manifests) && !has_lapsed {
                report.add_problem(format_args!(
                    "nothing was merged or swept, because branch {name} was written below feature level 3; run `duramenctl cluster \
                     finalize` on its cluster, or `duramen-restore branch delete {name}`"
                ));
            }
            report.legacy_branches.push(name);
        }
        if report.problems.is_empty() {
            let floor = &expiry.floor;
            let week_old = older_by(store, floor, DELETION_DELAY).await?;
            let mut commits = Commits::new(store, floor.clone(), week_old.as_ref(), options.delete);
            let mut confirmed = week_old;
            let hurried = floor.erasure().hurried;
            if hurried > confirmed.as_ref().map_or(0, |old| old.number) {
                let day_old = older_by(store, floor, HURRIED_DELETION_DELAY).await?;
                commits.hurry_sweep(day_old.map_or(0, |old| old.number.min(hurried)));
                confirmed = match floor.is_hurried() {
                    true => Some(floor.clone()),
                    false => Floor::readable_up_to(store, hurried).await?,
                };
            }
            let audit = Audit::new(expiry.floor.swept(), commits.sweep_number());
            let run = Run {
                store,
                expiry: &expiry,
                writes: options.delete,
                observer,
                confirmed,
                commits,
                audit,
                report: &mut report,
            };
            Box::pin(run.execute()).await?;
        } else {
            report.stored = store.usage().await?;
        }
        Ok(MaintenanceReport { expiry: expiry.report, merging: Some(report), copy_limit })
    })
}

/// The newest horizon that is older than `floor` by `delay`.
async fn older_by(store: &Store, floor: &Floor, delay: Duration) -> Result<Option<Floor>> {
    let Some(age) = floor.age_seconds.checked_sub(delay.as_secs()) else { return Ok(None) };
    let mut number = floor.number;
    while let Some(older) = Floor::readable_up_to(store, number - 1).await? {
        if older.age_seconds <= age {
            return Ok(Some(older));
        }
        number = older.number.max(1);
    }
    Ok(None)
}

/// The holds that keep more of a shard than the horizon does.
async fn holds_before_horizon(inventory: &Inventory, floor: &Floor, shard: ShardId) -> Result<Vec<Uuid>> {
    let branches = expiry::branch_positions(inventory, floor, shard);
    let holds = expiry::hold_positions(inventory, floor, shard).await?;
    let earlier = holds
        .into_iter()
        .filter(|(_, held, first)| !branches.iter().any(|(_, branch, kept)| branch == held && kept <= first));
    let ids = earlier.filter_map(|(reason, ..)| match reason {
        Some(Reason::Hold { id, .. }) => Some(id),
        _ => None,
    });
    Ok(ids.collect())
}

/// The steps of a run that follow expiry.
struct Run<'a> {
    store: &'a Store,
    expiry: &'a Expiry,
    /// False in a dry run.
    writes: bool,
    observer: Observer<'a>,
    /// The horizon that is a week old, or that of a later `erase` command.
    confirmed: Option<Floor>,
    commits: Commits<'a>,
    audit: Audit,
    report: &'a mut MergeReport,
}

impl Run<'_> {
    async fn execute(mut self) -> Result<()> {
        let Expiry { inventory, floor, rejected, .. } = self.expiry;
        if let Some(rejected) = rejected {
            self.report.add_problem(format_args!("{rejected}"));
        }
        // The nodes' timestamps keep the age going after a run whose clock was ahead, but only if they write.
        let is_idle = self.expiry.report.idle_since.is_some();
        let latest = if is_idle { floor.runs.latest } else { floor.runs.latest.min(floor.writers.latest) };
        if latest.since(floor.written) > DAY * 2 {
            self.report.add_problem(format_args!(
                "nothing ages until {}, which an earlier run has recorded; if this machine's clock is right, run \
                 `duramen-archiver expire --reset-clock`",
                when::format(latest)
            ));
        }
        let examination = Examination::due(floor, self.confirmed.as_ref());
        let mut retained: BTreeSet<_> = expiry::branch_positions(inventory, floor, ShardId::new(0))
            .into_iter()
            .map(|(_, name, _)| name.clone())
            .collect();
        // From its first commit on, this run may drop the batches of any other branch.
        self.commits.pending().audited.retain(|name| retained.contains(name));
        let mut all_roots = BTreeMap::new();
        for shard in inventory.identity.shard_ids() {
            let roots = Box::pin(Roots::of(inventory, floor, self.confirmed.as_ref(), shard)).await?;
            roots.unreadable().for_each(|name| _ = retained.remove(name));
            for summary in inventory.branches.values() {
                let log = summary.view.log(shard).await?;
                Box::pin(self.rewrite(log, roots.in_branch(log.branch()), examination)).await?;
            }
            all_roots.insert(shard, roots);
            if floor.is_hurried() {
                self.report
                    .blocking_holds
                    .extend(Box::pin(holds_before_horizon(inventory, floor, shard)).await?);
            }
        }
        self.commits.pending().audited = if self.audit.is_complete() { retained } else { BTreeSet::new() };
        examination.record(self.commits.pending());
        self.commits.pending().unreadable.clone_from(&self.report.unreadable);
        for (name, summary) in &inventory.branches {
            let branch = self.commits.pending().branches.entry(name.clone()).or_default();
            branch.closed_from = branch.closed_from.max(summary.latest);
        }
        self.commits.commit().await?;

        self.report.delaying_holds = self.commits.delaying_holds();
        (self.observer)(Progress::Sweeping);
        if let Some(by) = Floor::readable_up_to(self.store, self.commits.sweep_number()).await? {
            let sweep = Sweep::new(inventory, &by, &all_roots, &self.commits, &mut self.audit, self.report);
            Box::pin(sweep.run()).await?;
        }
        if self.writes && floor.erasure() != Default::default() {
            self.store.delete_interrupted_uploads(floor.written.before(DAY)).await?;
        }
        self.report.stored = self.store.usage().await?;
        if self.report.problems.is_empty() {
            let mut freed = self.report.swept;
            freed.objects += self.expiry.report.deleted.segments;
            freed.bytes += self.expiry.report.deleted.bytes;
            self.commits.complete(self.report.stored, freed).await?;
        }
        Ok(())
    }

    /// Extends the base of one manifest log, and rewrites its segments.
    async fn rewrite(
        &mut self,
        log: &ManifestLog,
        liveness: Liveness,
        examination: Examination,
    ) -> Result<()> {
        let inventory = &self.expiry.inventory;
        if self.writes {
            self.audit.check(inventory, log, &liveness, self.report).await?;
        }
        let Some(end) = plan::base_end(log, self.expiry.floor.is_hurried()).await? else { return Ok(()) };
        let planner = Planner { expiry: self.expiry, log, liveness: &liveness, examination };
        let (mut jobs, inputs) = planner.jobs(end.index, self.report).await?;
        if !self.writes {
            self.report.rewritten += inputs;
            return Ok(());
        }
        if !jobs.is_empty() {
            (self.observer)(Progress::Rewriting(inputs));
        }
        loop {
            let mut rewrites =
                Rewrites::new(inventory, log, &liveness, self.commits.next_number(), self.observer);
            while let Some(job) = jobs.front_mut() {
                job.start = Box::pin(rewrites.rewrite_some(job.clone(), self.report)).await?;
                jobs.pop_front_if(|job| job.is_empty());
                if self.commits.is_due() {
                    break;
                }
            }
            let base = Box::pin(rewrites.write_base(end, &self.expiry.floor)).await?;
            self.commits
                .pending()
                .branches
                .entry(log.branch().clone())
                .or_default()
                .bases
                .insert(log.shard(), base);
            if self.commits.is_due() {
                self.commits.commit().await?;
                log.follow_horizon().await?;
            }
            if jobs.is_empty() {
                return Ok(());
            }
        }
    }
}
