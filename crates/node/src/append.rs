//! The write path: admits appends, and waits for their acknowledgement.

mod prerequisites;
mod resumed_restore;

use std::any::Any;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{
    AppendPayload, AppendRequest, Appended, Code, Encoder, Error, More, NO_TIMESTAMP, Result, StreamRef,
    invalid_batch,
};
use duramen_replication::shard::{Job, NotProposed, Outcome, Shard, Waiter};
use duramen_state::{BatchOutcome, Stream};
use duramen_telemetry::{number, traced};
use duramen_types::batch::{self, Batch, Limits};
use duramen_types::{
    Acknowledgement, AppendItem, BatchHeader, Offset, Producer, ProducerId, StreamConfig, StreamId,
    TimestampPolicy,
};
use duramen_wal::{Keep, Reservation};
use futures::future::{BoxFuture, join};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, TryAcquireError, oneshot};
use tracing::{Instrument as _, Span, field};

use self::prerequisites::Prerequisites;
use crate::catalog::{Catalog, producer_id};
use crate::cluster::Cluster;
use crate::errors::{not_proposed, reject_system_stream, rejected, restoring, unknown_stream};
use crate::local::LocalNode;

/// The maximum overhead of a batch in the WAL: an entry with its header and its fencing token.
const HEADER_BYTES: usize = 4 << 10;

/// The target of an append: the shard, the stream, and the stream's configuration.
type AppendTarget = (Arc<Shard>, StreamId, StreamConfig);

/// An admitted append. Its position in the stream's order is fixed.
#[derive(Debug)]
pub struct PendingAppend {
    appends: Arc<Appends>,
    shard: Arc<Shard>,
    stream: StreamRef,
    outcome: oneshot::Receiver<std::result::Result<Outcome, NotProposed>>,
    records: u32,
    bytes: u64,
    admitted: Duration,
    acknowledgement: Acknowledgement,
    timeout: Duration,
    /// The stream was created for this append.
    created: bool,
    span: Span,
    /// Keeps the node running after its last handle was dropped.
    pub(crate) keep_alive: Option<Arc<dyn Any + Send + Sync>>,
}

impl PendingAppend {
    /// Waits for the acknowledgement level that was asked for.
    ///
    /// Fails with [`Code::UnknownOutcome`] on a timeout or a loss of leadership. The append may still be committed in that case. Dropping
    /// the future does not cancel the append.
    pub async fn acknowledged(self) -> Result<Appended> {
        let Self {
            appends,
            shard,
            stream,
            outcome,
            records,
            bytes,
            admitted,
            acknowledgement,
            timeout,
            created,
            span,
            keep_alive: _keep_alive,
        } = self;
        let mut committed = None;
        let wait = async {
            let outcome = outcome
                .instrument(traced!("commit"))
                .await
                .map_err(|_| {
                    unknown(&stream, "the shard's leader stepped down before the append was committed")
                })?
                .map_err(|reason| match not_proposed(&stream, &reason) {
                    // The node is shutting down.
                    error if created => Error::new(
                        Code::UnknownOutcome,
                        format!("{}; the stream was created, but nothing was appended to it", error.message),
                    ),
                    error => error,
                })?;
            let appended = appended(&stream, &outcome, records)?;
            if acknowledgement == Acknowledgement::Archived {
                committed = Some(appended.first..appended.next);
                let own = appends.cluster.wait_until_archived(&shard, outcome.id.index.next());
                join(own, Box::pin(appends.prerequisites.wait_until_archived(&stream)))
                    .instrument(traced!("archived"))
                    .await;
            }
            Span::current()
                .record("index", number(outcome.id.index.get()))
                .record("offset", number(appended.first.get()));
            Ok(appended)
        };
        let done = tokio::time::timeout(timeout, wait).instrument(span).await;
        match done {
            Ok(result) => {
                if result.is_ok() {
                    let took = appends.local.clock.wall().monotonic().saturating_sub(admitted);
                    let records = u64::from(records);
                    appends.local.metrics.append_acknowledged(
                        acknowledgement,
                        records,
                        bytes,
                        took.as_secs_f64(),
                    );
                }
                result
            }
            Err(_) => Err(match committed {
                Some(offsets) => not_archived(&stream, offsets, &format!("within {timeout:?}")),
                None => unknown(&stream, &format!("it was not committed within {timeout:?}")),
            }),
        }
    }
}

/// The terms and resources with which an append was admitted.
struct Admission {
    admitted: Duration,
    budget: OwnedSemaphorePermit,
    /// Disk space, if the stream was created for this append.
    place: Option<Reservation>,
    acknowledgement: Acknowledgement,
}

/// Admits appends, within the byte budget.
#[derive(Debug)]
pub(crate) struct Appends {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    catalog: Arc<Catalog>,
    budget: Arc<Semaphore>,
    prerequisites: Prerequisites,
}

impl Appends {
    pub(crate) fn new(local: Arc<LocalNode>, cluster: Arc<Cluster>, catalog: Arc<Catalog>) -> Self {
        let budget = Arc::new(Semaphore::new(local.settings.byte_budget.min(Semaphore::MAX_PERMITS)));
        let prerequisites = Prerequisites::new(local.clone(), cluster.clone());
        Self { local, cluster, catalog, budget, prerequisites }
    }

    /// The bytes of the budget that appends in flight take.
    pub(crate) fn budget_used(&self) -> usize {
        self.local.settings.byte_budget.saturating_sub(self.budget.available_permits())
    }

    pub(crate) async fn append(
        self: &Arc<Self>,
        request: AppendRequest,
        wait: bool,
    ) -> Result<PendingAppend> {
        self.cluster.merge_client_time(request.seen).await?;
        let admitted = self.local.clock.wall().monotonic();
        if request.stream.name.as_partition().is_none() {
            reject_system_stream(&request.stream)?;
        }
        self.cluster.check_replicated(self.local.shards.of_stream(&request.stream))?;
        // Don't await anything before the batch is counted in the budget, because the decoded request may take much more memory.
        let batch = self.encode(&request.stream, request.payload, request.producer)?;
        let budget = self.take_budget(batch.bytes().len(), wait).await?;
        resumed_restore::check(&self.local, &self.cluster, &request.stream).await?;
        let ((shard, id, config), place) = match self.stream_for_append(&request.stream).await? {
            Some(found) => (found, None),
            None => {
                let header = BatchHeader {
                    match_offset: request.match_offset,
                    fencing_token: request.fencing_token.clone(),
                    ..BatchHeader::of(StreamId::new(0), &batch)
                };
                let (created, place) =
                    self.create_for_append(&request.stream, &header, request.acknowledgement).await?;
                (created, Some(place))
            }
        };
        let acknowledgement =
            request.acknowledgement.or(config.acknowledgement).unwrap_or(self.local.settings.acknowledgement);
        self.check_acknowledgement(&request.stream, acknowledgement)?;
        let batch = self.stamp(batch, config.timestamps.unwrap_or(self.local.settings.timestamps));
        if let Some(producer) = batch.producer() {
            self.check_producer(&request.stream, producer.id).await?;
        }
        let header = BatchHeader {
            match_offset: request.match_offset,
            fencing_token: request.fencing_token,
            ..BatchHeader::of(id, &batch)
        };
        Ok(self.submit(
            request.stream,
            shard,
            header,
            batch,
            Admission { admitted, budget, place, acknowledgement },
        ))
    }

    /// Admits a batch that the caller has validated and stamped, for the stream in `header`. It waits for the byte budget.
    pub(crate) async fn append_validated(
        self: &Arc<Self>,
        stream: StreamRef,
        shard: Arc<Shard>,
        header: BatchHeader,
        batch: Batch,
        acknowledgement: Acknowledgement,
    ) -> Result<PendingAppend> {
        let admitted = self.local.clock.wall().monotonic();
        self.cluster.check_replicated(&shard)?;
        self.check_acknowledgement(&stream, acknowledgement)?;
        let budget = self.take_budget(batch.bytes().len(), true).await?;
        resumed_restore::check(&self.local, &self.cluster, &stream).await?;
        Ok(self.submit(
            stream,
            shard,
            header,
            batch,
            Admission { admitted, budget, place: None, acknowledgement },
        ))
    }

    fn submit(
        self: &Arc<Self>,
        stream: StreamRef,
        shard: Arc<Shard>,
        header: BatchHeader,
        batch: Batch,
        admission: Admission,
    ) -> PendingAppend {
        let Admission { admitted, budget, place, acknowledgement } = admission;
        let records = header.records;
        let bytes = u64::from(header.bytes);
        let span = traced!(
            "append",
            tenant = %stream.tenant,
            stream = %stream.name,
            shard = i64::from(shard.id.get()),
            records = i64::from(records),
            bytes = number(bytes),
            index = field::Empty,
            offset = field::Empty
        );
        let (sender, outcome) = oneshot::channel();
        let item = AppendItem { header, batch: batch.into_bytes() };
        let created = place.is_some();
        let is_local = acknowledgement == Acknowledgement::Local && item.header.is_plain();
        shard.submit(Job::Append(
            item,
            Waiter { budget: Some(budget), place, is_local, ..Waiter::for_outcome(sender) },
        ));
        PendingAppend {
            appends: Arc::clone(self),
            shard,
            stream,
            outcome,
            records,
            bytes,
            admitted,
            acknowledgement,
            timeout: self.local.settings.append_timeout,
            created,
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
    async fn stream_for_append(&self, stream: &StreamRef) -> Result<Option<AppendTarget>> {
        let shard = self.local.shards.of_stream(stream);
        let find = || {
            let state = shard.local_state();
            // The state machine would reject the batch too, but only after the WAL and the archive have stored it.
            if state.restores().of_name(&stream.tenant, &stream.name).is_some() {
                return Err(restoring(stream));
            }
            let id = state.stream_id(&stream.tenant, &stream.name);
            Ok(id.and_then(|id| Some((Arc::clone(shard), id, state.stream(id)?.config.clone()))))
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
        stream: &'a StreamRef,
        first: &'a BatchHeader,
        level: Option<Acknowledgement>,
    ) -> BoxFuture<'a, Result<(AppendTarget, Reservation)>> {
        Box::pin(async move {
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
                match self.catalog.commit_creation(stream, StreamConfig::default()).await {
                    Ok(()) => {}
                    // Another request created it just now.
                    Err(error) if error.code == Code::StreamExists => {}
                    Err(error) => return Err(error),
                }
                // Retry if another request has deleted it again.
                if let Some(found) = self.stream_for_append(stream).await? {
                    return Ok((found, place));
                }
            }
        })
    }

    pub(crate) fn encoder(&self, stream: StreamRef) -> Encoder {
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

    async fn take_budget(&self, bytes: usize, wait: bool) -> Result<OwnedSemaphorePermit> {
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

fn unknown(stream: &StreamRef, what: &str) -> Error {
    Error::new(
        Code::UnknownOutcome,
        format!(
            "append to {stream}: {what}; the records may or may not have been appended. Read the end of \
             the stream before you resend them, or retry as an idempotent producer"
        ),
    )
}

/// The append is committed and readable at these offsets; only the archive doesn't have it yet.
fn not_archived(stream: &StreamRef, offsets: Range<Offset>, when: &str) -> Error {
    let message = format!(
        "append to {stream}: the records were appended at offset {}, but were not archived {when}. The \
         node keeps trying to archive them; see `duramenctl archive status`. Do not resend them, except as \
         a retry by the same idempotent producer, which waits for the archive again",
        offsets.start
    );
    Error::new(Code::UnknownOutcome, message).with_more(More { appended: Some(offsets), ..More::default() })
}

pub(crate) fn appended(stream: &StreamRef, outcome: &Outcome, records: u32) -> Result<Appended> {
    let ack = |first: Offset, time| Appended {
        first,
        next: first.plus(u64::from(records)),
        time,
        term: outcome.id.term,
        provisional: outcome.is_provisional,
        duplicate: false,
    };
    match outcome.applied.batches.get(outcome.item) {
        Some(BatchOutcome::Appended { base }) => Ok(ack(*base, outcome.applied.time)),
        Some(BatchOutcome::Duplicate { base, time }) => Ok(Appended { duplicate: true, ..ack(*base, *time) }),
        Some(BatchOutcome::Rejected(rejection)) => Err(rejected(stream, rejection)),
        Some(BatchOutcome::Rescued { .. }) | None => Err(Error::new(
            Code::Internal,
            format!("append to {stream}: the batch is missing from its log entry"),
        )),
    }
}

#[cfg(test)]
mod tests;
