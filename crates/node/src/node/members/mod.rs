//! The node among the others of its cluster.
//!
//! It greets them ([`greetings`]), answers them ([`door`]), holds itself against what they say ([`standing`]), remembers them ([`memory`])
//! and keeps the lists of replicas of the shards that it leads ([`replicas`]). It hands shards over ([`leading`]), and accounts for what was
//! answered ahead of the commit ([`windows`]).

mod door;
mod greetings;
mod leading;
mod memory;
mod reach;
mod replicas;
mod standing;
mod status;
mod windows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{Index, ShardId};
use duramen_wal::datadir::DataDir;
use futures::future::try_join_all;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

pub(super) use self::door::Door;
use self::memory::Memory;
pub(super) use self::standing::JOIN_ANEW;
use self::standing::Standing;
pub use self::status::Position;
use super::{Inner, Node, StartError, joining};
use crate::api::{Code, Error, Result};
use crate::config::Config;
use crate::peers::{Kind, Peers};
use crate::shard::{BEATS, Shard};

/// How often others are greeted.
const PERIOD: Duration = Duration::from_secs(1);
/// And just after a start, or as long as a new cluster is not complete.
const AT_FIRST: Duration = Duration::from_millis(200);
/// How long a greeting may take.
const PATIENCE: Duration = Duration::from_secs(1);
/// A cluster that expects a node at an address has greeted it after this time.
pub(super) const GREETED_WITHIN: Duration = PERIOD.saturating_add(PATIENCE);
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
    /// Answers the other nodes.
    pub(super) door: Mutex<Option<JoinHandle<()>>>,
}

impl Membership {
    /// Refuses a directory that was barred from its cluster.
    pub(super) fn new(
        peers: Peers,
        config: &Config,
        directory: &DataDir,
    ) -> std::result::Result<Self, StartError> {
        Ok(Self {
            memory: Memory::recall(directory, &peers).map_err(StartError::Other)?,
            peers: Arc::new(peers),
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
        })
    }

    /// Voters without which a new cluster promises nothing.
    fn majority(&self) -> usize {
        self.expected.len() / 2 + 1
    }
}

/// Does all that a member does by itself, until the node is gone.
pub(super) async fn run(node: Weak<Inner>) {
    // A change of replicas waits for a majority, and a file for the disk; nobody is greeted later for that.
    futures::join!(
        beat(&node),
        again_and_again(&node, async |node, membership| node.greet(membership).await),
        again_and_again(&node, async |node, membership| node.remember(membership).await),
        again_and_again(&node, async |node, membership| node.keep_leaders(membership).await),
        again_and_again(&node, async |node, membership| node.keep_windows(membership).await),
        again_and_again(&node, async |node, membership| node.keep_replicas(membership).await),
    );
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

    /// Refuses what the shard can't promise: its cluster is still being founded, or its replicas disagree.
    pub(super) fn check_replicated(&self, shard: &Shard) -> Result<()> {
        let Some(membership) = &self.0.membership else { return Ok(()) };
        membership.standing.lock().check_agreed(shard)?;
        self.check_not_missed(membership).map_err(|reason| Error::new(Code::Unavailable, reason))?;
        // The leader decides: a lone node that gets company waits for nobody.
        let leader = || shard.leader().and_then(|leader| membership.peers.greeting(leader));
        let (voters, needed) = (shard.voters(), membership.majority());
        if voters >= needed || leader().is_some_and(|leader| voters as u64 >= leader.majority) {
            return Ok(());
        }
        Err(Error::new(
            Code::Unavailable,
            format!(
                "{voters} of the cluster's {} nodes are ready, and it takes appends from {needed} on. \
                 Start the others, or leave them out of cluster.join",
                membership.expected.len()
            ),
        ))
    }

    /// Waits until this node shows everything of the shard that was committed before.
    pub(super) async fn settle(&self, shard: &Shard) -> Result<()> {
        if let Some(membership) = &self.0.membership {
            self.check_not_missed(membership).map_err(|reason| Error::new(Code::Unavailable, reason))?;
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
            let _ = peers.ask(leader, Kind::Flush, shard, PATIENCE).await;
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
