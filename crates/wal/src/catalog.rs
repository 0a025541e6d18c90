//! The in-memory index of the written WAL: each shard's state and the segment that holds each entry, built by applying every written
//! record.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;
use duramen_types::{EntryId, Index, ShardId, Term};

use crate::disk::File;
use crate::format::{RECORD_HEAD_BYTES, RecordView, Row, Run, SegmentHeader, ShardSummary, Summary};
use crate::table::SegmentTable;

/// The WAL segments, and for each shard the segment that holds each of its entries.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    pub(crate) segments: BTreeMap<u64, Segment>,
    pub(crate) shards: BTreeMap<ShardId, ShardLog>,
}

/// One segment file.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) header: SegmentHeader,
    pub(crate) path: PathBuf,
    pub(crate) file: File,
    /// The file's length.
    pub(crate) bytes: u64,
    /// The sequence number after the segment's last frame.
    pub(crate) end_frame: u64,
    pub(crate) index: SegmentIndex,
}

/// The index of a segment's records.
#[derive(Debug)]
pub(crate) enum SegmentIndex {
    Open(SegmentTable),
    Sealed(Summary),
}

/// The location of an entry's record.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RecordLocation {
    Row(Row),
    /// In the row page of this run.
    Page(Run),
}

impl Segment {
    pub(crate) fn is_sealed(&self) -> bool {
        matches!(self.index, SegmentIndex::Sealed(_))
    }

    pub(crate) fn locate(&self, shard: ShardId, id: EntryId) -> Option<RecordLocation> {
        match &self.index {
            SegmentIndex::Open(table) => table.row(shard, id).map(RecordLocation::Row),
            SegmentIndex::Sealed(summary) => {
                let summary = summary.0.get(&shard)?;
                if let Some(run) = run_of(&summary.runs, id) {
                    return Some(RecordLocation::Page(run));
                }
                let displaced = summary.displaced.iter().find(|displaced| displaced.id == id)?;
                displaced.row.map(RecordLocation::Row)
            }
        }
    }

    /// Sums the payload lengths of the entries of `term` in `range`. Runs that only partly overlap `range` are not summed. They are
    /// returned with the overlapping rows of their pages.
    pub(crate) fn payload_bytes(
        &self,
        shard: ShardId,
        term: Term,
        range: &Range<Index>,
    ) -> (u64, Vec<(Run, Range<usize>)>) {
        let mut bytes = 0_u64;
        let mut parts = Vec::new();
        let summary = match &self.index {
            SegmentIndex::Open(table) => return (table.payload_bytes(shard, term, range), parts),
            SegmentIndex::Sealed(summary) => summary.0.get(&shard),
        };
        for run in summary.into_iter().flat_map(|summary| &summary.runs).filter(|run| run.term == term) {
            let start = range.start.max(run.first);
            let end = range.end.min(run.end());
            let row = |index: Index| usize::try_from(index.since(run.first)).unwrap_or(usize::MAX);
            if start >= end {
                continue;
            }
            if start == run.first && end == run.end() {
                bytes = bytes.saturating_add(run.bytes);
            } else {
                parts.push((*run, row(start)..row(end)));
            }
        }
        (bytes, parts)
    }

    /// The average size in bytes of an entry's record, per shard. Empty unless the segment is sealed.
    pub(crate) fn average_payloads(&self) -> BTreeMap<ShardId, u64> {
        let SegmentIndex::Sealed(summary) = &self.index else { return BTreeMap::new() };
        let mut averages = BTreeMap::new();
        for (shard, summary) in &summary.0 {
            let bytes: u64 = summary.runs.iter().map(|run| run.bytes).fold(0, u64::saturating_add);
            let count: u64 = summary.runs.iter().map(|run| u64::from(run.count)).sum();
            averages.insert(*shard, bytes / count.max(1) + RECORD_HEAD_BYTES as u64);
        }
        averages
    }

    /// Per shard, the half-open range of indexes from the first to the last entry that was written here.
    pub(crate) fn ranges(&self) -> BTreeMap<ShardId, Range<Index>> {
        match &self.index {
            SegmentIndex::Open(table) => table.ranges(),
            SegmentIndex::Sealed(summary) => summary
                .0
                .iter()
                .filter_map(|(shard, summary)| {
                    Some((*shard, summary.runs.first()?.first..summary.runs.last()?.end()))
                })
                .collect(),
        }
    }
}

fn run_of(runs: &[Run], id: EntryId) -> Option<Run> {
    let after = runs.partition_point(|run| run.first <= id.index);
    let run = runs.get(after.checked_sub(1)?)?;
    (run.term == id.term && id.index < run.end()).then_some(*run)
}

/// One shard's written log.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardLog {
    pub(crate) vote: Option<Bytes>,
    pub(crate) committed: Option<EntryId>,
    pub(crate) purged: Option<EntryId>,
    /// The extents of the log, keyed by first index.
    pub(crate) extents: BTreeMap<Index, Extent>,
    /// The segment that holds a displaced entry.
    pub(crate) displaced: BTreeMap<EntryId, u64>,
}

/// Consecutive entries of one term in one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) end: Index,
    pub(crate) term: Term,
    pub(crate) segment: u64,
}

impl Catalog {
    /// Applies a record that was written to `segment`.
    pub(crate) fn apply(&mut self, record: &RecordView<'_>, segment: u64) -> Result<(), String> {
        match *record {
            RecordView::Entry { shard, id, .. } => {
                let log = self.shards.entry(shard).or_default();
                log.insert(id.index..id.index.next(), id.term, segment)
                    .map_err(|why| format!("shard {shard}: {why}"))?;
            }
            RecordView::Truncate { shard, from } => self.shard(shard).truncate(from),
            RecordView::Displaced { shard, id } => self.shard(shard).displace(id, None),
            RecordView::DisplacedCopy { shard, id, .. } => self.shard(shard).displace(id, Some(segment)),
            RecordView::Released { shard, id } => {
                self.shard(shard).displaced.remove(&id);
            }
            RecordView::Vote { shard, bytes } => {
                let log = self.shard(shard);
                if log.vote.as_deref() != Some(bytes) {
                    log.vote = Some(Bytes::copy_from_slice(bytes));
                }
            }
            RecordView::Committed { shard, id } => self.shard(shard).committed = Some(id),
            RecordView::Purged { shard, id } => self.shard(shard).purge(id),
        }
        Ok(())
    }

    /// Applies a sealed segment's summary. The result is the same as calling [`Catalog::apply`] for each of its records.
    pub(crate) fn apply_summary(&mut self, summary: &Summary, segment: u64) -> Result<(), String> {
        for (shard, summary) in &summary.0 {
            self.shard(*shard)
                .apply_summary(summary, segment)
                .map_err(|why| format!("shard {shard}: {why}"))?;
        }
        Ok(())
    }

    /// Checks that no entry is missing between the purged prefix and the last entry.
    pub(crate) fn check(&self) -> Result<(), String> {
        for (shard, log) in &self.shards {
            let mut expected = log.first();
            for (first, extent) in &log.extents {
                if *first != expected {
                    return Err(format!("shard {shard} is missing entries {expected} to {first}"));
                }
                expected = extent.end;
            }
        }
        Ok(())
    }

    pub(crate) fn shard(&mut self, shard: ShardId) -> &mut ShardLog {
        self.shards.entry(shard).or_default()
    }
}

impl ShardLog {
    /// The first index that is, or would be, in the log.
    pub(crate) fn first(&self) -> Index {
        self.purged.map_or(Index::ZERO, |purged| purged.index.next())
    }

    /// The index after the last entry.
    pub(crate) fn end(&self) -> Index {
        self.extents.last_key_value().map_or(self.first(), |(_, extent)| extent.end)
    }

    /// The extent that contains `index`, with its first index.
    pub(crate) fn extent(&self, index: Index) -> Option<(Index, Extent)> {
        let (first, extent) = self.extents.range(..=index).next_back()?;
        (index < extent.end).then_some((*first, *extent))
    }

    /// The extents that overlap `range`, each with the overlapping part, from last to first.
    pub(crate) fn extents_in(&self, range: &Range<Index>) -> Vec<(Range<Index>, Extent)> {
        let before_end = self.extents.range(..range.end).rev();
        before_end
            .take_while(|(_, extent)| extent.end > range.start)
            .map(|(first, extent)| ((*first).max(range.start)..extent.end.min(range.end), *extent))
            .collect()
    }

    /// Adds entries. Entries that already exist with the same ids are relocated to `segment`.
    pub(crate) fn insert(&mut self, range: Range<Index>, term: Term, segment: u64) -> Result<(), String> {
        if let Some(mut last) = self.extents.last_entry() {
            let extent = last.get_mut();
            if extent.end == range.start && extent.term == term && extent.segment == segment {
                extent.end = range.end;
                return Ok(());
            }
        }
        self.remove_range(&range, term)?;
        self.extents.insert(range.start, Extent { end: range.end, term, segment });
        Ok(())
    }

    /// Removes `range` from the existing extents. Fails if an overlapping extent has a different term.
    fn remove_range(&mut self, range: &Range<Index>, term: Term) -> Result<(), String> {
        let overlapping: Vec<(Index, Extent)> = self
            .extents
            .range(..range.end)
            .rev()
            .take_while(|(_, extent)| extent.end > range.start)
            .map(|(first, extent)| (*first, *extent))
            .collect();
        if let Some((first, extent)) = overlapping.iter().find(|(_, extent)| extent.term != term) {
            return Err(format!(
                "entries {}..{} of term {term} overlap entries {first}..{} of term {}",
                range.start, range.end, extent.end, extent.term
            ));
        }
        for (first, extent) in overlapping {
            self.extents.remove(&first);
            if first < range.start {
                self.extents.insert(first, Extent { end: range.start, ..extent });
            }
            if range.end < extent.end {
                self.extents.insert(range.end, extent);
            }
        }
        Ok(())
    }

    fn truncate(&mut self, from: Index) {
        self.extents.split_off(&from);
        if let Some(mut last) = self.extents.last_entry() {
            let extent = last.get_mut();
            extent.end = extent.end.min(from);
        }
    }

    fn purge(&mut self, through: EntryId) {
        if self.purged.is_some_and(|purged| purged.index > through.index) {
            return;
        }
        self.purged = Some(through);
        let first = through.index.next();
        while let Some(extent) = self.extents.first_entry() {
            if *extent.key() >= first {
                break;
            }
            let extent = extent.remove();
            if extent.end > first {
                self.extents.insert(first, extent);
                break;
            }
        }
    }

    fn displace(&mut self, id: EntryId, segment: Option<u64>) {
        let held = segment.or_else(|| {
            self.extent(id.index)
                .filter(|(_, extent)| extent.term == id.term)
                .map(|(_, extent)| extent.segment)
        });
        // Without a location there is nothing to record: the entry was displaced earlier, or never written.
        if let Some(held) = held {
            self.displaced.insert(id, held);
        }
    }

    fn apply_summary(&mut self, summary: &ShardSummary, segment: u64) -> Result<(), String> {
        for displaced in &summary.displaced {
            self.displace(displaced.id, displaced.row.map(|_| segment));
        }
        if let Some(from) = summary.truncated_from {
            self.truncate(from);
        }
        for run in &summary.runs {
            self.insert(run.first..run.end(), run.term, segment)?;
        }
        for id in &summary.released {
            self.displaced.remove(id);
        }
        if let Some(purged) = summary.purged {
            self.purge(purged);
        }
        if summary.committed.is_some() {
            self.committed = summary.committed;
        }
        if summary.vote.is_some() {
            self.vote.clone_from(&summary.vote);
        }
        Ok(())
    }
}
