//! The entries of other shards without which a restored record would be unreachable: its tenant and its topic's description (ADR 36).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_api::StreamRef;
use duramen_shards::cluster::Cluster;
use duramen_shards::local::LocalNode;
use duramen_shards::query::meta::TenantCreation;
use duramen_shards::query::stream::TopicOf;
use duramen_shards::shard_map::ShardRef;
use duramen_state::Selection;
use duramen_types::{HybridTime, ShardId, TenantName};
use parking_lot::Mutex;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Remembers what is archived, so that only the first appends after a change wait for another shard.
#[derive(Debug)]
pub(super) struct Prerequisites {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    tenants: Mutex<BTreeSet<TenantName>>,
    /// The log time up to which each shard's changes are known to be archived.
    archived: Mutex<BTreeMap<ShardId, HybridTime>>,
}

impl Prerequisites {
    pub(super) fn new(local: Arc<LocalNode>, cluster: Arc<Cluster>) -> Self {
        Self { local, cluster, tenants: Mutex::default(), archived: Mutex::default() }
    }

    /// Waits without a limit until the archive has what makes the stream reachable.
    pub(super) async fn wait_until_archived(&self, stream: &StreamRef) {
        futures::join!(self.archive_tenant(&stream.tenant), self.archive_topic(stream));
    }

    async fn archive_tenant(&self, tenant: &TenantName) {
        // A restored cluster creates the default tenant by itself.
        if tenant.as_str() == "default" || self.tenants.lock().contains(tenant) {
            return;
        }
        let meta = self.local.shards.meta();
        let created = self.local.shards.query_meta(TenantCreation(tenant));
        self.archive(meta.into(), created.unwrap_or(HybridTime::MAX)).await;
        self.tenants.lock().insert(tenant.clone());
    }

    async fn archive_topic(&self, stream: &StreamRef) {
        let Some((name, _)) = stream.name.as_partition() else { return };
        let found = self.cluster.states().query(stream, TopicOf).await;
        let version = found.ok().flatten().map(|topic| topic.version);
        let topic = StreamRef { tenant: stream.tenant.clone(), name };
        // If the partition has been deleted meanwhile, an undelete still needs the description.
        self.archive(self.local.shards.route_stream(&topic), version.unwrap_or(HybridTime::MAX)).await;
    }

    /// Waits until the archive has the shard's committed changes up to `time`.
    async fn archive(&self, shard: ShardRef, time: HybridTime) {
        if self.archived.lock().get(&shard.id()).is_some_and(|archived| *archived >= time) {
            return;
        }
        let states = self.cluster.states();
        let state = loop {
            let state = match &shard {
                ShardRef::Local(replica) if replica.view.progress().time >= time => {
                    states.known(shard.clone(), Selection::Header)
                }
                _ => states.latest(shard.clone(), Selection::Header),
            };
            match state.await {
                Ok(state) => break state,
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        };
        // A replica may advance in between, so the time is read first.
        let applied_time = state.get().time();
        let user_end = state.get().user_end();
        self.cluster.wait_for_archive_of(shard.clone(), user_end).await;
        let mut archived = self.archived.lock();
        let known = archived.entry(shard.id()).or_default();
        *known = applied_time.max(*known);
    }
}
