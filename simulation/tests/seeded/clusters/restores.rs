//! Restores of the whole cluster from its archive, while the clients keep running.

use std::time::Duration;

use anyhow::{Context as _, Result};
use duramen_restore_core::Target;
use duramen_simulation::cluster::RestoreMethod;
use duramen_simulation::stream_ref;
use duramen_types::{FeatureLevel, HybridTime, shard_of};
use rand::Rng as _;

use super::harness::{Harness, closed};
use super::stream_restores;

const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(90);

/// Destroys the cluster, restores it to a point after `earliest`, and waits until the new cluster is healthy.
///
/// Does nothing and returns `false` if the archive has no such point yet. No other fault may be active.
pub fn restore(harness: &mut Harness, earliest: HybridTime) -> Result<bool> {
    let closed = closed(&harness.cluster)?;
    let size = harness.cluster.machines.len();
    if closed <= earliest {
        return Ok(false);
    }
    let target = match harness.random.random_range(0..4) {
        0 => Target::LatestPerShard,
        // A point in time can't be restored while wrong clocks have left the log ahead.
        1 | 2 if closed <= harness.cluster.true_time() => {
            let micros = harness.random.random_range(earliest.as_micros()..=closed.as_micros());
            Target::Time(HybridTime::from_micros(micros))
        }
        _ => Target::Latest,
    };
    let method = match harness.random.random() {
        true => RestoreMethod::Branch,
        false => RestoreMethod::Hydrate(harness.random.random_range(0..size)),
    };
    restore_to(harness, &target, method).map(|()| true)
}

/// Destroys the cluster, restores `target`, and waits until the new cluster is healthy.
pub fn restore_to(harness: &mut Harness, target: &Target, method: RestoreMethod) -> Result<()> {
    eprintln!("    restoring {target:?} by {method:?}");
    let size = harness.cluster.machines.len();
    // The archive may be at a level that an old release can't read.
    harness.cluster.machines.iter_mut().for_each(|machine| machine.release = FeatureLevel::NEWEST);
    let plan = harness.cluster.restore(target, method).context("the restore")?;
    let shards = harness.cluster.machines[0].config.cluster.shards.context("the shard count is set")?;
    let cut = |name: &str| {
        let stream = stream_ref(name);
        let shard = usize::from(shard_of(&stream.tenant, &stream.name, shards).get());
        if plan.consistent { plan.time } else { plan.shards[shard].cut.time }
    };
    for client in &mut harness.clients {
        client.roll_back(cut(&client.stream))?;
    }
    // The Kafka clients don't model discarded records. Their topic and their group are restored without them.
    harness.kafka = None;
    harness
        .restorer
        .iter()
        .for_each(|restorer| restorer.roll_back(cut(stream_restores::STREAM), plan.consistent));
    (0..size).for_each(|at| harness.cluster.start(at));
    harness.work_until("the restored cluster is healthy", BOOTSTRAP_TIMEOUT, |cluster| {
        cluster.now().subsec_millis().is_multiple_of(50) && cluster.is_healthy()
    })?;
    harness.cluster.invariants.majority = size / 2 + 1;
    Ok(())
}
