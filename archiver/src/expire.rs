//! The `expire` command. It asks for confirmation before it expires more than a routine daily run would.

use std::io::{IsTerminal as _, stdin};
use std::time::Duration;

use duramen_archive::object_lock::LockScope;
use duramen_archive::{AccessProblem, Branch, Floor, Identity, Store};
use duramen_text::progress::ProgressDisplay;
use duramen_text::when;
use duramen_tiering::expiry::{Error, Options};
use duramen_tiering::maintenance::{
    self, EraseRequest, MaintenanceReport, Progress, Trigger, maintain_and_erase,
};
use duramen_types::HybridTime;
use parking_lot::Mutex;

use crate::cli::Expire;
use crate::{impact, locks, versioning};

/// The horizon lies this far before the start of the window.
const HORIZON_MARGIN: Duration = Duration::from_secs(24 * 3600);

pub async fn run(store: &Store, arguments: &Expire, json: bool) -> anyhow::Result<()> {
    if store.key().is_some() {
        // Unwrap the key first, because an unavailable KMS has its own exit code.
        match Identity::open(store).await {
            // The locks don't need the key.
            Err(error)
                if arguments.extend_locks
                    && error.access_problem() != Some(AccessProblem::KmsUnavailable) => {}
            opened => _ = opened?,
        }
    }
    if arguments.reset_clock {
        return reset_clock(store, json).await;
    }
    if arguments.pause {
        return pause(store, json).await;
    }
    if !arguments.extend_locks {
        if matches!(duramen_archive::object_lock::last_extension(store).await, Ok(Some(_))) {
            eprintln!(
                "warning: earlier runs have extended this archive's locks, but this one doesn't; add --extend-locks"
            );
        }
        return maintain(store, arguments, json).await;
    }
    let maintained =
        if has_only_locks(store, arguments).await { Ok(()) } else { maintain(store, arguments, json).await };
    // A usage error promises that nothing was changed.
    if maintained.as_ref().is_err_and(|error| matches!(error.downcast_ref(), Some(Error::Usage(_)))) {
        return maintained;
    }
    let scope = if arguments.all_locks { LockScope::All } else { LockScope::Due };
    match (maintained, locks::run(store, scope, !arguments.delete, json).await) {
        (Err(first), Err(second)) => Err(anyhow::anyhow!("{first:#}\n{second:#}")),
        (maintained, locked) => maintained.and(locked),
    }
}

/// Whether the archive has no other maintenance, and the arguments enable none.
async fn has_only_locks(store: &Store, arguments: &Expire) -> bool {
    let Expire { window, floor, lost, merge, hosted, erase, no_erase, .. } = arguments;
    let enables_more =
        window.is_some() || floor.is_some() || !lost.is_empty() || *merge || *hosted || *erase || *no_erase;
    !enables_more && matches!(Floor::newest(store).await, Ok(None))
}

/// Only the initial transfer takes the source's window, and the source may have got one since.
async fn warn_about_copy_without_window(store: &Store) {
    let Ok(Some(state)) = duramen_archive::second_archive::attached(store).await else { return };
    let lacks_window =
        Floor::newest(store).await.is_ok_and(|floor| floor.is_none_or(|floor| !floor.has_window()));
    if lacks_window && state.limit.time > HybridTime::ZERO {
        eprintln!(
            "warning: the source has a retention window, but this copy has none, so it keeps what the source has expired or erased; add \
             --window, and --erase if you use that"
        );
    }
}

async fn maintain(store: &Store, arguments: &Expire, json: bool) -> anyhow::Result<()> {
    if arguments.window.is_none() {
        warn_about_copy_without_window(store).await;
    }
    let options = Options {
        window: arguments.window,
        floor: arguments.floor,
        delete: arguments.delete,
        lost: &arguments.lost,
    };
    let trigger = match (arguments.hosted, arguments.merge || arguments.erase) {
        (true, _) => Trigger::EnableHosting,
        (false, true) => Trigger::EnableMerging,
        (false, false) => Trigger::Job,
    };
    let erase = (arguments.erase || arguments.no_erase).then_some(EraseRequest::Continuous(arguments.erase));
    if options.delete && !arguments.yes {
        confirm(store, &options, trigger, erase).await?;
    }
    run_and_print(store, &options, trigger, erase, json).await
}

pub async fn run_and_print(
    store: &Store,
    options: &Options<'_>,
    trigger: Trigger,
    erase: Option<EraseRequest>,
    json: bool,
) -> anyhow::Result<()> {
    let display = Mutex::new(None);
    let report =
        maintain_and_erase(store, options, trigger, erase, &|progress| show(&mut display.lock(), progress))
            .await;
    drop(display);
    let report = report?;
    let versioned = versioning::is_enabled(store).await;
    if json {
        let mut document = serde_json::to_value(&report)?;
        document["versioned"] = versioned.into();
        crate::print_line(&document.to_string())?;
    } else {
        let note = versioning::note(versioned).map(|note| format!("\n{note}")).unwrap_or_default();
        let end = match (options.delete, matches!(erase, Some(EraseRequest::Now { .. }))) {
            (true, false) => "",
            (true, true) => {
                "\nreplaced segments stay until a run at least a day later; `duramen-archiver erase --check` shows when they are gone"
            }
            (false, true) => "\nnothing was changed (dry run)",
            (false, false) => "\nnothing was changed (dry run); add --delete to apply",
        };
        crate::print_line(&format!("{report}{note}{end}"))?;
    }
    anyhow::ensure!(report.problems().is_empty(), "the run is incomplete: {}", report.problems().join("\n"));
    if let Some(held_back) = &report.copy_limit {
        anyhow::bail!("{held_back}; see \"Second archive\" in the runbook");
    }
    let is_blocked = report.merging.is_some_and(|merging| !merging.blocking_holds.is_empty());
    anyhow::ensure!(
        !(is_blocked && options.delete),
        "the erasure is incomplete, because a hold keeps older records. Run this command again once the hold has lapsed, or release it if \
         its command or stream restore has ended (`duramen-restore hold list`)"
    );
    Ok(())
}

fn show(display: &mut Option<ProgressDisplay>, progress: Progress) {
    if let Progress::Read(bytes) = progress {
        return display.iter().for_each(|display| display.advance(1, bytes));
    }
    *display = None;
    if let Progress::Rewriting(inputs) = progress {
        display.insert(ProgressDisplay::new("merging")).plan(inputs.objects, inputs.bytes);
    }
}

async fn reset_clock(store: &Store, json: bool) -> anyhow::Result<()> {
    crate::print_line(&match maintenance::reset_clock(store).await? {
        later if json => serde_json::json!({ "later_clock": later }).to_string(),
        Some(later) => format!("runs count the days from now on, instead of from {}", when::format(later)),
        None => "no run has recorded a later time than this machine's".to_owned(),
    })
}

async fn pause(store: &Store, json: bool) -> anyhow::Result<()> {
    let was_hosted = maintenance::pause(store).await?;
    if json {
        return crate::print_line(&serde_json::json!({ "was_hosted": was_hosted }).to_string());
    }
    crate::print_line(if was_hosted {
        "paused: no node starts a run until you run `duramen-archiver expire --hosted --delete`"
    } else {
        "no node hosts the runs of this archive; if a job runs `duramen-archiver expire`, stop that job"
    })
}

async fn confirm(
    store: &Store,
    options: &Options<'_>,
    trigger: Trigger,
    erase: Option<EraseRequest>,
) -> anyhow::Result<()> {
    let is_shorter = |last: &Floor| options.window.is_some_and(|window| window < last.window());
    let last = Floor::newest(store).await.map_err(Error::from)?;
    let enables_merging = trigger != Trigger::Job && last.as_ref().is_none_or(|last| last.merging.is_none());
    let ends_hosting =
        last.as_ref().is_some_and(|last| ends_hosting_by_accident(last, options, trigger, erase));
    let last = last.filter(Floor::has_window);
    let shortens = last.as_ref().is_some_and(is_shorter);
    let reason = match last {
        None if options.window.is_some() => Some(format!(
            "This sets a retention window of {}, and a longer one won't bring those times back. After the first deletion, every node \
             and tool that uses this archive must run this release or a newer one{}",
            humantime::format_duration(options.window.unwrap_or_default()),
            lapsing_copies_warning(store).await.map_err(Error::from)?
        )),
        Some(last) if is_shorter(&last) => Some(format!(
            "This shortens the retention window, which was {}",
            when::format_days(last.window())
        )),
        _ if options.floor.is_some() => {
            Some("The retention horizon can't be moved back afterwards".to_owned())
        }
        _ if !options.lost.is_empty() => {
            Some("Runs will no longer miss the lost objects, and will delete the segments that only a lost branch needed".to_owned())
        }
        _ if enables_merging || (ends_hosting && stdin().is_terminal()) => None,
        // Scripts for release 0.4.0 do this without --yes.
        _ if ends_hosting => {
            eprintln!("warning: this run ends the hosted runs; repeat it with --hosted to keep them");
            return Ok(());
        }
        _ => return Ok(()),
    };
    let report =
        maintain_and_erase(store, &Options { delete: false, ..*options }, trigger, erase, &|_| {}).await?;
    let mut warnings = Vec::from_iter(reason);
    if !warnings.is_empty() && report.expiry.window_seconds > 0 {
        warnings.insert(
            0,
            format!(
                "{} will no longer be restorable to times before {}",
                store.url(),
                when::format(report.expiry.floor)
            ),
        );
        let mut horizon = report.expiry.floor;
        let window = Duration::from_secs(report.expiry.window_seconds);
        let eventual = store.clock().now().before(window).before(HORIZON_MARGIN);
        if shortens && eventual > horizon {
            horizon = eventual;
            warnings.push(catch_up_warning(eventual, trigger));
        }
        warnings.extend(impact::warnings(store, horizon).await);
        let idle = report.expiry.idle_since.map(when::format);
        warnings.extend(idle.map(|time| {
            format!("The last write to the archive was at {time}, so check this machine's clock")
        }));
    }
    if enables_merging {
        warnings.push(merging_warning(&report));
    }
    if report.merging.as_ref().is_some_and(|merging| merging.was_hosted && !merging.hosted) {
        warnings.push("The nodes will stop hosting the daily runs, unless you add --hosted".to_owned());
    }
    ask(&warnings.join(". "), &report)
}

/// Whether the run changes a setting of a hosted archive, and lacks `--hosted`. A scheduled job repeats the settings, and means to take
/// over.
fn ends_hosting_by_accident(
    last: &Floor,
    options: &Options<'_>,
    trigger: Trigger,
    erase: Option<EraseRequest>,
) -> bool {
    let is_hosted = last.merging.as_ref().is_some_and(|merging| merging.hosted);
    let changes_window = options.window.is_some_and(|window| window.as_secs() != last.window_seconds);
    let changes_erasure = erase == Some(EraseRequest::Continuous(!last.erasure().continuous));
    is_hosted && trigger != Trigger::EnableHosting && (changes_window || changes_erasure)
}

fn catch_up_warning(horizon: HybridTime, trigger: Trigger) -> String {
    let horizon = when::format(horizon);
    if trigger == Trigger::EnableHosting {
        format!(
            "The new window also gives up the times before {horizon}, but hosted runs never catch up, so the shorter window and its \
             erasure deadline apply only with --floor {horizon}"
        )
    } else {
        format!("The new window also gives up the times before {horizon}, by one more day in each daily run")
    }
}

/// Fails unless the operator confirms. `report` describes the current state, or a dry run.
pub fn ask(warning: &str, report: &dyn std::fmt::Display) -> anyhow::Result<()> {
    if !stdin().is_terminal() {
        return Err(Error::Usage(format!("{warning}. Nothing was changed; add --yes to confirm")).into());
    }
    eprint!("{report}\n\n{warning}.\nContinue? [y/N] ");
    let mut reply = String::new();
    stdin().read_line(&mut reply)?;
    match reply.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Error::Usage("cancelled; nothing was changed".to_owned()).into()),
    }
}

fn merging_warning(report: &MaintenanceReport) -> String {
    let warning = "Merging cannot be disabled again. The tools of release 0.3.0 reject a merged archive, and after a week no cluster can be \
                   rolled back to that release";
    let legacy: Vec<_> =
        report.merging.iter().flat_map(|merging| &merging.legacy_branches).map(ToString::to_string).collect();
    if legacy.is_empty() {
        return warning.to_owned();
    }
    format!(
        "{warning}. Make sure that no node runs on these branches, which are below feature level 3: {}",
        legacy.join(", ")
    )
}

/// Returns a warning that names the copy branches that will lapse, or an empty string if there are none.
///
/// Release 0.1.0 gave the `copy-` prefix no special meaning, so a user may not expect these branches to expire.
async fn lapsing_copies_warning(store: &Store) -> duramen_archive::Result<String> {
    let mut names = Vec::new();
    for name in Branch::list(store).await?.into_iter().filter(Branch::is_copy) {
        if Branch::open(store, &name).await?.lapses() {
            names.push(name.to_string());
        }
    }
    Ok(if names.is_empty() {
        String::new()
    } else {
        format!(
            ". These copy branches will expire one retention window after their last write: {}. To keep one permanently, first run \
             `duramen-restore branch NAME --branch COPY --latest`",
            names.join(", ")
        )
    })
}
