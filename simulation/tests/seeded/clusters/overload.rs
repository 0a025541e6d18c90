//! Scripted cases for clusters whose nodes are all slow to respond.

use std::time::Duration;

use anyhow::{Result, ensure};
use duramen_simulation::cluster::Traffic;

use super::cases::{Case, SECOND, bootstrap, cluster_without_rebalancing};
use super::harness::Harness;
use super::quiet_shards::terms;

pub const ALL: [Case; 2] = [
    ("responses that take half a lease cause no election", || slow_messages(SECOND / 8, 8 * SECOND)),
    ("a second of responses that are too late for a lease causes no election", || {
        slow_messages(SECOND / 3, SECOND)
    }),
];

/// For this `time`, each message takes up to `longest`.
fn slow_messages(longest: Duration, time: Duration) -> Result<Harness> {
    let mut harness = bootstrap(cluster_without_rebalancing(3))?;
    let before = terms(&harness.cluster, 0);
    harness.cluster.wires.set_traffic(Traffic { longest, ..Traffic::FREE });
    harness.work(time)?;
    harness.cluster.wires.heal();
    harness.work(SECOND)?;
    let after = terms(&harness.cluster, 0);
    ensure!(after == before, "the terms went from {before:?} to {after:?}");
    Ok(harness)
}
