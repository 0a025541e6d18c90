//! Keeps the bounds of remote streams up to date. All tailing reads of a shard share one long poll.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use duramen_api::{Error, Result, StreamRef};
use duramen_replication::shard::Shard;
use duramen_shards::cluster::Cluster;
use duramen_shards::errors::unknown_stream;
use duramen_shards::router::{Method, ShardCall, WireEntryId, WireName, WireOffsets, WireResult};
use duramen_shards::shard_map::ShardMap;
use duramen_state::ShardState;
use duramen_types::{Offset, ShardId, StreamId};
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::{catch_up, last_applied};
use crate::read::{Extent, Reads};

/// The longest wait of a poll. It must stay below the time for which a stopping node finishes its responses.
const POLL_DURATION: Duration = Duration::from_millis(800);
/// A new read starts a further poll only once the last one has this age, which bounds their number.
const MIN_POLL_AGE: Duration = Duration::from_millis(20);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WatchTails {
    #[prost(message, repeated, tag = "1")]
    streams: Vec<WatchedStream>,
    #[prost(message, optional, tag = "2")]
    seen: Option<WireEntryId>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
struct WatchedStream {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, required, tag = "2")]
    name: WireName,
    /// The bounds that the caller knows.
    #[prost(message, required, tag = "3")]
    bounds: WireOffsets,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ChangedTails {
    /// By stream id: the new bounds, or why the stream is gone.
    #[prost(btree_map = "uint64, message", tag = "1")]
    bounds: BTreeMap<u64, WireResult>,
    #[prost(message, optional, tag = "2")]
    applied: Option<WireEntryId>,
}

impl ShardCall for WatchTails {
    const METHOD: Method = Method::WatchTails;
    type Response = ChangedTails;
}

pub(super) fn wire_bounds(bounds: Result<(Offset, Offset)>) -> WireResult {
    WireResult::new(bounds.map(|(first, tail)| WireOffsets::from(first..tail)))
}

pub(super) async fn serve(reads: Arc<Reads>, shard: Arc<Shard>, call: WatchTails) -> Result<ChangedTails> {
    catch_up(&reads, &shard, call.seen).await?;
    let mut watched = Vec::new();
    for stream in &call.streams {
        let Range { start, end } = stream.bounds.into();
        watched.push((Extent::live(&shard, stream.name.parse()?, StreamId::new(stream.id)), (start, end)));
    }
    let mut changes =
        FuturesUnordered::from_iter(watched.iter().map(|(extent, known)| wait_for_change(extent, *known)));
    let _ = timeout(POLL_DURATION, changes.next()).await;
    let changed = watched.iter().filter(|(extent, known)| extent.bounds().ok() != Some(*known));
    let bounds = changed.map(|(extent, _)| (extent.stream.get(), wire_bounds(extent.bounds())));
    let bounds = BTreeMap::from_iter(bounds);
    match watched.first().and_then(|(extent, _)| extent.outage()) {
        Some(error) if bounds.is_empty() => Err(error),
        _ => Ok(ChangedTails { bounds, applied: last_applied(&shard) }),
    }
}

async fn wait_for_change(extent: &Extent, known: (Offset, Offset)) {
    let changes = extent.changes().expect("the extent is live");
    loop {
        // It is created before the check, so that no wake-up is lost in between.
        let changed = changes.notified();
        if extent.bounds().ok() != Some(known) {
            return;
        }
        changed.await;
    }
}

/// What one read knows about a live stream in a remote shard.
#[derive(Debug)]
pub(in crate::read) struct RemoteTail {
    name: StreamRef,
    stream: StreamId,
    pub changes: Arc<Notify>,
    state: Mutex<TailState>,
}

#[derive(Debug)]
struct TailState {
    /// Both offsets only grow, and an error is final.
    bounds: Result<(Offset, Offset)>,
    /// A replica that has applied this entry has at least those bounds.
    seen: Option<WireEntryId>,
    outage: Option<Error>,
}

impl RemoteTail {
    pub(in crate::read) fn new(state: &ShardState, name: &StreamRef, stream: StreamId) -> Arc<Self> {
        let bounds = state
            .stream(stream)
            .map(|found| (found.trimmed, state.stable_offset(stream, found)))
            .ok_or_else(|| unknown_stream(name));
        let state = TailState { bounds, seen: state.applied().map(Into::into), outage: None };
        Arc::new(Self { name: name.clone(), stream, changes: Arc::default(), state: Mutex::new(state) })
    }

    pub(in crate::read) fn bounds(&self) -> Result<(Offset, Offset)> {
        self.state.lock().bounds.clone()
    }

    /// The error of the last poll.
    pub(in crate::read) fn outage(&self) -> Option<Error> {
        self.state.lock().outage.clone()
    }

    pub(super) fn seen(&self) -> Option<WireEntryId> {
        self.state.lock().seen
    }

    /// The responses to a poll and to a fetch can arrive in any order.
    pub(super) fn update(&self, bounds: WireResult, applied: Option<WireEntryId>) {
        let mut state = self.state.lock();
        if let Ok((first, tail)) = state.bounds {
            let bounds = bounds.open::<WireOffsets>().map(Range::from);
            state.bounds = bounds.map(|new| (first.max(new.start), tail.max(new.end)));
        }
        state.seen = state.seen.max(applied);
        drop(state);
        self.changes.notify_waiters();
    }

    fn watched(&self) -> Option<WatchedStream> {
        let (first, tail) = self.bounds().ok()?;
        Some(WatchedStream { id: self.stream.get(), name: (&self.name).into(), bounds: (first..tail).into() })
    }
}

/// The tailing reads of every remote shard.
#[derive(Debug)]
pub(in crate::read) struct RemoteTails(BTreeMap<ShardId, ShardTails>);

#[derive(Debug, Default)]
struct ShardTails {
    tails: Mutex<Vec<Weak<RemoteTail>>>,
    added: Notify,
}

impl RemoteTails {
    pub(in crate::read) fn new(shards: &ShardMap) -> Self {
        Self(shards.data_shard_ids().map(|id| (id, ShardTails::default())).collect())
    }

    /// Keeps the tail up to date until it is dropped.
    pub(in crate::read) fn watch(&self, shard: ShardId, tail: &Arc<RemoteTail>) {
        let shard = &self.0[&shard];
        shard.tails.lock().push(Arc::downgrade(tail));
        shard.added.notify_one();
    }

    /// Polls the shards that have tailing reads. It never returns.
    pub(in crate::read) async fn run(&self, cluster: &Cluster) {
        join_all(self.0.iter().map(|(id, shard)| shard.run(cluster, *id))).await;
    }
}

impl ShardTails {
    async fn run(&self, cluster: &Cluster, shard: ShardId) {
        // A new read starts a further poll. The earlier ones still deliver, so a flow of new reads can't starve the others.
        let mut polls = FuturesUnordered::new();
        loop {
            self.tails.lock().retain(|tail| tail.upgrade().is_some_and(|tail| tail.bounds().is_ok()));
            let tails = self.tails.lock().clone();
            if tails.is_empty() {
                polls.clear();
                self.added.notified().await;
                continue;
            }
            let (done, is_done) = oneshot::channel::<()>();
            polls.push(poll(cluster, shard, tails).map(|()| drop(done)));
            let has_new_read = async {
                sleep(MIN_POLL_AGE).await;
                self.added.notified().await;
            };
            tokio::select! {
                biased;
                _ = polls.by_ref().count() => {}
                _ = is_done => {}
                () = has_new_read => {}
            }
        }
    }
}

async fn poll(cluster: &Cluster, shard: ShardId, tails: Vec<Weak<RemoteTail>>) {
    let open = || tails.iter().filter_map(Weak::upgrade);
    let mut streams = Vec::from_iter(open().filter_map(|tail| tail.watched()));
    streams.sort_unstable();
    streams.dedup();
    let call = WatchTails { streams, seen: open().filter_map(|tail| tail.seen()).max() };
    let result = cluster.call(shard, &call).await;
    for tail in open() {
        tail.state.lock().outage = result.as_ref().err().cloned();
        match &result {
            Ok(changed) => {
                if let Some(bounds) = changed.bounds.get(&tail.stream.get()) {
                    tail.update(bounds.clone(), changed.applied);
                }
            }
            Err(_) => tail.changes.notify_waiters(),
        }
    }
    if result.is_err() {
        sleep(RETRY_PAUSE).await;
    }
}
