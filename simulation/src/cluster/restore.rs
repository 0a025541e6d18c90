//! Rebuilding a whole cluster from its archive.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use duramen_archive::{Blocking, Store};
use duramen_restore_core::{BranchOptions, HydrateOptions, Plan, SalvageOptions, Target};
use duramen_types::{BranchName, NodeId};
use object_store::path::Path;

use super::{Cluster, End, Machine};
use crate::SimClock;

/// How the restored history gets to the new nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreMethod {
    /// All nodes start in empty directories on a new branch.
    Branch,
    /// This machine's directory is hydrated, and the other nodes join it.
    Hydrate(usize),
}

impl Cluster {
    /// The archive branch that the nodes write.
    pub fn branch(&self) -> BranchName {
        self.machines.first().and_then(|machine| machine.config.archive.branch.clone()).unwrap_or_default()
    }

    /// The archive as an operator's tool sees it: without faults, and with a clock that shows the true time.
    pub fn operator_store(&self) -> Store {
        let clock = Arc::new(SimClock::stopped_at(self.now));
        crate::with_test_key(Store::new(
            Arc::clone(&self.objects) as _,
            Path::default(),
            clock,
            self.random.clone(),
        ))
    }

    /// Destroys every node but `survivor`, and salvages its directory and the archive as a new branch. No node runs afterwards.
    pub fn salvage(&mut self, survivor: usize) -> Result<()> {
        (0..self.machines.len())
            .for_each(|at| self.end(at, if at == survivor { End::PowerCut } else { End::Wiped }));
        (self.invariants, self.levels) = Default::default();
        let store = self.operator_store();
        let name = BranchName::parse(&format!("salvaged-{}", self.now.as_millis()))?;
        let machine = self.machines.get_mut(survivor).context("there is no such machine")?;
        let options = SalvageOptions::new(
            hydrate_options(machine, &name),
            Arc::clone(store.clock()),
            self.random.clone(),
        );
        let from = [machine.config.node.data.clone()];
        machine.config.node.data.set_file_name(name.as_str());
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
        runtime.block_on(duramen_restore_core::salvage(
            Some(&store),
            &from,
            &machine.config.node.data,
            &options,
        ))?;
        self.machines.iter_mut().for_each(|machine| machine.config.archive.branch = Some(name.clone()));
        Ok(())
    }

    /// Destroys every node and its disk, and restores `target` as a new branch. No node runs afterwards.
    ///
    /// The invariants start over, because the new history reuses indexes and terms.
    pub fn restore(&mut self, target: &Target, method: RestoreMethod) -> Result<Plan> {
        (0..self.machines.len()).for_each(|at| self.end(at, End::Wiped));
        (self.invariants, self.levels) = Default::default();
        let store = self.operator_store();
        let parent = self.branch();
        let name = BranchName::parse(&format!("restored-{}", self.now.as_millis()))?;
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
        let plan = match method {
            RestoreMethod::Branch => {
                let options = BranchOptions::default();
                runtime
                    .block_on(duramen_restore_core::branch(&store, &parent, Some(&name), target, &options))?
                    .plan
            }
            RestoreMethod::Hydrate(at) => {
                let machine = self.machines.get(at).context("there is no such machine")?;
                let options = hydrate_options(machine, &name);
                let data = &machine.config.node.data;
                runtime.block_on(duramen_restore_core::hydrate(&store, &parent, target, data, &options))?.plan
            }
        };
        for machine in &mut self.machines {
            machine.config.archive.branch = Some(name.clone());
        }
        Ok(plan)
    }
}

fn hydrate_options(machine: &Machine, name: &BranchName) -> HydrateOptions {
    HydrateOptions {
        branch: Some(name.clone()),
        disk: Arc::new(machine.disk.clone()),
        blocking: Blocking::Inline,
        ..HydrateOptions::new(NodeId::new(machine.config.node.id))
    }
}
