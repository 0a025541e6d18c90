//! Human-readable output.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::path::Path;

use duramen_archive::{Hold, ProbeOutcome};
use duramen_restore::{
    BranchListing, BranchReport, CheckedStore, ClockJump, Content, DeletedBranch, HydrateReport, Later,
    Listing, Plan, Position, Reach, RepairReport, VerifyReport,
};
use duramen_text::when;
use duramen_types::access::redacted_archive;
use duramen_types::{HybridTime, ShardId, counted};
use serde::Serialize;

use super::args::{CommonArgs, Verbosity};
use super::{CommandError, EXIT_FAILED};

/// Appends a formatted line to a `String`.
macro_rules! line {
    ($text:expr, $($arguments:tt)*) => {
        writeln!($text, $($arguments)*).expect("writing to a String can't fail")
    };
}
pub(super) use line;

/// Prints `value` as JSON if `--json` was given, and otherwise the result of `text`.
pub(crate) fn show(
    common: &CommonArgs,
    value: &impl Serialize,
    text: impl FnOnce() -> String,
) -> Result<(), CommandError> {
    if common.json { json(value) } else { out(&text()) }
}

pub(crate) fn json(value: &impl Serialize) -> Result<(), CommandError> {
    let text = serde_json::to_string_pretty(value).expect("reports serialise to JSON without fail");
    out(&format!("{text}\n"))
}

/// Prints to standard output. A closed pipe, as with `head`, is not an error.
pub(crate) fn out(text: &str) -> Result<(), CommandError> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(CommandError::Other(EXIT_FAILED, format!("cannot write to standard output: {error}")))
        }
        _ => Ok(()),
    }
}

fn size(bytes: u64) -> String {
    indicatif::BinaryBytes(bytes).to_string()
}

fn timestamp(time: Option<HybridTime>) -> String {
    time.filter(|time| *time > HybridTime::ZERO).map_or_else(|| "-".to_owned(), when::format)
}

pub(crate) fn listing(listing: &Listing, deleted: &[DeletedBranch], verbosity: Verbosity) -> String {
    let mut text = String::new();
    let shards = counted(listing.archive.shards, "data shard");
    line!(text, "archive {} at {}, {shards}", listing.archive.archive, listing.url);
    for branch in &listing.branches {
        line!(text, "\nbranch {}", branch.name);
        if let Some(deleted) = deleted.iter().find(|deleted| deleted.branch == branch.name) {
            let effect =
                if branch.has_lapsed { String::new() } else { format!("; {}", deletion_effect(deleted)) };
            line!(text, "  deleted    {}{effect}", when::format(deleted.deleted));
        }
        one_branch(&mut text, branch);
        if verbosity.verbose {
            branch_internals(&mut text, branch);
        }
        for problem in &branch.problems {
            line!(text, "  problem    {problem}");
        }
    }
    text
}

pub(super) fn deletion_effect(deleted: &DeletedBranch) -> String {
    match deleted.expires.map(when::format) {
        _ if deleted.suspended => "suspended, because a node has written to the branch since".to_owned(),
        None => "no space is freed until you set up archive expiry".to_owned(),
        Some(time) if deleted.was_owned => {
            format!("it expires after {time:.10}, and its segments are deleted a week later")
        }
        Some(_) => {
            "it expires with the next expiry run, and its segments are deleted a week later".to_owned()
        }
    }
}

fn one_branch(text: &mut String, branch: &BranchListing) {
    if let Some(parent) = branch.ancestry.last() {
        line!(text, "  parent     {} at {}", parent.branch, timestamp(branch.begins));
    }
    if branch.is_copy {
        line!(text, "  copy       never selected as a successor");
    }
    if branch.has_lapsed {
        let kind = if branch.is_copy { "copy" } else { "branch" };
        return line!(text, "  expired    this {kind} is no longer retained");
    }
    if branch.owner.is_some_and(|owner| owner.cluster == duramen_archive::Owner::KEPT) {
        line!(text, "  kept       no node can start on it");
    }
    if branch.kept_until.is_some() {
        line!(text, "  kept       until {}, or longer if a node writes to it", timestamp(branch.kept_until));
    }
    if let Some(later) = &branch.went_on_as {
        line!(text, "  successor  {later}");
    }
    if !branch.unclear.is_empty() {
        let names = branch.unclear.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        line!(text, "  successor  ambiguous: {names}");
    }
    line!(text, "  restorable {} .. {}", timestamp(branch.earliest), timestamp(Some(branch.latest)));
    if let Some(content) = &branch.content {
        line!(text, "  contents   {}", content_summary(content));
    }
    for point in &branch.restore_points {
        let expired = if Some(point.time) < branch.earliest { ", expired" } else { "" };
        line!(text, "  point      {} = {}{expired}", point.name, when::format(point.time));
    }
}

/// Appends the details that `--verbose` shows: the owner and each shard's restorable range.
fn branch_internals(text: &mut String, branch: &BranchListing) {
    match &branch.owner {
        Some(owner) => line!(text, "  owner      cluster {}", owner.cluster),
        None => line!(text, "  owner      none yet"),
    }
    for window in &branch.shards {
        let snapshots = window.snapshots.last().map_or_else(|| "-".to_owned(), ToString::to_string);
        line!(
            text,
            "  {:<10} {} .. {}, archived up to index {}, last snapshot at index {snapshots}",
            shard(window.shard),
            timestamp(window.first),
            timestamp(Some(window.closed)),
            window.end,
        );
    }
}

/// Labels a shard. Shard 0 is the meta shard, which holds no streams.
fn shard(shard: ShardId) -> String {
    if shard == ShardId::META { "shard meta".to_owned() } else { format!("shard {shard}") }
}

fn content_summary(content: &Content) -> String {
    let streams = counted(content.streams, "stream");
    let records = counted(content.records, "record");
    let as_of = content.as_of.map(|time| format!(" at {}", when::format(time))).unwrap_or_default();
    format!("{streams}, {records}, {}{as_of}", size(content.bytes))
}

fn reach(reach: Reach) -> String {
    let segments = counted(reach.segments, "segment");
    let snapshots = counted(reach.snapshots, "snapshot");
    format!("{segments}, {snapshots}, {}", size(reach.bytes))
}

/// Formats a position in the syntax of `--target-position`.
pub(crate) fn position(position: &Position) -> String {
    position.shards.iter().map(|(shard, at)| format!("{shard}:{}", at.end)).collect::<Vec<_>>().join(",")
}

pub(crate) fn clock_jump(target: HybridTime, jump: &ClockJump) -> String {
    let [target, before, after] = [target, jump.before, jump.after].map(when::format);
    format!(
        "the target {target} is inside a jump of the log's clock, so a restore could miss records that were written before the target. \
         After {before}, the log continues at {after}, which was ahead of this machine's or the object store's clock. Restore up to the \
         jump with `--target-position {}`, or use a restore point or --latest",
        position(&jump.position)
    )
}

/// Details that text output shows with a plan.
#[derive(Default)]
pub(crate) struct PlanDetails {
    pub content: Option<Content>,
    /// Archived changes after the latest recovery point, which `--latest` leaves out.
    pub left_out: Option<Later>,
    pub verbosity: Verbosity,
}

pub(crate) fn plan(plan: &Plan, details: &PlanDetails) -> String {
    let mut text = String::new();
    line!(text, "branch {} of {} at {}", plan.branch, plan.url, plan.at);
    if !plan.consistent {
        line!(
            text,
            "  each shard stops at its own position, so the result is not causally consistent across shards"
        );
    }
    if let Some(content) = &details.content {
        line!(text, "  contents   {}", content_summary(content));
    }
    if let Some(all) = plan.reach {
        line!(text, "  needs      {} (all present)", reach(all));
    }
    if let Some(later) = &details.left_out {
        let more = if later.or_more { "more than " } else { "" };
        let what = match later.records {
            0 => counted(later.changes, "change"),
            records => counted(records, "record"),
        };
        line!(
            text,
            "  left out   {more}{what} after the recovery point; use --latest-per-shard to restore everything that is archived"
        );
    }
    if details.verbosity.verbose {
        for planned in &plan.shards {
            let behind = planned.archived.since(planned.cut.end);
            let what = planned.reach.map(|needed| format!(", {}", reach(needed))).unwrap_or_default();
            line!(
                text,
                "  {:<10} stops before index {}, leaving out {}{what}",
                shard(planned.shard),
                planned.cut.end,
                counted(behind, "archived entry")
            );
        }
    }
    text
}

pub(crate) fn branch(report: &BranchReport, details: &PlanDetails, archive: &str, dry_run: bool) -> String {
    let mut text = plan(&report.plan, details);
    let name = &report.branch;
    let archive = redacted_archive(archive);
    match (dry_run, report.created) {
        (true, _) => line!(text, "nothing was written (dry run); the branch would be named {name}"),
        (false, true) => line!(
            text,
            "created branch {name}; start a node on it with a new data directory: `duramen serve --data DIR --archive {archive} \
             --branch {name}`"
        ),
        (false, false) => line!(text, "branch {name} already exists at the same restore position"),
    }
    if let Some(note) = &report.note {
        line!(text, "note: {note}");
    }
    text
}

pub(crate) fn kept_branch(report: &BranchReport, details: &PlanDetails) -> String {
    let mut text = plan(&report.plan, details);
    let name = &report.branch;
    line!(text, "branch {name} keeps this point in time until you delete it, and no node can start on it");
    line!(text, "  to read a stream: duramen-restore export STREAM --branch {name} --latest");
    line!(text, "  to run a node:    duramen-restore hydrate --copy --branch {name} --latest --to DIR");
    if let Some(note) = &report.note {
        line!(text, "note: {note}");
    }
    text
}

pub(crate) fn hydrated(report: &HydrateReport, details: &PlanDetails, archive: &str, to: &Path) -> String {
    let mut text = plan(&report.plan, details);
    let name = &report.branch;
    let to = to.display();
    let archive = redacted_archive(archive);
    let fetched = reach(report.fetched);
    let present = reach(report.present);
    let had = |word: &str| match report.present.objects() {
        0 => String::new(),
        _ => format!("; {present} {word} already present"),
    };
    if report.dry_run {
        let what = if report.resumed { "the interrupted restore would resume" } else { "would be restored" };
        line!(text, "{to}: {what} as branch {name}");
        line!(text, "nothing was written (dry run); {fetched} would be downloaded{}", had("are"));
        return text;
    }
    line!(text, "downloaded {fetched}{}", had("were"));
    line!(
        text,
        "{to} is ready as branch {name}: start a node with `duramen serve --data {to} --archive {archive}`"
    );
    if let Some(note) = &report.note {
        line!(text, "note: {note}");
    }
    text
}

/// Prints the verification report of each branch. JSON output is the first report, with the rest nested under `others`.
pub(crate) fn verified(common: &CommonArgs, reports: &[VerifyReport]) -> Result<(), CommandError> {
    #[derive(Serialize)]
    struct Verified<'a> {
        #[serde(flatten)]
        first: &'a VerifyReport,
        others: &'a [VerifyReport],
    }
    match reports.split_first() {
        Some((first, others)) if common.json => json(&Verified { first, others }),
        _ => out(&reports.iter().map(verify_report).collect::<String>()),
    }
}

fn verify_report(report: &VerifyReport) -> String {
    let mut text = String::new();
    let verdict = &report.verdict;
    for finding in &verdict.findings {
        line!(text, "{}: {}", finding.key, finding.problem);
    }
    if !verdict.is_clean() {
        line!(
            text,
            "hint: put these objects back from a copy. If the bucket was itself recovered from a copy, leave the nodes running, and see \
             \"Bucket lost\" in the runbook"
        );
    }
    let objects = counted(verdict.objects, "object");
    let bytes = size(verdict.bytes);
    let result = match verdict.findings.len() {
        0 => "no corruption found".to_owned(),
        count => counted(count, "finding"),
    };
    line!(text, "branch {}: {objects}, {bytes} verified in {} ms: {result}", verdict.branch, verdict.took_ms);
    if let Some(key) = &report.recorded {
        line!(text, "report stored as {key}");
    }
    text
}

pub(crate) fn checked(checked: &CheckedStore) -> String {
    let mut text = String::new();
    for probe in &checked.report.probes {
        let outcome = match &probe.outcome {
            ProbeOutcome::Passed => "passed".to_owned(),
            ProbeOutcome::Noted(note) => note.clone(),
            ProbeOutcome::Failed(reason) => format!("FAILED: {reason}"),
            ProbeOutcome::Skipped => "skipped".to_owned(),
        };
        line!(text, "{}: {outcome} ({} ms)", probe.name, probe.duration.as_millis());
    }
    match &checked.archive {
        Some(archive) => {
            line!(
                text,
                "this location contains archive {} with {}",
                archive.archive,
                counted(archive.shards, "shard")
            );
        }
        None => line!(text, "this location contains no archive yet"),
    }
    text
}

pub(crate) fn holds(holds: &[Hold], now: HybridTime) -> String {
    let mut text = String::new();
    if holds.is_empty() {
        line!(text, "there are no holds");
    }
    for hold in holds {
        let state = if hold.has_lapsed(now) { "lapsed" } else { "until" };
        line!(
            text,
            "{} branch {}, {state} {}: {}",
            hold.id,
            hold.branch,
            when::format(hold.deadline),
            hold.reason
        );
    }
    text
}

pub(crate) fn repaired(report: &RepairReport) -> String {
    let mut text = String::new();
    for damage in &report.damage {
        line!(text, "corrupt: {damage}");
    }
    for shard in &report.shards {
        line!(
            text,
            "shard {}: archived up to index {}; kept {}, up to index {}",
            shard.shard,
            shard.archived,
            counted(shard.kept, "local entry"),
            shard.end
        );
    }
    for gone in &report.gone {
        let place = format!("shard {}, entries {}..{}", gone.shard, gone.first, gone.end);
        if gone.is_nothing() {
            line!(text, "{place} are lost, but contained no user data: {}", gone.reason);
            continue;
        }
        line!(
            text,
            "GONE: {place}: {}, {}, and {} with unknown content: {}",
            counted(gone.records, "record"),
            counted(gone.changes, "other change"),
            counted(gone.unknown, "entry"),
            gone.reason
        );
    }
    if let Some(file) = &report.unread {
        line!(
            text,
            "GONE: {} is not fully readable, so an unknown number of the newest unarchived entries may be lost",
            file.display()
        );
    }
    for note in &report.notes {
        line!(text, "note: {note}");
    }
    let removed = report.removed.len();
    let left = report.left.len();
    if left > 0 {
        let files = counted(left, "file");
        line!(
            text,
            "still corrupt: {files} in hydrated/; run this command again when the archived copies are available"
        );
    }
    if report.sound {
        line!(text, "no corruption found; nothing was changed");
    } else if report.dry_run {
        line!(text, "nothing was changed (dry run)");
    } else if let Some(aside) = &report.moved_aside {
        line!(text, "repaired; the corrupt WAL was moved to {}", aside.display());
    } else if removed == 0 {
        line!(text, "nothing was changed");
    } else {
        let files = counted(removed, "corrupt file");
        line!(text, "repaired; removed {files}, and the node will read that data from the archive");
    }
    text
}
