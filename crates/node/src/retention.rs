//! Stream retention: proposes trims for streams that exceed their limit of age or size.
//!
//! Retention is never computed while entries are applied. The leader searches its hot index and proposes a `Trim`, which becomes part of
//! the history like any other entry. Age is measured in hybrid time, so records with old timestamps that are appended today do not expire
//! today. The clock ignores recent forward jumps ([`Age`]). Records that are older than the hot index are searched for in the archive.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Result, StreamRef};
use duramen_archive::BytesBefore;
use duramen_replication::index::{Kept, Limit};
use duramen_replication::shard::Shard;
use duramen_replication::time::Age;
use duramen_types::{ControlOp, FeatureLevel, HybridTime, Offset, RetentionPolicy, ShardId, StreamId};

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::errors::corrupt;
use crate::local::LocalNode;

/// How often the streams are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// For each stream whose size limit falls in the archive: the last position found, from which the next search continues.
type SearchPositions = HashMap<StreamId, BytesBefore>;

/// A snapshot of a stream that has a retention limit.
struct LimitedStream {
    id: StreamId,
    name: StreamRef,
    policy: RetentionPolicy,
    trimmed: Offset,
    next: Offset,
    bytes: u64,
}

/// Trims the streams of the shards that this node leads.
#[derive(Debug)]
pub(crate) struct Retention {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    catalog: Arc<Catalog>,
}

impl Retention {
    pub(crate) const fn new(local: Arc<LocalNode>, cluster: Arc<Cluster>, catalog: Arc<Catalog>) -> Self {
        Self { local, cluster, catalog }
    }

    /// Checks all streams with a retention limit regularly. It never returns.
    pub(crate) async fn run(self, mut age: Age) {
        let mut found: HashMap<ShardId, SearchPositions> = HashMap::new();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let now = age.now();
            for shard in self.local.shards.data().iter().filter(|shard| shard.is_leader()) {
                self.retain_streams(shard, now, found.entry(shard.id).or_default()).await;
            }
        }
    }

    async fn retain_streams(&self, shard: &Arc<Shard>, now: HybridTime, found: &mut SearchPositions) {
        let limited: Vec<LimitedStream> = {
            let state = shard.view.state.read();
            found.retain(|stream, _| state.stream(*stream).is_some());
            let limited = state.streams().filter(|(id, stream)| {
                stream.trimmed < stream.next
                    && stream.config.retention != RetentionPolicy::default()
                    && !stream.name.is_restoring()
                    && state.restores().of_live(*id).is_none()
                    && state.kafka().topics.of(*id, stream).config.allows_deletion()
            });
            limited
                .map(|(id, stream)| LimitedStream {
                    id,
                    name: StreamRef { tenant: stream.tenant.clone(), name: stream.name.clone() },
                    policy: stream.config.retention,
                    trimmed: stream.trimmed,
                    next: stream.next,
                    bytes: stream.appended_bytes,
                })
                .collect()
        };
        for stream in limited {
            if let Err(error) = self.retain_stream(shard, &stream, now, found).await {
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
        now: HybridTime,
        found: &mut SearchPositions,
    ) -> Result<()> {
        let mut to = stream.trimmed;
        let excess = stream.policy.bytes.map_or(0, |limit| stream.bytes.saturating_sub(limit));
        if excess > 0 {
            // Keep the batches that lie entirely within the newest `limit` bytes.
            to = to.max(self.first_kept(shard, stream, Limit::Bytes(excess), found).await?);
        }
        if let Some(age) = stream.policy.age_seconds.filter(|_| !self.cluster.has_wrong_clock()) {
            let cutoff = now.before(Duration::from_secs(age));
            to = to.max(self.first_kept(shard, stream, Limit::Later(cutoff), found).await?);
        }
        if to > stream.trimmed {
            tracing::debug!(shard = %shard.id, stream = %stream.name, %to, "trimming the stream to enforce its retention");
            let op = if shard.view.level() >= FeatureLevel::STREAM_RESTORE {
                ControlOp::RetentionTrim { stream: stream.id, to }
            } else {
                ControlOp::TrimStream { stream: stream.id, to }
            };
            self.catalog.control(shard, op, &stream.name).await?;
        }
        Ok(())
    }

    /// The first offset that the limit keeps. If that can't be determined, it returns the current trim point, so nothing is trimmed.
    async fn first_kept(
        &self,
        shard: &Arc<Shard>,
        stream: &LimitedStream,
        limit: Limit,
        found: &mut SearchPositions,
    ) -> Result<Offset> {
        let LimitedStream { id, trimmed, next, .. } = *stream;
        let (view, name) = (Arc::clone(&shard.view), stream.name.clone());
        let kept = self.local.blocking.run(move || view.index.first_kept(id, limit));
        let kept = kept.await.map_err(|error| corrupt(&name, &error))?;
        let first = match kept.map_err(|error| corrupt(&name, &error))? {
            Kept::From(row) => return Ok(row.base),
            // An age limit may trim everything. A batch that alone exceeds the size limit stays until the next one arrives.
            Kept::Nothing { last } => {
                return Ok(match (limit, last) {
                    (Limit::Bytes(_), Some(last)) => last.base,
                    (Limit::Bytes(_) | Limit::Later(_), _) => next,
                });
            }
            Kept::NotCovered { first } => first,
        };
        let local = first.map_or(next, |row| row.base);
        // Entries in a gap between the archive and the hot index have an unknown size, so nothing is trimmed while there is one.
        let known = local > trimmed && !shard.has_gap();
        let Some(archive) = self.local.archive.as_ref().filter(|_| known) else { return Ok(trimmed) };
        match limit {
            Limit::Later(time) => {
                let kept = archive.first_later(shard.id, id, trimmed..local, time).await?;
                Ok(kept.unwrap_or(local))
            }
            Limit::Bytes(bytes) => {
                let behind =
                    BytesBefore { offset: local, bytes: first.map_or(stream.bytes, |row| row.before) };
                let known =
                    found.get(&id).copied().filter(|known| known.bytes <= bytes && known.offset >= trimmed);
                let kept = archive.first_within(shard.id, id, trimmed, known, behind, bytes).await?;
                found.insert(id, kept);
                // Only a batch that alone exceeds the limit could leave nothing.
                Ok(if kept.offset < next { kept.offset } else { trimmed })
            }
        }
    }
}
