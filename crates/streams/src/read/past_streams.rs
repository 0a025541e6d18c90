//! Several streams of a shard, each at its own point in time. They share a replay, because a topic may have a thousand partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{Result, StreamRef};
use duramen_replication::shard::Shard;
use duramen_shards::cluster::select_stream;
use duramen_shards::router::{Method, ShardCall, malformed};
use duramen_shards::shard_map::ShardRef;
use duramen_state::{Selection, ShardState};
use duramen_types::HybridTime;
use parking_lot::Mutex;

use super::Reads;
use super::as_of::{AsOf, ReadPastState};

/// An earlier time gets its own replay, which may start from a snapshot.
const MAX_SHARED_PERIOD: Duration = Duration::from_secs(10);

/// The excerpts that a replay takes on its way.
#[derive(Debug, Default)]
pub(super) struct Excerpts(Mutex<Progress>);

/// The numbers are the positions in the request.
#[derive(Debug, Default)]
struct Progress {
    missing: BTreeMap<(HybridTime, usize), Selection>,
    taken: BTreeMap<usize, ShardState>,
}

impl Excerpts {
    fn new(wanted: Vec<(HybridTime, Selection)>) -> Self {
        let missing = (0..).zip(wanted).map(|(number, (time, selection))| ((time, number), selection));
        Self(Mutex::new(Progress { missing: missing.collect(), taken: BTreeMap::new() }))
    }

    /// The time from which a replay up to `time` should start.
    pub(super) fn start_for(&self, time: HybridTime) -> HybridTime {
        let Progress { missing, .. } = &*self.0.lock();
        missing.range((time.before(MAX_SHARED_PERIOD), 0)..).next().map_or(time, |((first, _), _)| *first)
    }

    fn latest(&self) -> Option<HybridTime> {
        self.0.lock().missing.keys().next_back().map(|(time, _)| *time)
    }

    /// Takes those that `state` answers, given that the shard has no further entry before the time `next`.
    pub(super) fn take(&self, state: &ShardState, next: HybridTime) {
        let Progress { missing, taken } = &mut *self.0.lock();
        let answered = (state.time(), 0)..(next.max(state.time()), 0);
        for ((_, number), selection) in missing.extract_if(answered, |_, _| true) {
            taken.insert(number, state.excerpt(&selection));
        }
    }
}

impl AsOf {
    /// An excerpt for each stream, in the same order. The times come from the shard's log, and the transactions are still open.
    pub async fn streams_at_log_times(
        &self,
        shard: ShardRef,
        streams: &[(StreamRef, HybridTime)],
    ) -> Result<Vec<ShardState>> {
        let wanted = streams.iter().map(|(stream, time)| (*time, select_stream(stream)));
        let id = match shard {
            ShardRef::Local(shard) => return self.excerpts_of_replica(&shard, wanted.collect()).await,
            ShardRef::Remote(id) => id,
        };
        let states = wanted.map(|(time, selection)| ReadPastState::new(&selection, time)).collect();
        let response = self.cluster.call(id, &ReadPastStates { states }).await?;
        response.states.iter().map(|state| ShardState::decode(state).map_err(malformed)).collect()
    }

    async fn excerpts_of_replica(
        &self,
        shard: &Arc<Shard>,
        wanted: Vec<(HybridTime, Selection)>,
    ) -> Result<Vec<ShardState>> {
        let excerpts = Arc::new(Excerpts::new(wanted));
        // A replay of the WAL begins at the archive's end, so it may not pass all the times.
        while let Some(time) = excerpts.latest() {
            let state = self.replica_state(shard, time, Arc::clone(&excerpts)).await?;
            assert!(state.time() <= time, "a past state must not have later entries");
            excerpts.take(&state, time.next());
        }
        let taken = std::mem::take(&mut excerpts.0.lock().taken);
        Ok(taken.into_values().collect())
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ReadPastStates {
    #[prost(message, repeated, tag = "1")]
    states: Vec<ReadPastState>,
}

/// The encoded excerpts, in the order of the call.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct PastStates {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    states: Vec<Bytes>,
}

impl ShardCall for ReadPastStates {
    const METHOD: Method = Method::ReadPastStates;
    type Response = PastStates;
}

pub(super) async fn serve(reads: Arc<Reads>, shard: Arc<Shard>, call: ReadPastStates) -> Result<PastStates> {
    let wanted = call.states.iter().map(ReadPastState::parse).collect::<Result<_>>()?;
    let states = reads.as_of.excerpts_of_replica(&shard, wanted).await?;
    Ok(PastStates { states: states.iter().map(|state| state.encode().into()).collect() })
}
