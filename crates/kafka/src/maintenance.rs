//! The periodic jobs for groups. They run even without a Kafka port, because the stored state outlives that setting.

use std::sync::Arc;
use std::time::Duration;

use duramen_replication::time::Age;
use duramen_streams::topics::past::View;
use duramen_telemetry::GroupSample;
use tokio::time::sleep;

use super::Kafka;
use super::metadata::SYNC_TIMEOUT;
use super::offsets::{lag, topic_of};

/// How often the sessions of members are checked, while a group is active and while none is.
const ACTIVE_SWEEP_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_SWEEP_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

/// Runs the jobs. It never returns, and one job can't delay another.
pub async fn run(kafka: Arc<Kafka>, age: Age) {
    futures::join!(
        expire_members(&kafka),
        expire_groups(&kafka, age),
        sample(&kafka),
        kafka.fetching.catch_ups.sweep()
    );
}

async fn expire_members(kafka: &Kafka) {
    loop {
        sleep(if kafka.coordinator.sweep().await { ACTIVE_SWEEP_INTERVAL } else { IDLE_SWEEP_INTERVAL })
            .await;
    }
}

async fn expire_groups(kafka: &Kafka, mut age: Age) {
    let directory = &kafka.directory;
    loop {
        sleep(EXPIRY_INTERVAL).await;
        kafka.offsets.sweep();
        let now = age.now();
        for shard in directory.local.shards.data_replicas() {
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
        kafka.restart_watch.sweep().await;
        kafka.fetching.prefetches.sweep();
        let mut samples = Vec::new();
        let mut lookup = kafka.directory.lookup(&View::Live).with_timeout(SYNC_TIMEOUT);
        for group in kafka.coordinator.list(&View::Live, None) {
            let topics = Vec::from_iter(group.topics.iter().map(|name| topic_of(&group.id, name)));
            lookup.load_whole_topics(&topics).await;
            let lags = topics
                .iter()
                .filter_map(|topic| Some((topic.name.clone(), lag(&lookup, &group.id.name, topic)?)))
                .collect();
            samples.push(GroupSample {
                id: group.id,
                state: group.state.as_str(),
                members: group.members,
                lags,
            });
            tokio::task::yield_now().await;
        }
        drop(lookup);
        let evictions = local
            .shards
            .data_replicas()
            .iter()
            .map(|shard| shard.local_state().kafka().producers.early_evictions())
            .sum();
        local.metrics.kafka().sampled(samples, evictions);
        sleep(SAMPLE_INTERVAL).await;
    }
}
