//! One random history of a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use duramen::Node;
use duramen_simulation::Weather;
use duramen_simulation::cluster::{Cluster, DISK_LATENCY, End, Traffic};
use duramen_types::HybridTime;
use rand::Rng as _;
use rand::rngs::StdRng;

use crate::game::{Game, closed};

/// How long clients append, and things go wrong.
const TROUBLE: Duration = Duration::from_secs(25);

pub fn play(seed: u64) -> Result<String> {
    let mut game = Game::found(Cluster::new(if seed.is_multiple_of(4) { 5 } else { 3 }, seed), seed)?;
    let mut faults: BTreeMap<&str, u32> = BTreeMap::new();
    let end = game.cluster.now() + TROUBLE;
    let mut was_closed = HybridTime::ZERO;
    while game.cluster.now() < end {
        let at = game.random.random_range(0..game.cluster.machines.len());
        let fault = happen(&mut game.cluster, at, &mut game.random);
        // Shown where the seed fails.
        eprintln!("{:?}: {} {fault}", game.cluster.now(), game.cluster.machines[at].address);
        *faults.entry(fault).or_default() += 1;
        let pause = Duration::from_millis(game.random.random_range(50..2000));
        game.work(pause)?;
        let is_closed = closed(&game.cluster)?;
        ensure!(
            is_closed >= was_closed,
            "the archive was closed through {was_closed}, and is through {is_closed}"
        );
        was_closed = is_closed;
    }
    mend(&mut game.cluster);
    Ok(format!("{}, {faults:?}", game.finish()?))
}

fn mend(cluster: &mut Cluster) {
    cluster.wires.mend();
    for machine in &cluster.machines {
        machine.disk.set_capacity(u64::MAX);
        machine.disk.fail_power_at(u64::MAX);
        machine.disk.fail_sync_at(u64::MAX);
        machine.set_disk_latency(DISK_LATENCY);
        machine.store.set(Weather::clear());
        machine.clock.set_right();
    }
}

/// Lets something happen to a machine, and says what.
fn happen(cluster: &mut Cluster, at: usize, random: &mut StdRng) -> &'static str {
    if !cluster.machines[at].is_up() {
        cluster.start(at);
        return "was started";
    }
    match random.random_range(0..10) {
        // A disk may go where the others have a majority without it.
        0 if cluster.is_healthy() => lose_disk(cluster, at, random),
        0..4 => to_process(cluster, at, random),
        4..6 => to_machine(cluster, at, random),
        6..8 => to_network(cluster, at, random),
        _ => {
            mend(cluster);
            "was mended"
        }
    }
}

fn lose_disk(cluster: &mut Cluster, at: usize, random: &mut StdRng) -> &'static str {
    let number = cluster.machines[at].look(Node::number).filter(|_| random.random());
    cluster.end(at, End::Wiped);
    cluster.machines[at].store.set(Weather::clear());
    cluster.start(at);
    let other = &cluster.machines[(at + 1) % cluster.machines.len()];
    let Some((node, number)) = other.node().zip(number) else { return "lost its disk" };
    // If that is refused, the new node takes its place.
    other.spawn(async move { drop(node.remove_node(number).await) });
    "lost its disk and left"
}

fn to_process(cluster: &mut Cluster, at: usize, random: &mut StdRng) -> &'static str {
    let soon = cluster.machines[at].disk.operations() + random.random_range(0..200);
    match random.random_range(0..10) {
        0..2 => {
            cluster.end(at, End::Killed);
            "was killed"
        }
        2..4 => {
            cluster.machines[at].disk.fail_power_at(soon);
            "lost its power"
        }
        4 => {
            for machine in 0..cluster.machines.len() {
                cluster.end(machine, End::PowerCut);
                cluster.start(machine);
            }
            "lost its power with all others"
        }
        5 => {
            cluster.machines[at].disk.fail_sync_at(soon);
            "had a sync fail"
        }
        6..8 => {
            let until = cluster.now() + Duration::from_millis(random.random_range(100..3000));
            cluster.machines[at].freeze(until);
            "stood still"
        }
        _ => {
            cluster.machines[at].stop();
            "was told to stop"
        }
    }
}

fn to_machine(cluster: &Cluster, at: usize, random: &mut StdRng) -> &'static str {
    let machine = &cluster.machines[at];
    match random.random_range(0..4) {
        0 => {
            machine.disk.set_capacity(
                machine.disk.used() + random.random_range(1..=machine.config.wal.reserve.as_u64()),
            );
            "had a full disk"
        }
        1 => {
            machine.set_disk_latency(Duration::from_millis(random.random_range(5..400)));
            "had a slow disk"
        }
        2 => {
            machine.clock.jump(random.random_range(-5_000_000..5_000_000));
            "had its clock set"
        }
        _ => {
            machine.store.set(Weather { down: true, ..Weather::clear() });
            "lost the store"
        }
    }
}

fn to_network(cluster: &Cluster, at: usize, random: &mut StdRng) -> &'static str {
    let (wires, here) = (&cluster.wires, &cluster.machines[at].address);
    let all = || cluster.machines.iter().map(|machine| &machine.address);
    match random.random_range(0..6) {
        0..2 => {
            all().for_each(|other| wires.cut(here, other));
            all().for_each(|other| wires.cut(other, here));
            "was cut off"
        }
        2 => {
            all().for_each(|other| wires.cut(here, other));
            "was heard by nobody"
        }
        3 => {
            all().for_each(|other| wires.cut(other, here));
            "heard nobody"
        }
        4 => {
            wires.cut(here, &cluster.machines[random.random_range(0..cluster.machines.len())].address);
            "lost one way to one other"
        }
        _ => {
            let longest = Duration::from_millis(1 << random.random_range(0..9));
            let [lost, damaged, repeated] = [200, 50, 200].map(|most| random.random_range(0..most));
            wires.set_traffic(Traffic { longest, lost, damaged, repeated });
            "had bad wires"
        }
    }
}
