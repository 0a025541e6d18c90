//! Which branch a command works on, and what it says of that.

use std::fmt::Write as _;
use std::path::Path;

use duramen_archive::Store;
use duramen_restore::{Candidate, HydrateOptions, Meant, meant};
use duramen_text::when;
use duramen_types::{BranchName, HybridTime};

use super::Failure;
use super::args::{BranchArg, Named};

/// The branch that a command which writes works on: it asks where the archive can't tell, and nothing was done then.
pub(crate) async fn sure(store: &Store, on: &BranchArg, doing: &str) -> Result<BranchName, Failure> {
    if on.named == Named::Typed {
        return Ok(on.branch.clone());
    }
    let meant = meant(store, &on.branch).await?;
    can_answer(&meant)?;
    if !meant.open.is_empty() {
        return Err(Failure::WhichBranch(Box::new(meant), on.named));
    }
    tell(&meant, doing);
    Ok(meant.branch)
}

/// The branch that is restored to a directory: what was begun there goes on, whatever was written elsewhere since.
pub(crate) async fn hydrated(
    store: &Store,
    on: &BranchArg,
    to: &Path,
    options: &HydrateOptions,
) -> Result<BranchName, Failure> {
    if on.named != Named::Typed
        && let Some(parent) = duramen_restore::begun(to, options)?
    {
        return Ok(parent);
    }
    sure(store, on, "restoring").await
}

/// The branch that a command which only reads works on. Where the archive can't tell, it warns and takes the one that surely lacks
/// nothing. It tells nothing where it `is_quiet`.
pub(crate) async fn likely(
    store: &Store,
    on: &BranchArg,
    doing: &str,
    is_quiet: bool,
) -> Result<BranchName, Failure> {
    if on.named == Named::Typed {
        return Ok(on.branch.clone());
    }
    let meant = meant(store, &on.branch).await?;
    can_answer(&meant)?;
    match meant.open.is_empty() {
        _ if is_quiet => {}
        true => tell(&meant, doing),
        false => {
            let (which, branch) = (which(&meant, on.named), &meant.branch);
            eprintln!("warning: {which}This is about {branch}. For another one, add its line.");
        }
    }
    Ok(meant.branch)
}

/// Every branch that may be meant.
pub(crate) async fn all(store: &Store, on: &BranchArg, doing: &str) -> Result<Vec<BranchName>, Failure> {
    if on.named == Named::Typed {
        return Ok(vec![on.branch.clone()]);
    }
    let meant = meant(store, &on.branch).await?;
    if meant.open.is_empty() {
        tell(&meant, doing);
        return Ok(vec![meant.branch]);
    }
    Ok(meant.open.into_iter().map(|candidate| candidate.branch).collect())
}

/// Nobody can choose between branches of which none can be read: what is wrong with the archive comes first.
fn can_answer(meant: &Meant) -> Result<(), Failure> {
    let problems: Vec<_> = meant.open.iter().filter_map(|candidate| candidate.problem.as_deref()).collect();
    match problems.first() {
        Some(first) if problems.len() == meant.open.len() => {
            Err(Failure::Other(super::EXIT_DAMAGE, format!("no branch of this archive can be read: {first}")))
        }
        _ => Ok(()),
    }
}

/// Says where the history went on, or where it might have.
fn tell(meant: &Meant, doing: &str) {
    let Meant { from, branch, .. } = meant;
    if branch != from {
        let last = meant.last_record.map(|last| format!(", last record {}", second(last)));
        let last = last.unwrap_or_default();
        eprintln!(
            "note: {from} went on as {branch}{last}: {doing} that one. For {from} as it was left: --branch {from}"
        );
    }
    for unused in &meant.unused {
        let (other, at) = (&unused.branch, second(unused.begins));
        eprintln!(
            "note: {other} was made of {branch} as it was at {at}, and nobody has written there yet: {doing} {branch} with all \
             that came later. For the other one: --branch {other}"
        );
    }
}

/// What a person is asked, with the lines to choose from.
pub(crate) fn question(meant: &Meant, named: Named) -> String {
    format!(
        "{}Nothing was changed. Add the line of the node that was lost. (A copy for a drill: hydrate it with --copy, and nobody is \
         asked.)",
        which(meant, named)
    )
}

fn which(meant: &Meant, named: Named) -> String {
    let from = &meant.branch;
    let named = match named {
        Named::Surroundings => format!("--branch isn't given, DURAMEN_BRANCH names {}", meant.from),
        Named::Typed | Named::Default => "None is named".to_owned(),
    };
    let mut text = format!("which branch? {named}, and more than one went on from {from}:\n");
    let width = meant.open.iter().map(|candidate| candidate.branch.as_str().len()).max().unwrap_or_default();
    for candidate in &meant.open {
        let Candidate { branch, .. } = candidate;
        writeln!(text, "  --branch {:width$}   {}", branch.as_str(), described(candidate))
            .expect("writing to a String can't fail");
    }
    text
}

fn described(candidate: &Candidate) -> String {
    if let Some(problem) = &candidate.problem {
        return format!("can't be read: {problem}");
    }
    let Some(last) = candidate.last_record else { return "no records of its own".to_owned() };
    let last = second(last);
    let Some(since) = candidate.since else { return format!("last record {last}") };
    let since = second(since);
    // Of the same day the time says it.
    let since = match (last.split_once('T'), since.split_once('T')) {
        (Some((day, _)), Some((same, time))) if day == same => time.trim_end_matches('Z'),
        _ => &since,
    };
    let more = if candidate.or_more { "more than " } else { "" };
    format!("last record {last}, {more}{} since {since}", candidate.records)
}

/// An instant to the second, as people say it.
fn second(time: HybridTime) -> String {
    let micros = time.as_micros();
    when::format(HybridTime::from_micros(micros.saturating_sub(micros % 1_000_000)))
}
