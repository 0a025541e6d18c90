//! The invariants of feature levels: no level decreases, and nothing is written above a level that every member is pinned at.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use duramen_node::Node;
use duramen_replication::peers::{Levels, ReplicaId};
use duramen_types::FeatureLevel;

use super::Machine;

#[derive(Debug, Default)]
pub(super) struct LevelInvariants {
    /// The levels of each machine's current process.
    running: BTreeMap<usize, Levels>,
    /// The highest pin that each node has ever announced, by node number.
    announced: BTreeMap<u64, FeatureLevel>,
    /// The highest level that any replica has applied.
    active: Option<FeatureLevel>,
}

impl LevelInvariants {
    pub(super) fn process_ends(&mut self, machine: usize) {
        self.running.remove(&machine);
    }

    pub(super) fn active(&self) -> FeatureLevel {
        self.active.unwrap_or(FeatureLevel::BASE)
    }

    /// `spoiled` is a machine that is left out.
    pub(super) fn check(&mut self, machines: &[Machine], spoiled: Option<usize>) -> Result<()> {
        let checked = || machines.iter().enumerate().filter(|(at, _)| spoiled != Some(*at));
        let mut has_changed = false;
        for (at, machine) in checked() {
            let Some((number, levels)) = machine.look(|node| (node.number(), node.feature_levels())) else {
                continue;
            };
            let before = self.running.insert(at, levels);
            if before == Some(levels) {
                continue;
            }
            has_changed = true;
            let Levels { supported, pinned, active, .. } = levels;
            ensure!(active <= pinned && pinned <= supported, "machine {at} has {levels:?}");
            ensure!(
                before.is_none_or(|before| before.active <= active),
                "machine {at} went back to {levels:?}"
            );
            // A pin survives every crash once it is announced, because the leader relies on it.
            let announced = self.announced.entry(number).or_insert(pinned);
            ensure!(*announced <= pinned, "node {number} was pinned at {announced}, and is at {pinned}");
            *announced = pinned;
            self.active = self.active.max(Some(active));
        }
        if !has_changed {
            return Ok(());
        }
        for (at, levels) in self.running.iter().filter(|(_, levels)| levels.active > FeatureLevel::BASE) {
            let view = machines.get(*at).and_then(|machine| machine.look(Node::cluster));
            let members: Vec<u64> =
                view.iter().flat_map(|view| &view.nodes).map(|member| member.node).collect();
            for file in checked().filter_map(|(_, machine)| machine.node_file()) {
                let number = ReplicaId::from(file.description.node).number();
                ensure!(
                    file.pin >= levels.active || !members.contains(&number),
                    "level {} is active on machine {at}, but its member {number} is pinned at {}",
                    levels.active,
                    file.pin
                );
            }
        }
        Ok(())
    }
}
