//! Writes the WAL of a restore whose entries continue after the start of its branch.

use std::sync::Arc;

use duramen_archive::{Blocking, BranchView, HistoryPoint, Random};
use duramen_types::{
    Clock, Entry, EntryBody, EntryHead, EntryId, FeatureLevel, HybridTime, Index, NodeId, ShardId, Writer,
};
use duramen_wal::Record;
use duramen_wal::datadir::DataDir;

use crate::new_wal::NewWal;
use crate::transactions::Cutoff;
use crate::{Error, Result, plan};

/// The payload bytes that share one fsync.
pub(crate) const BATCH_BYTES: usize = 4 << 20;
/// The most entries that share one fsync.
pub(crate) const BATCH_ENTRIES: usize = 16_384;

pub(crate) struct TailWriter {
    wal: Arc<NewWal>,
    blocking: Blocking,
    node: NodeId,
    cutoff: Option<Cutoff>,
    level: FeatureLevel,
}

impl TailWriter {
    /// Replaces the WAL in `dir`, which no node has used yet.
    pub(crate) async fn create(
        dir: &DataDir,
        node: NodeId,
        cutoff: Option<Cutoff>,
        clock: Arc<dyn Clock>,
        random: Random,
        blocking: Blocking,
    ) -> Result<Self> {
        let disk = Arc::clone(dir.disk());
        let folder = dir.wal();
        let wal = run(blocking, move || NewWal::create(disk, &folder, node, clock, random)).await??;
        Ok(Self { wal: Arc::new(wal), blocking, node, cutoff, level: FeatureLevel::BASE })
    }

    /// Entries before `start` count as purged: the node reads them from the archive.
    pub(crate) fn shard(
        &mut self,
        shard: ShardId,
        start: HistoryPoint,
        branch_time: HybridTime,
    ) -> ShardWriter<'_> {
        let last = start.end.previous().map(|index| EntryId { index, term: start.term });
        let pending = last.map(|id| Record::Purged { shard, id }).into_iter().collect();
        ShardWriter { all: self, shard, branch_time, last, pending, pending_bytes: 0 }
    }

    /// Makes the WAL durable, and returns the feature level that its entries need.
    pub(crate) async fn finish(self) -> Result<FeatureLevel> {
        let Self { wal, blocking, level, .. } = self;
        run(blocking, move || wal.finish()).await??;
        Ok(level)
    }
}

/// Writes one shard's records in batches.
pub(crate) struct ShardWriter<'a> {
    all: &'a mut TailWriter,
    shard: ShardId,
    /// The time at which the new branch starts.
    branch_time: HybridTime,
    last: Option<EntryId>,
    pending: Vec<Record>,
    pending_bytes: usize,
}

impl ShardWriter<'_> {
    /// Copies the archived entries up to `end`.
    pub(crate) async fn push_archived(&mut self, view: &BranchView, end: Index) -> Result<()> {
        let start = self.last.map_or(Index::ZERO, |last| last.index.next());
        if start < end {
            let mut entries = plan::history(view).entries(&view.readable(self.shard).await?, start..end);
            while let Some((id, _, entry)) = entries.next().await? {
                self.push(id, &entry).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn push(&mut self, id: EntryId, entry: &Entry) -> Result<()> {
        self.all.level = self.all.level.max(entry.body().feature_level());
        let is_obsolete = match entry.body() {
            // These would bring back the old voters, and let replicas purge entries that the new branch lacks.
            EntryBody::Membership(_) | EntryBody::Archived { .. } => true,
            // Every timed entry of a branch is later than the branch's start.
            EntryBody::Tick => entry.head().time <= self.branch_time,
            EntryBody::Blank | EntryBody::Append(_) | EntryBody::Control(_) | EntryBody::Rescue { .. } => {
                false
            }
        };
        let payload = match self.all.cutoff {
            // Stream ids are indexes, so the entry is replaced and not dropped.
            _ if is_obsolete => {
                Entry::new(EntryHead { time: HybridTime::ZERO, body: EntryBody::Blank }).payload().clone()
            }
            Some(cutoff) => {
                let batches = Vec::from_iter(entry.batches().map(|(_, batch)| batch));
                Entry::with_batches(cutoff.rewrite(entry.head()), &batches).payload().clone()
            }
            None => entry.payload().clone(),
        };
        self.pending_bytes += payload.len();
        self.pending.push(Record::Entry { shard: self.shard, id, payload });
        self.last = Some(id);
        if self.pending_bytes >= BATCH_BYTES || self.pending.len() >= BATCH_ENTRIES {
            self.flush().await?;
        }
        Ok(())
    }

    /// Makes the node the sole voter of the log: all of the log is committed, and the node's first term follows the last entry's.
    pub(crate) async fn finish(mut self) -> Result<()> {
        let Some(id) = self.last else { return Ok(()) };
        // `term u64 | voted for u64 | committed u8`, as in `docs/internals/format/`.
        let mut vote = Writer::new();
        vote.u64(id.term.get()).u64(self.all.node.get()).bool(false);
        self.pending.push(Record::Vote { shard: self.shard, bytes: vote.into_bytes().into() });
        self.pending.push(Record::Committed { shard: self.shard, id });
        self.flush().await
    }

    async fn flush(&mut self) -> Result<()> {
        let wal = Arc::clone(&self.all.wal);
        let records = std::mem::take(&mut self.pending);
        self.pending_bytes = 0;
        run(self.all.blocking, move || wal.write(records)).await?
    }
}

pub(crate) async fn run<T: Send + 'static>(
    blocking: Blocking,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    blocking.run(work).await.map_err(|error| Error::Interrupted(error.to_string()))
}
