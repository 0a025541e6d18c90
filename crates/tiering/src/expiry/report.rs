//! The report of an expiry run, as JSON and as text.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytesize::ByteSize;
use duramen_archive::{Branch, Floor, SegmentRow};
use duramen_text::when;
use duramen_types::{BranchName, HybridTime, counted};
use serde::Serialize;
use uuid::Uuid;

use super::survey::Survey;
use super::{DAY, HeldBack, Options};

/// The maximum number of reasons in the text report.
const MAX_SHOWN_REASONS: usize = 10;

/// The result of an expiry run or a dry run. Times are microseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Report {
    pub dry_run: bool,
    /// This and `floor` are zero if the archive has no retention window.
    pub window_seconds: u64,
    pub floor: HybridTime,
    /// The previous retention horizon; `None` in the first run, which only writes its horizon.
    pub last_floor: Option<HybridTime>,
    /// How far the horizon lags behind the latest point that the retention window allows.
    pub behind_seconds: u64,
    /// The time of an earlier run, if this machine's clock is more than an hour before it.
    pub later_clock: Option<HybridTime>,
    /// When a node last wrote, if that is more than two days before this machine's time.
    pub idle_since: Option<HybridTime>,
    /// The time from which each branch is retained; `None` for a copy or a deleted branch that has lapsed.
    pub branches: BTreeMap<BranchName, Option<HybridTime>>,
    /// The copies and deleted branches that lapse with this horizon.
    pub lapsing: Vec<BranchName>,
    pub deleted: Amount,
    /// Unneeded segments that are not due yet. With daily runs, their deletion starts at `waiting_until`.
    pub waiting: Amount,
    pub waiting_until: Option<HybridTime>,
    /// Segments that are newer than the horizon.
    pub within: Amount,
    /// Older segments that are retained, grouped by reason, largest first. Each segment counts for only one of its reasons.
    pub stays: Vec<Stays>,
}

/// The number and total size of a set of segments.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Amount {
    pub segments: u64,
    pub bytes: u64,
}

/// The segments that are retained for one reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Stays {
    #[serde(flatten)]
    pub reason: Reason,
    #[serde(flatten)]
    pub amount: Amount,
}

/// The reason why a segment older than the horizon is retained.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(tag = "reason", rename_all = "snake_case")]
pub enum Reason {
    /// At the horizon, the stream had not trimmed its records in this segment.
    Stream {
        stream: String,
        has_retention: bool,
    },
    /// The segment is a shard's first, or follows one of the last two snapshots before the horizon.
    Replay,
    /// The branch's recovery point is earlier than the horizon.
    Branch {
        branch: BranchName,
        from: HybridTime,
    },
    /// The branch needs an object that has expired or is lost, so it keeps all its remaining segments.
    BrokenBranch {
        branch: BranchName,
    },
    Hold {
        id: Uuid,
        purpose: String,
        until: HybridTime,
    },
}

impl Amount {
    pub(super) const fn add(&mut self, row: &SegmentRow) {
        self.segments += 1;
        self.bytes += row.bytes;
    }
}

impl Report {
    pub(super) fn of(mut survey: Survey, floor: Floor, last: Option<&Floor>, options: &Options<'_>) -> Self {
        let mut stays: Vec<_> =
            survey.stays.into_iter().map(|(reason, amount)| Stays { reason, amount }).collect();
        stays.sort_by_key(|stays| Reverse(stays.amount.bytes));
        let mut noted = floor.written;
        if last.is_none() {
            // The first run notes and deletes nothing. That is left to the next run.
            noted = noted.after(DAY);
            survey.to_delete = Amount::default();
        }
        let had_lapsed = |name| last.is_some_and(|last| last.branches.get(name).is_some_and(Option::is_none));
        let lapsing = floor.branches.iter().filter(|(name, kept)| kept.is_none() && !had_lapsed(*name));
        Self {
            lapsing: lapsing.map(|(name, _)| name.clone()).collect(),
            idle_since: Some(floor.writers.latest).filter(|latest| floor.written.since(*latest) > DAY * 2),
            dry_run: !options.delete,
            window_seconds: floor.window_seconds,
            floor: floor.time,
            last_floor: last.map(|last| last.time),
            behind_seconds: if floor.has_window() {
                floor.written.before(floor.window()).before(DAY).since(floor.time).as_secs()
            } else {
                0
            },
            later_clock: Some(floor.runs.latest).filter(|latest| latest.since(floor.written) > DAY / 24),
            deleted: survey.to_delete,
            waiting: survey.waiting,
            waiting_until: survey
                .first_due
                .map(|due| noted.after(Duration::from_secs(due - floor.age_seconds))),
            within: survey.within,
            stays,
            branches: floor
                .branches
                .into_iter()
                .map(|(name, kept)| (name, kept.map(|kept| kept.time)))
                .collect(),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, None)
    }
}

impl Report {
    /// Writes the text report. `copy_limit` is set if that limit is the reason for a late horizon.
    pub(crate) fn write(&self, f: &mut fmt::Formatter<'_>, copy_limit: Option<&HeldBack>) -> fmt::Result {
        if self.window_seconds == 0 && self.floor == HybridTime::ZERO {
            return f.write_str("no retention window, so every point in time is kept");
        }
        let moved = match self.last_floor.map(|last| self.floor.since(last).as_secs()) {
            None => "first run".to_owned(),
            Some(0) => "unchanged since the last run".to_owned(),
            Some(seconds) => {
                format!("advanced by {} since the last run", when::format_days(Duration::from_secs(seconds)))
            }
        };
        let window = when::format_days(Duration::from_secs(self.window_seconds));
        write!(f, "retention horizon {} (window {window}), {moved}", format_to_second(self.floor))?;
        if self.behind_seconds > 2 * DAY.as_secs() {
            let days = self.behind_seconds / DAY.as_secs();
            write!(f, "\n  the horizon is {days} days behind the start of the window; ")?;
            match self.idle_since {
                _ if copy_limit.is_some() => f.write_str("the copy's limit holds it back")?,
                Some(time) => write!(
                    f,
                    "the last write was at {}, so check this machine's clock",
                    format_to_second(time)
                )?,
                None => f.write_str("use --floor TIME to advance it immediately")?,
            }
        }
        if let Some(time) = self.later_clock {
            write!(
                f,
                "\n  an earlier run recorded the later time {}, so its clock or this machine's clock is wrong",
                format_to_second(time)
            )?;
        }
        for name in &self.lapsing {
            let cause = if Branch::is_copy(name) { "is a copy" } else { "was deleted" };
            write!(f, "\n  branch {name} {cause}, and has now expired")?;
        }
        let (now, later) = if self.dry_run {
            ("would delete now:", "would delete later:")
        } else {
            ("deleted:", "to be deleted later:")
        };
        write!(f, "\n{now:<24}{}\n{later:<24}{}", self.deleted, self.waiting)?;
        if let Some(time) = self.waiting_until {
            write!(f, ", starting {:.10}", when::format(time))?;
        }
        write!(f, "\n{:<24}{}", "within the window:", self.within)?;
        for (at, Stays { reason, amount }) in self.stays.iter().take(MAX_SHOWN_REASONS).enumerate() {
            let head = if at == 0 { "older, but kept:" } else { "" };
            write!(f, "\n{head:<24}{:>10}  {reason}", ByteSize(amount.bytes).to_string())?;
        }
        if self.stays.len() > MAX_SHOWN_REASONS {
            write!(
                f,
                "\n{:<36}and {} more; use --json to see all",
                "",
                self.stays.len() - MAX_SHOWN_REASONS
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>10}  in {}", ByteSize(self.bytes).to_string(), counted(self.segments, "segment"))
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stream { stream, .. } if stream.ends_with("~compacted") => {
                write!(f, "{stream} holds the latest record of each key")
            }
            Self::Stream { stream, has_retention: false } => {
                write!(f, "stream {stream} has no retention limit")
            }
            Self::Stream { stream, .. } => {
                write!(f, "stream {stream} has records that are still within its retention")
            }
            Self::Replay => f.write_str(
                "needed for replay: each shard's first segment, and those since its last two snapshots",
            ),
            Self::Branch { branch, from } => {
                write!(f, "branch {branch}, idle since {:.10}", when::format(*from))
            }
            Self::BrokenBranch { branch } => {
                write!(
                    f,
                    "branch {branch} is missing objects, so it keeps all its segments; run `duramen-restore verify`"
                )
            }
            Self::Hold { id, purpose, until } => {
                write!(f, "hold {id} {purpose:?}, until {}", format_to_second(*until))
            }
        }
    }
}

fn format_to_second(time: HybridTime) -> String {
    format!("{:.19}Z", when::format(time))
}
