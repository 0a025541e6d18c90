//! `duramenctl cluster recover`: continues the shards that have lost their majority, while the others keep serving (ADR 48).
//!
//! 1. The map excludes the lost nodes, and freezes the affected shards.
//! 2. Every other running node applies that, and reports its logs, which can no longer change. [`checks`] says which nodes must run.
//! 3. The map records the best log of each shard, and a much higher term.
//! 4. That replica archives an entry of this term, becomes the only voter, and makes the other replicas dormant.
//! 5. The map ends the freeze, and the planner adds voters.
//! 6. The topics and transactions are repaired, and then the map allows appends.
//!
//! Each step is stored before the next one begins, so a repeated command resumes. `specs/recover.py` has the model.

mod checks;
mod survivor;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_api::placement::{ClusterRecovery, RecoveredShard, TornTopic};
use duramen_api::status::{WindowFate, WindowStatus};
use duramen_api::{Code, Error, Result};
use duramen_replication::peers::ReplicaId;
use duramen_types::placement::RECOVERY_TERM_STEP;
use duramen_types::{EntryId, HybridTime, ShardId, Term};
use futures::future::{BoxFuture, join_all, try_join_all};
use tokio::time::{sleep, timeout};

use self::survivor::{InspectReplicas, InspectedReplica, TakeOver};
pub(super) use self::survivor::{serve_inspection, serve_takeover};
use super::STARTUP_INTERVAL;
use super::placement_status::numbers;
use super::scaling::{Scaling, find_node, invalid};
use crate::placement::{Assignment, Nodes, PlacementMap, Survivor};

/// How long the command waits for the recovered shards to accept appends.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Each running node's replica of each data shard.
type Replicas = BTreeMap<ShardId, Vec<(ReplicaId, InspectedReplica)>>;

/// The last step, which belongs to the layer above.
type Repair<'a> = BoxFuture<'a, Result<Repaired>>;

#[derive(Debug)]
pub struct Repaired {
    pub torn_topics: Vec<TornTopic>,
    /// The time through which each recovered shard has all committed transactions.
    pub complete_through: BTreeMap<ShardId, HybridTime>,
}

#[derive(Debug)]
pub struct Recovery<'a> {
    scaling: Scaling<'a>,
    lost: Nodes,
    /// The other members that responded when the command began, including this node.
    running: Nodes,
    /// The last archived entry of each shard when the command began.
    archived: BTreeMap<ShardId, EntryId>,
}

impl<'a> Recovery<'a> {
    pub async fn run(
        scaling: Scaling<'a>,
        lost: &[u64],
        dry_run: bool,
        repair: Repair<'_>,
    ) -> Result<ClusterRecovery> {
        let mut map = scaling.latest_map(None).await.map_err(|mut error| {
            error.message += ". If shard 0 has lost its majority, use `duramen-restore salvage` (runbook, \"Cluster majority lost\")";
            error
        })?;
        let known = &scaling.cluster.local.shards.members().replicas | &map.lost;
        let named = lost.iter().map(|number| find_node(&known, *number)).collect::<Result<Nodes>>()?;
        let lost = &named | &map.lost;
        let running = running_nodes(scaling, &map, &lost).await?;
        let archived = scaling.cluster.local.archive()?.cold.last_entries().await?;
        let recovery = Self { scaling, lost, running, archived };
        let replicas = recovery.inspect(None).await?;
        let affected = recovery.affected_shards(&map, &replicas)?;
        recovery.check_absent_nodes(&map, &affected, &replicas)?;
        recovery.check_archive(&map, &affected, &replicas).await?;
        if affected.is_empty() && (named.is_empty() || !named.is_subset(&map.lost)) {
            return Err(invalid(
                "no shard has lost its majority with these nodes; remove them with `duramenctl cluster remove`, which loses nothing",
            ));
        }
        if dry_run {
            recovery.freeze(&mut map, &affected);
            recovery.choose_survivors(&mut map, &affected, &replicas);
            let mut plan = report(&map, &named, scaling.cluster.possibly_lost());
            plan.dry_run = true;
            return Ok(plan);
        }
        recovery.carry_out(&affected, &named, repair).await.map_err(|error| {
            Error::new(
                Code::UnknownOutcome,
                format!("the recovery has not finished: {}. Run the same command again", error.message),
            )
        })
    }

    /// Fails if the recovery needs a member that is neither running nor lost.
    fn check_absent_nodes(
        &self,
        map: &PlacementMap,
        affected: &BTreeSet<ShardId>,
        replicas: &Replicas,
    ) -> Result<()> {
        let absent = &(&self.scaling.cluster.local.shards.members().replicas - &self.lost) - &self.running;
        for (id, replicas) in replicas {
            let needed = match affected.contains(id) {
                true => checks::possible_holders(map, *id, replicas, &absent),
                false => checks::missing_voters(&map.shards[id], &self.running, &absent),
            };
            if let Some(node) = needed.first() {
                let message = format!(
                    "node {node} is unreachable too, and shard {id} needs it; start it, or add it to the lost nodes"
                );
                return Err(Error::new(Code::Unavailable, message));
            }
        }
        Ok(())
    }

    /// Fails if the archive shows that lost nodes still commit entries. A recovery that has begun continues, because that fences them.
    async fn check_archive(
        &self,
        map: &PlacementMap,
        affected: &BTreeSet<ShardId>,
        replicas: &Replicas,
    ) -> Result<()> {
        let local = &self.scaling.cluster.local;
        let peers = &self.scaling.member.peers;
        let now = local.clock.cluster_time();
        let mut last_times = Vec::new();
        for id in affected.iter().filter(|id| !map.recoveries.contains_key(id)) {
            let best = replicas[id].iter().filter_map(|(_, replica)| replica.position()).max();
            let Some(last) = self.archived.get(id).filter(|last| Some((last.term, last.index)) > best) else {
                continue;
            };
            let time = local.archive()?.cold.state_before(*id, last.index.next()).await?.time();
            last_times.push((*id, time));
        }
        // The archive's end was read at `now`, and loading the states may have taken long.
        let elapsed = local.clock.cluster_time().since(now);
        for (id, time) in last_times {
            let voters = Vec::from_iter(self.lost.iter().filter(|node| map.shards[&id].names(**node)));
            let were_silent_for = |age| voters.iter().all(|node| peers.is_silent_for(**node, age + elapsed));
            if let Some(wait) =
                checks::time_until_stopped(time, now, local.settings.segment_age, were_silent_for)
            {
                let message = format!(
                    "the archive of shard {id} has advanced since its lost voters went silent, so they are only \
                     partitioned, and may still acknowledge appends; repair the network, or power them off and wait {} s",
                    wait.as_secs() + 1
                );
                return Err(Error::new(Code::Unavailable, message));
            }
        }
        Ok(())
    }

    async fn inspect(&self, history: Option<HybridTime>) -> Result<Replicas> {
        let call = InspectReplicas {
            lost: self.lost.iter().map(|node| node.get()).collect(),
            history: history.map(HybridTime::as_micros),
        };
        let nodes = self.running.clone();
        let calls = Vec::from_iter(
            nodes.iter().map(|node| self.scaling.cluster.router.call_node(*node, ShardId::META, &call)),
        );
        let mut replicas = Replicas::new();
        for (node, inspection) in nodes.into_iter().zip(try_join_all(calls).await?) {
            for (shard, replica) in
                self.scaling.cluster.local.shards.data_shard_ids().zip(inspection.replicas)
            {
                replicas.entry(shard).or_default().push((node, replica));
            }
        }
        Ok(replicas)
    }

    fn affected_shards(&self, map: &PlacementMap, replicas: &Replicas) -> Result<BTreeSet<ShardId>> {
        let mut affected = BTreeSet::from_iter(map.recoveries.keys().copied());
        for (id, replicas) in
            replicas.iter().filter(|(_, replicas)| !replicas.iter().any(|(_, replica)| replica.leads))
        {
            let has_majority = map.shards[id].has_majority(|node| !self.lost.contains(node));
            if has_majority && !replicas.iter().any(|(_, replica)| replica.needs_lost_nodes) {
                continue;
            }
            if let Some((node, _)) = replicas.iter().find(|(_, replica)| replica.is_corrupt) {
                return Err(invalid(format!(
                    "the log of shard {id} on node {node} is corrupt; use `duramen-restore salvage`, which keeps its readable part"
                )));
            }
            affected.insert(*id);
        }
        Ok(affected)
    }

    fn freeze(&self, map: &mut PlacementMap, affected: &BTreeSet<ShardId>) {
        map.lost.extend(&self.lost);
        for shard in affected {
            map.recoveries.entry(*shard).or_default();
        }
    }

    /// An earlier choice stands, unless that node is lost too.
    fn choose_survivors(&self, map: &mut PlacementMap, affected: &BTreeSet<ShardId>, replicas: &Replicas) {
        let closed =
            self.scaling.cluster.local.archive.as_ref().map(|archive| archive.closed()).unwrap_or_default();
        for (id, chosen) in map.recoveries.iter_mut().filter(|(id, _)| affected.contains(id)) {
            if chosen.is_some_and(|chosen| !self.lost.contains(&chosen.node)) {
                continue;
            }
            let replicas = &replicas[id];
            // If only the archive has the shards, the nodes take them in turn.
            let rotated = replicas.iter().cycle().skip(id.get().into()).take(replicas.len());
            let (node, _) = rotated.max_by_key(|(_, replica)| replica.position()).expect("this node remains");
            let terms = replicas
                .iter()
                .map(|(_, replica)| replica.term)
                .chain(chosen.map(|earlier| earlier.term.get()));
            let applied = replicas.iter().map(|(_, replica)| HybridTime::from_micros(replica.applied_time));
            let complete_through =
                applied.chain(closed.get(usize::from(id.get())).copied()).max().unwrap_or_default();
            let term = terms.fold(self.archived.get(id).map_or(0, |last| last.term.get()), u64::max)
                + RECOVERY_TERM_STEP;
            // No command has reported the loss of an unfinished recovery yet.
            let earlier = chosen.iter().chain(map.unrepaired.get(id)).map(|earlier| earlier.complete_through);
            let complete_through = earlier.fold(complete_through, HybridTime::min);
            *chosen = Some(Survivor { node: *node, term: Term::new(term), complete_through });
            map.losses.record(*id, complete_through, self.scaling.cluster.local.clock.cluster_time());
        }
    }

    /// Returns the map after the freeze.
    async fn continue_shards(&self, affected: &BTreeSet<ShardId>) -> Result<PlacementMap> {
        let cluster = self.scaling.cluster;
        let frozen = self.scaling.update(|map| self.freeze(map, affected)).await?;
        let history = (!affected.is_empty())
            .then(|| cluster.local.latest_time().max(cluster.local.history.id().start.next()));
        let replicas = self.inspect(history).await?;
        // The logs may have changed before the freeze.
        self.check_absent_nodes(&frozen, affected, &replicas)?;
        let decided = self.scaling.update(|map| self.choose_survivors(map, affected, &replicas)).await?;
        let chosen = decided.recoveries.iter().filter_map(|(id, survivor)| Some((*id, (*survivor)?)));
        let chosen = Vec::from_iter(chosen);
        let takeovers =
            Vec::from_iter(chosen.iter().map(|(id, survivor)| self.take_over(*id, survivor.node, &replicas)));
        join_all(takeovers).await.into_iter().collect::<Result<()>>()?;
        let finish = |map: &mut PlacementMap| {
            for (id, survivor) in &chosen {
                if map.recoveries.get(id) == Some(&Some(*survivor)) {
                    map.recoveries.remove(id);
                    map.unrepaired.insert(*id, *survivor);
                    map.shards.insert(*id, Assignment::on([survivor.node].into()));
                }
            }
        };
        let continued = self.scaling.update(finish).await?;
        for (shard, survivor) in &chosen {
            let complete_through = duramen_replication::time::rfc3339(survivor.complete_through);
            tracing::warn!(%shard, node = survivor.node.number(), complete_through, "recovered a shard that had lost its majority; later writes may be lost");
        }
        timeout(REPLICATION_TIMEOUT, self.wait_for_majorities()).await.map_err(|_| {
            Error::new(
                Code::Unavailable,
                "some shards have too few voters to accept appends; see `duramenctl cluster status`",
            )
        })?;
        Ok(continued)
    }

    async fn carry_out(
        &self,
        affected: &BTreeSet<ShardId>,
        named: &Nodes,
        repair: Repair<'_>,
    ) -> Result<ClusterRecovery> {
        let continued = self.continue_shards(affected).await?;
        let windows = self.give_up_windows().await?;
        let mut reported = continued.clone();
        let mut torn_topics = Vec::new();
        if !continued.unrepaired.is_empty() {
            let repaired = repair.await?;
            torn_topics = repaired.torn_topics;
            for (id, survivor) in &mut reported.unrepaired {
                let time = repaired.complete_through.get(id).copied().unwrap_or(HybridTime::MAX);
                survivor.complete_through = survivor.complete_through.min(time);
            }
            let finish = |map: &mut PlacementMap| {
                map.unrepaired.retain(|id, survivor| continued.unrepaired.get(id) != Some(survivor));
                for (id, survivor) in &reported.unrepaired {
                    map.losses.record(
                        *id,
                        survivor.complete_through,
                        self.scaling.cluster.local.clock.cluster_time(),
                    );
                }
            };
            self.scaling.update(finish).await?;
        }
        let mut report = report(&reported, named, windows);
        report.topic_disagreements = torn_topics;
        Ok(report)
    }

    async fn take_over(&self, shard: ShardId, survivor: ReplicaId, replicas: &Replicas) -> Result<()> {
        let others =
            replicas[&shard].iter().filter(|(node, replica)| *node != survivor && replica.last.is_some());
        let call = TakeOver { others: others.map(|(node, _)| node.get()).collect() };
        self.scaling.cluster.router.call_node(survivor, shard, &call).await
    }

    async fn wait_for_majorities(&self) {
        let is_writable =
            |map: &PlacementMap| map.shards.values().all(|shard| 2 * shard.voters.len() > map.factor.into());
        while !self.scaling.cluster.local.shards.placement().is_some_and(|map| is_writable(&map)) {
            sleep(STARTUP_INTERVAL).await;
        }
    }

    /// Returns all provisional windows after that.
    async fn give_up_windows(&self) -> Result<Vec<WindowStatus>> {
        let windows = self.scaling.cluster.rescued().await?;
        for node in numbers(&self.lost) {
            if windows.iter().any(|window| window.node == node && window.fate == WindowFate::PossiblyLost) {
                self.scaling.cluster.give_up_on(node).await?;
            }
        }
        self.scaling.cluster.rescued().await
    }
}

/// The members that respond, apart from the lost ones. Fails if any of them still reaches a node that is newly declared lost.
async fn running_nodes(scaling: Scaling<'_>, map: &PlacementMap, lost: &Nodes) -> Result<Nodes> {
    let peers = &scaling.member.peers;
    let mut responding = Nodes::from_iter(scaling.member.exchange.run_once().await);
    responding.insert(peers.id());
    let mut reached = responding.clone();
    for status in responding.iter().filter_map(|node| peers.status_of(*node)) {
        reached.extend(status.reachable());
    }
    if let Some(node) = reached.intersection(lost).find(|node| !map.lost.contains(node)) {
        return Err(invalid(format!(
            "node {node} is still running; power it off and wait five seconds, or remove it from the list"
        )));
    }
    Ok(&(&responding & &scaling.cluster.local.shards.members().replicas) - lost)
}

fn report(map: &PlacementMap, lost: &Nodes, mut windows: Vec<WindowStatus>) -> ClusterRecovery {
    let mut report = ClusterRecovery::default();
    report.lost_nodes = numbers(lost);
    windows.retain(|window| window.fate != WindowFate::Rescued && report.lost_nodes.contains(&window.node));
    report.given_up = windows;
    let mut survivors = map.unrepaired.clone();
    survivors.extend(map.recoveries.iter().filter_map(|(id, survivor)| Some((*id, (*survivor)?))));
    for (id, survivor) in survivors {
        let mut shard = RecoveredShard::default();
        shard.shard = id.get();
        shard.node = survivor.node.number();
        shard.complete_through = survivor.complete_through.as_micros();
        report.shards.push(shard);
    }
    report.complete_through = report.shards.iter().map(|shard| shard.complete_through).min();
    report
}
