//! Copies a source's batches into the hidden copy of a restore.
//!
//! The copy's tail is the only record of progress. Each batch is appended with `match_offset`, so a repeated batch is rejected, and so
//! are the batches after a lost one. A turn can therefore be abandoned at any point.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{Code, Error, ReadBatch, Result, StreamRef};
use duramen_replication::shard::{Job, NotProposed, Outcome, Shard, Waiter};
use duramen_types::batch::{self, Batch};
use duramen_types::{
    AppendItem, BatchHeader, ControlOp, Index, Offset, RestoreMode, RestoreOp, RestoreSpec, StreamId,
};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{StreamRestores, lineage};
use crate::access_control::Throttle;
use crate::append::appended;
use crate::errors::corrupt;
use crate::local::LocalNode;

/// The limits for batches that are proposed and not yet committed. Other appends to the shard queue after them.
const MAX_IN_FLIGHT_BYTES: u64 = 8 << 20;
const MAX_IN_FLIGHT_BATCHES: usize = 4096;
/// The length of a turn, if the shard has other jobs.
pub(super) const TURN_DURATION: Duration = Duration::from_secs(5);
/// A turn ends if a rate limit delays it for longer than this.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// A job may run this far ahead of its rate or catch up this much, so that small batches don't need a timer each.
const PACE_TOLERANCE: Duration = Duration::from_millis(20);
/// The disk space and the archive's lag are checked each time this many bytes were copied.
const CHECK_BYTES: u64 = 4 << 20;
/// How far the copying may run ahead of the archive. That lag also delays the backup of the shard's other streams.
const MAX_UNARCHIVED_BYTES: u64 = 256 << 20;
/// How long a turn waits for disk space or for the archive before it fails.
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(15);
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(100);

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
    rate: Option<NonZeroU64>,
    throttle: Throttle,
    /// The job must not copy before this time.
    pub(super) resume_at: Instant,
}

impl Pace {
    pub(super) fn new(rate: Option<NonZeroU64>, throttle: Throttle) -> Self {
        Self { rate, throttle, resume_at: Instant::now() }
    }

    pub(super) fn charge(&mut self, bytes: u64) {
        self.throttle.charge(bytes);
        if let Some(rate) = self.rate {
            self.resume_at += self.resume_at.elapsed().saturating_sub(PACE_TOLERANCE);
            self.resume_at += Duration::from_secs_f64(bytes as f64 / rate.get() as f64);
        }
    }

    /// Waits until the next batch may be copied. Returns false if that would take too long.
    pub(super) async fn wait(&mut self) -> bool {
        match self.resume_at.saturating_duration_since(Instant::now()) {
            delay if delay > MAX_PAUSE => return false,
            delay if delay > PACE_TOLERANCE => sleep_until(self.resume_at).await,
            _ => {}
        }
        timeout(MAX_PAUSE, self.throttle.wait()).await.is_ok()
    }
}

/// The proposed batches of one turn, oldest first, with their sizes.
#[derive(Debug, Default)]
struct InFlight {
    batches: VecDeque<(u64, oneshot::Receiver<std::result::Result<Outcome, NotProposed>>)>,
    bytes: u64,
}

/// Copies for the jobs of one shard.
#[derive(Debug)]
pub(super) struct Copier {
    restores: Arc<StreamRestores>,
    shard: Arc<Shard>,
    /// The bytes that all jobs have proposed.
    copied: u64,
    /// The value of `copied` and the end of the Raft log at each recent check, oldest first.
    checks: VecDeque<(u64, Index)>,
}

impl Copier {
    pub(super) const fn new(restores: Arc<StreamRestores>, shard: Arc<Shard>) -> Self {
        Self { restores, shard, copied: 0, checks: VecDeque::new() }
    }

    /// The tail of the copy.
    pub(super) fn position(&self, copy: StreamId) -> Option<Offset> {
        self.shard.local_state().stream(copy).map(|stream| stream.next)
    }

    /// Takes one turn. It can be cancelled.
    pub(super) async fn copy(&mut self, copy: StreamId, spec: &RestoreSpec, pace: &mut Pace) -> Result<Turn> {
        let restores = self.restores.clone();
        let [source, target] = [&spec.source_name, &spec.name]
            .map(|name| StreamRef { tenant: spec.tenant.clone(), name: name.clone() });
        restores.cluster.check_replicated(&self.shard)?;
        restores.cluster.read_barrier(&self.shard).await?;
        // The source may be in a shard whose replica on this node is lagging.
        restores.cluster.read_barrier(restores.local.shards.of_stream(&source)).await?;
        let Some(start) = self.position(copy) else { return Ok(Turn::Paused) };
        let (stream, offsets) = lineage::locate(spec, start);
        let mut session = restores.reads.range(&source, stream, offsets);
        let mut in_flight = InFlight::default();
        let started = Instant::now();
        let mut next_check = 0;
        let read = async {
            while session.position() < spec.end && !self.is_turn_over(started) && pace.wait().await {
                if self.copied >= next_check {
                    self.wait_for_capacity(spec).await?;
                    next_check = self.copied + CHECK_BYTES;
                }
                let position = session.position();
                let Some(batch) = session.next().await else { break };
                let item = prepare(copy, spec, &source, position, batch?)?;
                let (sender, outcome) = oneshot::channel();
                let bytes = u64::from(item.header.bytes);
                self.shard.submit(Job::Append(item, Waiter::for_outcome(sender)));
                in_flight.batches.push_back((bytes, outcome));
                in_flight.bytes += bytes;
                self.copied += bytes;
                pace.charge(bytes);
                if position == start {
                    self.commit_oldest(&mut in_flight, &target).await?;
                    self.clear_error(copy, &target).await?;
                }
                while in_flight.bytes > MAX_IN_FLIGHT_BYTES || in_flight.batches.len() > MAX_IN_FLIGHT_BATCHES
                {
                    self.commit_oldest(&mut in_flight, &target).await?;
                }
                // Batches from memory never suspend this task, which shares its thread with the clients.
                tokio::task::consume_budget().await;
            }
            Ok(())
        };
        let read: Result<()> = read.await;
        while !in_flight.batches.is_empty() {
            self.commit_oldest(&mut in_flight, &target).await?;
        }
        read.map(|()| if session.position() >= spec.end { Turn::Complete } else { Turn::Paused })
    }

    fn is_turn_over(&self, started: Instant) -> bool {
        started.elapsed() > TURN_DURATION && self.shard.local_state().restores().jobs().len() > 1
    }

    /// Waits for the oldest batch in flight. If it fails, the later ones are abandoned.
    async fn commit_oldest(&self, in_flight: &mut InFlight, target: &StreamRef) -> Result<()> {
        let Some((bytes, outcome)) = in_flight.batches.pop_front() else { return Ok(()) };
        in_flight.bytes -= bytes;
        let outcome = self.restores.catalog.outcome(target.name.as_str(), outcome).await;
        outcome
            .and_then(|outcome| appended(target, &outcome, 0))
            .map(drop)
            .inspect_err(|_| *in_flight = InFlight::default())
    }

    pub(super) async fn clear_error(&self, copy: StreamId, target: &StreamRef) -> Result<()> {
        if self.shard.local_state().restores().jobs().get(&copy).is_some_and(|job| job.error.is_some()) {
            let op = ControlOp::Restore(RestoreOp::Report { copy, error: None });
            self.restores.catalog.control(&self.shard, op, target).await?;
        }
        Ok(())
    }

    /// Waits while the archive lags, or while the restore could take the last disk space from other writers.
    async fn wait_for_capacity(&mut self, spec: &RestoreSpec) -> Result<()> {
        let local = &self.restores.local;
        if local.has_archive() {
            while let Some(&(_, end)) =
                self.checks.front().filter(|(copied, _)| self.copied - copied > MAX_UNARCHIVED_BYTES)
            {
                timeout(CAPACITY_TIMEOUT, self.restores.cluster.wait_until_archived(&self.shard, end))
                    .await
                    .map_err(|_| archive_is_lagging())?;
                self.checks.pop_front();
            }
            if self.checks.back().is_none_or(|(copied, _)| self.copied - copied >= CHECK_BYTES) {
                self.checks.push_back((self.copied, self.shard.view.progress().user_end));
            }
        }
        wait_for_disk_space(local, spec.bytes).await
    }
}

/// Waits while copying this many bytes could take the last disk space from other writers.
pub(super) async fn wait_for_disk_space(local: &LocalNode, bytes: u64) -> Result<()> {
    let deadline = Instant::now() + CAPACITY_TIMEOUT;
    while local.wal.shortage() > 0 && local.wal.space().headroom / 2 < bytes {
        if Instant::now() >= deadline {
            return Err(Error::new(
                Code::DiskFull,
                "the restore is paused, because the leader's disk is nearly full",
            ));
        }
        local.disk_space.request();
        sleep(DISK_POLL_INTERVAL).await;
    }
    Ok(())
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

/// Turns a batch that was read from `stream` back into its stored form.
pub(super) fn stored_batch(stream: &StreamRef, served: Bytes) -> Result<Batch> {
    batch::normalise(served)
        .and_then(|(_, bytes)| Batch::from_trusted(bytes))
        .map_err(|error| corrupt(stream, &error))
}

pub(super) fn archive_is_lagging() -> Error {
    Error::new(
        Code::Unavailable,
        "the restore is paused, because the archive is lagging; see `duramenctl archive status`",
    )
}
