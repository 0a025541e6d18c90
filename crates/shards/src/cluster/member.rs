//! The components of a node that has peers, and the loop that drives them.

use std::collections::BTreeSet;
use std::sync::Arc;

use duramen_config::Config;
use duramen_replication::peers::Peers;
use duramen_replication::shard::{Shard, send_heartbeats};
use duramen_types::ShardId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::activation::Activation;
use super::announcer::Announcer;
use super::bootstrap::VoterTarget;
use super::controller::Controller;
use super::exchange::StatusExchange;
use super::leadership::Leadership;
use super::membership::Membership;
use super::moves::Moves;
use super::roster::{Roster, StoredRoster};
use super::self_check::SelfCheck;
use super::tail_recovery::TailRecovery;
use super::{INTERVAL, STARTUP_INTERVAL};
use crate::corruption::Corruption;
use crate::local::LocalNode;
use crate::pin::LevelPin;
use crate::router::{Executor, Router};

#[derive(Debug)]
pub(super) struct Member {
    local: Arc<LocalNode>,
    pub(super) peers: Arc<Peers>,
    pub(super) roster: Arc<Roster>,
    pub(super) tail: Arc<TailRecovery>,
    pub(super) self_check: Arc<SelfCheck>,
    pub(super) exchange: Arc<StatusExchange>,
    pub(super) leadership: Leadership,
    pub(super) membership: Membership,
    pub(super) controller: Arc<Controller>,
    pub(super) moves: Arc<Moves>,
    /// By shard: held while this node takes it over, because an operator may repeat a recovery that is still running.
    pub(super) takeovers: Vec<tokio::sync::Mutex<()>>,
    /// The warnings about provisional windows that were logged and still apply.
    pub(super) window_warnings: Mutex<BTreeSet<String>>,
    /// Wakes the periodic jobs when the disk begins to stall, which can't wait for their next run.
    stalls: Notify,
    pub(super) failures: Notify,
}

impl Member {
    pub(super) fn new(
        local: &Arc<LocalNode>,
        corruption: &Arc<Corruption>,
        pin: &Arc<LevelPin>,
        router: &Arc<Router>,
        (peers, stored): (Arc<Peers>, StoredRoster),
        voter_target: VoterTarget,
        config: &Config,
    ) -> Self {
        let local = local.clone();
        let lease = config.cluster.lease;
        let roster = Arc::new(Roster::new(local.clone(), peers.clone(), stored, voter_target, config));
        let tail = Arc::new(TailRecovery::new(
            peers.clone(),
            local.wal.clone(),
            local.shards.clone(),
            local.blocking,
            lease,
        ));
        let self_check = Arc::new(SelfCheck::new(local.clone(), peers.clone(), tail.clone()));
        let moves = Arc::new(Moves::new(local.clone(), router.clone()));
        let controller = Arc::new(Controller {
            local: local.clone(),
            peers: peers.clone(),
            roster: roster.clone(),
            router: router.clone(),
            self_check: self_check.clone(),
            replace_after: config.cluster.replace_after,
        });
        let exchange = Arc::new(StatusExchange::new(
            Announcer {
                local: local.clone(),
                peers: peers.clone(),
                roster: roster.clone(),
                moves: moves.clone(),
            },
            self_check.clone(),
            corruption.clone(),
            pin.clone(),
            router.clone(),
        ));
        Self {
            leadership: Leadership::new(
                local.clone(),
                peers.clone(),
                self_check.clone(),
                exchange.clone(),
                config.cluster.spread_leaders,
            ),
            membership: Membership::new(
                local.clone(),
                peers.clone(),
                roster.clone(),
                self_check.clone(),
                pin.clone(),
                controller.clone(),
                moves.clone(),
            ),
            controller,
            moves,
            takeovers: local.shards.replicas().iter().map(|_| Default::default()).collect(),
            local,
            peers,
            roster,
            tail,
            self_check,
            exchange,
            window_warnings: Mutex::default(),
            stalls: Notify::new(),
            failures: Notify::new(),
        }
    }

    /// Sends heartbeats until it is dropped, and runs the periodic jobs until the node shuts down.
    pub(super) async fn run<F: Future>(&self, activation: &Activation, rescue_windows: impl Fn() -> F) {
        // Separate loops, because a membership change waits for a majority and a file for the disk, and neither may delay the others.
        futures::join!(
            self.send_heartbeats(),
            self.local.closing.run_until_cancelled(self.tail.run()),
            self.repeat(|| self.exchange.run_once()),
            self.local.closing.run_until_cancelled(self.exchange.announce_roles()),
            self.local.closing.run_until_cancelled(Box::pin(self.controller.run())),
            self.local.closing.run_until_cancelled(Box::pin(self.moves.run())),
            self.repeat(|| self.update_sync_mark()),
            self.repeat(|| self.roster.save()),
            self.repeat(|| self.leadership.rebalance()),
            self.repeat(rescue_windows),
            self.repeat(|| async {
                self.membership.reconcile().await;
                activation.run_once().await;
            }),
        );
    }

    async fn send_heartbeats(&self) {
        let shards = self.local.shards.replicas();
        let after_beat = || {
            if self.has_failed() {
                self.failures.notify_waiters();
            }
            if shards.iter().any(|shard| shard.is_stalled())
                && self.self_check.record_stall().is_none_or(|before| before + INTERVAL < self.local.uptime())
            {
                self.stalls.notify_waiters();
            }
        };
        send_heartbeats(shards, &self.peers, self.roster.lease, after_beat).await;
    }

    /// This node's replica, if it may execute the calls of other nodes. One that leaves the shard would never apply what it forwards.
    pub(super) fn replica_for_calls(&self, id: ShardId, executor: Executor) -> Option<Arc<Shard>> {
        if executor == Executor::AnyReplica {
            return self.local.shards.get(id).cloned();
        }
        let shard = self.local.shards.serving(id)?;
        let accepts = shard.replica_set().voters.contains(&self.peers.id())
            && (executor == Executor::AnyVoter || !shard.is_cut_off())
            && (shard.is_leader() || !self.self_check.is_stopping())
            && self.self_check.check_takes_part(shard).is_ok();
        accepts.then(|| Arc::clone(shard))
    }

    fn has_failed(&self) -> bool {
        self.local.wal.failure().is_some()
            || self.local.shards.failure().is_some()
            || self.local.archive.as_ref().is_some_and(|archive| archive.outdated().is_some())
            || self.peers.barred.get().is_some()
    }

    async fn update_sync_mark(&self) {
        self.tail.update_sync_mark(&self.self_check.responded(), self.local.uptime()).await;
    }

    async fn repeat<F: Future>(&self, job: impl Fn() -> F) {
        while !self.local.closing.is_cancelled() {
            job().await;
            let shards = &self.local.shards;
            let is_complete = match shards.placement() {
                Some(_) => shards.meta().voters() > 1,
                None => shards.replicas().iter().all(|shard| shard.voters() >= self.roster.expected.len()),
            };
            let pause =
                if is_complete && self.local.uptime() > INTERVAL { INTERVAL } else { STARTUP_INTERVAL };
            let _ = tokio::time::timeout(pause, self.stalls.notified()).await;
        }
    }
}
