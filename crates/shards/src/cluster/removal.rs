//! `duramenctl node leave`: removes a node from every shard.

use std::time::Duration;

use duramen_api::status::{ClusterStatus, WindowFate};
use duramen_api::{Code, Error, Result};
use duramen_replication::peers::{Message, ReplicaId, RpcError};
use duramen_replication::shard::{ReplicaSet, Shard};
use futures::future::BoxFuture;

use super::scaling::{PlacementChange, find_node};
use super::{Cluster, STARTUP_INTERVAL};

/// How long the leader of shard 0 waits for a removal to complete.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);

impl Cluster {
    /// Whether a local replica still belongs to the cluster. The replica of a removed or fenced node may be outdated by any amount.
    pub fn takes_part(&self, shard: &Shard) -> bool {
        self.member.as_ref().is_none_or(|member| member.self_check.check_takes_part(shard).is_ok())
    }

    /// Waits until the node has no data shard, and no vote in shard 0.
    async fn wait_until_drained(&self, node: ReplicaId) {
        let shards = &self.local.shards;
        let has_vote = |members: ReplicaSet| members.is_changing || members.voters.contains(&node);
        while has_vote(shards.members())
            || shards.placement().is_some_and(|map| map.count_shards_of(node) > 0)
        {
            tokio::time::sleep(STARTUP_INTERVAL).await;
        }
    }

    pub fn remove_node(&self, number: u64) -> BoxFuture<'_, Result<ClusterStatus>> {
        Box::pin(async move {
            let meta = self.local.shards.meta();
            let rejected = |reason: String| Error::new(Code::InvalidArgument, reason);
            let unknown = |reason: String| {
                let advice =
                    "it may still be removed, so leave it running and check `duramenctl cluster status`";
                Error::new(
                    Code::UnknownOutcome,
                    format!("the removal of node {number} has not completed: {reason}; {advice}"),
                )
            };
            let Some(member) = &self.member else {
                return Err(rejected(
                    "this is a single node, so there is no cluster member to remove".to_owned(),
                ));
            };
            // A follower makes every check itself, because the leader's rejections look like its failures on the wire.
            self.read_barrier(meta).await?;
            let replica = find_node(&meta.replica_set().replicas, number)?;
            if self.local.shards.placement().is_some() {
                self.scaling()?.change(PlacementChange::Drain(number), false).await?;
                let drained = tokio::time::timeout(REMOVAL_TIMEOUT, self.wait_until_drained(replica)).await;
                drained.map_err(|_| {
                    let message = format!(
                        "node {number} is still being drained; leave it running, and repeat the request"
                    );
                    Error::new(Code::UnknownOutcome, message)
                })?;
            }
            let members = meta.replica_set();
            let is_leader = meta.is_leader();
            let mut voters = members.voters.clone();
            voters.remove(&replica);
            if voters.is_empty() {
                return Err(rejected(format!(
                    "cannot remove node {number}: it is the last node that has the data"
                )));
            }
            let responding = if is_leader {
                meta.responsive_replicas(2 * member.roster.lease)
            } else {
                member.exchange.run_once().await;
                member.self_check.responded().into_iter().chain([member.peers.id()]).collect()
            };
            let up = &voters & &responding;
            if up.len() <= voters.len() / 2 {
                let away: Vec<_> = voters.difference(&up).map(|voter| voter.to_string()).collect();
                let advice = format!("start or remove node {} first", away.join(", "));
                return Err(rejected(format!(
                    "cannot remove node {number}: no majority of the remaining nodes is up; {advice}"
                )));
            }
            // If the node has just crashed, this waits for the new leaders, which report the records that only it may have.
            let windows = self.rescued().await?;
            if windows.iter().any(|window| window.node == number && window.fate == WindowFate::PossiblyLost) {
                return Err(rejected(format!(
                    "node {number} may have records that no other node has; run it until it has rescued \
                     them, or abandon them with `duramenctl cluster rescued --give-up {number}`"
                )));
            }
            if !is_leader {
                let leader =
                    meta.leader_id().filter(|leader| *leader != member.peers.id()).ok_or_else(|| {
                        Error::new(Code::Unavailable, "the leader of shard 0 is changing; try again")
                    })?;
                let request = Message::RemoveNode(number);
                member.peers.send(leader, &request, 2 * REMOVAL_TIMEOUT).await.map_err(
                    |error| match error {
                        RpcError::Unsent(reason) => {
                            Error::new(Code::Unavailable, format!("{reason}; try again"))
                        }
                        RpcError::Refused(reason) => Error::new(
                            Code::UnknownOutcome,
                            format!("the leader of shard 0 reports: {reason}"),
                        ),
                        RpcError::Lost(reason) => unknown(reason),
                    },
                )?;
                // If this node is the one that left, it learns so before the command returns.
                member.exchange.run_once().await;
                return Ok(self.status());
            }
            let change = async {
                if members.voters.contains(&replica) || members.is_changing {
                    meta.change_voters(voters).await?;
                } else {
                    meta.remove_learners([replica].into()).await?;
                }
                // Until the other shards have followed, they may need the node for their majority.
                let counts_on_it = |node: &ReplicaId| match member.peers.status_of(*node) {
                    Some(status) => status.known.iter().any(|known| known.id() == replica),
                    None => self.local.shards.replica_holders().contains(&replica),
                };
                while up.iter().all(counts_on_it) {
                    tokio::time::sleep(STARTUP_INTERVAL).await;
                }
                Ok(())
            };
            let changed: std::io::Result<()> = tokio::time::timeout(REMOVAL_TIMEOUT, change)
                .await
                .map_err(|_| unknown("not every shard has committed it yet".to_owned()))?;
            changed.map_err(|error| {
                unknown(if meta.is_leader() {
                    error.to_string()
                } else {
                    "the leader of shard 0 has changed".to_owned()
                })
            })?;
            tracing::info!(node = number, "removed a node from the cluster");
            Ok(self.status())
        })
    }
}
