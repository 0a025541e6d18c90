//! Stream retention: proposes trims for streams that exceed their limit of age or size.
//!
//! Retention is never computed while entries are applied. The leader searches its hot index and proposes a `Trim`, which becomes part of
//! the history like any other entry. Age is measured in hybrid time, so records with old timestamps that are appended today do not expire
//! today. The clock ignores recent forward jumps ([`Age`]). Records that are older than the hot index are searched for in the archive.
//!
//! Records don't age between the target of a cluster restore and the restored cluster's first start.

mod trim_point;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Result, StreamRef};
use duramen_replication::shard::Shard;
use duramen_replication::time::Age;
use duramen_shards::archiving::ArchivedDowntime;
use duramen_shards::catalog::Catalog;
use duramen_shards::cluster::Cluster;
use duramen_shards::local::LocalNode;
use duramen_state::{Downtime, ShardState};
use duramen_types::{ControlOp, FeatureLevel, HybridTime, Offset, RetentionPolicy, ShardId, StreamId};
use parking_lot::Mutex;

use self::trim_point::{LimitedStream, SearchPosition, TrimSearch};
use crate::read::Reads;
use crate::topics::reconciler::is_outdated;

/// How often the streams are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The first pause between two checks for a restored shard that this node has begun to lead.
const MIN_EPOCH_PAUSE: Duration = Duration::from_millis(50);
/// How long the size limit of a compacted stream waits for the first pass after a cluster restore.
const MAX_WAIT_FOR_PASS: Duration = Duration::from_secs(24 * 3600);

/// The last results for each stream that has a size limit.
type SearchPositions = HashMap<StreamId, SearchPosition>;

/// Trims the streams of the shards that this node leads.
#[derive(Debug)]
pub struct Retention {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    catalog: Arc<Catalog>,
    reads: Arc<Reads>,
    /// `None` until it is loaded.
    archived_downtime: Mutex<Option<ArchivedDowntime>>,
}

impl Retention {
    pub const fn new(
        local: Arc<LocalNode>,
        cluster: Arc<Cluster>,
        catalog: Arc<Catalog>,
        reads: Arc<Reads>,
    ) -> Self {
        Self { local, cluster, catalog, reads, archived_downtime: Mutex::new(None) }
    }

    /// Checks all streams with a retention limit regularly. It never returns.
    pub async fn run(self, age: Age) {
        futures::join!(self.end_downtime(), self.load_archived_downtime(), self.check_regularly(age));
    }

    /// Begins the epoch of each restored shard that has an age limit, which records its downtime. Age limits apply only after that.
    ///
    /// Without an archive, every shard records it, because nothing else could if a stream gets an age limit after another restore.
    async fn end_downtime(&self) {
        let has_age_limit = |shard: &Shard| {
            shard.local_state().streams().any(|(_, stream)| stream.config.retention.age_seconds.is_some())
        };
        let mut pause = MIN_EPOCH_PAUSE;
        self.local.history.later_than(None).await;
        loop {
            for shard in self.local.shards.data_replicas() {
                if let Some(op) = shard.view.pending_epoch()
                    && shard.is_leader()
                    && (has_age_limit(shard) || !self.local.has_archive())
                    && let Err(error) = self.catalog.control_shard(shard, op, "leader epoch").await
                {
                    tracing::debug!(shard = %shard.id, %error, "failed to begin the epoch; retrying");
                }
            }
            tokio::time::sleep(pause).await;
            pause = CHECK_INTERVAL.min(pause + pause / 8);
        }
    }

    /// Returns once every period has an end.
    async fn load_archived_downtime(&self) {
        let (Some(archive), Some(_)) = (&self.local.archive, &self.local.description.cut) else {
            *self.archived_downtime.lock() = Some(ArchivedDowntime::default());
            return;
        };
        loop {
            match archive.downtime().await {
                Ok(archived) => {
                    let is_final = archived.periods.iter().all(|period| period.end < HybridTime::MAX);
                    *self.archived_downtime.lock() = Some(archived);
                    if is_final {
                        return;
                    }
                }
                // The health check `archive` reports a store that fails.
                Err(error) => {
                    tracing::debug!(%error, "failed to read the downtime of earlier restores; retrying")
                }
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// `None` while a period is unknown or has not ended. No record is trimmed for its age until then.
    fn downtime(&self, shard: &Shard) -> Option<Downtime> {
        if shard.view.pending_epoch().is_some() {
            return None;
        }
        let recorded = shard.local_state().downtime();
        let archived = self.archived_downtime.lock();
        let ArchivedDowntime { since, periods } = archived.as_ref()?;
        let mut downtime = recorded.completed_by(periods);
        if let Some(cut) = self.local.description.cut {
            // At feature level 1, only this node may know of a restore that has created no branch.
            downtime = downtime.completed_by(self.local.first_start.map(|started| cut..started).as_slice());
            if recorded.may_be_incomplete() {
                // Nothing has all periods before that time, so the age of earlier records starts again.
                let unknown = HybridTime::ZERO..since.or(recorded.start()).unwrap_or(cut);
                downtime = downtime.completed_by(&[unknown]);
            }
        }
        (downtime.end() != Some(HybridTime::MAX)).then_some(downtime)
    }

    async fn check_regularly(&self, mut age: Age) {
        let mut found: HashMap<ShardId, SearchPositions> = HashMap::new();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            // The clock needs regular samples, even while this node leads nothing.
            age.now();
            for shard in self.local.shards.data_replicas().iter().filter(|shard| shard.is_leader()) {
                self.retain_streams(shard, &mut age, found.entry(shard.id).or_default()).await;
            }
        }
    }

    async fn retain_streams(&self, shard: &Arc<Shard>, age: &mut Age, found: &mut SearchPositions) {
        if self.local.shards.is_being_recovered(shard.id) {
            return;
        }
        let is_just_restored = shard.view.pending_epoch().is_some();
        let limited: Vec<LimitedStream> = {
            let state = shard.local_state();
            found.retain(|stream, _| state.stream(*stream).is_some());
            let limited = state.streams().filter(|(id, stream)| {
                stream.trimmed < stream.next
                    && stream.config.retention != RetentionPolicy::default()
                    && !stream.name.is_hidden()
                    && state.restores().of_live(*id).is_none()
                    && state.mirrors().partition(*id).is_none()
                    && state.kafka().topics.of(*id, stream).config.allows_deletion()
            });
            let mut limited =
                Vec::from_iter(limited.map(|(id, stream)| LimitedStream::of(&state, id, stream)));
            let now = age.now();
            for stream in &mut limited {
                if awaits_pass(&state, stream.id, is_just_restored, now) {
                    stream.policy.bytes = None;
                }
            }
            limited
        };
        let downtime = self.downtime(shard);
        if let Some(end) = downtime.as_ref().and_then(Downtime::end).filter(|end| *end > age.now()) {
            // The clock has taken the downtime for a jump, which must not be subtracted twice.
            *age = Age::new(Arc::clone(self.local.clock.wall()), end);
        }
        let now = age.now();
        let mut unavailable = BTreeSet::new();
        for stream in limited {
            let cutoff = stream
                .policy
                .age_seconds
                .zip(downtime.as_ref())
                .map(|(age, downtime)| downtime.time_at_age(now, Duration::from_secs(age)));
            if let Err(error) = self.retain_stream(shard, &stream, cutoff, found, &mut unavailable).await {
                tracing::warn!(
                    shard = %shard.id, stream = %stream.name, %error,
                    "failed to enforce the stream's retention; retrying"
                );
            }
        }
    }

    async fn retain_stream(
        &self,
        shard: &Arc<Shard>,
        stream: &LimitedStream,
        cutoff: Option<HybridTime>,
        found: &mut SearchPositions,
        unavailable: &mut BTreeSet<ShardId>,
    ) -> Result<()> {
        let cutoff = if cutoff.is_some() && self.cluster.has_wrong_clock() { None } else { cutoff };
        let known = found.entry(stream.id).or_default();
        let to = TrimSearch { reads: &self.reads, shard, stream, known }.run(cutoff).await?;
        if to > stream.trimmed && self.has_same_limits(shard, stream, unavailable).await? {
            tracing::debug!(shard = %shard.id, stream = %stream.name, %to, "trimming the stream to enforce its retention");
            let op = if shard.view.level() >= FeatureLevel::STREAM_RESTORE {
                ControlOp::RetentionTrim { stream: stream.id, to }
            } else {
                ControlOp::TrimStream { stream: stream.id, to }
            };
            self.catalog.control(shard, op, &stream.name).await?;
            warn_of_passed_cursors(shard, stream, to);
        }
        Ok(())
    }

    /// Whether no change has come since the snapshot of the stream, including one that has reached only other partitions.
    ///
    /// The records had then exceeded the limit while it applied, even if a change is committed before the trim.
    ///
    /// `unavailable` has the shards that have failed to respond in this check, so that it waits for each only once.
    async fn has_same_limits(
        &self,
        shard: &Shard,
        stream: &LimitedStream,
        unavailable: &mut BTreeSet<ShardId>,
    ) -> Result<bool> {
        if let Some(version) = stream.version {
            let topic = StreamRef { tenant: stream.name.tenant.clone(), name: stream.name.name.topic() };
            let first = self.local.shards.id_of_stream(&topic);
            if unavailable.contains(&first) {
                return Ok(false);
            }
            let outdated = Box::pin(is_outdated(self.cluster.states(), &stream.name, version)).await;
            if outdated.inspect_err(|_| _ = unavailable.insert(first))? {
                return Ok(false);
            }
        }
        // An isolated leader doesn't know that it was replaced, and would forward the trim once it reaches its successor.
        if unavailable.contains(&shard.id) {
            return Ok(false);
        }
        self.cluster.read_barrier(shard).await.inspect_err(|_| _ = unavailable.insert(shard.id))?;
        let state = shard.local_state();
        let version = state.kafka().topics.get(stream.id).map(|topic| topic.version);
        Ok(version == stream.version
            && state.stream(stream.id).is_some_and(|found| found.config.retention == stream.stored_policy))
    }
}

/// Whether a compacted stream has had no pass since a recent cluster restore.
///
/// A restore may undo passes. The records that those had removed then count against the size limit again, and would displace the latest
/// records of other keys.
fn awaits_pass(state: &ShardState, id: StreamId, is_just_restored: bool, now: HybridTime) -> bool {
    if !state.kafka().topics.get(id).is_some_and(|topic| topic.config.has_compaction()) {
        return false;
    }
    let last_pass = state.compaction().image(id).map(|image| image.mark().finished);
    let recent_restore = state.downtime().end().filter(|end| now.since(*end) < MAX_WAIT_FOR_PASS);
    is_just_restored || last_pass < recent_restore
}

/// Names each cursor once, when it falls behind the first readable offset.
fn warn_of_passed_cursors(shard: &Shard, stream: &LimitedStream, to: Offset) {
    let state = shard.local_state();
    let all = state.stream(stream.id).into_iter().flat_map(|found| &found.cursors);
    let layout = state.layout(stream.id);
    let cursors: Vec<_> = all
        .filter(|(_, cursor)| cursor.offset >= stream.trimmed && layout.count(cursor.offset..to) > 0)
        .map(|(name, _)| name.as_str())
        .collect();
    if !cursors.is_empty() {
        tracing::warn!(stream = %stream.name, ?cursors, "retention has deleted unconsumed records");
    }
}
