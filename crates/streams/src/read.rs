//! Reads: one iterator over memory, local segments and archive.

mod abort_filter;
mod as_of;
mod catch_up;
mod chunks;
mod extent;
mod miss;
mod open;
mod past_streams;
mod permits;
mod prefetch;
mod remote;
mod restore_times;
mod sizes;
mod source;
pub mod trace;
mod wal_batches;

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, ReadBatch, Result, StreamRef};
use duramen_shards::call::attended;
use duramen_shards::cluster::StateRef;
use duramen_shards::positions::{self, ReadOrigin};
use duramen_types::{HybridTime, Offset, ReadView, StreamId};
use futures::FutureExt as _;
use tracing::Instrument as _;

use self::trace::ReadTrace;
use crate::access_control::Throttle;

pub use abort_filter::AbortFilter;
pub(crate) use as_of::PastStream;
pub use catch_up::{CatchUp, CatchUps, ColdRequest, Room, StreamKey};
pub use chunks::{Chunk, ChunkEnd, RawBatch};
pub use extent::Extent;
use extent::Scope;
pub use open::Reads;
pub use prefetch::{PrefetchClient, Prefetched, Prefetches};
pub use restore_times::RestoreTime;
pub use sizes::{bytes_before, indexed_bytes_before};
use source::BatchSource;

/// Selects the records of a compacted stream.
#[derive(Debug, Clone, Copy)]
pub struct ViewRequest {
    view: ReadView,
    time: Option<HybridTime>,
}

impl ViewRequest {
    /// Selects the view of a read. `time` is the [`ReadSession::view_time`] of the read that this one resumes.
    pub const fn new(view: ReadView, time: Option<HybridTime>) -> Self {
        Self { view, time }
    }
}

impl Default for ViewRequest {
    fn default() -> Self {
        Self::new(ReadView::Uncompacted, None)
    }
}

/// The transactions that a past read hides, because they were undecided at its time.
#[derive(Debug, Clone, Copy)]
struct Undecided {
    time: HybridTime,
    first: Offset,
}

/// An open read. It returns batches in order until it reaches its limits or the tail. A tailing read waits at the tail instead.
#[derive(Debug)]
pub struct ReadSession {
    reads: Arc<Reads>,
    source: BatchSource,
    /// The present state of the stream's shard. Only a client's read has it.
    present: Option<StateRef>,
    skipped_records: u64,
    follow: bool,
    view_time: Option<HybridTime>,
    undecided: Option<Undecided>,
    /// How long opening took. It is cleared when the first records are served.
    opening: Option<Duration>,
    /// Limits the read to its tenant's rate.
    #[doc(hidden)]
    pub throttle: Option<Throttle>,
    #[doc(hidden)]
    pub trace: ReadTrace,
    /// Keeps the node running after its last handle was dropped.
    #[doc(hidden)]
    pub keep_alive: Option<Arc<dyn Any + Send + Sync>>,
}

impl ReadSession {
    /// If the tenant's read rate delays the next batch, returns a function that tells whether it still does.
    pub fn throttle_probe(&self) -> Option<impl Fn() -> bool + Send + Sync + use<>> {
        let throttle = self.throttle.as_ref().filter(|throttle| throttle.is_due())?.clone();
        Some(move || throttle.is_due())
    }

    /// The next batch; `None` at the end. Cancel-safe: a batch is taken only when it is returned.
    ///
    /// Fails with [`Code::OutOfRange`] when a trim overtakes the read, and with [`Code::UnknownStream`] when the
    /// stream is deleted under it.
    pub async fn next(&mut self) -> Option<Result<ReadBatch>> {
        let tail = match self.ready().await {
            Some(Ok(tail)) => tail,
            Some(Err(error)) => return Some(Err(error)),
            None => {
                self.source.release();
                return None;
            }
        };
        let begun = self.opening.map(|opening| (opening, self.reads.now()));
        match attended(self.source.fetch_committed(tail)).instrument(self.trace.span.clone()).await {
            Ok(batch) if self.source.has_served() && !self.source.has_room_for(&batch) => {
                // The batch is left for another read: this one has reached its limit.
                self.source.set_limits(0, 0);
                None
            }
            Ok(batch) => {
                if let Some((opening, begun)) = begun {
                    self.opening = None;
                    self.source
                        .record_latency(self.reads.now().saturating_sub(begun).saturating_add(opening));
                }
                self.pass(&batch);
                Some(Ok(batch))
            }
            Err(error) => Some(Err(error)),
        }
    }

    /// Waits until a batch is available, and returns the current tail. `None` at the end of the read.
    async fn ready(&mut self) -> Option<Result<Offset>> {
        if self.source.is_exhausted() {
            return None;
        }
        loop {
            if self.follow {
                self.source.follow_moved_shard();
            }
            // Register before reading the state, so that no wake-up is lost in between.
            let changes = self.extent().changes();
            let mut woken = changes.as_ref().map(|changes| Box::pin(changes.notified()));
            if let Some(woken) = &mut woken {
                woken.as_mut().enable();
            }
            let tail = match self.tail() {
                Ok(tail) => tail,
                Err(error) => return Some(Err(error)),
            };
            if self.position() < tail {
                if let Some(throttle) = self.throttle.as_mut().filter(|throttle| throttle.is_due()) {
                    self.source.release();
                    throttle.wait().await;
                    continue;
                }
                return Some(Ok(tail));
            }
            // The wait at the tail may be long, so release the buffers and the permit.
            self.source.release();
            let woken = woken?;
            if !self.follow {
                return None;
            }
            if let Some(error) = self.extent().outage() {
                return Some(Err(error));
            }
            woken.await;
        }
    }

    /// The next batch, as [`next`](Self::next) returns it, followed by the batches that are already in memory, up to about `bytes` in
    /// total. It is cancel-safe, and fails in the same cases as `next`.
    pub async fn next_together(&mut self, bytes: usize) -> Option<Result<Vec<ReadBatch>>> {
        let first = match self.next().await? {
            Ok(first) => first,
            Err(error) => return Some(Err(error)),
        };
        let tail = first.tail;
        let mut taken = first.batch.len();
        let mut batches = vec![first];
        while taken < bytes
            && let Some(batch) = self.source.fetch_in_memory(tail)
            && let Some(Ok(batch)) = self.source.hide_aborted(batch).now_or_never()
        {
            self.pass(&batch);
            taken = taken.saturating_add(batch.batch.len());
            batches.push(batch);
        }
        Some(Ok(batches))
    }

    /// The next offset that the read will serve.
    pub const fn position(&self) -> Offset {
        self.source.position()
    }

    /// Fails if this read resumes a read of the stream `previous`, and a restore has made its start position invalid.
    pub fn check_resumes(&self, previous: StreamId) -> Result<()> {
        self.check_origin(ReadOrigin::new(previous, None))
    }

    /// Like [`Self::check_resumes`], and also detects a restore of the whole cluster.
    pub fn check_origin(&self, origin: ReadOrigin) -> Result<()> {
        let Extent { name, stream, .. } = self.source.extent();
        origin.check(&self.present().get(), self.reads.local.history.id(), name, *stream, self.position())
    }

    /// The counterpart of [`Self::check_origin`] for a past read. No restore changes the past, but a transaction can have committed
    /// since the time of the earlier read.
    pub fn check_past_origin(&self, origin: ReadOrigin) -> Result<()> {
        let time = self.undecided.map(|undecided| undecided.time);
        origin.check_undecided(&self.extent().name, time, self.position())
    }

    /// For a past read that hides transactions which were undecided at its time: their first offset.
    #[doc(hidden)]
    pub fn first_undecided(&self) -> Option<Offset> {
        self.undecided.map(|undecided| undecided.first)
    }

    /// An opaque number for the [`ReadOrigin`] of later reads and commits.
    pub fn stream_epoch(&self) -> u64 {
        if let Some(Undecided { time, .. }) = self.undecided {
            return positions::undecided_epoch(time);
        }
        positions::stream_epoch(&self.present().get(), self.reads.local.history.id(), self.extent().stream)
    }

    /// For a compacted read of the present: the log time whose image it uses.
    pub const fn view_time(&self) -> Option<HybridTime> {
        self.view_time
    }

    /// The offset before which the stream may have gaps, or zero.
    pub fn gaps_end(&self) -> Offset {
        if self.source.layout().was_mirrored() {
            return Offset::new(i64::MAX.cast_unsigned());
        }
        let layout = self.source.layout();
        layout
            .gaps_end()
            .max(layout.reverted().end())
            .max(layout.aborted().map_or(Offset::ZERO, |aborted| aborted.end()))
    }

    /// When the cluster resumed after its last restore, if that restore may have aborted records of the stream.
    pub fn restored_at(&self) -> Option<HybridTime> {
        self.source.layout().aborted()?;
        let state = self.present().get();
        let is_resuming = state.kafka().epochs.is_due(self.reads.local.history.id());
        if is_resuming { self.reads.local.first_start.or(Some(state.time())) } else { state.downtime().end() }
    }

    /// For a read from a cursor: the number of records between the cursor and the start of the read, which were trimmed.
    pub const fn skipped_records(&self) -> u64 {
        self.skipped_records
    }

    /// The stored size of the aborted batches and pages that the read has passed.
    pub(crate) const fn hidden_bytes(&self) -> u64 {
        self.source.hidden_bytes()
    }

    /// What the read may see of its stream.
    pub const fn extent(&self) -> &Extent {
        self.source.extent()
    }

    fn present(&self) -> &StateRef {
        self.present.as_ref().expect("only clients ask for the origin of a read")
    }

    /// The end of what may be served now.
    fn tail(&mut self) -> Result<Offset> {
        let (first, tail) = self.source.refresh_bounds()?;
        if self.position() < first {
            return Err(below_trim(&self.extent().name, self.position(), first));
        }
        Ok(tail)
    }

    fn pass(&mut self, batch: &ReadBatch) {
        self.source.deliver(batch);
        self.trace.count(batch);
        self.throttle.iter_mut().for_each(|throttle| throttle.charge(batch.batch.len() as u64));
    }
}

fn below_trim(stream: &StreamRef, at: Offset, first: Offset) -> Error {
    Error::new(
        Code::OutOfRange,
        format!(
            "stream {stream}: offset {at} was trimmed, and the first readable offset is {first}; start \
             there, or set `as_of` to a time before the trim"
        ),
    )
    .with_first_readable(first)
}
