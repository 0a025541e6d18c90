//! Clock steps on a minority of the machines.

use duramen_simulation::cluster::{Cluster, End};
use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

const SECOND: i64 = 1_000_000;
/// The largest step of each order of magnitude, in microseconds. A node treats steps of more than a day differently.
const LARGEST_STEPS: [i64; 5] =
    [SECOND, 10 * SECOND, 3600 * SECOND, 3 * 86_400 * SECOND, 365 * 86_400 * SECOND];

/// Steps the clock of the machine `at`, while it runs or before it boots. Returns the name of the fault.
pub fn step(cluster: &mut Cluster, at: usize, random: &mut StdRng) -> &'static str {
    let largest = LARGEST_STEPS.choose(random).copied().unwrap_or(SECOND);
    let micros = random.random_range(largest / 4..largest) * if random.random_ratio(2, 3) { 1 } else { -1 };
    let (rebooted, fault) = match random.random_range(0..4) {
        0 => (at..at + 1, "booted with a wrong clock"),
        1 => (0..cluster.machines.len(), "booted with a wrong clock after all crashed"),
        _ => (0..0, "had its clock stepped"),
    };
    rebooted.clone().for_each(|machine| cluster.end(machine, End::Killed));
    eprintln!("    {}: the clock steps by {micros} µs", cluster.machines[at].address);
    cluster.machines[at].clock.jump(micros);
    rebooted.for_each(|machine| cluster.start(machine));
    fault
}
