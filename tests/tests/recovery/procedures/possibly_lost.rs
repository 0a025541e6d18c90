//! "Records possibly lost".

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{Deadline, NodeProcess};

use super::salvage::copy_procedure;
use super::{Machine, READ, commands, inline};
use crate::cluster::Cluster;

const PAGE: &str = "RUNBOOK.md";
const HEADING: &str = "Records possibly lost";
const DISPLACED: &str = "only-on-the-leader";

/// A cluster whose first node has died with the only copy of an acknowledged record, and a machine beside its second node.
fn after_the_leaders_death() -> Result<(Cluster, Machine)> {
    // The leader must keep its lease from the death of its followers until the last append.
    let mut cluster = Cluster::with(|node| node.set("cluster.lease", "5s").set("cluster.window_age", "60s"))?;
    let leader = cluster.leader()?;
    cluster.nodes.swap(0, leader);
    let (leader, followers) = cluster.nodes.split_first_mut().context("there are nodes")?;
    for ack in ["ack=local", "ack=quorum"] {
        ensure!(leader.append("orders", ack, "replicated")?.0 == 200);
    }
    followers.iter_mut().try_for_each(NodeProcess::kill_9)?;
    let (_, response) = leader.append("orders", "ack=local", DISPLACED)?;
    ensure!(response["provisional"] == true, "{response}");
    leader.kill_9()?;
    // Neither is ready without the other.
    std::thread::scope(|scope| {
        let starting = Vec::from_iter(followers.iter_mut().map(|node| scope.spawn(|| node.start_again())));
        starting.into_iter().try_for_each(|node| node.join().expect("it doesn't panic"))
    })?;
    let machine = Machine::beside(&cluster.nodes[1], &cluster.nodes[1].admin_url())?;
    wait_for_outcome(&machine, "possibly lost")?;
    ensure!(Deadline::after_secs(60).wait(|| machine.count(READ))? == 2);
    Ok((cluster, machine))
}

/// Waits until the section's command lists only this outcome, and returns the node of that report.
fn wait_for_outcome(machine: &Machine, outcome: &str) -> Result<String> {
    Deadline::after_secs(60).wait(|| {
        let output = machine.run(&commands(PAGE, HEADING)?)?;
        let rows = Vec::from_iter(output.lines().filter(|line| line.contains("Z ")));
        ensure!(rows.iter().all(|row| row.contains(outcome)), "{output}");
        let node = rows.first().and_then(|row| row.split_whitespace().next());
        Ok(node.with_context(|| output.clone())?.to_owned())
    })
}

#[test]
fn report_stays_until_the_old_disk_has_rescued_the_records() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let (mut cluster, machine) = after_the_leaders_death()?;
    cluster.nodes[0].start_again()?;
    wait_for_outcome(&machine, "rescued")?;
    ensure!(machine.run("duramenctl read orders~rescued")?.contains(DISPLACED));
    Ok(())
}

#[test]
fn report_outlives_a_premature_replacement_of_the_node() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let (mut cluster, machine) = after_the_leaders_death()?;
    let [copy, serve] = copy_procedure()?;
    machine.run(&copy.replace("/var/lib/duramen", &cluster.nodes[0].data().display().to_string()))?;
    cluster.nodes[0].start_again()?;
    machine.run("duramenctl cluster wait-healthy --nodes 3")?;
    let node = wait_for_outcome(&machine, "possibly lost")?;

    machine.start_second(&serve)?;
    ensure!(machine.run(&format!("{READ} --endpoint 127.0.0.1:7800"))?.contains(DISPLACED));
    machine.run(&inline(PAGE, HEADING, "duramenctl cluster rescued --give-up")?.replace("NUMBER", &node))?;
    wait_for_outcome(&machine, "given up").map(drop)
}
