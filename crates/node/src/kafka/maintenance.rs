//! The periodic jobs for topics and groups. They run even without a Kafka port, because the stored state outlives that setting.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_api::StreamRef;
use duramen_replication::shard::Shard;
use duramen_replication::time::Age;
use duramen_telemetry::GroupSample;
use duramen_types::{HybridTime, ShardId};
use tokio::time::sleep;

use super::past::View;
use super::reconciler::reconcile;
use super::{Kafka, repair};

/// How often the sessions of members are checked, while a group is active and while none is.
const ACTIVE_SWEEP_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_SWEEP_INTERVAL: Duration = Duration::from_secs(1);
const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

/// Runs the jobs. It never returns, and one job can't delay another.
pub(crate) async fn run(kafka: Arc<Kafka>, age: Age) {
    futures::join!(
        expire_members(&kafka),
        reconcile_topics(&kafka),
        repair::run(&kafka.directory),
        expire_groups(&kafka, age),
        sample(&kafka)
    );
}

async fn expire_members(kafka: &Kafka) {
    loop {
        sleep(if kafka.coordinator.sweep().await { ACTIVE_SWEEP_INTERVAL } else { IDLE_SWEEP_INTERVAL })
            .await;
    }
}

async fn reconcile_topics(kafka: &Kafka) {
    let directory = &kafka.directory;
    // The versions that are known to be reconciled. In one shard, a version identifies a topic or a tombstone.
    let mut reconciled = BTreeMap::<ShardId, BTreeSet<HybridTime>>::new();
    loop {
        sleep(RECONCILE_INTERVAL).await;
        for shard in directory.local.shards.data() {
            let done = reconciled.entry(shard.id).or_default();
            if !directory.leads(shard) {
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
    let (state, known, mut due) = (shard.view.state.read(), std::mem::take(done), Vec::new());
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

async fn expire_groups(kafka: &Kafka, mut age: Age) {
    let directory = &kafka.directory;
    loop {
        sleep(EXPIRY_INTERVAL).await;
        kafka.offsets.sweep();
        let now = age.now();
        for shard in directory.local.shards.data() {
            // The retention of a restored shard's groups starts again with its new epoch.
            if directory.leads(shard)
                && shard.view.pending_epoch().is_none()
                && !directory.cluster.has_wrong_clock()
            {
                Box::pin(kafka.offsets.expire(shard, now)).await;
            }
        }
    }
}

/// Updates the metrics, and frees unused caches.
async fn sample(kafka: &Kafka) {
    let local = &kafka.directory.local;
    loop {
        kafka.past.sweep();
        kafka.fetching.chunks.sweep();
        let mut samples = Vec::new();
        for group in kafka.coordinator.list(&View::Live, None) {
            let lags = group
                .topics
                .iter()
                .filter_map(|topic| Some((topic.clone(), kafka.offsets.lag(&group.id, topic)?)))
                .collect();
            samples.push(GroupSample {
                id: group.id,
                state: group.state.as_str(),
                members: group.members,
                lags,
            });
            tokio::task::yield_now().await;
        }
        let evictions = local
            .shards
            .data()
            .iter()
            .map(|shard| shard.view.state.read().kafka().producers.early_evictions())
            .sum();
        local.metrics.kafka().sampled(samples, evictions);
        sleep(SAMPLE_INTERVAL).await;
    }
}
