//! What a salvage kept, and what may be lost.

use std::path::PathBuf;

use duramen_types::{BranchName, ClusterId, HybridTime, Index, ShardId};
use serde::Serialize;

use super::SalvageOptions;
use super::copy::Tails;
use super::selection::{Base, Selection};
use super::survivor::Survivors;
use crate::{Plan, TopicDisagreement};

const CLOCK_NOTE: &str = "the log's time is ahead of this machine's clock, so the reported times may be too late. Check the last \
                          records of each stream to see what is lost";

/// What [`salvage`](crate::salvage()) did, or would do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SalvageReport {
    /// Whether nothing was written.
    pub dry_run: bool,
    /// Whether an interrupted run had begun the directory.
    pub resumed: bool,
    /// The cluster that the survivors belong to. The new directory has another cluster id.
    pub old_cluster: ClusterId,
    /// The new branch, or `None` without an archive.
    pub branch: Option<BranchName>,
    /// Where the new branch leaves the old one, or `None` without an archive. Later entries are in the new directory's WAL.
    pub plan: Option<Plan>,
    pub survivors: Vec<SurvivorReport>,
    pub shards: Vec<SalvagedShard>,
    /// The earliest [`SalvagedShard::complete_through`]: records acknowledged after this time may be lost.
    pub complete_through: HybridTime,
    /// The topics whose shards disagree. It is `None` if they could not be compared, and a note then says why.
    pub topic_disagreements: Option<Vec<TopicDisagreement>>,
    pub notes: Vec<String>,
}

/// The state of one surviving directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SurvivorReport {
    pub dir: PathBuf,
    /// Whether the directory belongs to a single node, rather than to a cluster member.
    pub single_node: bool,
    /// Why the node was fenced from its cluster, if it was. Its entries are used all the same.
    pub fenced: Option<String>,
    /// One line for each place that could not be read.
    pub damage: Vec<String>,
}

/// The salvaged log of one shard. Record counts include retried and rejected appends, which readers never see.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SalvagedShard {
    pub shard: ShardId,
    /// The survivor whose log follows the archive, or `None` if no survivor adds an entry.
    pub source: Option<PathBuf>,
    /// The end of the shard in the old branch.
    pub archived: Index,
    /// For a copy, the index from which the survivor's entries replace archived ones.
    pub diverges_at: Option<Index>,
    /// The end of the salvaged log.
    pub end: Index,
    /// Kept records that the old branch lacks.
    pub records_beyond_archive: u64,
    /// How many of those no survivor knew to be committed. They may have been acknowledged.
    pub records_uncommitted: u64,
    /// Records that a survivor holds and that are not kept, because another leader replaced them or because they follow corruption.
    pub records_left_out: u64,
    /// Entries after `end` that are known to have existed, and that are corrupt or follow corruption.
    pub missing_entries: u64,
    /// Every record acknowledged with `quorum` up to this time is kept. Later ones may be lost.
    pub complete_through: HybridTime,
}

impl SalvageReport {
    pub(super) fn new(survivors: &Survivors, tails: &Tails, options: &SalvageOptions, resumed: bool) -> Self {
        let mut shards: Vec<_> =
            tails.iter().map(|(base, selection)| SalvagedShard::new(survivors, base, selection)).collect();
        let now = options.clock.now();
        let is_ahead = shards.iter().any(|shard| shard.complete_through > now);
        let written_through = if is_ahead {
            HybridTime::ZERO
        } else {
            single_node_written_through(survivors, tails).unwrap_or_default()
        };
        for shard in &mut shards {
            shard.complete_through = shard.complete_through.max(written_through);
        }
        let reports = survivors.all.iter().map(|survivor| SurvivorReport {
            dir: survivor.dir.clone(),
            single_node: survivor.is_single_node(),
            fenced: survivor.description.fenced.clone(),
            damage: survivor.damage.clone(),
        });
        Self {
            dry_run: options.restore.dry_run,
            resumed,
            old_cluster: survivors.cluster,
            branch: None,
            plan: None,
            survivors: reports.collect(),
            complete_through: shards.iter().map(|shard| shard.complete_through).min().unwrap_or_default(),
            shards,
            topic_disagreements: None,
            notes: is_ahead.then(|| CLOCK_NOTE.to_owned()).into_iter().collect(),
        }
    }

    /// Whether no entry is known to be missing. Entries that only the lost nodes had can't be known.
    pub fn is_complete(&self) -> bool {
        self.shards.iter().all(|shard| shard.missing_entries == 0)
    }
}

/// The time of the last entry of a single node whose WAL is kept whole.
///
/// All shards share the WAL, and a single node acknowledges only what it has written. So no shard lacks a record that was acknowledged
/// before that entry, even if its own last entry is older. A cluster member can lag in one shard and not in another.
fn single_node_written_through(survivors: &Survivors, tails: &Tails) -> Option<HybridTime> {
    let is_intact =
        survivors.all.iter().all(|survivor| survivor.is_single_node() && survivor.damage.is_empty());
    let is_kept = tails.iter().all(|(_, tail)| tail.missing_entries == 0 && tail.records_left_out == 0);
    let last_times = tails
        .iter()
        .filter_map(|(_, tail)| tail.entries.iter().rev().find_map(|(_, slot)| slot.complete_through()));
    if is_intact && is_kept { last_times.max() } else { None }
}

impl SalvagedShard {
    fn new(survivors: &Survivors, base: &Base, selection: &Selection) -> Self {
        let records_from = |index: Index| {
            let slots = selection.entries.iter().filter(|(_, slot)| slot.id.index >= index);
            slots.map(|(_, slot)| u64::from(slot.records)).sum()
        };
        Self {
            shard: base.shard,
            source: selection.source.map(|survivor| survivors.all[survivor].dir.clone()),
            archived: base.archived,
            diverges_at: (base.point.end < base.archived).then_some(base.point.end),
            end: selection.end,
            records_beyond_archive: records_from(base.point.end),
            records_uncommitted: records_from(selection.committed_end),
            records_left_out: selection.records_left_out,
            missing_entries: selection.missing_entries,
            complete_through: selection.complete_through,
        }
    }
}
