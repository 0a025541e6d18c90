//! The side of a shard to which transactions write.
//!
//! Each control operation is an entry of its own, and only two entries may be unsynced. So concurrent steps share an operation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_api::{Code, Error, Result};
use duramen_replication::shard::Shard;
use duramen_shards::router::WireResult;
use duramen_state::{ControlResult, Rejection};
use duramen_streams::topics::lookup::Directory;
use duramen_types::transaction::{Marker, Step};
use duramen_types::{Acknowledgement, ControlOp, ShardId};
use futures::future::join_all;
use prost::Message as _;
use tokio::sync::{Mutex, mpsc, oneshot};

use super::calls::{Collect, CommitSteps, ShardPart, StepResults};

/// An entry takes no further steps once it has this size.
const ENTRY_BYTES: usize = 512 << 10;

#[derive(Debug)]
struct Proposal {
    steps: Vec<Step>,
    bytes: usize,
    results: oneshot::Sender<Result<Vec<Result<()>>>>,
}

#[derive(Debug)]
pub(super) struct Participants {
    directory: Arc<Directory>,
    queues: BTreeMap<ShardId, mpsc::UnboundedSender<Proposal>>,
    /// In the order of the shards. [`Self::run`] locks them.
    receivers: Mutex<Vec<mpsc::UnboundedReceiver<Proposal>>>,
}

impl Participants {
    pub(super) fn new(directory: Arc<Directory>) -> Self {
        let shards = &directory.local.shards;
        let (senders, receivers): (Vec<_>, _) =
            shards.data_shard_ids().map(|_| mpsc::unbounded_channel()).unzip();
        Self {
            queues: shards.data_shard_ids().zip(senders).collect(),
            receivers: Mutex::new(receivers),
            directory,
        }
    }

    pub(super) async fn serve_steps(
        self: Arc<Self>,
        shard: Arc<Shard>,
        call: CommitSteps,
    ) -> Result<StepResults> {
        let results = self.propose(&shard, call.parse()?, call.encoded_len()).await?;
        Ok(StepResults { results: results.into_iter().map(WireResult::new).collect() })
    }

    pub(super) async fn serve_collect(
        self: Arc<Self>,
        shard: Arc<Shard>,
        call: Collect,
    ) -> Result<ShardPart> {
        self.directory.cluster.read_barrier(&shard).await?;
        let is_open = |key| shard.local_state().transactions().open.all().contains_key(&key);
        let mut markers = call.markers.parse()?;
        markers
            .retain(|step| call.repeats_markers || matches!(step, Step::Mark(marker) if is_open(marker.key)));
        if !markers.is_empty() {
            self.propose(&shard, markers, call.encoded_len()).await?;
        }

        let state = shard.local_state();
        let mut part = ShardPart {
            user_end: state.user_end().get(),
            time: state.time().as_micros(),
            ..ShardPart::default()
        };
        let Some(open) = state.transactions().open.all().get(&call.current.into()) else { return Ok(part) };
        let default_level = self.directory.local.settings.acknowledgement;
        let mut topics = BTreeSet::new();
        for (id, _) in open.records() {
            let Some(stream) = state.stream(id) else {
                // An undelete brings these records back, so the commit links their topic too.
                topics.extend(state.lineage().name_of_deleted(id).map(|name| name.topic()));
                continue;
            };
            topics.insert(stream.name.topic());
            part.needs_archive |=
                stream.config.acknowledgement.unwrap_or(default_level) == Acknowledgement::Archived;
        }
        part.is_open = true;
        part.topics = topics.into_iter().map(String::from).collect();
        part.groups = BTreeSet::from_iter(open.groups()).into_iter().map(ToString::to_string).collect();
        Ok(part)
    }

    async fn propose(&self, shard: &Shard, steps: Vec<Step>, bytes: usize) -> Result<Vec<Result<()>>> {
        let (results, received) = oneshot::channel();
        let stopping = || Error::new(Code::Unavailable, "the node is shutting down");
        let queue = self.queues.get(&shard.id).ok_or_else(stopping)?;
        queue.send(Proposal { steps, bytes, results }).map_err(|_| stopping())?;
        received.await.map_err(|_| stopping())?
    }

    pub(super) async fn run(&self) {
        let mut receivers = self.receivers.lock().await;
        let shards = self.directory.local.shards.data_replicas().iter();
        join_all(Vec::from_iter(shards.zip(&mut *receivers).map(|(shard, queue)| self.drain(shard, queue))))
            .await;
    }

    async fn drain(&self, shard: &Shard, queue: &mut mpsc::UnboundedReceiver<Proposal>) {
        while let Some(first) = queue.recv().await {
            let mut next = Some(first);
            let mut steps = Vec::new();
            let mut waiters = Vec::new();
            let mut bytes = 0;
            while let Some(proposal) = next {
                waiters.push((steps.len()..steps.len() + proposal.steps.len(), proposal.results));
                steps.extend(proposal.steps);
                bytes += proposal.bytes;
                next = if bytes < ENTRY_BYTES { queue.try_recv().ok() } else { None };
            }
            let results = Box::pin(commit_entry(&self.directory, shard, steps, false)).await;
            for (own, waiter) in waiters {
                // The caller may have given up.
                let _ = waiter.send(results.as_ref().map(|all| all[own].to_vec()).map_err(Clone::clone));
            }
        }
    }
}

pub(super) async fn commit_entry(
    directory: &Directory,
    shard: &Shard,
    steps: Vec<Step>,
    is_cleanup: bool,
) -> Result<Vec<Result<()>>> {
    // A point in time that has a marker must have its decision.
    for step in &steps {
        if let Step::Mark(Marker { committed: Some(decided), .. }) = step {
            directory.local.clock.adopt(*decided);
        }
    }
    match directory
        .catalog
        .control_shard(shard, ControlOp::Transactions { steps, is_cleanup }, "transaction")
        .await?
    {
        ControlResult::Each(results) => {
            Ok(results.iter().map(|result| result.as_ref().copied().map_err(rejected_step)).collect())
        }
        other => {
            Err(Error::new(Code::Internal, format!("unexpected result of a transaction step: {other:?}")))
        }
    }
}

/// A retry looks its stream and its transaction up again, and then gets the exact error.
fn rejected_step(rejection: &Rejection) -> Error {
    let code = match rejection {
        Rejection::TooMany { .. } => Code::LimitReached,
        _ if *rejection == Rejection::mirrored() => Code::Fenced,
        _ => Code::Unavailable,
    };
    Error::new(code, rejection.to_string())
}
