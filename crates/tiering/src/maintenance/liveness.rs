//! Decides which batches and snapshots are dead.
//!
//! A root is the earliest position that a branch or hold retains. A batch is dead if it precedes every root whose history includes it, and
//! none of those can read it. The roots of both today's horizon and the week-old one count, as for the deletion of a whole segment.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use duramen_archive::{
    Branch, Floor, History, HistoryError, Kept, PieceReader, ReadablePiece, ShardView, StreamRow,
};
use duramen_failpoint::Rule;
use duramen_state::{NeededOffsets, ShardState};
use duramen_types::access::{ACCESS_STREAM, RESERVED_TENANT};
use duramen_types::{BranchName, Index, Offset, ShardId, StreamId};

use super::Result;
use crate::expiry::{Inventory, branch_positions, hold_positions};

#[derive(Debug)]
pub(super) struct Root {
    /// Where the history leaves each branch. It never leaves its own.
    ends: BTreeMap<BranchName, Index>,
    /// The branch that today's horizon retains from here. `None` for a hold, and for the week-old horizon.
    branch: Option<BranchName>,
    /// Earlier runs may not have retained that branch: it is new, has come back after lapsing, or has failed its last audit.
    is_revived: bool,
    /// `None` if the state at the root is unreadable. The root then keeps everything.
    needs: Option<RootNeeds>,
}

#[derive(Debug, Default)]
pub(super) struct RootNeeds {
    cut: Index,
    /// The older of the last two snapshots before `cut`, or zero.
    replayed: Index,
    /// What the streams at `cut` and the later instant restores can read.
    offsets: NeededOffsets,
    /// What the running restores refer to. Some of it may be gone, and those jobs will be cancelled.
    running: NeededOffsets,
}

impl RootNeeds {
    async fn at(history: &History, rows: &ShardView, cut: Index) -> std::result::Result<Self, HistoryError> {
        let mut state = history.nearest_state(rows, cut).await?;
        let older = match state.end().previous() {
            Some(before) => rows.snapshot_at(before).await?,
            None => None,
        };
        history.advance(rows, &mut state, cut).await?;
        let needs = if Rule::ThinReferences.applies() {
            Self::of_pieces(&state, history.pieces_of_root(rows, &state).await?)
        } else {
            Self::of(&state)
        };
        Ok(Self { replayed: older.map_or(Index::ZERO, |snapshot| snapshot.row.index), ..needs })
    }

    /// The needs of one state, without those of later restores.
    pub(super) fn of(state: &ShardState) -> Self {
        Self::of_pieces(state, ReadablePiece::of_streams(state, state.compaction()))
    }

    fn of_pieces(state: &ShardState, pieces: Vec<ReadablePiece>) -> Self {
        let mut offsets = NeededOffsets::default();
        let mut running = NeededOffsets::default();
        for ReadablePiece { piece, reader, .. } in pieces {
            let needed = if reader == PieceReader::RunningRestore { &mut running } else { &mut offsets };
            needed.add(piece.stream, piece.start..piece.end);
        }
        for (id, stream) in state.streams() {
            // Restores and salvage read old token tables.
            if stream.tenant.as_str() == RESERVED_TENANT && stream.name.as_str() == ACCESS_STREAM {
                offsets.add(id, Offset::ZERO..Offset::MAX);
            }
        }
        Self { cut: state.end(), replayed: Index::ZERO, offsets, running }
    }

    pub(super) fn reads(&self, index: Index, place: Option<&(StreamId, Range<Offset>)>) -> bool {
        index >= self.cut || place.is_some_and(|(stream, offsets)| self.offsets.overlaps(*stream, offsets))
    }
}

impl Root {
    pub(super) async fn at(
        inventory: &Inventory,
        branch: &BranchName,
        shard: ShardId,
        cut: Index,
    ) -> Result<Self> {
        let rows = inventory.branches[branch].view.shard(shard).await?;
        let needs = match RootNeeds::at(&inventory.history, &rows, cut).await {
            Err(error) if error.is_damage() => None,
            needs => Some(needs?),
        };
        let mut ends: BTreeMap<_, _> = rows.parts().map(|(name, part)| (name.clone(), part.end)).collect();
        ends.insert(branch.clone(), Index::MAX);
        Ok(Self { ends, branch: None, is_revived: false, needs })
    }

    /// Whether the root's history has the entry that `writer` wrote at `index`.
    pub(super) fn includes(&self, writer: &BranchName, index: Index) -> bool {
        self.ends.get(writer).is_some_and(|end| index < *end)
    }

    /// Whether the root keeps a batch of its history.
    pub(super) fn keeps(&self, index: Index, place: Option<&(StreamId, Range<Offset>)>) -> bool {
        self.needs.as_ref().is_none_or(|needs| {
            needs.reads(index, place)
                || place.is_some_and(|(stream, offsets)| needs.running.overlaps(*stream, offsets))
        })
    }
}

/// Whether the horizon has a position for the branch, or for an ancestor that the branch has left after that position.
fn retains(floor: &Floor, branch: &Branch) -> bool {
    floor
        .kept(branch)
        .is_some_and(|kept| floor.branches.contains_key(&branch.name) || kept != Kept::from_start(branch))
}

/// The roots of one shard.
pub(super) struct Roots {
    roots: Vec<Arc<Root>>,
    forks: BTreeMap<BranchName, BTreeSet<Index>>,
}

impl Roots {
    pub(super) async fn of(
        inventory: &Inventory,
        floor: &Floor,
        week_old: Option<&Floor>,
        shard: ShardId,
    ) -> Result<Self> {
        // Each position. That of a retained branch comes with whether the branch is revived.
        let mut positions: BTreeMap<_, _> = match week_old {
            Some(old) => branch_positions(inventory, old, shard)
                .into_iter()
                .map(|(_, branch, cut)| ((branch, cut), None))
                .collect(),
            None => inventory.branches.keys().map(|branch| ((branch, Index::ZERO), None)).collect(),
        };
        positions.extend(
            hold_positions(inventory, floor, shard)
                .await?
                .into_iter()
                .map(|(_, branch, cut)| ((branch, cut), None)),
        );
        let swept = Floor::readable_up_to(inventory.history.store(), floor.swept()).await?;
        for (_, name, cut) in branch_positions(inventory, floor, shard) {
            let was_retained =
                swept.as_ref().is_some_and(|swept| retains(swept, inventory.branches[name].view.branch()));
            let is_audited = floor.merging.as_ref().is_some_and(|merging| merging.audited.contains(name));
            positions.insert((name, cut), Some(!(was_retained && is_audited)));
        }

        let mut roots = Vec::new();
        for ((branch, cut), is_revived) in positions {
            let root = Root::at(inventory, branch, shard, cut).await?;
            roots.push(Arc::new(Root {
                branch: is_revived.map(|_| branch.clone()),
                is_revived: is_revived == Some(true),
                ..root
            }));
        }

        let mut forks = BTreeMap::<_, BTreeSet<_>>::new();
        for ancestor in inventory.branches.values().flat_map(|summary| &summary.view.branch().ancestry) {
            forks
                .entry(ancestor.branch.clone())
                .or_default()
                .extend(ancestor.ends.get(usize::from(shard.get())).copied());
        }
        Ok(Self { roots, forks })
    }

    /// The revived branches whose state is unreadable, so that no audit can tell what they need.
    pub(super) fn unreadable(&self) -> impl Iterator<Item = &BranchName> {
        self.roots
            .iter()
            .filter(|root| root.is_revived && root.needs.is_none())
            .filter_map(|root| root.branch.as_ref())
    }

    pub(super) fn in_branch(&self, branch: &BranchName) -> Liveness {
        let roots = self.roots.iter().filter_map(|root| Some((*root.ends.get(branch)?, Arc::clone(root))));
        Liveness { roots: roots.collect(), forks: self.forks.get(branch).cloned().unwrap_or_default() }
    }
}

/// The roots whose history includes entries that one branch wrote to one shard.
#[derive(Debug, Clone)]
pub(super) struct Liveness {
    /// Each with the end of those entries.
    roots: Vec<(Index, Arc<Root>)>,
    /// The indexes at which other branches leave this one.
    pub forks: BTreeSet<Index>,
}

/// How much a snapshot is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SnapshotUse {
    None,
    /// The snapshot only shortens replays within the retention window.
    Shortcut,
    /// A root's state is rebuilt from it: today's, or that of any horizon of the last week.
    Required,
}

impl Liveness {
    fn including(&self, index: Index) -> impl Iterator<Item = &Root> {
        self.roots.iter().filter(move |(end, _)| index < *end).map(|(_, root)| &**root)
    }

    /// `place` is `None` for a duplicate or a rejected batch.
    pub(super) fn is_dead(&self, index: Index, place: Option<&(StreamId, Range<Offset>)>) -> bool {
        self.including(index).all(|root| !root.keeps(index, place))
    }

    /// A revived branch whose history includes the entry.
    pub(super) fn revived(&self, index: Index) -> Option<&BranchName> {
        self.including(index).filter(|root| root.is_revived).find_map(|root| root.branch.as_ref())
    }

    /// A retained branch that can read a run of dropped batches, which begins at `index`. If `is_cautious`, so can any revived branch
    /// whose state is unreadable.
    pub(super) fn reader_of_dropped(
        &self,
        index: Index,
        row: &StreamRow,
        is_cautious: bool,
    ) -> Option<&BranchName> {
        let place = (row.stream, row.first..row.end);
        let known =
            self.including(index).filter(|root| root.needs.is_some() || (is_cautious && root.is_revived));
        let mut readers =
            known.filter(|root| root.needs.as_ref().is_none_or(|needs| needs.reads(index, Some(&place))));
        readers.find_map(|root| root.branch.as_ref())
    }

    /// Estimates how many records of a stream row are dead, in a segment that begins at `first`.
    pub(super) fn dead_records(&self, first: Index, row: &StreamRow) -> u64 {
        // A stream's id is the index of the entry that created it.
        let earliest = first.max(Index::new(row.stream.get()));
        let mut live = Vec::new();
        for root in self.including(earliest) {
            let Some(needs) = root.needs.as_ref().filter(|needs| earliest < needs.cut) else { return 0 };
            live.extend(
                needs.offsets.of_stream(row.stream).iter().chain(needs.running.of_stream(row.stream)),
            );
        }
        live.sort_by_key(|offsets| offsets.start);
        let mut dead = 0;
        let mut next = row.first;
        for offsets in live {
            dead += offsets.start.min(row.end).since(next);
            next = next.max(offsets.end);
        }
        dead + row.end.since(next)
    }

    pub(super) fn snapshot_use(&self, index: Index) -> SnapshotUse {
        let roots =
            || self.roots.iter().filter(|(end, _)| index <= *end).map(|(_, root)| root.needs.as_ref());
        if roots().all(|needs| needs.is_some_and(|needs| index < needs.replayed)) {
            SnapshotUse::None
        } else if roots().all(|needs| needs.is_some_and(|needs| index > needs.cut)) {
            SnapshotUse::Shortcut
        } else {
            SnapshotUse::Required
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: StreamId = StreamId::new(2);

    /// A root whose history ends at `end`. At `cut`, the stream is trimmed to `trimmed`, or doesn't exist.
    fn root(end: u64, cut: u64, trimmed: Option<u64>) -> (Index, Arc<Root>) {
        let mut needs =
            RootNeeds { cut: Index::new(cut), replayed: Index::new(cut / 2), ..RootNeeds::default() };
        trimmed.into_iter().for_each(|first| needs.offsets.add(STREAM, Offset::new(first)..Offset::MAX));
        (
            Index::new(end),
            Arc::new(Root { ends: BTreeMap::new(), branch: None, is_revived: false, needs: Some(needs) }),
        )
    }

    fn unreadable() -> (Index, Arc<Root>) {
        (Index::MAX, Arc::new(Root { ends: BTreeMap::new(), branch: None, is_revived: false, needs: None }))
    }

    #[test]
    fn batch_is_dead_only_if_no_root_can_read_it() {
        for (case, roots, is_dead) in [
            ("wholly trimmed", vec![root(99, 11, Some(8))], true),
            ("partly trimmed", vec![root(99, 11, Some(7))], false),
            ("deleted stream", vec![root(99, 11, None)], true),
            ("at the root", vec![root(99, 10, None)], false),
            ("a child has it", vec![root(99, 50, None), root(11, 50, Some(0))], false),
            ("a child forks before it", vec![root(99, 50, None), root(10, 5, Some(0))], true),
            ("an unreadable root", vec![root(99, 50, None), unreadable()], false),
        ] {
            let liveness = Liveness { roots, forks: BTreeSet::new() };
            assert_eq!(
                liveness.is_dead(Index::new(10), Some(&(STREAM, Offset::new(5)..Offset::new(8)))),
                is_dead,
                "{case}"
            );
        }
    }

    #[test]
    fn snapshots_between_the_oldest_and_newest_root_are_required() {
        let mut liveness =
            Liveness { roots: vec![root(999, 20, None), root(999, 80, None)], forks: BTreeSet::new() };
        let uses = [9, 10, 30, 80, 81].map(|index| liveness.snapshot_use(Index::new(index)));
        assert_eq!(
            uses,
            [
                SnapshotUse::None,
                SnapshotUse::Required,
                SnapshotUse::Required,
                SnapshotUse::Required,
                SnapshotUse::Shortcut
            ]
        );
        liveness.roots.push(unreadable());
        assert_eq!([9, 81].map(|index| liveness.snapshot_use(Index::new(index))), [SnapshotUse::Required; 2]);
    }
}
