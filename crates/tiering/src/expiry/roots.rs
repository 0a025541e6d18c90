//! The retention roots that keep a shard's segments alive: each branch from its horizon, and each hold from an older horizon.

use std::collections::BTreeSet;
use std::sync::Arc;

use duramen_archive::{Floor, History, HistoryError, Kept, Needs, ShardView, ViewRow};
use duramen_types::{BranchName, Index, ShardId};

use super::inventory::Inventory;
use super::{Error, Reason, Result};

/// A history that is retained from some position onwards.
pub(super) struct RetentionRoot {
    rows: ShardView,
    needs: Needs,
    /// The reason why the position lies before the horizon, if it does.
    reason: Option<Reason>,
    /// Whether this is a branch that was written to after the horizon, so that the retention window decides its position.
    pub is_active: bool,
}

impl RetentionRoot {
    /// Returns all retention roots of a shard. Roots that would keep a segment regardless of the others come first.
    pub(super) async fn all(inventory: &Inventory, floor: &Floor, shard: ShardId) -> Result<Vec<Self>> {
        let mut wanted = branch_positions(inventory, floor, shard);
        let active = wanted.iter().filter(|(_, branch, _)| inventory.branches[*branch].latest > floor.time);
        let active = BTreeSet::from_iter(active.map(|(_, branch, cut)| (*branch, *cut)));
        wanted.extend(hold_positions(inventory, floor, shard).await?);
        wanted.sort();
        let mut roots = Vec::new();
        let mut known = BTreeSet::new();
        for (reason, branch, cut) in wanted {
            if known.insert((branch, cut)) {
                let rows = inventory.branches[branch].view.shard(shard).await?;
                let root = Self::of(inventory, branch, rows, cut, reason).await?;
                roots.push(Self { is_active: active.contains(&(branch, cut)), ..root });
            }
        }
        Ok(roots)
    }

    async fn of(
        inventory: &Inventory,
        branch: &BranchName,
        rows: ShardView,
        cut: Index,
        reason: Option<Reason>,
    ) -> Result<Self> {
        if rows.tip().end < cut {
            let shard = rows.shard();
            return Err(Error::NotWhole(format!(
                "shard {shard} of branch {branch} is missing manifests that an earlier expiry run recorded"
            )));
        }
        match verified_needs(&inventory.history, &rows, cut).await {
            // The branch's needs are unknown. It keeps all its remaining segments, but does not block the expiry of other branches.
            Err(error) if inventory.is_expected_loss(&error).await? => Ok(Self {
                rows,
                needs: Needs::default(),
                reason: Some(Reason::BrokenBranch { branch: branch.clone() }),
                is_active: false,
            }),
            needs => Ok(Self { needs: needs?, rows, reason, is_active: false }),
        }
    }

    /// Returns where this history's part from `branch` ends.
    fn end_in(&self, branch: &BranchName) -> Option<Index> {
        self.rows.parts().find(|(name, _)| *name == branch).map(|(_, part)| part.end)
    }

    /// Returns the reason why this root keeps a segment, if it does.
    pub(super) fn keeps(&self, whole: &ViewRow) -> Option<Reason> {
        let visible = whole.row.first..self.end_in(&whole.branch)?.min(whole.row.end);
        let row = ViewRow {
            shard: whole.shard,
            branch: whole.branch.clone(),
            row: Arc::clone(&whole.row),
            visible,
        };
        if row.visible.is_empty() || !self.needs.has(&row) {
            return None;
        }
        Some(match (self.needs.stream_in(&row), &self.reason) {
            (Some(need), reason) if reason.is_none() || !need.has_retention => {
                Reason::Stream { stream: need.name.clone(), has_retention: need.has_retention }
            }
            (_, reason) => reason.clone().unwrap_or(Reason::Replay),
        })
    }

    pub(super) fn keeps_snapshot(&self, branch: &BranchName, index: Index) -> bool {
        self.end_in(branch).is_some_and(|end| (self.needs.replayed..=end).contains(&index))
    }
}

/// Returns the segments that `cut` and the later positions need, starting from the older of its last two snapshots.
///
/// These two snapshots will be the only record of the state before them. They are therefore verified first, by replaying from the older to
/// the newer.
async fn verified_needs(
    history: &History,
    rows: &ShardView,
    cut: Index,
) -> std::result::Result<Needs, HistoryError> {
    let Some(newer) = rows.snapshot_at(cut).await? else { return Ok(Needs::default()) };
    let Some(older) = rows.snapshot_before(&newer).await? else { return Ok(Needs::default()) };
    let mut state = history.snapshot(&older).await?;
    history.advance(rows, &mut state, newer.row.index).await?;
    if state != history.snapshot(&newer).await? {
        let reason = format!("replaying from {} gives a different state", older.key());
        return Err(HistoryError::Inconsistent { object: newer.key().to_string(), reason });
    }
    let mut needs = history.needs_of_root(rows, cut).await?;
    needs.replayed = needs.replayed.min(older.row.index);
    needs.doubt.take().map_or(Ok(needs), Err)
}

/// The earliest retained index of a branch's shard, and the reason if it lies before the horizon.
type Position<'a> = (Option<Reason>, &'a BranchName, Index);

pub(crate) fn branch_positions<'a>(
    inventory: &'a Inventory,
    floor: &Floor,
    shard: ShardId,
) -> Vec<Position<'a>> {
    let mut wanted = Vec::new();
    for (name, summary) in &inventory.branches {
        let kept = match floor.kept(summary.view.branch()) {
            Some(kept) => kept,
            None if summary.stays_lapsed(floor) => continue,
            // The branch was undeleted or written to after this run computed its horizon.
            None => Kept::from_start(summary.view.branch()),
        };
        let reason =
            (kept.time < floor.time).then(|| Reason::Branch { branch: name.clone(), from: kept.time });
        wanted.push((reason, name, kept.end(shard)));
    }
    wanted
}

pub(crate) async fn hold_positions<'a>(
    inventory: &'a Inventory,
    floor: &Floor,
    shard: ShardId,
) -> Result<Vec<Position<'a>>> {
    let mut wanted = Vec::new();
    for hold in inventory.holds.iter().filter(|hold| floor.honours(hold)) {
        let Some(branch) = inventory.branches.get(&hold.branch).map(|summary| summary.view.branch()) else {
            continue;
        };
        let kept = match floor.of_hold(hold.id) {
            0 => Kept::default(),
            number => Floor::read(inventory.history.store(), number)
                .await?
                .kept(branch)
                .unwrap_or_else(|| Kept::from_start(branch)),
        };
        let reason = Reason::Hold { id: hold.id, purpose: hold.reason.clone(), until: hold.deadline };
        wanted.push((Some(reason), &hold.branch, kept.end(shard)));
    }
    Ok(wanted)
}
