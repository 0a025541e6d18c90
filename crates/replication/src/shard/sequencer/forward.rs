//! The sequencer of a follower: it forwards entries to the shard's leader.

use std::sync::Arc;
use std::time::Duration;

use duramen_types::{Entry, EntryBody, EntryHead, EntryId, HybridTime, ShardId};
use duramen_wal::Keep;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::Instant;

use super::super::proposal::{NotProposed, Share, parts};
use super::super::rpc::{Propose, ProposeResponse, call};
use super::{Draft, LEADER_POLL_INTERVAL, Role, Sequencer};
use crate::peers::{Peers, ReplicaId, RpcError};
use crate::shard::replicas::is_member;

/// The timeout of a forwarded proposal. The client's own timeout expires earlier.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(60);
/// The placeholder time of a forwarded entry. The leader stamps it.
const UNSTAMPED: HybridTime = HybridTime::from_micros(1);

impl Sequencer {
    /// Forwards the draft to the leader, or proposes it if this node has become the leader.
    pub(super) async fn forward(&self, draft: Draft, last: &mut HybridTime, until: Instant) {
        let Draft { body, shares, keep } = draft;
        let entry = Draft::entry(body, UNSTAMPED);
        let (mut draft, foreign) = Draft::from_entry(&entry, shares, keep, |share| !share.is_forwarded);
        foreign.into_iter().for_each(|share| share.waiting.refuse(NotProposed::NotLeader(self.shard)));
        // Once a response is lost, no error may claim that there was no effect. The waiters are dropped, which means an unknown outcome.
        let mut may_be_done = false;
        let give_up = |shares: Vec<Share>, rejection: NotProposed, may_be_done: bool| {
            if may_be_done {
                return;
            }
            for share in shares {
                share.waiting.refuse(rejection.clone());
            }
        };
        while !draft.shares.is_empty() {
            let leader = match self.role(until).await {
                Role::Follower(leader) => leader,
                Role::Leader(term) => match self.in_flight_permit().await {
                    Ok(Some(permit)) => return self.log(term, draft, last, permit).await,
                    Ok(None) => continue,
                    Err(error) => {
                        return give_up(draft.shares, NotProposed::Log(Arc::new(error)), may_be_done);
                    }
                },
                Role::NoLeader => {
                    return give_up(draft.shares, NotProposed::NoLeader(self.shard), may_be_done);
                }
            };
            let Draft { body, shares, keep } = draft;
            let entry = Draft::entry(body, UNSTAMPED);
            match self.send(leader, &entry, keep, &shares).await {
                ProposeResponse::Provisional { id, time, bases } => {
                    return parts(shares, &bases)
                        .for_each(|(share, bases)| share.waiting.tell_ahead(id, time, bases));
                }
                // The replica has become dormant meanwhile, so the outcome stays unknown.
                ProposeResponse::Committed { .. } if !is_member(&self.raft) => return,
                ProposeResponse::Committed { id, item } => {
                    for share in shares {
                        self.view.outcomes.expect(id, Share { first: item as usize + share.first, ..share });
                    }
                    return;
                }
                ProposeResponse::Rejected(reason) => {
                    let rejection = NotProposed::Refused(format!(
                        "rejected by the leader of shard {}: {reason}",
                        self.shard
                    ));
                    return give_up(shares, rejection, may_be_done);
                }
                ProposeResponse::DiskFull { available, reserve, directory } => {
                    let error = duramen_wal::Error::DiskFull { dir: directory.into(), available, reserve };
                    return give_up(shares, NotProposed::Log(Arc::new(error)), may_be_done);
                }
                ProposeResponse::NotLeader => {
                    draft = Draft::from_entry(&entry, shares, keep, |_| true).0;
                    tokio::time::sleep(LEADER_POLL_INTERVAL).await;
                }
                // Only the batches of idempotent producers can be resent, because they are deduplicated. The other waiters are dropped.
                ProposeResponse::Unknown => {
                    may_be_done = true;
                    let headers = entry.body().batches();
                    let repeats =
                        |share: &Share| headers.get(share.first).is_some_and(|one| one.producer.is_some());
                    draft = Draft::from_entry(&entry, shares, keep, repeats).0;
                }
            }
            if Instant::now() >= until {
                return give_up(draft.shares, NotProposed::NoLeader(self.shard), may_be_done);
            }
        }
    }

    /// Sends an entry to the leader, and waits for the response while that node leads.
    async fn send(&self, leader: ReplicaId, entry: &Entry, keep: Keep, shares: &[Share]) -> ProposeResponse {
        let Some(peers) = &self.peers else { return ProposeResponse::NotLeader };
        let is_local = shares.iter().all(|share| share.waiting.is_local);
        let request = Propose { keep, is_local, entry: entry.clone() };
        let replaced = async {
            while self.raft.metrics().borrow_watched().current_leader == Some(leader.get()) {
                tokio::time::sleep(LEADER_POLL_INTERVAL).await;
            }
            // The response may still be in flight: a leader that hands over finishes its proposals first.
            tokio::time::sleep(self.lease.duration).await;
        };
        let response = tokio::select! {
            biased;
            response = call(peers, leader, self.shard, &request, FORWARD_TIMEOUT) => response,
            () = replaced => Err(RpcError::Lost("the shard's leader has changed".to_owned())),
        };
        match response {
            Ok(response) => response,
            // The entry never reached the Raft log: the peer is stopping, or is no longer the same replica.
            Err(RpcError::Unsent(_) | RpcError::Refused(_)) => ProposeResponse::NotLeader,
            Err(RpcError::Lost(reason)) => {
                tracing::debug!(shard = %self.shard, reason, "the outcome of a forwarded proposal is unknown");
                ProposeResponse::Unknown
            }
        }
    }
}

/// Asks `node` to commit a tick, without involving a replica on this node. `None` unless it leads the shard and has done so.
pub async fn commit_tick_at(
    peers: &Peers,
    node: ReplicaId,
    shard: ShardId,
    timeout: Duration,
) -> Option<EntryId> {
    let entry = Entry::new(EntryHead { time: UNSTAMPED, body: EntryBody::Tick });
    match call(peers, node, shard, &Propose { keep: Keep::Quarter, is_local: false, entry }, timeout).await {
        Ok(ProposeResponse::Committed { id, .. }) => Some(id),
        _ => None,
    }
}
