//! Runs the commands.

use std::path::Path;
use std::sync::Arc;

use clap::CommandFactory as _;
use duramen_archive::cluster_restore::last_serving;
use duramen_archive::{Abandonment, BranchView, Depth, Random, Store};
use duramen_restore::{
    Error, HydrateOptions, HydrateReport, Later, Plan, Position, RepairOptions, Target, VerifyOptions,
    VerifyReport, meant_without_last_record,
};
use duramen_text::when;
use duramen_types::{BranchName, Clock, HybridTime, SystemClock};

use super::args::{Cli, Command, CommonArgs, HoldCommand, TargetArgs, Verbosity};
use super::print::PlanDetails;
use super::progress::Progress;
use super::topics::{self, WithTopics};
use super::{
    CommandError, CommandOutcome, EXIT_FAILED, branch, branch_selection, cluster, drill, export, kafka,
    print, salvage,
};

type Result<T = CommandOutcome> = std::result::Result<T, CommandError>;

pub(super) const TARGET_OPTIONS: &str =
    "--target-time, --target-position, --target-name, --latest or --latest-per-shard";

pub(crate) async fn run(cli: Cli) -> Result {
    let Cli { common, command } = cli;
    let command = command.resolve_branch_list();
    if matches!(command, Command::Version) {
        let version = serde_json::json!({ "version": duramen_build_info::VERSION });
        print::show(&common, &version, || Cli::command().render_version())?;
        return Ok(CommandOutcome::Done);
    }
    if let Command::Completions { shell } = command {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut Cli::command(), "duramen-restore", &mut script);
        print::out(&String::from_utf8_lossy(&script))?;
        return Ok(CommandOutcome::Done);
    }
    duramen_text::variables::check_encryption_variables()
        .map_err(|error| CommandError::usage(error.to_string()))?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let mut store = None;
    if let Some(url) = common.archive.as_deref().filter(|url| !url.is_empty()) {
        let opened =
            Store::open(url, &common.store_options(&command), Arc::clone(&clock), Random::from_system())
                .await?;
        store = Some(if common.ignore_floor { opened.ignoring_floor() } else { opened });
    }
    if let Command::Salvage(args) = &command {
        return salvage::run(args, &common, store.as_ref(), clock).await;
    }
    let store = store.ok_or_else(|| {
        CommandError::usage("no archive was given; use --archive URL or set DURAMEN_ARCHIVE")
    })?;
    match on_archive(store.clone(), common, command, clock.now()).await {
        Err(CommandError::Restore(error)) => Err(explain_clock_jump(&store, error).await),
        outcome => outcome,
    }
}

/// Replaces the error for a target after the recovery point with one that describes the clock jump, if a jump is the reason.
async fn explain_clock_jump(store: &Store, error: Error) -> CommandError {
    if let Error::NotClosed { branch, asked, .. } = &error
        && let Ok(view) = BranchView::open(store, branch).await
        && let Ok(Some(jump)) = duramen_restore::clock_jump(&view, *asked).await
    {
        return CommandError::ClockJump(*asked, jump);
    }
    CommandError::Restore(error)
}

/// Restores `from`, or else resumes the restore in `to`. Also returns the parent's view if it was read.
async fn hydrate(
    store: &Store,
    from: Option<&(BranchName, Target)>,
    to: &Path,
    options: &HydrateOptions,
) -> Result<(HydrateReport, Option<BranchView>)> {
    Ok(match from {
        Some((parent, target)) => {
            duramen_restore::hydrate_and_parent(store, parent, target, to, options).await?
        }
        None => (duramen_restore::resume(store, to, options).await?, None),
    })
}

/// Runs a command that needs an archive.
async fn on_archive(store: Store, common: CommonArgs, command: Command, now: HybridTime) -> Result {
    match command {
        Command::List { verbosity } => branch::list(&store, &common, verbosity).await,
        Command::Plan { on, target, verbosity } => {
            let target = optional_target(&target, now)?.ok_or_else(|| {
                CommandError::usage(format!("no restore target was given; use {TARGET_OPTIONS}"))
            })?;
            let branch = branch_selection::for_plan(&store, &on).await?;
            let branch = branch_selection::at_target(&store, &on, branch, &target).await?;
            let view = BranchView::open(&store, &branch).await?;
            let plan = duramen_restore::plan(&view, &target).await?;
            let details = details(&view, &common, &plan, verbosity).await;
            print::show(&common, &plan, || print::plan(&plan, &details))?;
            topics::check(&store, &plan).await;
            Ok(CommandOutcome::Done)
        }
        Command::Branch(args) => branch::run(&store, &common, args, now).await,
        Command::Cluster(args) => Box::pin(cluster::run(&store, &common, args, now)).await,
        Command::Kafka(args) => Box::pin(kafka::run(&store, &args, now, common.json)).await,
        Command::Drill(args) => drill::run(&store, &common, args, now).await,
        Command::Hydrate {
            on,
            to,
            target,
            node_id,
            new_branch,
            copy,
            replace,
            parallelism,
            dry_run,
            verbosity,
        } => {
            let mut options = HydrateOptions::new(node_id);
            options.branch = new_branch;
            options.copy = copy;
            options.parallelism = parallelism.unwrap_or(options.parallelism);
            options.dry_run = dry_run;
            let from = match optional_target(&target, now)? {
                Some(target) => {
                    Some((branch_selection::for_hydrate(&store, &on, &target, &to, &options).await?, target))
                }
                None => None,
            };
            // Unlike a flag, the variable can be given to an image of any release.
            let replace = replace
                || (!copy && std::env::var("DURAMEN_HYDRATE_REPLACE").is_ok_and(|value| value == "true"));
            // The mark precedes the restore, because a finished one can't be repeated. A rejected one must not leave it.
            if replace && !dry_run {
                let trial = HydrateOptions { dry_run: true, ..options.clone() };
                let (planned, _) = Box::pin(hydrate(&store, from.as_ref(), &to, &trial)).await?;
                // The clients come from the parent's latest successor.
                let serving = last_serving(
                    &store,
                    &meant_without_last_record(&store, &planned.plan.branch).await?.branch,
                )
                .await?;
                Abandonment::write(&store, &serving, &planned.branch).await?;
            }
            let progress = Progress::new("downloading");
            options.observer = progress.observer.clone();
            let (report, parent) = Box::pin(hydrate(&store, from.as_ref(), &to, &options)).await?;
            drop(progress);
            let parent = match parent {
                // Changes that were archived during the download count as left out.
                Some(view) if common.json || view.refresh().await.is_ok() => Ok(view),
                _ => BranchView::open(&store, &report.plan.branch).await,
            };
            let details = match parent {
                Ok(view) => details(&view, &common, &report.plan, verbosity).await,
                Err(_) => PlanDetails { verbosity, ..PlanDetails::default() },
            };
            let topic_disagreements = topics::check(&store, &report.plan).await;
            print::show(&common, &WithTopics { report: &report, topic_disagreements }, || {
                print::hydrated(&report, &details, &archive(&common, &report.plan), &to)
            })?;
            Ok(CommandOutcome::Done)
        }
        Command::Verify { on, quick: _, full, since, parallelism, dry_run } => {
            let branches = branch_selection::candidates(&store, &on, "verifying").await?;
            let progress = Progress::new("verifying");
            let mut options = VerifyOptions::new(if full { Depth::Full } else { Depth::Quick });
            options.since = since;
            options.parallelism = parallelism.unwrap_or(options.parallelism);
            options.record = !dry_run;
            options.observer = progress.observer.clone();
            let mut reports = Vec::new();
            for branch in branches {
                reports.push(duramen_restore::verify(&store, &branch, &options).await?);
            }
            drop(progress);
            let is_clean = reports.iter().all(VerifyReport::is_clean);
            print::verified(&common, &reports)?;
            Ok(if is_clean { CommandOutcome::Done } else { CommandOutcome::Corrupt })
        }
        Command::Export(args) => export::run(&store, args, now, common.json).await,
        Command::Show { key } => {
            let value = duramen_restore::show(&store, &key).await?;
            print::json(&value)?;
            Ok(CommandOutcome::Done)
        }
        Command::Check => {
            let checked = duramen_restore::check(&store).await?;
            print::show(&common, &checked, || print::checked(&checked))?;
            if checked.passed() {
                Ok(CommandOutcome::Done)
            } else {
                Err(CommandError::Other(
                    EXIT_FAILED,
                    "the object store failed the check, and can't hold an archive until the failure shown above is fixed"
                        .to_owned(),
                ))
            }
        }
        Command::Hold { command: HoldCommand::List } => {
            let holds = duramen_restore::holds(&store).await?;
            print::show(&common, &holds, || print::holds(&holds, now))?;
            Ok(CommandOutcome::Done)
        }
        Command::Hold { command: HoldCommand::Release { id } } => {
            duramen_restore::release_hold(&store, &id).await?;
            print::show(&common, &serde_json::json!({ "released": id }), || format!("released hold {id}\n"))?;
            Ok(CommandOutcome::Done)
        }
        // These need no archive, and are handled by `run`.
        Command::Completions { .. } | Command::Version | Command::Salvage(_) => Ok(CommandOutcome::Done),
        Command::Repair { data, dry_run, split_transactions } => {
            let options = RepairOptions { dry_run, ..RepairOptions::default() };
            let report = if split_transactions {
                duramen_restore::repair_splitting_transactions(&store, &data, &options).await?
            } else {
                duramen_restore::repair(&store, &data, &options).await?
            };
            print::show(&common, &report, || print::repaired(&report))?;
            Ok(if report.lost_nothing() { CommandOutcome::Done } else { CommandOutcome::Corrupt })
        }
    }
}

/// Collects the details that text output shows with a plan. JSON output skips them. Errors are ignored, because the command itself has
/// already succeeded.
async fn details(view: &BranchView, common: &CommonArgs, plan: &Plan, verbosity: Verbosity) -> PlanDetails {
    let content = if common.json { None } else { duramen_restore::content(view, plan).await.ok() };
    PlanDetails { content, left_out: left_out(view, common, plan).await, verbosity }
}

/// The archived changes that a `--latest` plan leaves out, if there are any.
pub(super) async fn left_out(view: &BranchView, common: &CommonArgs, plan: &Plan) -> Option<Later> {
    if common.json || !matches!(plan.target, Target::Latest) {
        return None;
    }
    let later = duramen_restore::left_out(view, plan).await.ok()?;
    (later.records > 0 || later.changes > 0).then_some(later)
}

/// The archive URL to print in a suggested command: as it was given, including its options, and followed by the key.
pub(crate) fn archive(common: &CommonArgs, plan: &Plan) -> String {
    let url = match &common.archive {
        // Quote a URL with a query for the shell. Don't repeat a URL that may contain a password.
        Some(url) if url.contains('?') && !url.contains(['@', '\'']) => format!("'{url}'"),
        _ => plan.url.clone(),
    };
    match &common.archive_key {
        Some(key) => format!("{url} --set archive.key={}", duramen_text::shell::quoted(key.trim())),
        None => url,
    }
}

pub(super) fn optional_target(args: &TargetArgs, now: HybridTime) -> Result<Option<Target>> {
    if let Some(text) = &args.target_time {
        let time =
            when::parse(text, now).map_err(|error| CommandError::usage(format!("--target-time: {error}")))?;
        return Ok(Some(Target::Time(time)));
    }
    if let Some(text) = &args.target_position {
        let read = text.strip_prefix('@').map(|file| {
            duramen_text::encoding::read_small(Path::new(file)).map_err(|error| {
                CommandError::usage(format!("--target-position: cannot read {file}: {error}"))
            })
        });
        let text = read.unwrap_or_else(|| Ok(text.clone()))?;
        let position: Position = text.parse()?;
        return Ok(Some(Target::Position(position)));
    }
    Ok(match (&args.target_name, args.latest, args.latest_per_shard) {
        (Some(name), ..) => Some(Target::Name(name.clone())),
        (None, true, _) => Some(Target::Latest),
        (None, false, true) => Some(Target::LatestPerShard),
        (None, false, false) => None,
    })
}
