//! The manual steps that an operator takes after disk faults.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use duramen_node::Node;
use duramen_simulation::cluster::{Cluster, Machine};
use duramen_wal::datadir::{LOST, NODE};

use super::harness::Harness;

const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the nodes get to clear a suspicion by themselves.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// Deletes the files of an earlier rejoin, which would block the next one.
pub fn delete_lost_files(machine: &Machine) {
    let folder = machine.config.node.data.join(LOST);
    if machine.disk.files().iter().any(|file| file.starts_with(&folder)) {
        machine.disk.remove_tree(&folder);
    }
}

/// Starts all nodes, and accepts the tail loss of those that wait for a member whose disk is gone. Returns their number.
///
/// Only nodes with an intact disk accept the loss. Their truncated tail is therefore a torn write, and no acknowledged record may be lost.
pub fn release_stuck_nodes(harness: &mut Harness) -> Result<u32> {
    // A node that could not reach the store may be slow to start. Corrupt and new nodes may need a majority first.
    restart_until(harness, START_TIMEOUT, |cluster| {
        cluster.machines.iter().all(|machine| machine.node().is_some() || !is_intact_member(machine))
    })?;
    restart_until(harness, GRACE_PERIOD, |cluster| {
        !cluster.machines.iter().any(|machine| is_stuck(cluster, machine))
    })?;
    let mut released = 0;
    for at in 0..harness.cluster.machines.len() {
        if is_stuck(&harness.cluster, &harness.cluster.machines[at]) {
            if let Some(kafka) = &harness.kafka {
                kafka.allow_new_epochs();
            }
            let accept = |node: Node| async move { node.accept_tail_loss().await };
            let outcome = harness.cluster.ask(at, "accept-tail-loss", accept)?;
            eprintln!("    {}: accept-tail-loss: {outcome:?}", harness.cluster.machines[at].address);
            released += u32::from(outcome.is_ok());
        }
    }
    Ok(released)
}

/// Removes a learner that lost its disk before any node had stored its address. No new node can replace it at that address.
pub fn remove_unknown_learner(harness: &mut Harness) -> Result<()> {
    let running = running_nodes(&harness.cluster);
    let view = |at: usize| harness.cluster.machines[at].look(Node::cluster);
    let Some((at, status)) = (0..harness.cluster.machines.len()).find_map(|at| Some((at, view(at)?))) else {
        return Ok(());
    };
    let mut learners = status.nodes.iter().filter(|node| !node.voter && node.address.is_empty());
    if let Some(number) = learners.find(|node| !running.contains(&node.node)).map(|node| node.node) {
        harness.work(GRACE_PERIOD)?;
        if !running_nodes(&harness.cluster).contains(&number) && harness.cluster.machines[at].node().is_some()
        {
            let outcome = harness
                .cluster
                .ask(at, "node leave", |node| async move { node.remove_node(number).await })?;
            eprintln!("    node leave {number}: {:?}", outcome.map(drop));
        }
    }
    Ok(())
}

fn running_nodes(cluster: &Cluster) -> BTreeSet<u64> {
    cluster.machines.iter().filter_map(|machine| machine.look(Node::number)).collect()
}

/// Keeps all nodes started until `holds`, or until `longest` has passed.
fn restart_until(harness: &mut Harness, longest: Duration, holds: impl Fn(&Cluster) -> bool) -> Result<()> {
    let end = harness.cluster.now() + longest;
    while !holds(&harness.cluster) && harness.cluster.now() < end {
        (0..harness.cluster.machines.len()).for_each(|at| harness.cluster.start(at));
        harness.work(Duration::from_millis(100))?;
    }
    Ok(())
}

fn has_file(machine: &Machine, name: &str) -> bool {
    machine.disk.content(&machine.config.node.data.join(name)).is_ok()
}

fn is_intact_member(machine: &Machine) -> bool {
    has_file(machine, NODE) && !machine.was_corrupted()
}

fn is_stuck(cluster: &Cluster, machine: &Machine) -> bool {
    is_intact_member(machine) && has_file(machine, "wal/suspect") && misses_a_member(cluster, machine)
}

/// Whether `machine` counts on a replica that no machine runs any more.
fn misses_a_member(cluster: &Cluster, machine: &Machine) -> bool {
    let running = running_nodes(cluster);
    let shards = machine.look(Node::cluster).into_iter().flat_map(|status| status.shards);
    shards.flat_map(|shard| shard.replicas).any(|replica| !running.contains(&replica.node))
}
