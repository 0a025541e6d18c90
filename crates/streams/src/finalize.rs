//! `duramenctl cluster finalize`: raises the cluster to the newest feature level of this release (ADR 25).
//!
//! Any node can drive it, and every step can be repeated. It only pins the nodes. The shards' leaders then raise the level by themselves,
//! so a crash after the last pin needs no operator.

use std::sync::Arc;
use std::time::Duration;

use duramen_api::status::{Finalization, NodeLevels};
use duramen_api::{Code, Error, Result};
use duramen_replication::peers::ReplicaId;
use duramen_shards::catalog::Catalog;
use duramen_shards::cluster::{Cluster, name_nodes};
use duramen_shards::local::LocalNode;
use duramen_shards::pin::LevelPin;
use duramen_shards::query::ShardQuery as _;
use duramen_shards::query::meta::HasRestorePoint;
use duramen_shards::query::topic::UncompactedTopics;
use duramen_state::Selection;
use duramen_types::{FeatureLevel, RestorePointName};
use futures::future::BoxFuture;
use tokio::time::Instant;

/// How long the shards may take to commit the new level, and how long archiving is retried.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RERUN: &str = "run `duramenctl cluster finalize` again";

#[derive(Debug)]
pub struct Finalizer {
    local: Arc<LocalNode>,
    pin: Arc<LevelPin>,
    cluster: Arc<Cluster>,
    catalog: Arc<Catalog>,
}

impl Finalizer {
    pub const fn new(
        local: Arc<LocalNode>,
        pin: Arc<LevelPin>,
        cluster: Arc<Cluster>,
        catalog: Arc<Catalog>,
    ) -> Self {
        Self { local, pin, cluster, catalog }
    }

    pub fn run(&self, dry_run: bool) -> BoxFuture<'_, Result<Finalization>> {
        Box::pin(async move {
            let level = self.pin.supported();
            let not_begun = |error: Error| {
                Error::new(error.code, format!("cannot finalize feature level {level}: {}", error.message))
            };
            self.cluster.read_barrier(self.local.shards.meta()).await.map_err(not_begun)?;
            let states =
                self.cluster.states().latest_of_all(Selection::AllStreams).await.map_err(not_begun)?;
            let previous = self.local.shards.meta().view.level();
            let nodes =
                if previous < level { self.check(level).await.map_err(not_begun)? } else { Vec::new() };
            // Users can't delete restore points, so reaching their limit must not block an upgrade.
            let point = Some(restore_point_name(level)).filter(|name| {
                previous < level && self.local.has_archive() && self.catalog.can_set_restore_point(name)
            });
            if !dry_run {
                if let Some(name) = &point {
                    self.create_restore_point(name, level).await.map_err(not_begun)?;
                }
                self.pin_all(&nodes, level).await?;
                self.wait_until_active(level).await?;
                self.archive().await.map_err(|error| {
                    let message = format!(
                        "feature level {level} is active, but not archived yet: {}; {RERUN}",
                        error.message
                    );
                    Error::new(Code::UnknownOutcome, message)
                })?;
                tracing::info!(level = level.get(), "the feature level is finalized");
            }
            let mut result = Finalization::new(dry_run, previous, level, point.map(|name| name.to_string()));
            let topics = states.iter().flat_map(|state| UncompactedTopics.evaluate(&state.get()));
            result.uncompacted_topics = topics.map(|topic| topic.to_string()).collect();
            result.uncompacted_topics.sort_unstable();
            Ok(result)
        })
    }

    /// Checks that the archive and every node respond, and that every node supports `level`. Returns the nodes, this one first.
    async fn check(&self, level: FeatureLevel) -> Result<Vec<ReplicaId>> {
        let mut nodes = Vec::new();
        let mut silent = Vec::new();
        let mut outdated = Vec::new();
        for (node, has_responded) in self.cluster.probe_nodes().await {
            let levels = self.cluster.peers().and_then(|peers| peers.levels_of(node));
            if !has_responded {
                silent.push(node.number());
            } else if levels.is_some_and(|levels| levels.supported < level) {
                outdated.push(node.number());
            }
            nodes.push(node);
        }
        if !outdated.is_empty() {
            let message = format!(
                "the release on {} doesn't support it; install {} there",
                name_nodes(&outdated),
                level.releases()
            );
            return Err(Error::new(Code::InvalidArgument, message));
        }
        if !silent.is_empty() {
            let message = format!(
                "there is no response from {}; start every node, or remove a lost one with `duramenctl cluster remove`",
                name_nodes(&silent)
            );
            return Err(Error::new(Code::Unavailable, message));
        }
        if let Some(archive) = &self.local.archive {
            archive.probe_now().await;
            if let Some(trouble) = archive.status().troubles.first() {
                let message =
                    format!("archiving is failing: {}; see `duramenctl archive status`", trouble.message);
                return Err(Error::new(Code::Unavailable, message));
            }
        }
        nodes.sort_by_key(|node| *node != self.local.id());
        Ok(nodes)
    }

    /// Creates the restore point from which the previous release can be started, and replaces that of a failed attempt.
    async fn create_restore_point(&self, name: &RestorePointName, level: FeatureLevel) -> Result<()> {
        let time = self.catalog.tick_all().await?;
        let meta = self.local.shards.meta();
        self.cluster.read_barrier(meta).await?;
        let is_pinned = |node: &NodeLevels| node.pinned >= Some(level.get());
        let is_rising = self.cluster.feature_levels().nodes.iter().all(is_pinned);
        if meta.view.level() >= level || (is_rising && self.local.shards.query_meta(HasRestorePoint(name))) {
            // Another attempt has pinned every node. A later restore point might be above the old level already.
            return Ok(());
        }
        self.catalog.replace_restore_point(name, time).await?;
        self.archive().await
    }

    /// Pins one node after another, so that a failure leaves as many nodes as possible able to roll back.
    async fn pin_all(&self, nodes: &[ReplicaId], level: FeatureLevel) -> Result<()> {
        for node in nodes {
            self.cluster.pin_node(*node, level).await.map_err(|error| {
                let message = format!(
                    "failed to pin node {node} at feature level {level}: {error}. `duramenctl cluster status` \
                     shows the nodes that can no longer be rolled back; fix the node, and {RERUN}"
                );
                Error::new(Code::UnknownOutcome, message)
            })?;
        }
        Ok(())
    }

    async fn wait_until_active(&self, level: FeatureLevel) -> Result<()> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        if self.cluster.peers().is_none() {
            self.cluster.activate_level().await;
        }
        let mut waiting = self.local.shards.route_all().into_iter().peekable();
        while let Some(shard) = waiting.peek() {
            let state = self.cluster.states().known(shard.clone(), Selection::Header).await;
            if state.is_ok_and(|state| state.get().level() >= level) {
                waiting.next();
                continue;
            }
            if Instant::now() >= deadline {
                let message = format!(
                    "the nodes are pinned, but shard {} has not reached feature level {level} yet; check \
                     `duramenctl cluster status`, and {RERUN}",
                    shard.id()
                );
                return Err(Error::new(Code::UnknownOutcome, message));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Archives all shards, if there is an archive. It retries, because a change of leader fails an attempt.
    async fn archive(&self) -> Result<()> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while self.local.has_archive() {
            match self.cluster.flush_everywhere().await {
                Err(error) if error.code == Code::Unavailable && Instant::now() < deadline => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                result => return result,
            }
        }
        Ok(())
    }
}

fn restore_point_name(level: FeatureLevel) -> RestorePointName {
    RestorePointName::parse(&format!("before-level-{level}"))
        .expect("letters, hyphens and digits are a valid name")
}
