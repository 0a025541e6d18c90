//! Keeps transactions whole in a restore whose shards end at different times (ADR 50).
//!
//! A decision is incomplete if only a marker remains of it, or if a shard ends before the position that it has collected. Any later commit
//! may have read its output. So the restore drops all decisions from the earliest incomplete one on, and turns their markers into aborts.
//! Every record keeps its offset.

mod states;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_archive::{BranchView, EntryRow};
use duramen_failpoint::Rule;
use duramen_text::when;
use duramen_types::compaction::CompactionOp;
use duramen_types::transaction::{BatchRole, Cause, Marker, Step, TransactionKey};
use duramen_types::{
    ControlOp, EntryBody, EntryHead, FeatureLevel, HybridTime, Index, Offset, RestoreMode, RestoreOp,
    ShardId, counted,
};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

pub(crate) use self::states::SettledStates;
use crate::plan::PlannedShard;
use crate::{Error, Plan, Result, Target, content, plan, point};

/// The point from which a restore gives up decisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cutoff {
    time: HybridTime,
    aborted_commits: u64,
    /// A stream restore may have copied the records of one of those commits, which then stay visible.
    is_copied: bool,
}

impl Cutoff {
    /// Finds it for a plan. A point in time has none.
    pub(crate) fn of<'a>(view: &'a BranchView, plan: &'a Plan) -> BoxFuture<'a, Result<Option<Self>>> {
        Box::pin(async move {
            if !matches!(plan.target, Target::LatestPerShard | Target::Position(_))
                || !Rule::CutOffCommits.applies()
                || !has_transactions(view, plan).await?
            {
                return Ok(None);
            }
            let mut complete = HybridTime::MAX;
            for planned in plan.shards.iter().skip(1) {
                complete = complete.min(complete_through(view, planned).await?);
            }
            let mut search = CutoffSearch::new(
                plan.shards.iter().map(|planned| (planned.shard, (planned.cut.end, planned.cut.time))),
            );
            for planned in &plan.shards {
                each_entry_after(view, planned.shard, complete, planned.cut.end, |entry| {
                    search.add(&entry.head)
                })
                .await?;
            }
            let cutoff = search.finish();
            if cutoff.is_some_and(|cutoff| cutoff.is_copied) {
                let reason = "it has only a part of a transaction, which a stream restore may have copied, so use --latest".to_owned();
                return Err(Error::Position { reason });
            }
            Ok(cutoff)
        })
    }

    /// The last time whose entries stay as they are.
    pub(crate) fn unchanged_through(self) -> HybridTime {
        self.time.before(Duration::from_micros(1))
    }

    pub(crate) fn describe(self) -> String {
        let exception = if self.is_copied {
            ". A stream that was restored after that time may keep its part of them"
        } else {
            ""
        };
        format!(
            "a shard lacks a part of a transaction that was decided at {}, so the restore aborts {} from that time on, and undoes later trims and compactions{exception}",
            when::format(self.time),
            counted(self.aborted_commits, "committed transaction")
        )
    }

    /// The entry as the restore has it. Its batches have the same outcomes as before.
    pub(crate) fn rewrite(self, head: &EntryHead) -> EntryHead {
        let mut body = head.body.clone();
        match &mut body {
            _ if head.time < self.time => {}
            EntryBody::Control(ControlOp::Transactions { steps, .. }) => steps.retain_mut(|step| {
                if let Step::Mark(marker) = step {
                    marker.committed = marker.committed.filter(|decided| *decided < self.time);
                }
                !matches!(step, Step::Decide { .. })
            }),
            // These may rely on an aborted commit, which has consumed or overwritten the records.
            EntryBody::Control(
                ControlOp::TrimStream { .. } | ControlOp::Compaction(CompactionOp::Finish { .. }),
            ) => body = EntryBody::Tick,
            EntryBody::Control(ControlOp::Compaction(CompactionOp::Begin { previous, .. })) => {
                *previous = Some(CompactionOp::UNDONE);
            }
            EntryBody::Append(batches) => {
                for role in batches.iter_mut().filter_map(|batch| batch.transaction.as_deref_mut()) {
                    if let BatchRole::Page(page) = role {
                        // The state's oldest ranges may now include some that the page lacks.
                        page.replaced = 0;
                    }
                }
            }
            _ => {}
        }
        EntryHead { time: head.time, body }
    }
}

/// Looks at every restored entry after a time through which all shards are complete, in any order.
pub(crate) struct CutoffSearch {
    /// Each shard's end, and the time of its last entry.
    ends: BTreeMap<ShardId, (Index, HybridTime)>,
    commits: BTreeSet<(HybridTime, TransactionKey)>,
    first_incomplete: HybridTime,
    /// The latest time as of which a stream restore has copied records.
    last_copied: HybridTime,
}

impl CutoffSearch {
    pub(crate) fn new(ends: impl Iterator<Item = (ShardId, (Index, HybridTime))>) -> Self {
        Self {
            ends: ends.collect(),
            commits: BTreeSet::new(),
            first_incomplete: HybridTime::MAX,
            last_copied: HybridTime::ZERO,
        }
    }

    pub(crate) fn add(&mut self, head: &EntryHead) {
        if let EntryBody::Control(ControlOp::Restore(RestoreOp::Begin { spec, .. })) = &head.body
            // An untrim keeps the live stream's aborted ranges, but those don't apply to an image.
            && (spec.mode != RestoreMode::Untrim || spec.extension.gaps_end > Offset::ZERO)
        {
            let reads_live = spec.mode == RestoreMode::Untrim || spec.extension.keep_new.is_some();
            let copied = if reads_live { head.time } else { spec.as_of };
            self.last_copied = self.last_copied.max(copied);
        }
        let EntryBody::Control(ControlOp::Transactions { steps, .. }) = &head.body else { return };
        let end_of = |shard: &ShardId| self.ends.get(shard).copied().unwrap_or_default();
        for step in steps {
            let (decided, commit, is_complete) = match step {
                // An incomplete abort counts too, because it replaces a decision whose marker may be lost.
                Step::Decide { decision, .. } => {
                    let is_complete =
                        decision.positions.iter().all(|(shard, collected)| *collected <= end_of(shard).0);
                    (head.time, (decision.cause == Cause::Commit).then(|| decision.key()), is_complete)
                }
                Step::Mark(Marker { key, coordinator, committed: Some(decided) }) => {
                    (*decided, Some(*key), *decided <= end_of(coordinator).1)
                }
                _ => continue,
            };
            self.commits.extend(commit.map(|key| (decided, key)));
            if !is_complete {
                self.first_incomplete = self.first_incomplete.min(decided);
            }
        }
    }

    pub(crate) fn finish(self) -> Option<Cutoff> {
        let time = self.first_incomplete;
        let aborted_commits = self.commits.iter().filter(|(decided, _)| *decided >= time).count() as u64;
        let is_copied = self.commits.iter().any(|(decided, _)| (time..=self.last_copied).contains(decided));
        (time < HybridTime::MAX).then_some(Cutoff { time, aborted_commits, is_copied })
    }
}

async fn has_transactions(view: &BranchView, plan: &Plan) -> Result<bool> {
    for planned in plan.shards.iter().skip(1) {
        if view.highest_level(planned.shard).await? >= FeatureLevel::TRANSACTIONS {
            let state =
                plan::history(view).state_at(&view.readable(planned.shard).await?, planned.cut.end).await?;
            if !state.transactions().is_empty() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// A time through which the restored shard lacks no user entry.
async fn complete_through(view: &BranchView, planned: &PlannedShard) -> Result<HybridTime> {
    if planned.cut.end >= planned.archived {
        return Ok(planned.closed.max(planned.cut.time));
    }
    let next = point::at_index(view, &view.readable(planned.shard).await?, planned.cut.end.next()).await;
    // The position may have been chosen because the next segment is corrupt.
    Ok(next.map_or(planned.cut.time, |next| next.time.before(Duration::from_micros(1))))
}

/// Visits the shard's entries after `time` and before `end`, without their batches.
pub(crate) async fn each_entry_after(
    view: &BranchView,
    shard: ShardId,
    time: HybridTime,
    end: Index,
    mut visit: impl FnMut(&EntryRow),
) -> Result<()> {
    let rows = view.readable(shard).await?;
    let mut next = rows.first_after(time).await?.map_or(end, |row| row.visible.start);
    while next < end
        && let Some(row) = rows.containing(next).await?
    {
        let wanted = next..row.visible.end.min(end);
        let select = |entry: &EntryRow| {
            if entry.time > time && wanted.contains(&entry.id.index) {
                visit(entry);
            }
        };
        content::each_entry(view, &row, select).await?;
        next = wanted.end;
    }
    Ok(())
}
