//! The result of an erasure check.

use std::collections::BTreeMap;
use std::fmt;
use std::mem::discriminant;

use duramen_text::when;
use duramen_types::{BranchName, HybridTime, StreamName, counted};
use serde::Serialize;
use uuid::Uuid;

const MAX_LISTED_TOPICS: usize = 10;

/// Why deleted records are still stored, or may be.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(tag = "cause", rename_all = "snake_case")]
#[non_exhaustive]
pub enum ErasureCause {
    /// The branch's recovery point is before the checked time.
    NotArchived,
    /// Values stay until a compaction pass applies their tombstone, and the horizon passes it.
    Tombstones {
        stream: String,
    },
    /// A tombstone may have missed a value in another partition.
    Partitioning {
        topic: String,
    },
    /// A trim or a restore may have removed every trace of such a tombstone.
    UnknownPartitioning {
        topic: String,
    },
    /// A compacted batch holds both trimmed and readable records.
    TrimmedImage {
        stream: String,
    },
    /// A later restore has copied deleted records into the stream.
    Restored {
        stream: String,
    },
    /// A `~rescued` stream may have records that its origin has deleted.
    Rescued {
        stream: String,
    },
    /// The stream events up to this time have expired, and may include such a restore.
    UnknownRestores {
        until: HybridTime,
    },
    RetentionWindow,
    /// Another branch retains them, or has written older records of its own.
    Branch {
        branch: BranchName,
    },
    Hold {
        hold: Uuid,
    },
    NotThinned,
    AwaitingDeletion,
    Orphan,
    /// A file among the segments that is none, such as that of an interrupted upload.
    StrayFile,
    Unreadable,
    /// A stream that must be gone existed at the checked time.
    NotDeleted {
        stream: String,
    },
    /// A later restore has returned the whole log to a time before the checked one.
    Undone {
        branch: BranchName,
        restored: HybridTime,
    },
    /// This is an attached copy, whose horizon can't reach the checked time yet.
    #[doc(hidden)]
    CopyLimit {
        limit: HybridTime,
        reason: String,
    },
}

#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct ErasureFinding {
    #[serde(flatten)]
    pub cause: ErasureCause,
    pub segments: u64,
    /// The key of one of them.
    pub example: Option<String>,
}

#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct ErasureReport {
    /// The branch whose deletions were checked.
    pub branch: BranchName,
    pub before: HybridTime,
    /// The time of the state that decides which of the earlier records are deleted. It is later than `before` if the state at `before` has
    /// expired, which can only find more.
    pub judged_at: HybridTime,
    pub checked_segments: u64,
    /// The reasons why the erasure is incomplete. The list is empty if everything is erased.
    pub findings: Vec<ErasureFinding>,
    /// The streams that had to be gone.
    pub deleted_streams: Vec<String>,
    /// The topics whose tombstones count as deletions. In any other stream, a null value is an ordinary record.
    pub counted_tombstones: Vec<String>,
    /// The topics whose tombstones, or whose partitioning, were not checked on request.
    pub ignored_tombstones: Vec<String>,
    pub ignored_partitioning: Vec<String>,
    /// The URLs of the second archives that report to this one, by name. They need their own erasure and check.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub second_archives: BTreeMap<BranchName, String>,
}

impl ErasureCause {
    /// The tenant and the topic, if the cause concerns one partition.
    fn topic(&self) -> Option<(String, StreamName)> {
        let (Self::Tombstones { stream } | Self::TrimmedImage { stream } | Self::Restored { stream }) = self
        else {
            return None;
        };
        let (tenant, name) = stream.split_once('/')?;
        Some((tenant.to_owned(), StreamName::parse(name).ok()?.topic()))
    }
}

impl ErasureReport {
    pub(super) fn add(&mut self, cause: ErasureCause, segment: Option<String>) {
        let segments = u64::from(segment.is_some());
        match self.findings.binary_search_by(|finding| finding.cause.cmp(&cause)) {
            Ok(at) => self.findings[at].segments += segments,
            Err(at) => self.findings.insert(at, ErasureFinding { cause, segments, example: segment }),
        }
    }
}

impl fmt::Display for ErasureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotArchived => f.write_str("the archive ends before that time, and may lack deletions; run `duramenctl archive flush`"),
            Self::Tombstones { stream } => write!(
                f,
                "{stream} has tombstones that no compaction pass had applied by then; have compaction on until a pass has run \
                 (`duramenctl stream describe`), and erase before a later time. If they are no deletions, use --ignore-tombstones"
            ),
            Self::Partitioning { topic } => write!(
                f,
                "the keys of {topic} follow no single known partitioner, so a tombstone may have missed a value in another partition; \
                 once `duramenctl search --compacted --key KEY` finds no deleted value, erase before a later time, and check that time \
                 with --ignore-partitioning {topic}"
            ),
            Self::UnknownPartitioning { topic } => write!(
                f,
                "{topic} was trimmed or restored, so the check can't tell whether each tombstone went to the partition of its key; if \
                 its producers and its partition count have always agreed, use --ignore-partitioning {topic}"
            ),
            Self::TrimmedImage { stream } => write!(
                f,
                "{stream} was trimmed within its compacted records; switch compaction on, set max.compaction.lag.ms, wait for a pass, and \
                 erase before a later time"
            ),
            Self::Restored { stream } => write!(f, "a later restore of {stream} has copied deleted records; check a time after it"),
            Self::Rescued { stream } => write!(
                f,
                "{stream} may have records that were deleted from the original stream; export those that you need, delete it, and erase \
                 before a later time"
            ),
            Self::UnknownRestores { until } => write!(
                f,
                "the stream events until {} have expired, and a restore among them may have copied deleted records; check that time instead",
                when::format(*until)
            ),
            Self::NotDeleted { stream } => write!(
                f,
                "{stream} exists on this branch at that time; check the branch on which it was deleted, or delete it and check a later time"
            ),
            Self::Undone { branch, restored } => write!(
                f,
                "branch {branch} was restored to an earlier time at {}, which has undone any deletions in between; repeat them, and \
                 erase before a later time",
                when::format(*restored)
            ),
            Self::CopyLimit { reason, .. } => write!(
                f,
                "this copy's retention horizon can't reach that time, because {reason}; erase the source first, and let the copy service run"
            ),
            Self::StrayFile => f.write_str("unknown files or interrupted uploads may hold any records; delete them"),
            Self::RetentionWindow => f.write_str("the retention window still covers deleted records; wait, or run `duramen-archiver erase --before TIME`"),
            Self::Branch { branch } => write!(
                f,
                "branch {branch} keeps older records; if nobody needs that branch any more, run `duramen-restore branch delete \
                 {branch}`, and erase before a later time"
            ),
            Self::Hold { hold } => write!(f, "hold {hold} keeps deleted records; see `duramen-restore hold list`"),
            Self::NotThinned => f.write_str("deleted records have expired, but share segments with others; run `duramen-archiver erase`"),
            Self::AwaitingDeletion => f.write_str("replaced or expired segments await their deletion; the first run a day after an `erase` deletes them"),
            Self::Orphan => f.write_str("segments that no manifest lists have deleted records; run `duramen-archiver orphans --delete`"),
            Self::Unreadable => f.write_str("segments are unreadable, so their content is unknown; run `duramen-restore verify`"),
        }
    }
}

impl fmt::Display for ErasureReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = if self.findings.is_empty() { "erased" } else { "not erased" };
        let before = when::format(self.before);
        write!(
            f,
            "{verdict}: the records that branch {} had deleted by {before} ({} checked)",
            self.branch,
            counted(self.checked_segments, "segment")
        )?;
        // The partitions of a topic share one item.
        let subject = |finding: &ErasureFinding| Some((discriminant(&finding.cause), finding.cause.topic()?));
        for group in self.findings.chunk_by(|a, b| subject(a).is_some() && subject(a) == subject(b)) {
            let ErasureFinding { cause, segments, example } = &group[0];
            write!(f, "\n- {cause}")?;
            example
                .iter()
                .try_for_each(|key| write!(f, "\n  {}, such as {key}", counted(*segments, "segment")))?;
            if group.len() > 1 {
                let others = counted(group.len() as u64 - 1, "more partition");
                write!(f, "\n  the same applies to {others} of that topic, which --json lists")?;
            }
        }
        let topics = match self.counted_tombstones.as_slice() {
            [] => "no topic".to_owned(),
            few if few.len() <= MAX_LISTED_TOPICS => few.join(", "),
            many => format!("{} topics, which --json lists", many.len()),
        };
        write!(
            f,
            "\nnote: tombstones count as deletions in {topics}; to add a topic, use --count-tombstones"
        )?;
        for (what, topics) in
            [("tombstones", &self.ignored_tombstones), ("partitioning", &self.ignored_partitioning)]
        {
            if !topics.is_empty() {
                write!(f, "\nnote: the check has ignored the {what} of {}", topics.join(", "))?;
            }
        }
        for (name, url) in &self.second_archives {
            write!(f, "\nnote: the second archive {name} at {url} was not checked; erase and check it next")?;
        }
        if self.judged_at > self.before {
            write!(
                f,
                "\nnote: that time has expired, so deletions until {} count too",
                when::format(self.judged_at)
            )?;
        }
        Ok(())
    }
}
