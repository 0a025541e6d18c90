//! Copies a source's batches into the hidden copy of a restore.
//!
//! The copy's tail is the only record of progress. Each batch is appended with `match_offset`, so a repeated batch is rejected, and so
//! are the batches after a lost one. A turn can therefore be abandoned at any point.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, ReadBatch, Result, StreamRef};
use duramen_replication::shard::Shard;
use duramen_state::Layout;
use duramen_streams::access_control::Throttle;
use duramen_streams::bulk_appends::{BulkAppends, InFlight, RateLimit, stored_batch};
use duramen_streams::read::Reads;
use duramen_streams::topics::lookup::Directory;
use duramen_types::{
    AppendItem, BatchHeader, ControlOp, Offset, RestoreMode, RestoreOp, RestoreSpec, StreamId,
};
use tokio::time::{Instant, timeout};

/// How errors refer to a restore.
pub(super) const JOB: &str = "the restore";
/// The length of a turn, if the shard has other jobs.
pub(super) const TURN_DURATION: Duration = Duration::from_secs(5);
/// A turn ends if a rate limit delays it for longer than this.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// How a turn has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// The copy has all records.
    Complete,
    Paused,
}

/// Limits a job to its own rate and to its tenant's append rate.
#[derive(Debug)]
pub(super) struct Pace {
    pub(super) rate: RateLimit,
    throttle: Throttle,
}

impl Pace {
    pub(super) fn new(rate: Option<NonZeroU64>, throttle: Throttle) -> Self {
        Self { rate: RateLimit::new(rate), throttle }
    }

    pub(super) fn charge(&mut self, bytes: u64) {
        self.throttle.charge(bytes);
        self.rate.charge(bytes);
    }

    /// Waits until the next batch may be copied. Returns false if that would take too long.
    pub(super) async fn wait(&mut self) -> bool {
        if self.rate.delay() > MAX_PAUSE {
            return false;
        }
        self.rate.wait().await;
        timeout(MAX_PAUSE, self.throttle.wait()).await.is_ok()
    }
}

/// Copies for the jobs of one shard.
#[derive(Debug)]
pub(super) struct Copier {
    directory: Arc<Directory>,
    reads: Arc<Reads>,
    shard: Arc<Shard>,
    appends: BulkAppends,
}

impl Copier {
    pub(super) fn new(directory: Arc<Directory>, reads: Arc<Reads>, shard: Arc<Shard>) -> Self {
        let appends = BulkAppends::new(
            directory.local.clone(),
            directory.cluster.clone(),
            directory.catalog.clone(),
            shard.clone(),
            JOB,
        );
        Self { directory, reads, shard, appends }
    }

    /// The tail of the copy.
    pub(super) fn position(&self, copy: StreamId) -> Option<Offset> {
        self.shard.local_state().stream(copy).map(|stream| stream.next)
    }

    /// Takes one turn. It can be cancelled.
    pub(super) async fn copy(&mut self, copy: StreamId, spec: &RestoreSpec, pace: &mut Pace) -> Result<Turn> {
        if spec.extension.is_instant {
            return Ok(Turn::Complete);
        }
        let directory = self.directory.clone();
        let [source, target] = [&spec.source_name, &spec.name]
            .map(|name| StreamRef { tenant: spec.tenant.clone(), name: name.clone() });
        directory.cluster.check_replicated(&self.shard)?;
        directory.cluster.read_barrier(&self.shard).await?;
        // The source may be in a shard whose replica on this node is lagging.
        directory.states().sync(&directory.local.shards.route_stream(&source)).await?;
        let Some(start) = self.position(copy) else { return Ok(Turn::Paused) };
        let mut session = self.reads.range(&source, Layout::of_restore(spec), start..spec.end);
        let mut in_flight = InFlight::new(target.clone(), spec.bytes);
        let started = Instant::now();
        let read = async {
            while session.position() < spec.end && !self.is_turn_over(started) && pace.wait().await {
                let position = session.position();
                let Some(batch) = session.next().await else { break };
                let item = prepare(copy, spec, &source, position, batch?)?;
                pace.charge(item.header.bytes.into());
                self.appends.submit(&mut in_flight, item).await?;
                if position == start {
                    self.appends.commit_all(&mut in_flight).await?;
                    self.clear_error(copy, &target).await?;
                }
            }
            Ok(())
        };
        let read: Result<()> = read.await;
        self.appends.commit_all(&mut in_flight).await?;
        read.map(|()| if session.position() >= spec.end { Turn::Complete } else { Turn::Paused })
    }

    fn is_turn_over(&self, started: Instant) -> bool {
        started.elapsed() > TURN_DURATION && self.shard.local_state().restores().jobs().len() > 1
    }

    pub(super) async fn clear_error(&self, copy: StreamId, target: &StreamRef) -> Result<()> {
        if self.shard.local_state().restores().jobs().get(&copy).is_some_and(|job| job.error.is_some()) {
            let op = ControlOp::Restore(RestoreOp::Report { copy, error: None });
            self.directory.catalog.control(&self.shard, op, target).await?;
        }
        Ok(())
    }
}

/// Turns the source's batch at `position` into an append to the copy. The batch's bytes stay as they were first appended.
fn prepare(
    copy: StreamId,
    spec: &RestoreSpec,
    source: &StreamRef,
    position: Offset,
    read: ReadBatch,
) -> Result<AppendItem> {
    // A cluster that was restored with a separate position for each shard can have other records at the source's offsets.
    let is_later = spec.mode != RestoreMode::Untrim && read.time > spec.as_of;
    if is_later || read.base != position || read.base.plus(read.records.into()) > spec.end {
        let message = format!(
            "stream {source} no longer has the records from offset {position} that the restore was planned for; cancel it"
        );
        return Err(Error::new(Code::NotCovered, message));
    }
    let batch = stored_batch(source, read.batch)?;
    let header =
        BatchHeader { producer: None, match_offset: Some(position), ..BatchHeader::of(copy, &batch) };
    Ok(AppendItem { header, batch: batch.into_bytes() })
}
