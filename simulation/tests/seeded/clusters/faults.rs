//! One random history of a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use duramen_node::Node;
use duramen_simulation::StoreFaults;
use duramen_simulation::cluster::{Client, Cluster, DISK_LATENCY, End, Traffic};
use duramen_types::HybridTime;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::harness::{Harness, closed};
use super::kafka_clients::KafkaClients;
use super::stream_restores::Restorer;
use super::{clocks, disks, operator, quiet_shards, restores, support, upgrades};

/// The length and the load of a history.
#[derive(Debug, Clone, Copy)]
struct Pace {
    /// How long faults are injected.
    duration: Duration,
    max_pause_millis: u64,
    /// See [`Harness::think_time`].
    think_time: u32,
}

/// Appends and heartbeats take nearly all the CPU time, so most histories are short and have few appends per fault.
const SHORT: Pace = Pace { duration: Duration::from_secs(10), max_pause_millis: 1200, think_time: 200 };
const LONG: Pace = Pace { duration: Duration::from_secs(25), max_pause_millis: 2000, think_time: 40 };
/// How far the clocks of a minority may move the log's time ahead of the true time.
const MAX_TIME_AHEAD: Duration = Duration::from_secs(1);
const FAULT_CLASSES: [&str; 5] = ["disks", "clocks", "restores", "upgrades", "stream-restores"];

/// The optional fault classes of one history. Each history has only some, so that one class doesn't mask another.
#[derive(Debug)]
struct Profile {
    /// The minority whose disks are corrupted or lost. If it is empty, no disk is corrupted and any may be lost.
    bad_disks: Vec<usize>,
    /// The minority whose clocks are stepped. If it is empty, any clock may be off by some seconds.
    bad_clocks: Vec<usize>,
    has_restores: bool,
    /// The cluster starts at the old feature level, and is finalized at the end at the latest.
    has_upgrades: bool,
    has_stream_restores: bool,
}

impl Profile {
    fn draw(size: usize, random: &mut StdRng) -> Result<Self> {
        let chosen: Option<String> = support::setting("DURAMEN_SIM_FAULTS");
        let chosen: Option<Vec<&str>> = chosen.as_ref().map(|list| list.split_terminator(',').collect());
        for class in chosen.iter().flatten() {
            ensure!(
                FAULT_CLASSES.contains(class),
                "DURAMEN_SIM_FAULTS has {class:?}: choose from {FAULT_CLASSES:?}"
            );
        }
        let [has_disks, has_clocks, has_restores, has_upgrades, has_stream_restores] =
            FAULT_CLASSES.map(|class| {
                let is_drawn = random.random();
                chosen.as_ref().map_or(is_drawn, |chosen| chosen.contains(&class))
            });
        let [bad_disks, bad_clocks] = [has_disks, has_clocks].map(|is_active| {
            let minority = rand::seq::index::sample(random, size, size / 2);
            if is_active { minority.into_vec() } else { Vec::new() }
        });
        Ok(Self { bad_disks, bad_clocks, has_restores, has_upgrades, has_stream_restores })
    }
}

pub fn play(seed: u64) -> Result<String> {
    let size = if seed.is_multiple_of(4) { 5 } else { 3 };
    // The harness has a generator of its own, with `seed` itself.
    let mut cluster = Cluster::new(size, seed);
    let mut random = StdRng::seed_from_u64(!seed);
    let profile = Profile::draw(size, &mut random)?;
    if profile.has_upgrades {
        upgrades::mix_releases(&mut cluster, &mut random);
    }
    let has_pauses = seed % 3 == 2;
    if has_pauses {
        cluster = quiet_shards::without_windows(cluster);
    }
    let mut harness = Harness::bootstrap(cluster, seed)?;
    // Standard error is shown if the seed fails.
    eprintln!("{profile:?}");
    harness.cluster.max_time_ahead = (!profile.bad_clocks.is_empty()).then_some(MAX_TIME_AHEAD);
    if profile.has_restores {
        harness.clients.push(Client::with_producers(harness.clients.len(), "orders", 16));
    }
    harness.restorer = profile.has_stream_restores.then(|| Restorer::new(seed));
    let mut faults: BTreeMap<&str, u32> = BTreeMap::new();
    let pace = if seed % 32 == 3 { LONG } else { SHORT };
    harness.think_time = pace.think_time;
    harness.kafka = profile.has_stream_restores.then(|| KafkaClients::new(seed));
    harness.kafka.iter_mut().for_each(|kafka| kafka.think_time = 2 * pace.think_time);
    let mut end = harness.cluster.now() + pace.duration;
    let mut bootstrapped = harness.cluster.true_time();
    let mut was_closed = HybridTime::ZERO;
    while harness.cluster.now() < end {
        if has_pauses && harness.random.random_ratio(2, 3) && harness.cluster.is_healthy() {
            let before = harness.cluster.now();
            if quiet_shards::wait_until_quiet(&mut harness.cluster)? {
                eprintln!("{:?}: all shards are quiet", harness.cluster.now());
                *faults.entry("became quiet").or_default() += 1;
            }
            end += harness.cluster.now() - before;
        }
        let started = harness.cluster.now();
        let (at, fault) = if profile.has_restores && harness.random.random_ratio(1, 8) {
            clear_faults(&mut harness.cluster);
            if restores::restore(&mut harness, bootstrapped)? {
                bootstrapped = harness.cluster.true_time();
                was_closed = HybridTime::ZERO;
                (0, "was restored with all others")
            } else {
                (0, "had all faults cleared")
            }
        } else if profile.has_upgrades && harness.random.random_ratio(1, 4) {
            upgrades::step(&mut harness)?
        } else {
            inject(&mut harness, &profile)?
        };
        eprintln!("{started:?}: {} {fault}", harness.cluster.machines[at].address);
        *faults.entry(fault).or_default() += 1;
        let pause = Duration::from_millis(harness.random.random_range(50..pace.max_pause_millis));
        harness.work(pause)?;
        let is_closed = closed(&harness.cluster)?;
        ensure!(
            is_closed >= was_closed,
            "the archive was closed through {was_closed}, and is through {is_closed}"
        );
        let ahead = is_closed.since(harness.cluster.true_time());
        ensure!(
            harness.cluster.max_time_ahead.is_none_or(|limit| ahead <= limit),
            "the archive is closed {ahead:?} ahead of the true time"
        );
        was_closed = is_closed;
        if profile.has_upgrades {
            upgrades::check_archive(&harness.cluster)?;
        }
    }
    clear_faults(&mut harness.cluster);
    eprintln!("{:?}: no more faults", harness.cluster.now());
    upgrades::upgrade_all(&mut harness)?;
    let released = operator::release_stuck_nodes(&mut harness)?;
    operator::remove_unknown_learner(&mut harness)?;
    if profile.has_upgrades {
        upgrades::finalize(&mut harness)?;
    }
    Ok(format!("{}, {released} released by the operator, {faults:?}", harness.finish()?))
}

/// Injects one fault. Returns the machine and the name of the fault.
fn inject(harness: &mut Harness, profile: &Profile) -> Result<(usize, &'static str)> {
    if let Some(&at) = profile.bad_disks.choose(&mut harness.random)
        && harness.cluster.machines[at].node().is_some()
        && harness.random.random_ratio(1, 5)
    {
        return Ok((at, disks::corrupt(harness, at)?));
    }
    let Harness { cluster, random, .. } = harness;
    if let Some(&at) = profile.bad_clocks.choose(random)
        && random.random_ratio(1, 5)
    {
        return Ok((at, clocks::step(cluster, at, random)));
    }
    let at = random.random_range(0..cluster.machines.len());
    Ok((at, inject_basic_fault(cluster, at, profile, random)))
}

/// Whether a fault that is limited to `minority` may hit the machine `at`.
fn is_exposed(minority: &[usize], at: usize) -> bool {
    minority.is_empty() || minority.contains(&at)
}

fn clear_faults(cluster: &mut Cluster) {
    cluster.wires.heal();
    for machine in &cluster.machines {
        machine.disk.set_capacity(u64::MAX);
        machine.disk.fail_power_at(u64::MAX);
        machine.disk.fail_sync_at(u64::MAX);
        machine.set_disk_latency(DISK_LATENCY);
        machine.store.set(StoreFaults::clear());
        machine.clock.set_right();
    }
}

/// Injects a random fault into the machine `at`, or starts it if it is down. Returns the name of the fault.
fn inject_basic_fault(
    cluster: &mut Cluster,
    at: usize,
    profile: &Profile,
    random: &mut StdRng,
) -> &'static str {
    if !cluster.machines[at].is_up() {
        cluster.start(at);
        return "was started";
    }
    match random.random_range(0..10) {
        // A disk may only be lost if the other nodes form a majority without it.
        0 if is_exposed(&profile.bad_disks, at) && cluster.is_healthy() => lose_disk(cluster, at, random),
        0..4 => process_fault(cluster, at, random),
        4..6 => machine_fault(cluster, at, profile, random),
        6..8 => network_fault(cluster, at, random),
        _ => {
            clear_faults(cluster);
            "had all faults cleared"
        }
    }
}

fn lose_disk(cluster: &mut Cluster, at: usize, random: &mut StdRng) -> &'static str {
    let number = cluster.machines[at].look(Node::number).filter(|_| random.random());
    cluster.end(at, End::Wiped);
    cluster.machines[at].store.set(StoreFaults::clear());
    cluster.start(at);
    let other = &cluster.machines[(at + 1) % cluster.machines.len()];
    let Some((node, number)) = other.node().zip(number) else { return "lost its disk" };
    // If the removal is rejected, the new node replaces the old one.
    other.spawn(async move { drop(node.remove_node(number).await) });
    "lost its disk and left"
}

fn process_fault(cluster: &mut Cluster, at: usize, random: &mut StdRng) -> &'static str {
    let soon = cluster.machines[at].disk.operations() + random.random_range(0..200);
    match random.random_range(0..11) {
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
        10 => {
            for machine in &cluster.machines {
                machine.disk.fail_power_at(machine.disk.operations() + random.random_range(1..8));
            }
            "lost its power with all others while writing"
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

fn machine_fault(cluster: &Cluster, at: usize, profile: &Profile, random: &mut StdRng) -> &'static str {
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
        2 if is_exposed(&profile.bad_clocks, at) => {
            machine.clock.jump(random.random_range(-5_000_000..5_000_000));
            "had its clock set"
        }
        _ => {
            machine.store.set(StoreFaults { down: true, ..StoreFaults::clear() });
            "lost the store"
        }
    }
}

fn network_fault(cluster: &Cluster, at: usize, random: &mut StdRng) -> &'static str {
    let wires = &cluster.wires;
    let here = &cluster.machines[at].address;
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
