//! Makes the membership of each shard that this node leads follow the placement map (ADR 48).
//!
//! Each step is derived from the current membership, so the next leader continues wherever this one has stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use duramen_replication::peers::{ReplicaId, ReplicaRole};
use duramen_replication::shard::Shard;
use duramen_types::ShardId;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::INTERVAL;
use crate::local::LocalNode;
use crate::placement::{Nodes, PlacementMap, next_voters};
use crate::router::Router;

const SCAN_INTERVAL: Duration = Duration::from_millis(200);
const STEP_PAUSE: Duration = Duration::from_millis(50);
/// A learner that lacks more would delay the commits that need it.
const MAX_LAG_BYTES: u64 = 16 << 20;
/// A former voter stays a learner for this long after it has stopped taking requests, so that it can finish them.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    AddLearner(ReplicaId),
    ChangeVoters,
    RemoveLearners(Nodes),
    /// The node is outside the group, but its replica is not dormant yet.
    Retire(Nodes),
}

#[derive(Debug)]
pub(super) struct Moves {
    local: Arc<LocalNode>,
    router: Arc<Router>,
    errors: Mutex<BTreeMap<ShardId, String>>,
}

impl Moves {
    pub(super) fn new(local: Arc<LocalNode>, router: Arc<Router>) -> Self {
        Self { local, router, errors: Mutex::default() }
    }

    pub(super) fn error_of(&self, shard: ShardId) -> Option<String> {
        self.errors.lock().get(&shard).cloned()
    }

    /// Makes the membership of each shard that this node leads follow the placement map. One shard never delays another. Never returns.
    pub(super) async fn run(&self) {
        self.local.shards.wait_for_placement().await;
        let mut busy = BTreeSet::new();
        let mut tasks = FuturesUnordered::new();
        loop {
            for shard in self.local.shards.data_replicas() {
                if self.next_step(shard).is_some() && busy.insert(shard.id) {
                    tasks.push(self.converge(shard));
                }
            }
            let next_scan = Instant::now() + SCAN_INTERVAL;
            while let Ok(Some(finished)) = timeout_at(next_scan, tasks.next()).await {
                busy.remove(&finished);
            }
            sleep_until(next_scan).await;
        }
    }

    async fn converge(&self, shard: &Shard) -> ShardId {
        // A node that lags in shard 0 would undo the latest move.
        while self.local.shards.meta().read_barrier().await.is_ok()
            && let Some((map, step)) = self.next_step(shard)
        {
            let Err(error) = self.take(&map, shard, &step).await else {
                self.errors.lock().remove(&shard.id);
                sleep(STEP_PAUSE).await;
                continue;
            };
            if shard.is_leader() && self.errors.lock().insert(shard.id, error.to_string()).is_none() {
                tracing::warn!(shard = %shard.id, %error, "failed to change the shard's replicas; retrying");
            }
            sleep(INTERVAL).await;
        }
        self.errors.lock().remove(&shard.id);
        shard.id
    }

    fn next_step(&self, shard: &Shard) -> Option<(Arc<PlacementMap>, Step)> {
        let map = self
            .local
            .shards
            .placement()
            .filter(|map| shard.is_leader() && !map.recoveries.contains_key(&shard.id))?;
        let is_present = |node: &ReplicaId| map.nodes.contains_key(node) && self.router.is_reachable(*node);
        let members = shard.replica_set();
        let wanted = map.shards.get(&shard.id)?.wanted();
        let mut needed = wanted.clone();
        needed.extend(self.router.routes.rescuers(shard.id).into_iter().filter(is_present));
        let surplus = &members.replicas - &needed;
        let step = if members.is_changing {
            Step::ChangeVoters
        } else if let Some(missing) = needed.difference(&members.replicas).next() {
            Step::AddLearner(*missing)
        } else if members.voters != *wanted {
            Step::ChangeVoters
        } else if !surplus.is_empty() {
            Step::RemoveLearners(surplus)
        } else {
            let active = self.router.routes.roles(shard.id).into_iter().map(|(node, _)| node);
            let removed = &Nodes::from_iter(active.filter(is_present)) - &members.replicas;
            Step::Retire(Some(removed).filter(|removed| !removed.is_empty())?)
        };
        Some((map, step))
    }

    async fn take(&self, map: &PlacementMap, shard: &Shard, step: &Step) -> io::Result<()> {
        match step {
            Step::AddLearner(node) => self.add_learner(map, shard, *node).await,
            Step::ChangeVoters => self.change_voters(map, shard, map.shards[&shard.id].wanted()).await,
            Step::RemoveLearners(nodes) => {
                self.wait_for_requests(shard, nodes).await;
                match self.next_step(shard) {
                    Some((_, next)) if next == *step => shard.remove_learners(nodes.clone()).await,
                    _ => Ok(()),
                }
            }
            Step::Retire(nodes) => {
                for ahead in self.retire(shard, nodes).await? {
                    // Replication reveals its later term, and the next leader retires it.
                    shard.add_learner(ahead).await?;
                }
                // The nodes announce the result meanwhile.
                sleep(INTERVAL).await;
                Ok(())
            }
        }
    }

    async fn add_learner(&self, map: &PlacementMap, shard: &Shard, node: ReplicaId) -> io::Result<()> {
        if let Err(error) = shard.send_initial_snapshot(node).await {
            // Only a repair is worth copying the whole Raft log.
            let reachable =
                shard.replica_set().voters.into_iter().filter(|voter| self.router.is_reachable(*voter));
            let has_whole_log = self.local.wal.log_state(shard.id).purged.is_none();
            if reachable.count() >= map.factor.into() || !has_whole_log {
                return Err(io::Error::other(format!(
                    "node {node} cannot load the shard from the archive: {error}"
                )));
            }
        }
        tracing::info!(shard = %shard.id, node = node.number(), "adding a replica as a learner");
        shard.add_learner(node).await
    }

    /// One step towards the `wanted` voters, which must be members. It does nothing while they are catching up.
    pub(super) async fn change_voters(
        &self,
        map: &PlacementMap,
        shard: &Shard,
        wanted: &Nodes,
    ) -> io::Result<()> {
        let members = shard.replica_set();
        let next = match members.is_changing {
            true => Some(members.voters),
            false => next_voters(map, &members.voters, wanted, &self.ready_replicas(shard)),
        };
        let Some(next) = next else { return Ok(()) };
        if !next.contains(&self.local.id()) {
            let preferred = map.shards.get(&shard.id).and_then(|assignment| assignment.leader);
            shard.transfer_leadership(|node| Some(node) == preferred && next.contains(&node)).await;
            shard.transfer_leadership(|node| next.contains(&node)).await;
            return Ok(());
        }
        let voters = Vec::from_iter(next.iter().map(|voter| voter.number()));
        tracing::info!(shard = %shard.id, ?voters, "changing the shard's voters");
        shard.swap_voters(next).await
    }

    fn ready_replicas(&self, shard: &Shard) -> Nodes {
        let applied = shard.view.progress().end;
        let mut near = shard.acknowledged_ends();
        near.retain(|_, end| {
            *end >= applied
                || self
                    .local
                    .wal
                    .payload_bytes(shard.id, *end..applied)
                    .is_ok_and(|bytes| bytes <= MAX_LAG_BYTES)
        });
        &near.into_keys().collect() & &shard.caught_up_replicas()
    }

    async fn wait_for_requests(&self, shard: &Shard, leaving: &Nodes) {
        let deadline = Instant::now() + MAX_GRACE_PERIOD;
        let is_running = |node: &ReplicaId| leaving.contains(node) && self.router.is_reachable(*node);
        let takes_requests =
            |(node, role): &(ReplicaId, ReplicaRole)| is_running(node) && *role != ReplicaRole::Learner;
        while self.router.routes.roles(shard.id).iter().any(takes_requests) && Instant::now() < deadline {
            sleep(STEP_PAUSE).await;
        }
        if leaving.iter().any(is_running) {
            sleep(GRACE_PERIOD).await;
        }
    }

    /// Makes the replicas of nodes outside the group dormant. Returns those that know a later term than this leader.
    ///
    /// Each installs an archived snapshot that is later than its whole log. So it gives up no entry that the archive lacks, keeps its
    /// position and its vote, and stores a membership without itself (`specs/dormancy.py`).
    pub(super) async fn retire(&self, shard: &Shard, nodes: &Nodes) -> io::Result<Nodes> {
        let archive = self.local.archive().map_err(io::Error::other)?;
        archive.upload_through(shard, shard.tick_as_leader().await?).await.map_err(io::Error::other)?;
        let mut ahead = Nodes::new();
        for &node in nodes {
            if !shard.send_snapshot(node).await? {
                ahead.insert(node);
            }
        }
        Ok(ahead)
    }
}
