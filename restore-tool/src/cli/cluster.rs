//! The `cluster` command.

use std::fmt::Write as _;
use std::time::Duration;

use clap::Args;
use duramen_archive::Store;
use duramen_archive::cluster_restore::{RestoreReport, RestoreStage, current_branch};
use duramen_archive::second_archive::{self, CopyState};
use duramen_restore::cluster::{
    ClusterError, ClusterHold, ClusterOptions, ClusterOutcome, ClusterPlan, ClusterSummary, CommittedRestore,
    DEFAULT_SCHEMA_TOPIC, QUIET_PERIOD, StayingWrites, failover_from, kept_time,
};
use duramen_restore::{Target, meant_without_last_record};
use duramen_text::when;
use duramen_types::{BranchName, HybridTime, StreamName, counted};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::args::{BranchArg, BranchSource, CommonArgs, TargetArgs};
use super::commands::{TARGET_OPTIONS, optional_target};
use super::print::{self, line};
use super::{
    CommandError, CommandOutcome, EXIT_CORRUPT, EXIT_FAILED, EXIT_NOT_COVERED, EXIT_USAGE, branch_selection,
    help, prompt, topics,
};

type Result<T = CommandOutcome> = std::result::Result<T, CommandError>;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// After this long without a new report, the command says what to check.
const ADVICE_DELAY: Duration = Duration::from_secs(60);

/// Restore the whole cluster; running and empty nodes follow by themselves
#[derive(Debug, Args)]
#[command(after_help = help::CLUSTER)]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    on: BranchArg,
    #[command(flatten)]
    target: TargetArgs,
    /// Branch of the cluster to replace, if that is not the successor of --branch
    #[arg(long, value_name = "BRANCH")]
    replacing: Option<BranchName>,
    /// Name of the branch that is replaced, instead of the prompt
    #[arg(long, value_name = "BRANCH")]
    confirm: Option<String>,
    #[command(flatten)]
    schemas: SchemasArg,
    /// Reject all tokens except bootstrap tokens, until `duramenctl token accept-restored`
    #[arg(long)]
    no_tokens: bool,
    /// How long to wait for the cluster to become writable; the restore continues afterwards
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    wait: Duration,
    /// Print the plan without writing anything
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(super) struct SchemasArg {
    /// Topic of a schema registry, whose later records a cluster restore keeps, or `none` [default: DURAMEN_SCHEMAS, or _schemas]
    #[arg(long, value_name = "TOPIC")]
    schemas: Option<StreamName>,
}

impl SchemasArg {
    /// The variable is read here, because clap would count it as the option, which a full drill rejects.
    pub(super) fn topic(&self) -> Result<Option<StreamName>> {
        let variable = std::env::var("DURAMEN_SCHEMAS").ok().filter(|name| !name.is_empty());
        let topic = match &self.schemas {
            Some(topic) => topic.clone(),
            None => StreamName::parse(variable.as_deref().unwrap_or(DEFAULT_SCHEMA_TOPIC))
                .map_err(|error| CommandError::usage(format!("DURAMEN_SCHEMAS: {error}")))?,
        };
        Ok((topic.as_str() != "none").then_some(topic))
    }
}

pub(super) async fn run(store: &Store, common: &CommonArgs, args: ClusterArgs, now: HybridTime) -> Result {
    let mut target = optional_target(&args.target, now)?
        .ok_or_else(|| CommandError::usage(format!("no restore target was given; use {TARGET_OPTIONS}")))?;
    if target.is_latest() && args.replacing.is_some() {
        target = kept_time(store, &args.on.branch).await?.unwrap_or(target);
    }
    // A branch that only the source has deleted can mislead the choice below.
    for problem in second_archive::attached(store).await?.iter().flat_map(CopyState::problems) {
        eprintln!("warning: {problem}");
    }
    let current = match (args.on.source, &args.replacing) {
        (BranchSource::Flag, Some(replaced)) => replaced.clone(),
        (BranchSource::Flag, None) => meant_without_last_record(store, &args.on.branch).await?.branch,
        (_, Some(_)) => {
            return Err(CommandError::usage("--replacing needs --branch, which names the branch to restore"));
        }
        (_, None) => branch_selection::for_cluster(store, &args.on).await?,
    };
    let current = current_branch(store, &current).await?;
    let options = ClusterOptions {
        target: target.clone(),
        parent: (args.on.source == BranchSource::Flag).then(|| args.on.branch.clone()),
        origin: args.on.branch.clone(),
        confirmation: args.confirm.clone(),
        schemas: args.schemas.topic()?,
        tokens: !args.no_tokens,
        creator: creator(),
        dry_run: args.dry_run,
    };
    let failover = failover_from(store, &current).await?;
    let repeat = RepeatedOptions::new(common, &args);
    let mut repeated = CommittedRestore::repeated(store, &current, &options).await?;
    // A failover isn't finished before the copy is detached, even if waiting nodes have finished its restore.
    if let Some(finished) = &repeated
        && failover.is_none()
        && finished.is_finished().await?
    {
        // The cluster may have been lost again since, so this never ends with exit code 0.
        let outcome = finished.outcome(&target).await?;
        say(common, &format!("the same restore has already finished, and created {current}\n"))?;
        say(common, &outcome.as_ref().map(|outcome| describe_outcome(outcome, &repeat)).unwrap_or_default())?;
        if args.confirm.is_some() && outcome.is_some_and(|outcome| !outcome.missed.is_empty()) {
            return Ok(CommandOutcome::Corrupt);
        }
        repeated = None;
    }
    let (restore, summary) = match repeated {
        Some(restore) => {
            say(common, &format!("resuming the restore to {current}\n"))?;
            (restore, None)
        }
        None => {
            let mut hold = ClusterHold::default();
            let committed =
                plan_and_commit(store, common, &args, &current, options, failover.as_ref(), &mut hold).await;
            hold.release().await;
            match committed? {
                Some((restore, summary)) => (restore, Some(summary)),
                None => return Ok(CommandOutcome::Done),
            }
        }
    };
    let name = &restore.branch().name;
    if failover.is_some() {
        detach(store, common, name).await?;
    }
    let start = Instant::now();
    let same_time = match target {
        Target::Time(time) => format!(", with --as-of {}", when::format(time)),
        _ => String::new(),
    };
    let not_writable = || {
        CommandError::Unfinished(format!(
            "the cluster on {name} is not writable after {}, and the restore continues. To keep waiting, run the same command again{same_time}",
            when::format_duration(args.wait)
        ))
    };
    let Ok(waited) = timeout(args.wait, wait_until_writable(store, common, &restore)).await else {
        say(common, &advice(name, restore.report().await.ok().flatten().as_ref()))?;
        return Err(not_writable());
    };
    waited?;
    let took = start.elapsed();
    let outcome = restore.outcome(&target).await?.ok_or_else(not_writable)?;
    let report = json!({
        "branch": name, "dry_run": false, "summary": summary, "writable_after_ms": took.as_millis(), "outcome": outcome,
        "copy": failover,
    });
    print::show(common, &report, || {
        format!("writable after {:.1} s; {}", took.as_secs_f64(), describe_outcome(&outcome, &repeat))
    })?;
    Ok(if outcome.missed.is_empty() { CommandOutcome::Done } else { CommandOutcome::Corrupt })
}

/// Returns `None` after a dry run.
async fn plan_and_commit(
    store: &Store,
    common: &CommonArgs,
    args: &ClusterArgs,
    current: &BranchName,
    options: ClusterOptions,
    failover: Option<&CopyState>,
    hold: &mut ClusterHold,
) -> Result<Option<(CommittedRestore, ClusterSummary)>> {
    let plan = ClusterPlan::new(store, current, options, hold).await.map_err(failure)?;
    let summary = &plan.summary;
    topics::check(store, &summary.plan).await;
    let failover_lines =
        failover.map(|state| describe_failover(state, store.clock().now())).unwrap_or_default();
    let description = failover_lines + &describe_plan(summary, failover.is_some());
    if args.dry_run {
        let report =
            json!({ "branch": summary.branch, "dry_run": true, "summary": summary, "copy": failover });
        print::show(common, &report, || {
            format!(
                "{description}nothing was changed (dry run), so the permission to restore was not tested\n"
            )
        })?;
        return Ok(None);
    }
    say(common, &description)?;
    if args.confirm.is_none() {
        let advice = format!("nothing was changed; to replace branch {current}, add --confirm {current}");
        if prompt::ask("Type the name of the branch to replace: ", advice)? != current.as_str() {
            return Err(failure(ClusterError::NotConfirmed(current.clone())));
        }
    }
    if plan.must_wait() {
        say(
            common,
            &format!("waiting until {current} has been quiet for {}\n", when::format_duration(QUIET_PERIOD)),
        )?;
    }
    let restore = plan.commit().await.map_err(failure)?;
    say(common, &format!("created {}\n", restore.branch().name))?;
    Ok(Some((restore, plan.summary)))
}

/// Prints progress. With `--json`, standard output has only the result.
fn say(common: &CommonArgs, text: &str) -> Result<()> {
    if common.json {
        eprint!("{text}");
        return Ok(());
    }
    print::out(text)
}

/// The user and the machine, as far as the environment names them.
fn creator() -> String {
    let known: Vec<_> = ["USER", "HOSTNAME"].iter().filter_map(|name| std::env::var(name).ok()).collect();
    if known.is_empty() { "duramen-restore".to_owned() } else { known.join("@") }
}

pub(super) fn failure(error: ClusterError) -> CommandError {
    let code = match error {
        ClusterError::Restore(error) => return error.into(),
        ClusterError::EndUnreadable { .. } => EXIT_CORRUPT,
        ClusterError::Future { .. } => EXIT_NOT_COVERED,
        ClusterError::Denied(_) => EXIT_FAILED,
        _ => EXIT_USAGE,
    };
    CommandError::Other(code, format!("{error}. Nothing was changed"))
}

async fn wait_until_writable(store: &Store, common: &CommonArgs, restore: &CommittedRestore) -> Result<()> {
    let name = &restore.branch().name;
    let mut shown = None;
    let mut advice_due = Some(Instant::now() + ADVICE_DELAY);
    loop {
        let report = restore.report().await?;
        if report.as_ref().is_some_and(|report| report.stage == RestoreStage::Writable) {
            return Ok(());
        }
        if let Some(report) = report.filter(|report| shown.as_ref() != Some(report)) {
            say(common, &describe_report(&report))?;
            shown = Some(report);
            advice_due = Some(Instant::now() + ADVICE_DELAY);
        }
        if advice_due.take_if(|due| *due <= Instant::now()).is_some() {
            let current = current_branch(store, name).await?;
            if current != *name {
                return Err(CommandError::Other(
                    EXIT_FAILED,
                    format!("another restore has replaced {name} with {current}"),
                ));
            }
            say(common, &advice(name, shown.as_ref()))?;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn describe_report(report: &RestoreReport) -> String {
    let node =
        report.address.as_ref().map_or_else(|| "the node".to_owned(), |address| format!("founder {address}"));
    match &report.stage {
        RestoreStage::Founding => format!("{node} is loading the shards\n"),
        RestoreStage::Blocked(reason) => format!("{node} can't continue: {reason}\n"),
        RestoreStage::Founded | RestoreStage::Writable | RestoreStage::Stranded { .. } => {
            format!("{node} has founded the cluster\n")
        }
    }
}

fn advice(name: &BranchName, last: Option<&RestoreReport>) -> String {
    let advice = match last.map(|report| &report.stage) {
        None => format!(
            "no node has followed yet. Start the nodes. A node with data follows only at feature level 4, and with archive.follow_restores. \
             If an empty node reports that another cluster owns its branch, start it with --branch {name}"
        ),
        Some(RestoreStage::Founded) => {
            "too few nodes have joined the founder. Start the others, and check their health".to_owned()
        }
        Some(_) => format!(
            "the founder makes no progress. It waits 30 seconds for old nodes that still run. If it is lost or can't continue, stop it, and restore again with --confirm {name}"
        ),
    };
    format!("still waiting: {advice}\n")
}

fn describe_writes(staying: StayingWrites) -> String {
    if staying.or_more && staying.records == 0 {
        return "an unknown number of records".to_owned();
    }
    let more = if staying.or_more { "more than " } else { "" };
    let records = counted(staying.records, "record");
    match staying.changes {
        None | Some(0) => format!("{more}{records}"),
        Some(changes) => format!("{more}{records} and {}", counted(changes, "other change")),
    }
}

fn describe_aborted(transactions: u64) -> String {
    format!(
        "{} with records from before the target, but no commit by then",
        counted(transactions, "transaction")
    )
}

/// Call this only once `restore` is committed, so that no waiting node ever starts on a copied branch.
async fn detach(store: &Store, common: &CommonArgs, restore: &BranchName) -> Result<()> {
    second_archive::detach(store).await.map_err(|error| {
        CommandError::Unfinished(format!(
            "{restore} is committed, but the copy is not detached; run the same command again: {error}"
        ))
    })?;
    say(common, &format!("detached {}\n", store.url()))
}

fn describe_failover(state: &CopyState, now: HybridTime) -> String {
    let mut text = String::new();
    line!(text, "copy         of {}", state.summary(now));
    line!(text, "detaches     this copy permanently; the first site won't notice, so keep it stopped");
    text
}

fn describe_plan(summary: &ClusterSummary, is_failover: bool) -> String {
    let ClusterSummary { replaces, plan, .. } = summary;
    let mut text = String::new();
    line!(text, "restores     {} at {}", plan.branch, plan.at);
    let ago = summary.last_write_seconds_ago.map(|ago| when::format_duration(Duration::from_secs(ago)));
    let ago = ago.map(|ago| format!(" (last write {ago} ago)")).unwrap_or_default();
    if summary.replaces_unfinished {
        line!(text, "replaces     {replaces}, an unfinished restore, whose target no longer applies");
    } else if is_failover {
        line!(text, "replaces     {replaces} in this copy{ago}");
    } else if !summary.running_nodes_follow {
        line!(
            text,
            "replaces     {replaces}, which is below feature level 4, so only empty nodes follow; stop any others first"
        );
    } else if summary.is_alive {
        line!(text, "replaces     {replaces}, which is alive{ago}; its nodes will restart");
    } else {
        line!(text, "replaces     {replaces}, which shows no sign of life{ago}; any idle nodes will restart");
    }
    let unknown = if is_failover { "have missed the copy" } else { "arrive before its nodes stop" };
    line!(text, "leaves       {} on the old branch, and any that {unknown}", describe_writes(summary.leaves));
    if summary.aborted_transactions > 0 {
        line!(text, "aborts       {}", describe_aborted(summary.aborted_transactions));
    }
    let tokens = if summary.keeps_tokens { "the newest tokens" } else { "only the bootstrap tokens" };
    match &summary.schemas {
        Some(topic) => line!(
            text,
            "keeps        {tokens}, and {} of {topic}",
            counted(summary.later_schema_records, "later record")
        ),
        None => line!(text, "keeps        {tokens}"),
    }
    let is_latest = plan.target.is_latest();
    if is_latest || summary.schemas.is_none() {
        line!(text, "note         if you use a schema registry, restart it and its clients afterwards");
    }
    if is_latest && !is_failover {
        line!(
            text,
            "note         if a disk has survived, use `duramen-restore salvage` instead, which also keeps unarchived records"
        );
    }
    for stream in &summary.stalled_streams {
        line!(
            text,
            "WARNING      the source of a running stream restore of {stream} has expired; cancel that restore afterwards"
        );
    }
    if summary.has_failed_checks {
        line!(
            text,
            "WARNING      the last verification or drill has failed, so restored records may be unreadable; repair the archive first, or keep the nodes' old files"
        );
    }
    if !plan.consistent {
        line!(
            text,
            "note         the shards end at different times, so a record may be restored without one that it depends on"
        );
    }
    text
}

/// The options that the suggested commands need again. Each is empty, or begins with a space.
struct RepeatedOptions {
    archive: String,
    schemas: String,
}

impl RepeatedOptions {
    fn new(common: &CommonArgs, args: &ClusterArgs) -> Self {
        let schemas = args.schemas.schemas.as_ref().map(|topic| format!(" --schemas {topic}"));
        Self { archive: common.archive_options(), schemas: schemas.unwrap_or_default() }
    }
}

fn describe_outcome(outcome: &ClusterOutcome, repeat: &RepeatedOptions) -> String {
    let ClusterOutcome { previous, parent, leaves, missed, .. } = outcome;
    let RepeatedOptions { archive, schemas } = repeat;
    let mut text = String::new();
    line!(text, "left {} on {previous}", describe_writes(*leaves));
    if outcome.aborted_transactions > 0 {
        let aborted = describe_aborted(outcome.aborted_transactions);
        line!(text, "aborted {aborted}; any that were committed later are on {parent}");
    }
    if outcome.aborted_transactions > 0 && parent != previous {
        line!(
            text,
            "to read those: duramen-restore export{archive} --branch {parent} --all --latest-per-shard"
        );
    }
    if leaves.records > 0 || leaves.or_more || (outcome.aborted_transactions > 0 && parent == previous) {
        line!(
            text,
            "to read them: duramen-restore export{archive} --branch {previous} --all --latest-per-shard"
        );
        line!(
            text,
            "              for a stream that was later deleted, trimmed or rolled back, use --as-of with a time before that"
        );
    }
    line!(
        text,
        "to undo:      duramen-restore cluster{archive} --branch {previous} --as-of {}{schemas}",
        when::format(outcome.previous_end)
    );
    line!(
        text,
        "              that is its recovery point; --latest-per-shard instead also includes any later records"
    );
    for folder in &outcome.stranded {
        line!(
            text,
            "note: {folder} may have records or other changes that were never archived; `duramen-restore salvage --copy` reads them"
        );
    }
    for what in missed {
        line!(
            text,
            "MISSING: {previous} has {what}, which the restored cluster lacks; see \"Restore the cluster\" in the manual"
        );
    }
    text
}
