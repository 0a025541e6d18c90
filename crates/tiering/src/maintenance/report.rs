//! The report of a maintenance run, as JSON and as text.

use std::collections::BTreeSet;
use std::fmt;

use bytesize::ByteSize;
use duramen_archive::{Usage, ViewRow};
use duramen_types::{BranchName, counted};
use serde::Serialize;
use uuid::Uuid;

use crate::expiry::{HeldBack, Report};

const MAX_PROBLEMS: usize = 20;
const MAX_UNREADABLE: usize = 1000;

/// The result of a maintenance run or a dry run.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct MaintenanceReport {
    #[serde(flatten)]
    pub expiry: Report,
    /// `None` unless merging is enabled.
    pub merging: Option<MergeReport>,
    /// Set if this is an attached copy, and its limit has held the horizon back by more than a week.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy_limit: Option<HeldBack>,
}

/// The result of the steps that follow expiry.
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct MergeReport {
    /// Whether a node starts the following runs, and whether that was so before.
    pub hosted: bool,
    pub was_hosted: bool,
    /// Whether every run erases dead records.
    pub erases: bool,
    /// The segments that were merged or thinned. They are deleted a week later.
    pub rewritten: Usage,
    /// The segments that replace the rewritten ones. A dry run knows neither these nor the dropped batches.
    pub written: Usage,
    pub dropped_batches: u64,
    /// The replaced objects that were deleted.
    pub swept: Usage,
    /// The holds for which replaced objects stay longer than a week.
    pub delaying_holds: Vec<Uuid>,
    /// After an `erase` command: the holds that have kept it from erasing the records before the horizon.
    pub blocking_holds: BTreeSet<Uuid>,
    /// The whole archive after the run.
    pub stored: Usage,
    /// The branches below feature level 3, whose manifests stay.
    pub legacy_branches: Vec<BranchName>,
    /// The keys of the corrupt segments that were skipped, at most 1,000.
    pub unreadable: BTreeSet<String>,
    /// Why some of the work was not done. At most the first 20 are listed.
    pub problems: Vec<String>,
}

impl MergeReport {
    pub(super) fn add_problem(&mut self, problem: fmt::Arguments<'_>) {
        let problem = problem.to_string();
        if self.problems.len() < MAX_PROBLEMS && !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }

    pub(super) fn skip_input(&mut self, segment: &ViewRow, error: &dyn fmt::Display) {
        if self.unreadable.len() < MAX_UNREADABLE {
            self.unreadable.insert(segment.key().to_string());
        }
        self.add_problem(format_args!("cannot rewrite a segment ({error}); put it back from a copy of the archive, or accept its loss with --lost {}", segment.key()));
    }
}

impl MaintenanceReport {
    /// See [`MergeReport::problems`].
    pub fn problems(&self) -> &[String] {
        self.merging.as_ref().map_or(&[], |merging| &merging.problems)
    }
}

impl fmt::Display for MaintenanceReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.expiry.write(f, self.copy_limit.as_ref())?;
        let Some(merging) = &self.merging else { return Ok(()) };
        let mut line = |label: &str, usage: Usage, noun| {
            write!(
                f,
                "\n{label:<24}{:>10}  in {}",
                ByteSize(usage.bytes).to_string(),
                counted(usage.objects, noun)
            )
        };
        if self.expiry.dry_run {
            line("would merge or thin:", merging.rewritten, "segment")?;
            line("would sweep:", merging.swept, "replaced object")?;
        } else {
            line("merged or thinned:", merging.rewritten, "segment")?;
            line("  into:", merging.written, "segment")?;
            line("swept:", merging.swept, "replaced object")?;
        }
        line("whole archive:", merging.stored, "object")?;
        for hold in &merging.delaying_holds {
            write!(f, "\nhold {hold} delays the sweep; see `duramen-restore hold list`")?;
        }
        for hold in &merging.blocking_holds {
            write!(f, "\nhold {hold} keeps records from before the horizon, which can't be erased yet")?;
        }
        if merging.erases {
            f.write_str("\nerasure is on: every examined segment loses all of its deleted records")?;
        }
        f.write_str(match (self.expiry.dry_run, merging.hosted) {
            (true, false) if merging.was_hosted => {
                "\nthis run would end the daily runs on a node; add --hosted to keep them"
            }
            (true, _) => "",
            (false, true) => "\na node starts the daily runs from now on",
            (false, false) => {
                "\nno node starts the daily runs; schedule this command, or run it once with --hosted"
            }
        })
    }
}
