//! The `drill` command.

use std::fmt::Write as _;
use std::path::PathBuf;

use bytesize::ByteSize;
use clap::Args;
use duramen_archive::Store;
use duramen_restore::{DrillError, DrillOptions, DrillOutcome};
use duramen_text::when;
use duramen_types::{BranchName, HybridTime, counted};
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};

use super::args::{BranchArg, CommonArgs, TargetArgs, parallelism};
use super::cluster::SchemasArg;
use super::commands::optional_target;
use super::print::{self, PlanDetails, line};
use super::progress::Progress;
use super::{CommandError, CommandOutcome, EXIT_CORRUPT, EXIT_FAILED, branch_selection, help};

type Result<T = CommandOutcome> = std::result::Result<T, CommandError>;

/// Test the backup with a real restore, and store the report
#[derive(Debug, Args)]
#[command(after_help = help::DRILL, mut_arg("schemas", |arg| arg.requires("sample")))]
pub(crate) struct DrillArgs {
    #[command(flatten)]
    on: BranchArg,
    /// Directory with space for the restored data
    #[arg(long, value_name = "DIR")]
    scratch: PathBuf,
    #[command(flatten)]
    target: TargetArgs,
    /// Rehearse a cluster restore instead, which needs no download, and compare this amount of random records
    #[arg(long, value_name = "SIZE", conflicts_with = "parallelism")]
    sample: Option<ByteSize>,
    #[command(flatten)]
    schemas: SchemasArg,
    /// Disk space that the restore must leave free
    #[arg(long, value_name = "SIZE", default_value = "1GiB")]
    keep_free: ByteSize,
    /// Path of the duramen binary [default: next to this binary, or else on PATH]
    #[arg(long, value_name = "FILE")]
    duramen: Option<PathBuf>,
    /// Number of concurrent downloads, 1 to 16
    #[arg(long, value_name = "N", value_parser = parallelism())]
    parallelism: Option<usize>,
    /// Print the plan and check the disk space, without writing anything
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(store: &Store, common: &CommonArgs, args: DrillArgs, now: HybridTime) -> Result {
    let duramen = args.duramen.or_else(find_duramen).filter(|path| path.is_file()).ok_or_else(|| {
        CommandError::usage("cannot find the duramen binary, which a drill starts; set --duramen to its path")
    })?;
    let mut options = DrillOptions::new(args.scratch, duramen, args.keep_free.as_u64());
    options.target = optional_target(&args.target, now)?;
    options.parallelism = args.parallelism;
    options.sample = args.sample.map(|size| size.as_u64());
    if options.sample.is_some() {
        options.schemas = args.schemas.topic()?;
    }
    // A timer can't answer a question, so an ambiguous choice drills every candidate.
    let mut branches = branch_selection::candidates(store, &args.on, "drilling").await?;
    if let Some(target) = &options.target {
        for branch in &mut branches {
            *branch = branch_selection::at_target(store, &args.on, branch.clone(), target).await?;
        }
        branches.dedup();
    }
    if args.dry_run {
        return dry_run(store, common, &branches, &options).await;
    }
    let listen = |kind| {
        signal(kind)
            .map_err(|error| CommandError::Other(EXIT_FAILED, format!("cannot handle signals: {error}")))
    };
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut outcomes = Vec::new();
    for branch in &branches {
        let progress = Progress::new("restoring and comparing");
        options.observer = progress.observer.clone();
        let cancelled = async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
        };
        outcomes.push(duramen_restore::drill(store, branch, &options, cancelled).await.map_err(failure)?);
    }
    let passed = outcomes.iter().all(|outcome| outcome.report.passed());
    let drills: Vec<_> = outcomes.iter().map(to_json).collect();
    let report = json!({ "passed": passed, "sample_bytes": options.sample, "drills": drills });
    print::show(common, &report, || outcomes.iter().map(|outcome| to_text(outcome, &options)).collect())?;
    outcomes
        .into_iter()
        .find_map(|outcome| outcome.error)
        .map_or(Ok(CommandOutcome::Done), |error| Err(failure(error)))
}

async fn dry_run(
    store: &Store,
    common: &CommonArgs,
    branches: &[BranchName],
    options: &DrillOptions,
) -> Result {
    let mut plans = Vec::new();
    for branch in branches {
        plans.push(duramen_restore::plan_drill(store, branch, options).await.map_err(failure)?);
    }
    print::show(common, &json!({ "dry_run": true, "plans": plans }), || {
        let text: String = plans.iter().map(|plan| print::plan(plan, &PlanDetails::default())).collect();
        format!(
            "{text}the restore fits into {}\nnothing was changed (dry run), so the permission to write to the archive was not tested\n",
            options.scratch.display()
        )
    })?;
    Ok(CommandOutcome::Done)
}

fn find_duramen() -> Option<PathBuf> {
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name("duramen"));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&path).filter(|dir| dir.is_absolute()).map(|dir| dir.join("duramen"));
    beside.into_iter().chain(on_path).find(|path| path.is_file())
}

/// Says so if a drill has passed, but shows less than that suggests.
fn warning(
    DrillOutcome { report, untested_failure, needs_empty_nodes, .. }: &DrillOutcome,
) -> Option<String> {
    let untested = untested_failure.map(|time| {
        format!("this clears the failed drill of an earlier time, which may still be unrestorable; test it with --target-time {}", when::format(time))
    });
    let nothing_compared = (report.passed() && report.records == 0).then(|| match report.latest {
        true => "no record was compared, because the archive has none at its recovery point".to_owned(),
        false => "no record was compared, because there was none at that time; run the drill with --latest"
            .to_owned(),
    });
    let low_level = needs_empty_nodes.then(|| {
        "the cluster is below feature level 4, so only empty nodes would follow a restore; run `duramenctl cluster finalize`".to_owned()
    });
    [untested, nothing_compared, low_level]
        .into_iter()
        .flatten()
        .reduce(|first, second| format!("{first}. Also, {second}"))
}

fn to_json(outcome: &DrillOutcome) -> Value {
    let mut report = json!(outcome.report);
    report["key"] = outcome.key.as_str().into();
    report["warning"] = warning(outcome).into();
    report
}

fn to_text(outcome: &DrillOutcome, options: &DrillOptions) -> String {
    let DrillOutcome { report, key, .. } = outcome;
    let seconds = |millis| std::time::Duration::from_millis(millis).as_secs_f64();
    let mut text = String::new();
    let result = if report.passed() { "passed" } else { "FAILED" };
    let (kind, state) =
        if options.sample.is_some() { ("sample drill", "writable") } else { ("drill", "serving") };
    line!(text, "the {kind} of branch {} {result} after {:.1} s", report.branch, seconds(report.took_ms));
    if let Some(time) = report.target_time {
        line!(
            text,
            "  target     {}{}",
            when::format(time),
            if report.latest { " (the recovery point)" } else { "" }
        );
    }
    if report.restore_ms > 0 {
        line!(
            text,
            "  restored   {}, {state} after {:.1} s",
            ByteSize(report.bytes),
            seconds(report.restore_ms)
        );
        let streams = counted(report.streams, "stream");
        let records = counted(report.records, "record");
        line!(text, "  compared   {streams}, {records}, {}", counted(report.cursors, "cursor"));
    }
    line!(text, "  report     {key}");
    if let Some(warning) = warning(outcome) {
        line!(text, "warning: {warning}");
    }
    text
}

fn failure(error: DrillError) -> CommandError {
    match error {
        DrillError::Restore(error) => error.into(),
        DrillError::Mismatch { .. } => CommandError::Other(EXIT_CORRUPT, error.with_causes()),
        _ => CommandError::Other(EXIT_FAILED, error.with_causes()),
    }
}
