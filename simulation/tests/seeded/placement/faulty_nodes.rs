//! Scripted histories in which a node keeps running, but is cut off, frozen or out of disk space.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::Code;
use duramen_config::Replicas;
use duramen_node::{Node, PlacementChange};

use super::cases::finish;
use super::site::{Shape, Site};
use super::steps::recover;
use super::workload::{append_request, partition};

const SIX_NODES: Shape =
    Shape { machines: 6, nodes: 6, shards: 1, replicas: Replicas::Three, has_zones: false };

fn machine_of(site: &Site, number: u64) -> Result<usize> {
    site.members
        .iter()
        .copied()
        .find(|at| site.number_of(*at) == Some(number))
        .context("the node has stopped")
}

pub fn learner_is_cut_off() -> Result<String> {
    let site = &mut Site::start(7, SIX_NODES)?;
    let meta = site.report()?.status.shards.remove(0);
    let learner = meta.replicas.iter().find(|replica| !replica.voter).context("every node votes")?;
    let learner = machine_of(site, learner.node)?;
    let leader = machine_of(site, meta.leader.context("no leader")?)?;
    for (from, to) in [(leader, learner), (learner, leader)] {
        site.cluster.wires.cut(&site.cluster.machines[from].address, &site.cluster.machines[to].address);
    }
    site.until("the learner follows another leader", |site| {
        let seen = site.cluster.machines[learner].look(|node| node.cluster().shards[0].leader).flatten();
        Ok(seen.is_some() && seen != meta.leader)
    })?;
    site.cluster.wires.heal();
    finish(site)
}

pub fn follower_is_frozen() -> Result<String> {
    // That takes two purges, which must not each wait for the timeout of an `AppendEntries` request.
    const PURGED_AFTER: Duration = Duration::from_secs(13);
    let site = &mut Site::start(8, Shape { machines: 3, nodes: 3, shards: 6, ..SIX_NODES })?;
    let positions = |site: &Site| {
        let running = site.cluster.machines[..2].iter();
        Vec::from_iter(running.flat_map(|machine| machine.look(Node::positions)).flatten())
    };
    let end = site.cluster.now() + Duration::from_secs(15);
    site.cluster.machines[2].freeze(end);
    site.run(Duration::from_secs(1))?;
    let before = positions(site);
    // The workload's clients soon all wait for the frozen node, and an idle node starts no purge.
    let checked = site.cluster.now() + PURGED_AFTER;
    while site.cluster.now() < checked {
        for index in 0..site.shape.shards {
            let request = append_request(partition(index), format!("at {:?}", site.cluster.now()));
            site.cluster.ask(0, "an append", async |node| node.append_and_wait(request).await)??;
        }
        site.run(Duration::from_millis(200))?;
    }
    for (before, after) in before.iter().zip(positions(site)) {
        ensure!(after.first >= before.synced, "the log of {before:?} is not purged: {after:?}");
    }
    site.run(end.saturating_sub(site.cluster.now()))?;
    finish(site)
}

pub fn receiver_has_a_full_disk() -> Result<String> {
    let site = &mut Site::start(9, Shape { machines: 4, nodes: 3, shards: 4, ..SIX_NODES })?;
    site.change(PlacementChange::PauseMoves(Duration::from_secs(3600)))?;
    site.members.insert(3);
    site.settle()?;
    site.run(Duration::from_secs(2))?;
    site.change(PlacementChange::PauseMoves(Duration::ZERO))?;
    let disk = site.cluster.machines[3].disk.clone();
    disk.set_capacity(disk.used());
    site.run(Duration::from_secs(4))?;
    let failure = site.cluster.machines[3].failure();
    ensure!(failure.is_none(), "the node has exited: {failure:?}");
    disk.set_capacity(1 << 40);
    finish(site)
}

pub fn lost_nodes_still_archive() -> Result<String> {
    let site = &mut Site::start(10, SIX_NODES)?;
    let shard = site.report()?.status.shards.remove(1);
    let numbers = Vec::from_iter(shard.replicas[..2].iter().map(|replica| replica.node));
    let lost = [machine_of(site, numbers[0])?, machine_of(site, numbers[1])?];
    let survivor = machine_of(site, shard.replicas[2].node)?;
    site.checks_voters = false;
    site.isolate(&lost);
    site.run(Duration::from_secs(12))?;
    let named = numbers.clone();
    let plan =
        site.cluster.ask(survivor, "a dry run", async move |node| node.recover_shards(&named, true).await)?;
    let error = plan.err().context("the recovery would have begun")?;
    ensure!(error.code == Code::Unavailable && error.message.contains("archive"), "{error}");
    let is_partition = false;
    let is_interrupted = false;
    recover(site, numbers, is_partition, is_interrupted)?;
    finish(site)
}
