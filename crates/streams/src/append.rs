//! The write path: admits appends, and waits for their acknowledgement.

mod pending;
mod prerequisites;
mod remote;
mod resumed_restore;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{
    AppendPayload, AppendRequest, Code, Encoder, Error, NO_TIMESTAMP, Result, StreamRef, invalid_batch,
};
use duramen_replication::shard::{Job, NotProposed, Shard, Waiter};
use duramen_shards::catalog::{Catalog, producer_id};
use duramen_shards::cluster::Cluster;
use duramen_shards::errors::{not_proposed, reject_system_stream, rejected, restoring, unknown_stream};
use duramen_shards::local::LocalNode;
use duramen_shards::shard_map::ShardRef;
use duramen_state::Stream;
use duramen_telemetry::{number, traced};
use duramen_types::batch::{self, Batch, Limits};
use duramen_types::{
    Acknowledgement, AppendItem, BatchHeader, ControlOp, FencingToken, Offset, Producer, ProducerId,
    StreamConfig, StreamId, TimestampPolicy,
};
use duramen_wal::{Keep, Reservation};
use futures::future::BoxFuture;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore, TryAcquireError, oneshot};
use tracing::field;

pub use self::pending::PendingAppend;
use self::pending::{Proposal, Submission};
use self::prerequisites::Prerequisites;
use self::remote::RemoteAppends;
use self::resumed_restore::ResumedRestores;

/// The maximum overhead of a batch in the WAL: an entry with its header and its fencing token.
const HEADER_BYTES: usize = 4 << 10;

/// A stream's id and configuration.
type AppendTarget = (StreamId, StreamConfig);

/// An append whose batch is valid.
#[derive(Debug)]
struct EncodedAppend {
    stream: StreamRef,
    batch: Batch,
    acknowledgement: Option<Acknowledgement>,
    match_offset: Option<Offset>,
    fencing_token: Option<FencingToken>,
}

/// The terms and resources with which an append was admitted.
struct Admission {
    /// `None` if another node's budget covers the append.
    budget: Option<OwnedSemaphorePermit>,
    /// Disk space, if the stream was created for this append.
    place: Option<Reservation>,
    acknowledgement: Acknowledgement,
}

/// Admits appends, within the byte budget.
#[derive(Debug)]
pub struct Appends {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    catalog: Arc<Catalog>,
    budget: Arc<Semaphore>,
    prerequisites: Prerequisites,
    resumed_restores: ResumedRestores,
    remote: RemoteAppends,
}

impl Appends {
    pub fn new(local: Arc<LocalNode>, cluster: Arc<Cluster>, catalog: Arc<Catalog>) -> Self {
        let budget = Arc::new(Semaphore::new(local.settings.byte_budget.min(Semaphore::MAX_PERMITS)));
        let prerequisites = Prerequisites::new(local.clone(), cluster.clone());
        let resumed_restores = ResumedRestores::new(local.clone(), cluster.clone());
        let remote = RemoteAppends::new(&local.shards, local.settings.append_timeout);
        Self { local, cluster, catalog, budget, prerequisites, resumed_restores, remote }
    }

    pub fn register_calls(self: &Arc<Self>) {
        self.cluster.router.handlers.register(self, remote::serve);
    }

    /// Sends the appends of remote shards. It never returns.
    pub async fn run(self: Arc<Self>) {
        self.remote.run(&self.cluster, &self.local.shards).await;
    }

    /// The bytes of the budget that appends in flight take.
    pub(crate) fn budget_used(&self) -> usize {
        self.local.settings.byte_budget.saturating_sub(self.budget.available_permits())
    }

    /// `creation_lock` is held until the append has created its stream, if it does.
    pub async fn append(
        self: &Arc<Self>,
        request: AppendRequest,
        wait: bool,
        creation_lock: Option<OwnedMutexGuard<()>>,
    ) -> Result<PendingAppend> {
        self.cluster.merge_client_time(request.seen).await?;
        let admitted = self.local.clock.wall().monotonic();
        if request.stream.name.as_partition().is_none() {
            reject_system_stream(&request.stream)?;
        }
        // Don't await anything before the batch is counted in the budget, because the decoded request may take much more memory.
        let batch = self.encode(&request.stream, request.payload, request.producer)?;
        let budget = self.take_budget(batch.bytes().len(), wait).await?;
        let AppendRequest { stream, acknowledgement, match_offset, fencing_token, .. } = request;
        self.resumed_restores.check(&stream).await?;
        let size = (batch.span(), batch.bytes().len());
        let append =
            EncodedAppend { stream: stream.clone(), batch, acknowledgement, match_offset, fencing_token };
        let shard = self.local.shards.route_stream(&stream);
        let submission = match &shard {
            ShardRef::Local(shard) => {
                self.cluster.check_appendable(shard)?;
                self.remote.wait_for_earlier_calls(shard.id).await;
                let proposal = self.propose(shard, append, Some(budget)).await?;
                self.remote.note_local_append(shard.id);
                Submission::Local(proposal)
            }
            ShardRef::Remote(id) => {
                Submission::Remote(self.remote.submit(*id, append, budget, creation_lock))
            }
        };
        Ok(self.pending(stream, shard, submission, size, admitted))
    }

    /// Finds or creates the stream, and queues the batch at the replica.
    async fn propose(
        &self,
        shard: &Shard,
        append: EncodedAppend,
        budget: Option<OwnedSemaphorePermit>,
    ) -> Result<Proposal> {
        let EncodedAppend { stream, batch, acknowledgement, match_offset, fencing_token } = append;
        let ((id, config), place) = match self.stream_for_append(shard, &stream).await? {
            Some(found) => (found, None),
            None => {
                let header = BatchHeader {
                    match_offset,
                    fencing_token: fencing_token.clone(),
                    ..BatchHeader::of(StreamId::new(0), &batch)
                };
                let (created, place) =
                    self.create_for_append(shard, &stream, &header, acknowledgement).await?;
                (created, Some(place))
            }
        };
        let acknowledgement =
            acknowledgement.or(config.acknowledgement).unwrap_or(self.local.settings.acknowledgement);
        self.check_acknowledgement(&stream, acknowledgement)?;
        let batch = self.stamp(batch, config.timestamps.unwrap_or(self.local.settings.timestamps));
        if let Some(producer) = batch.producer() {
            self.check_producer(&stream, producer.id).await?;
        }
        let header = BatchHeader { match_offset, fencing_token, ..BatchHeader::of(id, &batch) };
        Ok(submit(shard, header, batch, Admission { budget, place, acknowledgement }))
    }

    /// Admits a batch that the caller has validated and stamped, for the stream in `header`. It waits for the byte budget.
    pub async fn append_validated(
        self: &Arc<Self>,
        stream: StreamRef,
        shard: Arc<Shard>,
        header: BatchHeader,
        batch: Batch,
        acknowledgement: Acknowledgement,
    ) -> Result<PendingAppend> {
        let admitted = self.local.clock.wall().monotonic();
        self.cluster.check_appendable(&shard)?;
        self.check_acknowledgement(&stream, acknowledgement)?;
        let budget = self.take_budget(batch.bytes().len(), true).await?;
        self.resumed_restores.check(&stream).await?;
        let size = (header.records, batch.bytes().len());
        let proposal =
            submit(&shard, header, batch, Admission { budget: Some(budget), place: None, acknowledgement });
        Ok(self.pending(stream, ShardRef::Local(shard), Submission::Local(proposal), size, admitted))
    }

    fn pending(
        self: &Arc<Self>,
        stream: StreamRef,
        shard: ShardRef,
        submission: Submission,
        (records, bytes): (u32, usize),
        admitted: Duration,
    ) -> PendingAppend {
        let bytes = bytes as u64;
        let span = traced!(
            "append",
            tenant = %stream.tenant,
            stream = %stream.name,
            shard = i64::from(shard.id().get()),
            records = i64::from(records),
            bytes = number(bytes),
            index = field::Empty,
            offset = field::Empty
        );
        PendingAppend {
            appends: Arc::clone(self),
            shard,
            stream,
            submission,
            bytes,
            admitted,
            span,
            keep_alive: None,
        }
    }

    /// Rejects an id that can't have been issued. If it were issued later, its owner's first batch would count as a duplicate.
    async fn check_producer(&self, stream: &StreamRef, id: ProducerId) -> Result<()> {
        let meta = self.local.shards.meta();
        let is_known = || producer_id::is_accepted(id, meta.view.progress().end);
        if is_known() {
            return Ok(());
        }
        // Another node may have issued the id just now.
        self.cluster.read_barrier(meta).await?;
        if is_known() {
            return Ok(());
        }
        Err(Error::new(
            Code::InvalidArgument,
            format!(
                "append to {stream}: producer {id} was never allocated; request a producer id with \
                 AllocateProducer or POST /v1/producers. If the cluster was restored to a time before this \
                 id was allocated, the producer's records are not in the restored log"
            ),
        ))
    }

    fn check_acknowledgement(&self, stream: &StreamRef, level: Acknowledgement) -> Result<()> {
        if level != Acknowledgement::Archived || self.local.has_archive() {
            return Ok(());
        }
        let message = format!(
            "stream {stream}: the acknowledgement level `archived` requires an archive; set archive.url"
        );
        Err(Error::new(Code::InvalidArgument, message))
    }

    /// The target of an append to the stream, if the stream exists.
    async fn stream_for_append(&self, shard: &Shard, stream: &StreamRef) -> Result<Option<AppendTarget>> {
        let find = || {
            let state = shard.local_state();
            // The state machine would reject the batch too, but only after the WAL and the archive have stored it.
            if state.restores().of_name(&stream.tenant, &stream.name).is_some() {
                return Err(restoring(stream));
            }
            let id = state.stream_id(&stream.tenant, &stream.name);
            Ok(id.and_then(|id| Some((id, state.stream(id)?.config.clone()))))
        };
        if let Ok(Some(found)) = find() {
            return Ok(Some(found));
        }
        // Another node may have created or restored it just now.
        self.cluster.read_barrier(shard).await?;
        find()
    }

    /// Creates the stream for an append, if that is allowed. Also reserves disk space for the batch.
    ///
    /// A rejected append must have no effect, so everything that could reject it is checked before the stream is created.
    fn create_for_append<'a>(
        &'a self,
        shard: &'a Shard,
        stream: &'a StreamRef,
        first: &'a BatchHeader,
        level: Option<Acknowledgement>,
    ) -> BoxFuture<'a, Result<(AppendTarget, Reservation)>> {
        Box::pin(async move {
            self.catalog.check_not_pending(stream).await?;
            reject_system_stream(stream)?;
            self.catalog.check_tenant(&stream.tenant).await?;
            if !self.local.settings.auto_create_streams {
                return Err(unknown_stream(stream));
            }
            self.check_acknowledgement(stream, level.unwrap_or(self.local.settings.acknowledgement))?;
            if let Some(producer) = first.producer {
                self.check_producer(stream, producer.id).await?;
            }
            Stream::check_first(&stream.tenant, &stream.name, first).map_err(|rejection| {
                let mut error = rejected(stream, &rejection);
                error.message = format!("stream {stream} does not exist, and was not created: {rejection}");
                error
            })?;
            let size = usize::try_from(first.bytes).unwrap_or(usize::MAX).saturating_add(HEADER_BYTES);
            let place = self.local.disk_space.reserve(&self.local.wal, size, Keep::All).await;
            let place = place.map_err(|error| not_proposed(stream, &NotProposed::Log(Arc::new(error))))?;
            loop {
                let StreamRef { tenant, name } = stream.clone();
                let op = ControlOp::CreateStream { tenant, name, config: StreamConfig::default() };
                match self.catalog.control(shard, op, stream).await {
                    Ok(_) => {}
                    // Another request created it just now.
                    Err(error) if error.code == Code::StreamExists => {}
                    Err(error) => return Err(error),
                }
                // Retry if another request has deleted it again.
                if let Some(found) = self.stream_for_append(shard, stream).await? {
                    return Ok((found, place));
                }
            }
        })
    }

    pub fn encoder(&self, stream: StreamRef) -> Encoder {
        Encoder::new(stream, self.local.settings.limits, self.local.now_millis())
    }

    /// Converts the client's payload to a valid, normalised batch.
    fn encode(
        &self,
        stream: &StreamRef,
        payload: AppendPayload,
        producer: Option<Producer>,
    ) -> Result<Batch> {
        match payload {
            AppendPayload::Encoded(bytes) => {
                let batch = batch::normalise(bytes)
                    .and_then(|(_, bytes)| validate(bytes, &self.local.settings.limits))
                    .map_err(|error| invalid_batch(stream, &error))?;
                // Ignoring the field would leave the client's retries without deduplication.
                if producer.is_some() && producer != batch.producer() {
                    let message = format!(
                        "append to {stream}: `producer` differs from the producer in the encoded batch; \
                         encode the producer in the batch, and omit the field"
                    );
                    return Err(Error::new(Code::InvalidArgument, message));
                }
                Ok(batch)
            }
            AppendPayload::Records(records) => {
                let mut encoder = self.encoder(stream.clone());
                records.into_iter().try_for_each(|record| encoder.push(record))?;
                encoder.finish(producer)
            }
            AppendPayload::Encoder(encoder) => encoder.finish(producer),
        }
    }

    fn stamp(&self, batch: Batch, timestamps: TimestampPolicy) -> Batch {
        let unstamped = batch.max_timestamp() == NO_TIMESTAMP && batch.base_timestamp() == NO_TIMESTAMP;
        match timestamps {
            TimestampPolicy::ClientPreferred if !unstamped => batch,
            TimestampPolicy::ClientPreferred | TimestampPolicy::Arrival => {
                batch.stamp_arrival(self.local.now_millis())
            }
        }
    }

    pub async fn take_budget(&self, bytes: usize, wait: bool) -> Result<OwnedSemaphorePermit> {
        if wait {
            return Ok(Arc::clone(&self.budget)
                .acquire_many_owned(self.permits(bytes))
                .await
                .expect("the budget's semaphore is never closed"));
        }
        self.try_budget(bytes)
    }

    /// The share of the budget for this many bytes. A batch that is larger than the budget takes all of it.
    fn permits(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(self.local.settings.byte_budget)).unwrap_or(u32::MAX)
    }

    fn try_budget(&self, bytes: usize) -> Result<OwnedSemaphorePermit> {
        Arc::clone(&self.budget).try_acquire_many_owned(self.permits(bytes)).map_err(|error| match error {
            TryAcquireError::NoPermits | TryAcquireError::Closed => Error::new(
                Code::ResourceExhausted,
                format!(
                    "in-flight appends have used up log.byte_budget ({} bytes); try again, or use an \
                     append session, which waits for memory",
                    self.local.settings.byte_budget
                ),
            ),
        })
    }
}

fn submit(shard: &Shard, header: BatchHeader, batch: Batch, admission: Admission) -> Proposal {
    let Admission { budget, place, acknowledgement } = admission;
    let (sender, outcome) = oneshot::channel();
    let proposal = Proposal { outcome, records: header.records, acknowledgement, created: place.is_some() };
    let is_local = acknowledgement == Acknowledgement::Local && header.is_plain();
    let item = AppendItem { header, batch: batch.into_bytes() };
    shard.submit(Job::Append(item, Waiter { budget, place, is_local, ..Waiter::for_outcome(sender) }));
    proposal
}

/// Checks that a batch is valid and within the limits. An oversized batch with one record is reported as an oversized record, because
/// sending fewer records would not help.
fn validate(bytes: Bytes, limits: &Limits) -> std::result::Result<Batch, batch::Error> {
    let size = bytes.len();
    if size > limits.max_batch_bytes
        && Batch::from_trusted(bytes.clone()).is_ok_and(|batch| batch.count() == 1)
    {
        return Err(batch::Error::RecordTooLarge { index: 0, size, limit: limits.max_record_bytes });
    }
    batch::validate(bytes, limits)
}
