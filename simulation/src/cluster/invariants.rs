//! Safety invariants that are checked at every step of the simulation.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use duramen_node::Position;
use duramen_types::{ChainValue, Index, ShardId, Term};

/// Replica positions by machine and then by shard. `None` for a machine that can't be inspected.
type Positions = Vec<Option<Vec<Position>>>;

/// The observed history of a cluster's replicas.
#[derive(Debug, Default)]
pub struct Invariants {
    /// How many disks must hold a committed entry. It is 0 while the cluster bootstraps.
    pub majority: usize,
    last: Positions,
    /// The leader of each term of each shard.
    leaders: BTreeMap<(ShardId, u64), usize>,
    /// The entry that was applied at each index, on any node.
    applied: BTreeMap<(ShardId, Index), (Term, ChainValue)>,
    /// The highest index that each machine has ever synced.
    synced: BTreeMap<(usize, ShardId), Index>,
    archived: BTreeMap<ShardId, Index>,
    /// Machines that are no longer observed may have committed and archived entries.
    has_lost_machines: bool,
}

impl Invariants {
    /// Forgets everything except how far the shards are archived, because all disks are about to be rolled back.
    pub fn forget_disks(&mut self) {
        *self = Self { archived: std::mem::take(&mut self.archived), ..Self::default() };
    }

    /// Forgets the applied entries, because a recovery may replace those that only lost machines had.
    pub fn accept_loss(&mut self) {
        self.applied.clear();
        self.last.clear();
        self.has_lost_machines = true;
        self.majority = 0;
    }

    /// Forgets the machine's last positions, because its next process applies the Raft log again.
    pub fn process_ends(&mut self, machine: usize) {
        self.last.get_mut(machine).map(Option::take);
    }

    /// Returns the chain value of the last entry of the last shard, which identifies the history.
    pub fn chain(&self) -> Option<ChainValue> {
        self.applied.values().last().map(|(_, chain)| *chain)
    }

    pub fn check(&mut self, now: Positions) -> Result<()> {
        let mut changed = Vec::new();
        for (at, positions) in now.iter().enumerate() {
            for (shard, position) in positions.iter().flatten().enumerate() {
                let before = self.last.get(at).and_then(|last| last.as_ref()?.get(shard)).copied();
                if before != Some(*position) {
                    ensure!(
                        before.and_then(|before| before.applied) <= position.applied,
                        "machine {at} went back to {position:?}"
                    );
                    self.note(at, position)?;
                    changed.push(*position);
                }
            }
        }
        self.last = now;
        changed.iter().try_for_each(|position| self.check_order(position))
    }

    /// Checks that each term has one leader, and that all nodes apply the same entry with the same chain value at each index.
    fn note(&mut self, at: usize, position: &Position) -> Result<()> {
        let shard = position.shard;
        if position.leads {
            let leader = *self.leaders.entry((shard, position.term)).or_insert(at);
            ensure!(leader == at, "{shard}: {leader} and {at} lead term {}", position.term);
        }
        if let Some(last) = position.applied {
            let known = *self.applied.entry((shard, last.index)).or_insert((last.term, position.chain));
            ensure!(
                known == (last.term, position.chain),
                "shard {shard}: a committed entry was replaced: machine {at} applied {last}, another had term {}",
                known.0
            );
        }
        let synced = self.synced.entry((at, shard)).or_default();
        let archived = self.archived.entry(shard).or_default();
        *synced = position.synced.max(*synced);
        *archived = position.archived.max(*archived);
        Ok(())
    }

    /// Purged ≤ archived ≤ applied ≤ synced on a majority.
    fn check_order(&self, position: &Position) -> Result<()> {
        let (shard, Some(last)) = (position.shard, position.applied) else { return Ok(()) };
        ensure!(Some(&position.first) <= self.archived.get(&shard), "purged, and not archived: {position:?}");
        let beyond = (shard, position.archived.previous().unwrap_or_default())..=(shard, Index::MAX);
        ensure!(
            self.has_lost_machines || self.applied.range(beyond).next().is_some(),
            "archived, and not committed: {position:?}"
        );
        let may_have =
            |at: &usize| self.last[*at].is_none() || self.synced.get(&(*at, shard)) > Some(&last.index);
        ensure!(
            (0..self.last.len()).filter(may_have).count() >= self.majority,
            "applied, and on no majority: {position:?}"
        );
        Ok(())
    }
}
