//! The node among the others of its cluster.
//!
//! It greets them ([`greetings`]), answers them ([`door`]), holds itself against what they say ([`standing`]), remembers them ([`memory`])
//! and keeps the lists of replicas of the shards that it leads ([`replicas`]). It hands shards over ([`leading`]), and accounts for what was
//! answered ahead of the commit ([`windows`]). It recovers from a cut WAL tail ([`tail_recovery`]) and from corrupt files
//! ([`rejoin`]).

mod bootstrap;
mod door;
mod findings;
mod greetings;
mod leading;
mod memory;
mod reach;
mod rejoin;
mod replicas;
mod standing;
mod status;
mod tail_recovery;
mod windows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{Index, ShardId};
use futures::future::try_join_all;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

pub(super) use self::bootstrap::VoterTarget;
pub(super) use self::door::Door;
pub use self::memory::has_had_peers;
pub(super) use self::memory::{Memory, stored_identity};
pub(super) use self::rejoin::Quarantine;
use self::standing::Standing;
pub use self::status::Position;
use duramen_api::status::AcceptedTailLoss;
use duramen_api::{Code, Error, Result};
use duramen_config::Config;
use duramen_replication::peers::{Kind, Peers, shown};
use duramen_replication::shard::{BEATS, Shard, Surroundings};
use duramen_replication::time::PeerClocks;

use self::tail_recovery::{OverrideError, TailRecovery};
use super::{Inner, Node, joining};

/// How often others are greeted.
const PERIOD: Duration = Duration::from_secs(1);
/// And just after a start, or as long as a new cluster is not complete.
const AT_FIRST: Duration = Duration::from_millis(200);
/// How long a greeting may take.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);
/// A cluster that expects a node at an address has greeted it after this time.
pub(super) const GREETED_WITHIN: Duration = PERIOD.saturating_add(GREETING_TIMEOUT);
/// The shortest time between two rounds of greetings that clients cause.
const TIME_REFRESH_PAUSE: Duration = Duration::from_millis(50);
/// How long another node may take to archive what it leads.
const FLUSHED: Duration = Duration::from_secs(70);

/// What a node is in its cluster.
#[derive(Debug)]
pub(super) struct Membership {
    pub(super) peers: Arc<Peers>,
    /// `cluster.join`: all nodes that there are to be.
    expected: Vec<String>,
    /// `cluster.lease`.
    lease: Duration,
    /// `node.zone`, or empty.
    zone: String,
    /// `cluster.spread_leaders`.
    spreads: bool,
    /// Told when the disk begins to stall, which can't wait for the next round.
    stalls: Arc<Notify>,
    /// What the log has said of windows and rescues.
    said: Mutex<BTreeSet<String>>,
    /// Why the last greeting was refused, by address.
    refusals: Mutex<BTreeMap<String, String>>,
    standing: Mutex<Standing>,
    reach: Mutex<reach::Reach>,
    memory: Memory,
    voter_target: VoterTarget,
    tail: Arc<TailRecovery>,
    clocks: Mutex<PeerClocks>,
    /// The uptime at which the last round of greetings on behalf of a client's time began; held during that round.
    time_refreshed: tokio::sync::Mutex<Duration>,
    /// Answers the other nodes.
    pub(super) door: Mutex<Option<JoinHandle<()>>>,
}

impl Membership {
    pub(super) fn new(
        peers: Arc<Peers>,
        memory: Memory,
        voter_target: VoterTarget,
        config: &Config,
        around: &Surroundings,
        shards: &[Arc<Shard>],
    ) -> Self {
        let tail = TailRecovery::new(
            Arc::clone(&peers),
            around.wal.clone(),
            shards.to_vec(),
            around.blocking,
            around.lease,
        );
        Self {
            memory,
            voter_target,
            tail: Arc::new(tail),
            clocks: Mutex::default(),
            time_refreshed: tokio::sync::Mutex::default(),
            peers,
            expected: joining::addresses(config),
            lease: config.cluster.lease,
            zone: config.node.zone.clone().unwrap_or_default(),
            spreads: config.cluster.spread_leaders,
            stalls: Arc::default(),
            said: Mutex::default(),
            refusals: Mutex::default(),
            standing: Mutex::default(),
            reach: Mutex::default(),
            door: Mutex::default(),
        }
    }
}

/// Does all that a member does by itself, until the node is gone.
pub(super) async fn run(node: Weak<Inner>) {
    // A change of replicas waits for a majority, and a file for the disk; nobody is greeted later for that.
    futures::join!(
        beat(&node),
        recover_tail(&node),
        again_and_again(&node, async |node, membership| node.greet(membership).await),
        again_and_again(&node, async |node, membership| {
            let responded = membership.reach.lock().answered.clone();
            membership.tail.update_sync_mark(&responded, node.uptime()).await;
        }),
        again_and_again(&node, async |node, membership| node.remember(membership).await),
        again_and_again(&node, async |node, membership| node.keep_leaders(membership).await),
        again_and_again(&node, async |node, membership| node.keep_windows(membership).await),
        again_and_again(&node, async |node, membership| node.keep_replicas(membership).await),
    );
}

async fn recover_tail(node: &Weak<Inner>) {
    let parts = node
        .upgrade()
        .and_then(|node| Some((Arc::clone(&node.membership.as_ref()?.tail), node.closing.clone())));
    if let Some((tail, closing)) = parts {
        closing.run_until_cancelled(tail.run()).await;
    }
}

async fn beat(node: &Weak<Inner>) {
    while let Some(node) = node.upgrade().map(Node) {
        let Some(membership) = &node.0.membership else { return };
        for shard in node.shards() {
            shard.beat().await;
        }
        if node.shards().iter().any(|shard| shard.is_stalled()) {
            let before = membership.standing.lock().stalled.replace(node.uptime());
            if before.is_none_or(|at| at + PERIOD < node.uptime()) {
                membership.stalls.notify_waiters();
            }
        }
        let lease = membership.lease;
        drop(node);
        tokio::time::sleep(lease / BEATS).await;
    }
}

async fn again_and_again(node: &Weak<Inner>, work: impl AsyncFn(&Node, &Membership)) {
    while let Some(node) = node.upgrade().map(Node).filter(|node| !node.0.closing.is_cancelled()) {
        let Some(membership) = &node.0.membership else { return };
        work(&node, membership).await;
        let is_complete = node.shards().iter().all(|shard| shard.voters() >= membership.expected.len());
        let pause = if is_complete && node.uptime() > PERIOD { PERIOD } else { AT_FIRST };
        let stalls = Arc::clone(&membership.stalls);
        drop(node);
        let _ = tokio::time::timeout(pause, stalls.notified()).await;
    }
}

impl Node {
    pub(crate) fn peers(&self) -> Option<&Peers> {
        self.0.membership.as_ref().map(|membership| &*membership.peers)
    }

    /// The cluster's nodes, and whether this one keeps that list.
    pub(crate) fn members(&self) -> (BTreeSet<u64>, bool) {
        let meta = self.shard(ShardId::META);
        (meta.members().replicas, meta.is_leader())
    }

    /// Rejects requests to a replica that receives no entries, or whose history is not the cluster's.
    fn check_takes_part(&self, membership: &Membership, shard: &Shard) -> Result<()> {
        let unavailable = |reason: String| Error::new(Code::Unavailable, reason);
        if let Some(reason) = membership.peers.barred.get() {
            return Err(unavailable(reason.clone()));
        }
        self.check_not_missed(membership).map_err(unavailable)?;
        if membership.standing.lock().is_removed {
            return Err(unavailable(format!(
                "node {} was removed from the cluster: use another node",
                self.number()
            )));
        }
        match shard.tail_guard.is_suspect().then(|| membership.tail.trouble()).flatten() {
            Some(trouble) => Err(unavailable(format!("node {}: {trouble}", self.number()))),
            None => Ok(()),
        }
    }

    /// Lets a node with a cut WAL tail vote again without the nodes that don't respond. This may lose the last acknowledged writes.
    pub async fn accept_tail_loss(&self) -> Result<AcceptedTailLoss> {
        let accepted = match &self.0.membership {
            Some(membership) if self.wal().is_suspect() => {
                let archived = match &self.0.archive {
                    Some(archive) => archive.last_entries().await?,
                    None => BTreeMap::new(),
                };
                let announce = async {
                    self.remember(membership).await;
                    self.greet(membership).await;
                };
                membership.tail.accept_loss(&archived, announce).await
            }
            _ => Err(OverrideError::NotSuspect),
        };
        let ignored = accepted.map_err(|error| match error {
            OverrideError::NotSuspect | OverrideError::ArchiveIsAhead(_) => {
                Error::new(Code::InvalidArgument, error.to_string())
            }
            OverrideError::NoMajority(_) => Error::new(Code::Unavailable, error.to_string()),
        })?;
        let ignored_nodes: Vec<u64> = ignored.into_iter().map(shown).collect();
        tracing::warn!(
            ?ignored_nodes,
            "an operator accepted the loss of the WAL tail: keep the disks of the ignored nodes"
        );
        Ok(AcceptedTailLoss::new(self.number(), ignored_nodes))
    }

    /// Before a former single node serves alone: learns from its peers whether its directory is a snapshot from before they joined.
    pub(super) async fn check_growth_with_peers(&self, membership: &Membership) {
        if membership.voter_target.is_growing() {
            self.greet(membership).await;
        }
    }

    /// Learns the peers' latest hybrid times. Concurrent callers share one round of greetings.
    pub(super) async fn refresh_time(&self) {
        let Some(membership) = &self.0.membership else { return };
        let asked = self.uptime();
        let mut refreshed = membership.time_refreshed.lock().await;
        if *refreshed <= asked {
            tokio::time::sleep((*refreshed + TIME_REFRESH_PAUSE).saturating_sub(asked)).await;
            *refreshed = self.uptime();
            self.greet(membership).await;
        }
    }

    fn required_voters(&self, membership: &Membership) -> usize {
        membership.voter_target.required(self.departed(membership).len())
    }

    /// Rejects what the shard can't promise: its cluster is still bootstrapping, or its replicas disagree.
    pub(super) fn check_replicated(&self, shard: &Shard) -> Result<()> {
        let Some(membership) = &self.0.membership else { return Ok(()) };
        membership.standing.lock().check_agreed(shard)?;
        self.check_takes_part(membership, shard)?;
        let voters = shard.voters();
        if voters >= membership.voter_target.required(0) {
            return Ok(());
        }
        // The leader decides: a single node that is growing waits for nobody.
        let leader = || shard.leader().and_then(|leader| membership.peers.greeting(leader));
        let needed = self.required_voters(membership);
        if voters >= needed || leader().is_some_and(|leader| voters as u64 >= leader.majority) {
            return Ok(());
        }
        Err(Error::new(
            Code::Unavailable,
            format!(
                "{voters} of the cluster's {} nodes are ready, and it takes appends from {needed} on. \
                 Start the others. If they were removed, take them out of cluster.join and restart this node",
                membership.expected.len()
            ),
        ))
    }

    /// Waits until this node shows everything of the shard that was committed before.
    pub(super) async fn settle(&self, shard: &Shard) -> Result<()> {
        if let Some(membership) = &self.0.membership {
            self.check_takes_part(membership, shard)?;
        }
        shard
            .settle()
            .await
            .map_err(|reason| super::not_proposed(format_args!("shard {}", shard.id), &reason))
    }

    /// Has the leader of a shard archive it soon.
    pub(super) fn request_cut_elsewhere(&self, shard: &Shard) {
        let Some((membership, leader)) = self.0.membership.as_ref().zip(shard.leader()) else { return };
        let (peers, shard) =
            (Arc::clone(&membership.peers), Bytes::copy_from_slice(&shard.id.get().to_le_bytes()));
        tokio::spawn(async move {
            // The leader archives by itself too, only later.
            let _ = peers.ask(leader, Kind::Flush, shard, GREETING_TIMEOUT).await;
        });
    }

    /// Has every shard's leader do some work on the archive: this node by `here`, the others by a request. Gives what they answered.
    async fn on_all_leaders<T>(
        &self,
        kind: Kind,
        here: impl Future<Output = Result<T>>,
    ) -> Result<(T, Vec<Bytes>)> {
        let Some(Membership { peers, .. }) = &self.0.membership else { return Ok((here.await?, Vec::new())) };
        let leaders = || async {
            try_join_all(self.shards().iter().map(|shard| self.settle(shard))).await?;
            Ok::<Vec<_>, Error>(self.shards().iter().map(|shard| (shard.leader(), shard.term())).collect())
        };
        let before = leaders().await?;
        let others: BTreeSet<u64> = before
            .iter()
            .filter_map(|(leader, _)| leader.filter(|leader| *leader != peers.me.replica))
            .collect();
        let done = here.await?;
        let answers =
            try_join_all(others.into_iter().map(|leader| peers.ask(leader, kind, Bytes::new(), FLUSHED)))
                .await;
        let answers = answers
            .map_err(|error| Error::new(Code::Unavailable, format!("another shard's leader: {error}")))?;
        if leaders().await? != before {
            return Err(Error::new(Code::Unavailable, "a shard's leader changed meanwhile: try again"));
        }
        Ok((done, answers))
    }

    /// Archives and closes all shards, wherever they are led.
    pub(super) async fn flush_everywhere(&self) -> Result<()> {
        self.on_all_leaders(Kind::Flush, self.archive()?.flush()).await?;
        if let Some(membership) = &self.0.membership {
            // The answers say how far the others have closed.
            self.greet(membership).await;
        }
        Ok(())
    }

    /// Writes a snapshot of every shard at its archived end now; gives the shards and indexes.
    pub async fn snapshot(&self) -> Result<Value> {
        let (here, answers) = self.on_all_leaders(Kind::Snapshot, self.archive()?.snapshot()).await?;
        let all = answers.iter().filter_map(|answer| serde_json::from_slice(answer).ok()).chain([here]);
        let mut taken: Vec<Value> =
            all.flat_map(|one: Value| one["snapshots"].as_array().cloned().unwrap_or_default()).collect();
        taken.sort_by_key(|snapshot| snapshot["shard"].as_u64());
        Ok(serde_json::json!({ "snapshots": taken }))
    }
}

/// Waits until a replica that is new has its first entries, which a start then expects to find again.
pub(super) async fn note_log(node: &Node) {
    let meta = node.shard(ShardId::META);
    let mut applied = meta.view.watch();
    if applied.wait_for(|progress| progress.end > Index::ZERO).await.is_ok()
        && let Err(error) = meta.checkpoint_beyond(Index::new(1)).await
    {
        tracing::warn!(%error, "no first checkpoint: if the log were lost now, the next start would not notice");
    }
}
