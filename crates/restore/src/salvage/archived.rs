//! The old branch: how far it reaches, where the survivors differ from it, and where the new branch starts.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_archive::{BranchView, ClosedTimes, EntryRow, History, HistoryError, ShardView, Store};
use duramen_types::{BranchName, HybridTime, Index, ShardId};

use super::copy::Tails;
use super::replica::{Replica, checksum};
use super::selection::{Base, Divergence};
use super::survivor::Survivors;
use crate::{Plan, Position, PositionShard, Result, Target, plan, point};

/// The old branch as it was when it was opened. A majority that is still alive may archive more meanwhile.
#[derive(Debug)]
pub(super) struct Archive {
    pub view: BranchView,
    shards: Vec<ShardView>,
    closed: ClosedTimes,
}

impl Archive {
    pub(super) async fn open(store: &Store, branch: &BranchName) -> Result<Self> {
        let view = BranchView::open(store, branch).await?;
        let mut shards = Vec::new();
        for shard in view.shard_ids() {
            shards.push(view.shard(shard).await?);
        }
        let closed = ClosedTimes::of(&view).await?;
        plan::check_readable_to_end(&view, &closed).await?;
        Ok(Self { view, shards, closed })
    }

    /// The end of each shard's archived history.
    pub(super) fn ends(&self) -> impl Iterator<Item = (ShardId, Index)> {
        self.shards.iter().map(|rows| (rows.shard(), rows.tip().end))
    }

    /// Compares every replica with the archive.
    ///
    /// With `prefers_survivor` there is a single survivor, and the archive counts only as far as that survivor agrees with it.
    pub(super) async fn bases(&self, survivors: &Survivors, prefers_survivor: bool) -> Result<Vec<Base>> {
        let history = plan::history(&self.view);
        let mut bases = Vec::new();
        for (shard, rows) in survivors.shard_ids().zip(&self.shards) {
            let mut divergences = Vec::new();
            for replica in survivors.replicas(shard) {
                divergences.push(divergence(&history, rows, replica).await?);
            }
            let closed = self.closed.shards.get(&shard).copied().unwrap_or_default();
            let mut base = Base { shard, point: rows.tip(), closed, divergences, archived: rows.tip().end };
            if prefers_survivor {
                if let Some(divergence) = base.divergences.first_mut().and_then(Option::take) {
                    base.point = point::at_index(&self.view, rows, divergence.index).await?;
                }
                base.closed = HybridTime::ZERO;
            }
            bases.push(base);
        }
        Ok(bases)
    }

    /// Plans the start of the new branch: the latest closed timestamp that every salvaged user entry comes after.
    ///
    /// Starting at the end of each shard would be wrong. A branch closes every shard through its start time, which would then be the
    /// time of the newest archived entry of any shard, and salvaged entries can be older than that.
    pub(super) async fn plan(&self, tails: &Tails) -> Result<Plan> {
        let latest = self.closed.latest();
        let before_salvaged = tails.first_user_time().map(|time| time.before(Duration::from_micros(1)));
        let time = before_salvaged.map_or(latest, |time| time.min(latest));
        // By position: a live majority may close more meanwhile, and nothing may be closed yet.
        let mut shards = BTreeMap::new();
        for (rows, (base, _)) in self.shards.iter().zip(tails.iter()) {
            let end = point::at_time(&self.view, rows, time).await?.end.min(base.point.end);
            shards.insert(base.shard, PositionShard { end, chain: None });
        }
        let planned = plan(&self.view, &Target::Position(Position { shards, time: Some(time) })).await?;
        let is_latest = time == latest && tails.iter().all(|(base, _)| base.point.end == base.archived);
        Ok(if is_latest { Plan { target: Target::Latest, consistent: true, ..planned } } else { planned })
    }
}

/// Compares a replica with the archive, backwards from the last index that both have.
///
/// Stops at the first timed entry that is the same in both, since two histories never rejoin. This usually reads one page.
async fn divergence(history: &History, rows: &ShardView, replica: &Replica) -> Result<Option<Divergence>> {
    let mut page = Vec::<EntryRow>::new();
    let mut divergence = None::<Divergence>;
    for (index, slot) in replica.entries.range(..rows.tip().end).rev() {
        if page.first().is_none_or(|first| first.id.index > *index) {
            page = entry_page(history, rows, *index).await?;
        }
        let is_same = match page.binary_search_by_key(index, |archived| archived.id.index) {
            Ok(found) => page[found].id == slot.id && checksum(&page[found].head_bytes) == slot.head,
            // The segment is unreadable, but the manifest has the term of the last entry.
            Err(_) if index.next() == rows.tip().end && slot.id.term != rows.tip().term => false,
            Err(_) => break,
        };
        if !is_same {
            let later = divergence.and_then(|divergence| divergence.committed);
            divergence =
                Some(Divergence { index: *index, committed: slot.is_committed.then_some(*index).or(later) });
        } else if slot.time.is_some() {
            break;
        }
    }
    Ok(divergence)
}

/// The page of the entry table that holds `index`. Empty if its segment has expired or is corrupt, which fails the restore later if the
/// segment is needed.
async fn entry_page(history: &History, rows: &ShardView, index: Index) -> Result<Vec<EntryRow>> {
    let Some(row) = rows.containing(index).await? else { return Ok(Vec::new()) };
    let page = async {
        let reader = history.open(&row).await?;
        Ok::<_, HistoryError>(reader.entry_page(reader.index().entry_page_of(index)).await?)
    };
    match page.await {
        Err(error) if error.is_damage() => Ok(Vec::new()),
        // An ancestor's segment may begin or end outside this branch's history.
        page => Ok(page?.into_iter().filter(|entry| row.visible.contains(&entry.id.index)).collect()),
    }
}
