//! Appends the batches of a background job, a restore or a compaction pass, without crowding out the clients or the archiver.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{Code, Error, Result, StreamRef};
use duramen_replication::shard::Shard;
use duramen_shards::catalog::{Catalog, OwnBatch};
use duramen_shards::cluster::Cluster;
use duramen_shards::errors::corrupt;
use duramen_shards::local::LocalNode;
use duramen_types::batch::{self, Batch};
use duramen_types::{AppendItem, Index};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The limits for batches that are proposed and not yet committed. Other appends to the shard queue after them.
const MAX_IN_FLIGHT_BYTES: u64 = 8 << 20;
const MAX_IN_FLIGHT_BATCHES: usize = 4096;
/// A job may run this far ahead of its rate or catch up this much, so that small batches don't need a timer each.
const PACE_TOLERANCE: Duration = Duration::from_millis(20);
/// The disk space and the archive's lag are checked each time this many bytes were copied.
const CHECK_BYTES: u64 = 4 << 20;
/// How far the copying may run ahead of the archive. That lag also delays the backup of the shard's other streams.
const MAX_UNARCHIVED_BYTES: u64 = 256 << 20;
/// How long a job waits for disk space or for the archive before it fails.
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(15);
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Limits a job's bytes per second.
#[derive(Debug)]
pub struct RateLimit {
    rate: Option<NonZeroU64>,
    /// The job must not append before this time.
    pub resume_at: Instant,
}

impl RateLimit {
    pub fn new(rate: Option<NonZeroU64>) -> Self {
        Self { rate, resume_at: Instant::now() }
    }

    pub fn charge(&mut self, bytes: u64) {
        if let Some(rate) = self.rate {
            self.resume_at += self.resume_at.elapsed().saturating_sub(PACE_TOLERANCE);
            self.resume_at += Duration::from_secs_f64(bytes as f64 / rate.get() as f64);
        }
    }

    pub fn delay(&self) -> Duration {
        self.resume_at.saturating_duration_since(Instant::now())
    }

    pub async fn wait(&self) {
        if self.delay() > PACE_TOLERANCE {
            sleep_until(self.resume_at).await;
        }
    }
}

/// One job's proposed batches. Dropping it abandons them.
#[derive(Debug)]
pub struct InFlight {
    target: StreamRef,
    /// The estimated size of the whole job.
    job_bytes: u64,
    /// Oldest first, with their sizes.
    batches: VecDeque<(u64, OwnBatch)>,
    bytes: u64,
    next_check: u64,
}

impl InFlight {
    pub const fn new(target: StreamRef, job_bytes: u64) -> Self {
        Self { target, job_bytes, batches: VecDeque::new(), bytes: 0, next_check: 0 }
    }
}

/// Appends for consecutive jobs in one shard.
#[derive(Debug)]
pub struct BulkAppends {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    catalog: Arc<Catalog>,
    shard: Arc<Shard>,
    /// How errors refer to a job.
    job: &'static str,
    /// The bytes that all jobs have proposed.
    copied: u64,
    /// The value of `copied` and the end of the Raft log at each recent check, oldest first.
    checks: VecDeque<(u64, Index)>,
}

impl BulkAppends {
    pub const fn new(
        local: Arc<LocalNode>,
        cluster: Arc<Cluster>,
        catalog: Arc<Catalog>,
        shard: Arc<Shard>,
        job: &'static str,
    ) -> Self {
        Self { local, cluster, catalog, shard, job, copied: 0, checks: VecDeque::new() }
    }

    /// Proposes a batch, and waits until there is room for the next one.
    pub async fn submit(&mut self, in_flight: &mut InFlight, item: AppendItem) -> Result<()> {
        if self.copied >= in_flight.next_check {
            self.wait_for_capacity(in_flight.job_bytes).await?;
            in_flight.next_check = self.copied + CHECK_BYTES;
        }
        let bytes = u64::from(item.header.bytes);
        in_flight.batches.push_back((bytes, OwnBatch::propose(&self.shard, item)));
        in_flight.bytes += bytes;
        self.copied += bytes;
        while in_flight.bytes > MAX_IN_FLIGHT_BYTES || in_flight.batches.len() > MAX_IN_FLIGHT_BATCHES {
            self.commit_oldest(in_flight).await?;
        }
        // Batches from memory never suspend this task, which shares its thread with the clients.
        tokio::task::consume_budget().await;
        Ok(())
    }

    pub async fn commit_all(&self, in_flight: &mut InFlight) -> Result<()> {
        while !in_flight.batches.is_empty() {
            self.commit_oldest(in_flight).await?;
        }
        Ok(())
    }

    /// Waits for the oldest batch in flight. If it fails, the later ones are abandoned.
    async fn commit_oldest(&self, in_flight: &mut InFlight) -> Result<()> {
        let Some((bytes, batch)) = in_flight.batches.pop_front() else { return Ok(()) };
        in_flight.bytes -= bytes;
        self.catalog.wait_for_own(&in_flight.target, batch).await.inspect_err(|_| {
            in_flight.batches.clear();
            in_flight.bytes = 0;
        })
    }

    /// Waits while the archive lags, or while the job could take the last disk space from other writers.
    async fn wait_for_capacity(&mut self, job_bytes: u64) -> Result<()> {
        let local = &self.local;
        if local.has_archive() {
            while let Some(&(_, end)) =
                self.checks.front().filter(|(copied, _)| self.copied - copied > MAX_UNARCHIVED_BYTES)
            {
                timeout(CAPACITY_TIMEOUT, self.cluster.wait_until_archived(&self.shard, end))
                    .await
                    .map_err(|_| archive_is_lagging(self.job))?;
                self.checks.pop_front();
            }
            if self.checks.back().is_none_or(|(copied, _)| self.copied - copied >= CHECK_BYTES) {
                self.checks.push_back((self.copied, self.shard.view.progress().user_end));
            }
        }
        wait_for_disk_space(local, job_bytes, self.job).await
    }
}

/// Waits while copying this many bytes could take the last disk space from other writers.
pub async fn wait_for_disk_space(local: &LocalNode, bytes: u64, job: &str) -> Result<()> {
    let deadline = Instant::now() + CAPACITY_TIMEOUT;
    while local.wal.shortage() > 0 && local.wal.space().headroom / 2 < bytes {
        if Instant::now() >= deadline {
            return Err(Error::new(
                Code::DiskFull,
                format!("{job} is paused, because the leader's disk is nearly full"),
            ));
        }
        local.disk_space.request();
        sleep(DISK_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Turns a batch that was read from `stream` back into its stored form.
pub fn stored_batch(stream: &StreamRef, served: Bytes) -> Result<Batch> {
    batch::normalise(served)
        .and_then(|(_, bytes)| Batch::from_trusted(bytes))
        .map_err(|error| corrupt(stream, &error))
}

pub fn archive_is_lagging(job: &str) -> Error {
    Error::new(
        Code::Unavailable,
        format!("{job} is paused, because the archive is lagging; see `duramenctl archive status`"),
    )
}
