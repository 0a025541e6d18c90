//! Appends to a shard that this node lacks.
//!
//! One call carries a shard's pending appends, and the next call waits for it, even if it goes to another node. That keeps their order.

mod wire;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use duramen_api::{Code, Error, Result};
use duramen_replication::shard::Shard;
use duramen_shards::cluster::Cluster;
use duramen_shards::router::WireResult;
use duramen_shards::shard_map::ShardMap;
use duramen_types::ShardId;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard, OwnedSemaphorePermit, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use self::wire::{AppendCall, AppendResults, WireAppend, WireCommitted};
use super::pending::{Committed, unknown};
use super::{Appends, EncodedAppend};

/// A call takes no further append once it has reached either limit.
const CALL_BYTES: usize = 4 << 20;
const CALL_APPENDS: usize = 4096;

#[derive(Debug)]
struct Queued {
    append: EncodedAppend,
    result: oneshot::Sender<Result<Committed>>,
    deadline: Instant,
    /// An earlier call with this append has an unknown outcome, so no error may claim that it had no effect.
    may_be_appended: bool,
    _unfinished: watch::Receiver<()>,
    _budget: OwnedSemaphorePermit,
    _creation_lock: Option<OwnedMutexGuard<()>>,
}

impl Queued {
    fn finish(self, result: Result<Committed>) {
        let result = result.map_err(|error| match self.may_be_appended {
            true => unknown(&self.append.stream, "the response of the node with its shard was lost"),
            false => error,
        });
        // The client may have stopped waiting.
        let _ = self.result.send(result);
    }
}

#[derive(Debug, Default)]
struct ShardQueue {
    appends: Mutex<VecDeque<Queued>>,
    added: Notify,
    /// Each append has a receiver until it has a result.
    unfinished: watch::Sender<()>,
    /// The local replica has taken an append since the last call.
    follows_local_append: AtomicBool,
}

#[derive(Debug)]
pub(super) struct RemoteAppends {
    queues: BTreeMap<ShardId, ShardQueue>,
    /// `log.append_timeout`.
    timeout: Duration,
}

impl RemoteAppends {
    pub(super) fn new(shards: &ShardMap, timeout: Duration) -> Self {
        Self { queues: shards.data_shard_ids().map(|id| (id, ShardQueue::default())).collect(), timeout }
    }

    /// Fixes the append's order. The budget and the lock are held until it has a result.
    pub(super) fn submit(
        &self,
        shard: ShardId,
        append: EncodedAppend,
        budget: OwnedSemaphorePermit,
        creation_lock: Option<OwnedMutexGuard<()>>,
    ) -> oneshot::Receiver<Result<Committed>> {
        let (result, receiver) = oneshot::channel();
        let deadline = Instant::now() + self.timeout;
        let queue = &self.queues[&shard];
        queue.appends.lock().push_back(Queued {
            append,
            result,
            deadline,
            may_be_appended: false,
            _unfinished: queue.unfinished.subscribe(),
            _budget: budget,
            _creation_lock: creation_lock,
        });
        queue.added.notify_one();
        receiver
    }

    /// Keeps the order of appends after the shard has moved to this node.
    pub(super) async fn wait_for_earlier_calls(&self, shard: ShardId) {
        let unfinished = &self.queues[&shard].unfinished;
        if !unfinished.is_closed() {
            Box::pin(unfinished.closed()).await;
        }
    }

    /// Keeps the order of appends if the shard moves away from this node.
    pub(super) fn note_local_append(&self, shard: ShardId) {
        self.queues[&shard].follows_local_append.store(true, Ordering::Relaxed);
    }

    pub(super) async fn run(&self, cluster: &Cluster, shards: &ShardMap) {
        join_all(shards.data_replicas().iter().map(|shard| self.queues[&shard.id].run(cluster, shard))).await;
    }
}

impl ShardQueue {
    async fn run(&self, cluster: &Cluster, shard: &Shard) {
        loop {
            let sent = self.take();
            if sent.is_empty() {
                self.added.notified().await;
                continue;
            }
            if self.follows_local_append.swap(false, Ordering::Relaxed) && !shard.is_dormant() {
                // It fails on a follower, but only after the earlier appends.
                let _ = shard.tick_as_leader().await;
            }
            let call =
                AppendCall { appends: sent.iter().map(|queued| WireAppend::new(&queued.append)).collect() };
            match cluster.call(shard.id, &call).await {
                Ok(AppendResults { results }) => {
                    for (queued, result) in sent.into_iter().zip(results) {
                        queued.finish(result.open().and_then(WireCommitted::parse));
                    }
                }
                Err(error) if error.code == Code::UnknownOutcome => self.resend_idempotent(sent),
                Err(error) => sent.into_iter().for_each(|queued| queued.finish(Err(error.clone()))),
            }
        }
    }

    fn take(&self) -> Vec<Queued> {
        let mut appends = self.appends.lock();
        let mut taken = Vec::new();
        let mut bytes = 0;
        let now = Instant::now();
        while bytes < CALL_BYTES
            && taken.len() < CALL_APPENDS
            && let Some(queued) = appends.pop_front()
        {
            // An append that has timed out is dropped, which means an unknown outcome.
            if now < queued.deadline {
                bytes += queued.append.batch.bytes().len();
                taken.push(queued);
            }
        }
        taken
    }

    /// Puts the sent batches of idempotent producers back at the front of the queue, because only those are deduplicated. The others are
    /// dropped, which means an unknown outcome.
    fn resend_idempotent(&self, sent: Vec<Queued>) {
        let mut appends = self.appends.lock();
        for queued in sent.into_iter().rev().filter(|queued| queued.append.batch.producer().is_some()) {
            appends.push_front(Queued { may_be_appended: true, ..queued });
        }
    }
}

/// Commits the appends of another node. They take nothing of this node's budget, because two nodes could then wait for each other.
pub(super) async fn serve(
    appends: Arc<Appends>,
    shard: Arc<Shard>,
    call: AppendCall,
) -> Result<AppendResults> {
    appends.cluster.check_appendable(&shard)?;
    let mut by_stream = BTreeMap::<_, Vec<_>>::new();
    for (position, append) in call.appends.into_iter().enumerate() {
        let append = append.parse()?;
        by_stream.entry(append.stream.clone()).or_default().push((position, append));
    }
    // The creation of one stream must not delay the others.
    let streams = by_stream.into_values().map(|own| commit_in_order(&appends, &shard, own));
    let results = BTreeMap::from_iter(join_all(streams).await.into_iter().flatten());
    Ok(AppendResults { results: results.into_values().collect() })
}

/// Commits the appends of one stream. Each has its position in the call.
async fn commit_in_order(
    appends: &Appends,
    shard: &Shard,
    own: Vec<(usize, EncodedAppend)>,
) -> Vec<(usize, WireResult)> {
    let timeout = appends.local.settings.append_timeout;
    let deadline = Instant::now() + timeout;
    let stream = own[0].1.stream.clone();
    let mut proposals = Vec::new();
    let mut outage = None::<Error>;
    for (position, append) in own {
        // Each of the later appends would wait for the same failing read barrier.
        let proposal = match outage {
            Some(error) => Err(error),
            None => appends.propose(shard, append, None).await,
        };
        outage = proposal.as_ref().err().filter(|error| error.code == Code::Unavailable).cloned();
        proposals.push((position, proposal));
    }
    let mut results = Vec::new();
    for (position, proposal) in proposals {
        let result = timeout_at(deadline, async { proposal?.committed(&stream).await }).await;
        let result = result
            .unwrap_or_else(|_| Err(unknown(&stream, &format!("it was not committed within {timeout:?}"))));
        results.push((position, WireResult::new(result.map(WireCommitted::new))));
    }
    results
}
