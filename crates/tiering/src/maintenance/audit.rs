//! Checks rewritten segments while their inputs still exist.
//!
//! A segment fails if it is corrupt, or if it lacks a batch that is needed again, as after `branch create --ignore-floor`. It then becomes
//! [suspect](duramen_archive::Store::suspect), so that the run sees its inputs instead, and puts them into the next base.

use std::collections::{BTreeMap, BTreeSet};

use duramen_archive::paths::{self, ShardFolder};
use duramen_archive::{History, HistoryError, ManifestLog, ObjectKey, Rewritten, Store, ViewRow};
use duramen_types::{BranchName, Hash, Index, SegmentId, ShardId};
use futures::TryStreamExt as _;

use super::liveness::Liveness;
use super::{MergeReport, Result};
use crate::expiry::Inventory;

const READ_CHUNK_BYTES: u64 = 8 << 20;

pub(super) struct Audit {
    /// The horizons by which the last run and this one sweep.
    swept: u64,
    sweeping: u64,
    /// Whether each segment that was read has its row's hash.
    hashed: BTreeMap<SegmentId, bool>,
    /// Whether each replaced segment that was read lacks a needed batch.
    lacking: BTreeMap<SegmentId, bool>,
    incomplete: BTreeSet<(BranchName, ShardId)>,
}

impl Audit {
    pub(super) const fn new(swept: u64, sweeping: u64) -> Self {
        Self {
            swept,
            sweeping,
            hashed: BTreeMap::new(),
            lacking: BTreeMap::new(),
            incomplete: BTreeSet::new(),
        }
    }

    pub(super) async fn check(
        &mut self,
        inventory: &Inventory,
        log: &ManifestLog,
        liveness: &Liveness,
        report: &mut MergeReport,
    ) -> Result<()> {
        let rows = log.rows();
        let end = rows.base().map_or(Index::ZERO, |base| base.tip.end);
        let mut position = log.start().end;
        let mut replaced = None;
        while position < end
            && let Some(row) = rows.containing(position).await?
        {
            position = row.end;
            let Some(rewritten) = Rewritten::of(row.id) else { continue };
            let segment = ViewRow::whole(log, row);
            let key = segment.key();
            let is_due = self.swept < rewritten.horizon && rewritten.horizon <= self.sweeping;
            let mut reader = None;
            if segment.row.is_thinned() {
                let replaced = match &replaced {
                    Some(replaced) => replaced,
                    None => &*replaced.insert(ReplacedEntries::list(log).await?),
                };
                // Whatever earlier audits have found, the sweep must not delete the last copy of a needed batch. An operator may have put
                // inputs back, and a rebuilt base may list a segment again.
                let has_inputs = replaced.overlap(&segment);
                reader = match reader_of_dropped(&inventory.history, &segment, liveness, has_inputs).await {
                    Err(error) if inventory.is_expected_loss(&error).await? => None,
                    Err(error) if error.is_damage() => liveness.revived(segment.row.first),
                    reader => reader?,
                };
            }
            if reader.is_none() && (!is_due || self.is_intact(log.store(), &segment).await?) {
                continue;
            }
            if log.store().suspect(&key) {
                // Its inputs may be rewritten segments too.
                position = segment.row.first;
            } else if let Some(branch) = reader {
                report.add_problem(format_args!(
                    "branch {branch} needs expired records that {key} lacks, or damage hides whether it does; put its inputs \
                     back, or delete the branch"
                ));
                self.incomplete.insert((log.branch().clone(), log.shard()));
            }
        }
        Ok(())
    }

    /// Whether no branch lacks records.
    pub(super) fn is_complete(&self) -> bool {
        self.incomplete.is_empty()
    }

    /// Whether a revived branch lacks records of this log. Its replaced objects may have some of them.
    pub(super) fn is_incomplete(&self, log: &ManifestLog) -> bool {
        self.incomplete.contains(&(log.branch().clone(), log.shard()))
    }

    /// Whether the object has the hash in its row. Each object is read once.
    pub(super) async fn is_intact(
        &mut self,
        store: &Store,
        segment: &ViewRow,
    ) -> duramen_archive::Result<bool> {
        if let Some(is_intact) = self.hashed.get(&segment.row.id) {
            return Ok(*is_intact);
        }
        let is_intact = match hash(store, segment).await {
            Err(error) if error.is_damage() => false,
            hash => hash? == segment.row.hash,
        };
        self.hashed.insert(segment.row.id, is_intact);
        Ok(is_intact)
    }

    /// Whether a retained branch can read a batch that this intact segment has dropped. Each segment is read once.
    pub(super) async fn lacks_needed_batch(
        &mut self,
        history: &History,
        segment: &ViewRow,
        liveness: &Liveness,
    ) -> Result<bool> {
        if let Some(is_lacking) = self.lacking.get(&segment.row.id) {
            return Ok(*is_lacking);
        }
        let is_lacking =
            segment.row.is_thinned() && reader_of_dropped(history, segment, liveness, true).await?.is_some();
        self.lacking.insert(segment.row.id, is_lacking);
        Ok(is_lacking)
    }
}

/// The entries of the stored segments that a base has replaced, as disjoint ranges from their first index to their end.
struct ReplacedEntries(BTreeMap<Index, Index>);

impl ReplacedEntries {
    async fn list(log: &ManifestLog) -> Result<Self> {
        let rows = log.rows();
        let mut ranges = BTreeMap::new();
        for folder in [
            ShardFolder::Segments.prefix(log.branch(), log.shard()),
            paths::merged_prefix(log.branch(), log.shard()),
        ] {
            let mut listed = log.store().list(&folder, None);
            while let Some(object) = listed.try_next().await? {
                if let Some(key @ ObjectKey::Segment { mut first, mut end, .. }) =
                    object.key.filter(ObjectKey::is_segment)
                    && !rows.lists(&key).await?
                {
                    while let Some((&start, &stop)) =
                        ranges.range(..=end).next_back().filter(|(_, stop)| **stop >= first)
                    {
                        ranges.remove(&start);
                        first = first.min(start);
                        end = end.max(stop);
                    }
                    ranges.insert(first, end);
                }
            }
        }
        Ok(Self(ranges))
    }

    fn overlap(&self, segment: &ViewRow) -> bool {
        self.0.range(..segment.row.end).next_back().is_some_and(|(_, end)| *end > segment.row.first)
    }
}

async fn hash(store: &Store, segment: &ViewRow) -> duramen_archive::Result<Hash> {
    let mut hasher = blake3::Hasher::new();
    for start in (0..segment.row.bytes).step_by(READ_CHUNK_BYTES as usize) {
        for piece in
            store.get_pieces(&segment.key(), start..segment.row.bytes.min(start + READ_CHUNK_BYTES)).await?
        {
            hasher.update(&piece);
        }
    }
    Ok(Hash::from_bytes(hasher.finalize().into()))
}

async fn reader_of_dropped<'a>(
    history: &History,
    segment: &ViewRow,
    liveness: &'a Liveness,
    has_inputs: bool,
) -> std::result::Result<Option<&'a BranchName>, HistoryError> {
    if !has_inputs && liveness.revived(segment.row.first).is_none() {
        return Ok(None);
    }
    let rows = history.open(segment).await?.all_stream_rows().await?;
    Ok(rows.iter().find_map(|row| liveness.reader_of_dropped(segment.dropped_at(row)?, row, has_inputs)))
}
