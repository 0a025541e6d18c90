//! The periodic jobs that bring the partitions of a topic into agreement.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_api::StreamRef;
use duramen_replication::shard::Shard;
use duramen_types::{HybridTime, ShardId};
use tokio::time::sleep;

use super::lookup::Directory;
use super::reconciler::reconcile;
use super::repair;

const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the jobs. It never returns.
pub async fn run(directory: Arc<Directory>) {
    futures::join!(reconcile_topics(&directory), repair::run(&directory), directory.archived.run());
}

async fn reconcile_topics(directory: &Directory) {
    // The versions that are known to be reconciled. In one shard, a version identifies a topic or a tombstone.
    let mut reconciled = BTreeMap::<ShardId, BTreeSet<HybridTime>>::new();
    loop {
        sleep(RECONCILE_INTERVAL).await;
        for shard in directory.local.shards.data_replicas() {
            let done = reconciled.entry(shard.id).or_default();
            if !directory.leads(shard) || directory.local.shards.has_unfinished_recovery() {
                continue;
            }
            for (version, name) in unreconciled(shard, done) {
                match reconcile(directory, &name).await {
                    Ok(true) => _ = done.insert(version),
                    Ok(false) => {}
                    Err(error) => {
                        tracing::debug!(topic = %name, %error, "failed to update the partitions of a topic; retrying")
                    }
                }
            }
        }
    }
}

/// The shard's topics and tombstones whose version is not in `done`. Outdated versions are removed from `done`.
fn unreconciled(shard: &Shard, done: &mut BTreeSet<HybridTime>) -> Vec<(HybridTime, StreamRef)> {
    let state = shard.local_state();
    let known = std::mem::take(done);
    let mut due = Vec::new();
    let topics = &state.kafka().topics;
    let live =
        topics.stored().iter().filter(|(_, topic)| topic.config.partitions > 1).filter_map(|(id, topic)| {
            state
                .stream(*id)
                .filter(|stream| !stream.name.is_system())
                .map(|stream| (&stream.tenant, &stream.name, topic.version))
        });
    for (tenant, name, version) in
        live.chain(topics.tombstones().iter().map(|((tenant, name), topic)| (tenant, name, topic.version)))
    {
        if known.contains(&version) {
            done.insert(version);
        } else {
            due.push((version, StreamRef { tenant: tenant.clone(), name: name.clone() }));
        }
    }
    due
}
