//! Scripted cases for shards that send no Raft heartbeats.

use std::time::Duration;

use anyhow::{Result, ensure};
use duramen_api::Code;
use duramen_node::Node;
use duramen_replication::peers::{MessageKind, RequestKind};
use duramen_simulation::cluster::{Cluster, End};
use duramen_simulation::stream_ref;
use duramen_types::FeatureLevel;

use super::cases::{Case, SECOND, bootstrap, cluster_without_rebalancing, isolate, shards_led, stop};
use super::harness::Harness;

pub const ALL: [Case; 9] = [
    ("an idle cluster stays healthy without heartbeats, and wakes at once", idle_cluster),
    ("quiet shards fail over within a second of a kill", || {
        failover(SECOND, |cluster| cluster.end(0, End::Killed))
    }),
    ("quiet shards fail over within a second of a partition", || {
        failover(SECOND, |cluster| isolate(cluster, 0))
    }),
    ("a quiet leader that hears nobody is replaced", || failover(SECOND * 3 / 2, deafen)),
    ("an isolated quiet leader serves no read", isolated_read),
    ("a quiet leader hands over when it stops", handover),
    ("a quiet leader survives the loss of a follower", lost_follower),
    ("an older release keeps getting heartbeats", older_release),
    ("a quiet leader with a longer lease than its peers stays the leader", longer_lease),
];

/// Whether heartbeats, and whether `QuietShards`, are sent within the next `time`.
fn traffic(cluster: &mut Cluster, time: Duration) -> Result<[bool; 2]> {
    cluster.wires.record();
    cluster.wait(time)?;
    let kinds = cluster.wires.take_recorded();
    Ok([RequestKind::Heartbeats.into(), MessageKind::QuietShards].map(|kind| kinds.contains(&kind)))
}

/// Waits for up to four seconds until all shards are quiet and their leases have lapsed. Returns whether they are.
pub fn wait_until_quiet(cluster: &mut Cluster) -> Result<bool> {
    for _ in 0..16 {
        if traffic(cluster, SECOND / 4)? == [false, true] {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The harness has `local` clients, whose provisional windows would keep their shards active for a minute.
pub fn without_windows(mut cluster: Cluster) -> Cluster {
    cluster
        .machines
        .iter_mut()
        .for_each(|machine| machine.config.cluster.window_bytes = bytesize::ByteSize::b(0));
    cluster
}

fn quiet_cluster() -> Result<Harness> {
    let mut harness = bootstrap(without_windows(cluster_without_rebalancing(3)))?;
    ensure!(wait_until_quiet(&mut harness.cluster)?, "the shards don't become quiet");
    Ok(harness)
}

pub fn terms(cluster: &Cluster, at: usize) -> Vec<u64> {
    cluster.machines[at].look(Node::positions).iter().flatten().map(|position| position.term).collect()
}

fn read(cluster: &mut Cluster, at: usize) -> Result<duramen_api::Result<()>> {
    cluster.ask(
        at,
        "a read",
        |node| async move { node.describe_stream(&stream_ref("orders")).await.map(drop) },
    )
}

fn write(cluster: &mut Cluster, at: usize) -> Result<duramen_api::Result<()>> {
    cluster.ask(at, "a write", |node| async move { node.allocate_producer().await.map(drop) })
}

fn idle_cluster() -> Result<Harness> {
    let mut harness = quiet_cluster()?;
    let cluster = &mut harness.cluster;
    let before = terms(cluster, 0);
    ensure!(traffic(cluster, 12 * SECOND)? == [false, true], "an idle cluster sends heartbeats");
    ensure!(cluster.is_healthy(), "{}", cluster.describe());
    for request in [read, write] {
        // A round trip takes up to 4 ms, and a follower needs one more than the leader.
        for (at, limit) in [(0, 15), (1, 20)] {
            ensure!(wait_until_quiet(cluster)?, "the shards don't become quiet again");
            let asked = cluster.now();
            request(cluster, at)??;
            ensure!(
                cluster.now() - asked < Duration::from_millis(limit),
                "it took {:?}",
                cluster.now() - asked
            );
        }
    }
    ensure!(terms(cluster, 0) == before, "there was an election");
    Ok(harness)
}

fn deafen(cluster: &mut Cluster) {
    (1..3).for_each(|at| cluster.wires.cut(&cluster.machines[at].address, &cluster.machines[0].address));
}

fn failover(limit: Duration, fault: fn(&mut Cluster)) -> Result<Harness> {
    let mut harness = quiet_cluster()?;
    let cluster = &mut harness.cluster;
    fault(cluster);
    cluster.until("the others lead", limit, |cluster| {
        Ok(shards_led(cluster, 1) + shards_led(cluster, 2) == 3)
    })?;
    cluster.wires.heal();
    Ok(harness)
}

fn isolated_read() -> Result<Harness> {
    let mut harness = quiet_cluster()?;
    isolate(&harness.cluster, 0);
    let result = read(&mut harness.cluster, 0)?;
    ensure!(result.as_ref().is_err_and(|error| error.code == Code::Unavailable), "{result:?}");
    harness.cluster.wires.heal();
    Ok(harness)
}

fn handover() -> Result<Harness> {
    let mut harness = quiet_cluster()?;
    let cluster = &mut harness.cluster;
    stop(cluster, 0)?;
    ensure!(shards_led(cluster, 1) + shards_led(cluster, 2) == 3, "{}", cluster.describe());
    Ok(harness)
}

fn lost_follower() -> Result<Harness> {
    let mut harness = quiet_cluster()?;
    let cluster = &mut harness.cluster;
    let before = terms(cluster, 1);
    cluster.end(2, End::Killed);
    cluster.wait(2 * SECOND)?;
    cluster.start(2);
    cluster.wait(2 * SECOND)?;
    ensure!(wait_until_quiet(cluster)? && terms(cluster, 1) == before, "{}", cluster.describe());
    Ok(harness)
}

fn older_release() -> Result<Harness> {
    let mut cluster = cluster_without_rebalancing(3);
    cluster
        .machines
        .iter_mut()
        .for_each(|machine| machine.config.cluster.level = Some(FeatureLevel::BASE.get()));
    cluster.machines[2].release = FeatureLevel::BASE;
    let mut harness = bootstrap(cluster)?;
    ensure!(traffic(&mut harness.cluster, 4 * SECOND)? == [true, false], "it was told of quiet shards");
    Ok(harness)
}

fn longer_lease() -> Result<Harness> {
    let mut cluster = without_windows(cluster_without_rebalancing(3));
    cluster.machines[0].config.cluster.lease *= 4;
    let mut harness = bootstrap(cluster)?;
    harness.cluster.wait(10 * SECOND)?;
    ensure!(shards_led(&harness.cluster, 0) == 3, "{}", harness.cluster.describe());
    Ok(harness)
}
