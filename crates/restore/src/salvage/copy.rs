//! Writes the new WAL: for each shard, the archived entries after the branch's start, then the survivors' entries.

use std::path::PathBuf;
use std::sync::Arc;

use duramen_archive::{Blocking, BranchView, HistoryPoint};
use duramen_types::{
    Entry, EntryBody, EntryHead, EntryId, FeatureLevel, HybridTime, NodeId, ShardId, Writer,
};
use duramen_wal::Record;
use duramen_wal::datadir::DataDir;

use super::SalvageOptions;
use super::error::{Result, SalvageError};
use super::replica::Location;
use super::selection::{Base, Conflict, Selection, select};
use super::survivor::{EntryReader, Survivors};
use crate::new_wal::NewWal;
use crate::{Error, Plan, plan};

/// The payload bytes that share one fsync.
const BATCH_BYTES: usize = 4 << 20;
/// The most entries that share one fsync.
const BATCH_ENTRIES: usize = 16_384;

/// The chosen entries of every shard, in shard order.
#[derive(Debug)]
pub(super) struct Tails(Vec<(Base, Selection)>);

impl Tails {
    pub(super) fn select(survivors: &Survivors, bases: Vec<Base>) -> Result<Self> {
        let dir = |survivor: usize| survivors.all[survivor].dir.clone();
        let selected = bases.into_iter().map(|base| match select(&base, &survivors.replicas(base.shard)) {
            Ok(selection) => Ok((base, selection)),
            Err(Conflict { index, survivor, other }) => Err(SalvageError::Conflict {
                shard: base.shard,
                index,
                dir: dir(survivor),
                other: other.map(dir),
            }),
        });
        selected.collect::<Result<_>>().map(Self)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(Base, Selection)> {
        self.0.iter()
    }

    /// The earliest time of a user entry that comes from a survivor.
    pub(super) fn first_user_time(&self) -> Option<HybridTime> {
        let first = |selection: &Selection| selection.entries.iter().find(|(_, slot)| slot.is_user)?.1.time;
        self.iter().filter_map(|(_, selection)| first(selection)).min()
    }

    /// The latest time that any shard has used or closed.
    pub(super) fn latest_time(&self) -> HybridTime {
        let latest = |(base, selection): &(Base, Selection)| {
            let last = selection.entries.iter().rev().find_map(|(_, slot)| slot.time);
            last.unwrap_or(base.point.time).max(base.closed)
        };
        self.iter().map(latest).max().unwrap_or_default()
    }

    /// Whether the entries can follow a branch that starts as `plan` says.
    pub(super) fn continue_from(&self, plan: &Plan) -> bool {
        self.first_user_time().is_none_or(|time| time > plan.time)
            && plan
                .shards
                .iter()
                .zip(self.iter())
                .all(|(planned, (base, _))| planned.cut.end <= base.point.end)
    }
}

/// Replaces the WAL in `dir`, which no node has used yet. The WAL is durable on `Ok`, which has the feature level that its entries need.
///
/// `archive` is the old branch with the start of the new one, or `None` without an archive.
pub(super) async fn write(
    dir: &DataDir,
    node: NodeId,
    archive: Option<(&BranchView, &Plan)>,
    tails: &Tails,
    survivors: &Survivors,
    options: &SalvageOptions,
) -> Result<FeatureLevel> {
    let mut level = FeatureLevel::BASE;
    let blocking = options.restore.blocking;
    let disk = Arc::clone(dir.disk());
    let folder = dir.wal();
    let clock = Arc::clone(&options.clock);
    let random = options.random.clone();
    let wal = Arc::new(run(blocking, move || Ok(NewWal::create(disk, &folder, node, clock, random)?)).await?);
    for (position, (base, selection)) in tails.iter().enumerate() {
        let shard = base.shard;
        let start = archive.map_or(HistoryPoint::genesis(shard), |(_, plan)| plan.shards[position].cut);
        let branch_time = archive.map_or(HybridTime::ZERO, |(_, plan)| plan.time);
        let mut writer = ShardWriter::new(Arc::clone(&wal), blocking, shard, start, branch_time);
        if let Some((view, _)) = archive.filter(|_| start.end < base.point.end) {
            let rows = view.shard(shard).await.map_err(Error::from)?;
            let mut entries = plan::history(view).entries(&rows, start.end..base.point.end);
            while let Some((id, _, entry)) = entries.next().await.map_err(Error::from)? {
                level = level.max(entry.body().feature_level());
                writer.push(id, &entry).await?;
            }
        }
        let mut locations = locations(selection, survivors);
        while let Some(batch) = next_batch(&mut locations) {
            for (id, entry) in read_batch(batch, options).await? {
                level = level.max(entry.body().feature_level());
                writer.push(id, &entry).await?;
            }
        }
        writer.finish(node).await?;
    }
    run(blocking, move || Ok(wal.finish()?)).await.map(|()| level)
}

type Located = (EntryId, PathBuf, Location);

pub(super) fn locations(selection: &Selection, survivors: &Survivors) -> impl Iterator<Item = Located> {
    selection.entries.iter().map(|(holder, slot)| {
        (slot.id, survivors.all[*holder].segment(&slot.location).to_owned(), slot.location)
    })
}

pub(super) async fn read_batch(
    batch: Vec<Located>,
    options: &SalvageOptions,
) -> Result<Vec<(EntryId, Entry)>> {
    let disk = Arc::clone(&options.restore.disk);
    let read = move || {
        let mut reader = EntryReader::default();
        batch.iter().map(|(id, path, location)| Ok((*id, reader.read(&*disk, path, location)?))).collect()
    };
    run(options.restore.blocking, read).await
}

pub(super) fn next_batch(locations: &mut impl Iterator<Item = Located>) -> Option<Vec<Located>> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while bytes < BATCH_BYTES
        && batch.len() < BATCH_ENTRIES
        && let Some(next) = locations.next()
    {
        bytes += next.2.length;
        batch.push(next);
    }
    (!batch.is_empty()).then_some(batch)
}

/// Writes one shard's records in batches.
struct ShardWriter {
    wal: Arc<NewWal>,
    blocking: Blocking,
    shard: ShardId,
    /// The time at which the new branch starts.
    branch_time: HybridTime,
    last: Option<EntryId>,
    pending: Vec<Record>,
    pending_bytes: usize,
}

impl ShardWriter {
    /// Entries before `start` count as purged: the node reads them from the archive.
    fn new(
        wal: Arc<NewWal>,
        blocking: Blocking,
        shard: ShardId,
        start: HistoryPoint,
        branch_time: HybridTime,
    ) -> Self {
        let last = start.end.previous().map(|index| EntryId { index, term: start.term });
        let pending = last.map(|id| Record::Purged { shard, id }).into_iter().collect();
        Self { wal, blocking, shard, branch_time, last, pending, pending_bytes: 0 }
    }

    async fn push(&mut self, id: EntryId, entry: &Entry) -> Result<()> {
        let is_obsolete = match entry.body() {
            // These would bring back the old voters, and let replicas purge entries that the new branch lacks.
            EntryBody::Membership(_) | EntryBody::Archived { .. } => true,
            // Every timed entry of a branch is later than the branch's start.
            EntryBody::Tick => entry.head().time <= self.branch_time,
            EntryBody::Blank | EntryBody::Append(_) | EntryBody::Control(_) | EntryBody::Rescue { .. } => {
                false
            }
        };
        let payload = match is_obsolete {
            // Stream ids are indexes, so the entry is replaced and not dropped.
            true => {
                Entry::new(EntryHead { time: HybridTime::ZERO, body: EntryBody::Blank }).payload().clone()
            }
            false => entry.payload().clone(),
        };
        self.pending_bytes += payload.len();
        self.pending.push(Record::Entry { shard: self.shard, id, payload });
        self.last = Some(id);
        if self.pending_bytes >= BATCH_BYTES || self.pending.len() >= BATCH_ENTRIES {
            self.flush().await?;
        }
        Ok(())
    }

    /// Makes `node` the sole voter of the log: all of the log is committed, and the node's first term follows the last entry's.
    async fn finish(mut self, node: NodeId) -> Result<()> {
        let Some(id) = self.last else { return Ok(()) };
        // `term u64 | voted for u64 | committed u8`, as in `docs/internals/format/`.
        let mut vote = Writer::new();
        vote.u64(id.term.get()).u64(node.get()).bool(false);
        self.pending.push(Record::Vote { shard: self.shard, bytes: vote.into_bytes().into() });
        self.pending.push(Record::Committed { shard: self.shard, id });
        self.flush().await
    }

    async fn flush(&mut self) -> Result<()> {
        let wal = Arc::clone(&self.wal);
        let records = std::mem::take(&mut self.pending);
        self.pending_bytes = 0;
        run(self.blocking, move || Ok(wal.write(records)?)).await
    }
}

async fn run<T: Send + 'static>(
    blocking: Blocking,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    blocking.run(work).await.map_err(|error| Error::Interrupted(error.to_string()))?
}
