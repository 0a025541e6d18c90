//! Chooses where the next base of a manifest log ends, and which of its segments to rewrite. Writes nothing.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use duramen_archive::{
    BaseEnd, Expired, Floor, HistoryError, ManifestLog, Merging, SegmentReader, SegmentRow, Usage, ViewRow,
};
use duramen_failpoint::Tuning;
use duramen_types::{HybridTime, Index, ManifestNumber};

use super::liveness::Liveness;
use super::{MergeReport, Result, clock_jumps};
use crate::expiry::{DAY, Expiry, is_first_segment};

/// A base covers only manifests of this age, so that it seldom overtakes a writer or a follower.
const MIN_MANIFEST_AGE: Duration = Duration::from_secs(3600);
/// Adjacent segments below this size are merged.
const SMALL_SEGMENT_BYTES: u64 = 1 << 20;
/// How often all old segments are examined, because their records may have been trimmed since the last time.
const EXAMINATION_INTERVAL: Duration = DAY.saturating_mul(30);

/// The newest manifest that is old enough, or else the end of the current base. `None` if a base would have no rows.
pub(super) async fn base_end(log: &ManifestLog, is_hurried: bool) -> Result<Option<BaseEnd>> {
    let rows = log.rows();
    let old = if is_hurried { HybridTime::MAX } else { log.store().clock().now().before(MIN_MANIFEST_AGE) };
    let mut end = rows.base().map(BaseEnd::from);
    let mut candidates =
        rows.base().map_or(ManifestNumber::ZERO, |base| base.manifest.next())..log.next_number();
    while !candidates.is_empty() {
        let middle = candidates.start.plus(candidates.end.since(candidates.start) / 2);
        let manifest = match log.read(middle).await {
            // The log was opened, so a checkpoint has this manifest's rows.
            Err(error) if error.is_damage() => None,
            read => read?.filter(|manifest| manifest.number == middle),
        };
        if manifest.as_ref().is_some_and(|manifest| manifest.created > old) {
            candidates.end = middle;
        } else {
            end = manifest.as_ref().map(BaseEnd::from).or(end);
            candidates.start = middle.next();
        }
    }
    Ok(end.filter(|end| end.index > log.start().end))
}

/// The segments whose stream pages this run reads, to see whether they are worth thinning.
#[derive(Debug, Clone, Copy)]
pub(super) struct Examination {
    /// The times of the week-old horizon at the last run and now.
    after: HybridTime,
    until: HybridTime,
    /// The age of this run's horizon, if it examines all segments that start before `until`.
    all: Option<u64>,
    /// One dead batch is enough to thin a segment.
    erases: bool,
}

impl Examination {
    pub(super) fn due(floor: &Floor, week_old: Option<&Floor>) -> Self {
        let (after, last) = floor
            .merging
            .as_ref()
            .map(|merging| (merging.examined, merging.examined_all))
            .unwrap_or_default();
        let until = week_old.map_or(HybridTime::ZERO, |old| old.time);
        let is_due = until > HybridTime::ZERO
            && last.is_none_or(|last| floor.age_seconds >= last + EXAMINATION_INTERVAL.as_secs());
        let all = (is_due || floor.is_hurried()).then_some(floor.age_seconds);
        Self { after, until, all, erases: floor.erasure().continuous || floor.is_hurried() }
    }

    fn includes(self, row: &SegmentRow) -> bool {
        match self.all {
            Some(_) => row.first_time <= self.until,
            None => self.after < row.last_time && row.last_time <= self.until,
        }
    }

    pub(super) fn record(self, merging: &mut Merging) {
        merging.examined = self.after.max(self.until);
        merging.examined_all = self.all.or(merging.examined_all);
    }
}

pub(super) struct Planner<'a> {
    pub expiry: &'a Expiry,
    pub log: &'a ManifestLog,
    pub liveness: &'a Liveness,
    pub examination: Examination,
}

/// Adjacent small segments, or one large one.
struct Group {
    first: ViewRow,
    end: Index,
    size: Usage,
    is_open: bool,
}

impl Planner<'_> {
    /// Returns the ranges of entries before `end` whose segments are to be rewritten, and the size of those segments.
    pub(super) async fn jobs(
        &self,
        end: Index,
        report: &mut MergeReport,
    ) -> Result<(VecDeque<Range<Index>>, Usage)> {
        let note = self.expiry.note(self.log).await?;
        let clock_jumps = clock_jumps::evidence(self.log, self.expiry.floor.time).await?;
        let mut jobs = VecDeque::new();
        let mut inputs = Usage::default();
        let mut group: Option<Group> = None;
        let mut cursor = self.log.rows().cursor(Index::ZERO, None);
        loop {
            let row = cursor.next().await?.filter(|row| row.end <= end);
            let continues = |group: &Group| {
                row.as_ref().is_some_and(|row| group.is_open && group.end == row.first && is_mergeable(row))
            };
            if let Some(done) = group.take_if(|group| !continues(group))
                && (done.size.objects > 1 || self.should_rewrite_alone(&done.first, report).await?)
            {
                jobs.push_back(done.first.row.first..done.end);
                inputs += done.size;
            }
            let Some(row) = row else { return Ok((jobs, inputs)) };
            let segment = ViewRow::whole(self.log, row);
            let SegmentRow { first, end, bytes, .. } = *segment.row;
            let due = note.due(first..end);
            if due.is_some_and(|due| due != Expired::NEVER_DUE)
                || self.expiry.inventory.lost.has(&segment.key())
            {
                continue;
            }
            if due.is_some() || clock_jumps.contains(&first) {
                // Only erasure rewrites such a segment. The newest one of an idle shard would otherwise keep its dead batches forever.
                if self.examination.erases && self.should_rewrite_alone(&segment, report).await? {
                    jobs.push_back(first..end);
                    inputs.add(bytes);
                }
                continue;
            }
            let group = group.get_or_insert_with(|| Group {
                is_open: is_mergeable(&segment.row),
                first: segment,
                end,
                size: Usage::default(),
            });
            group.end = end;
            group.size.add(bytes);
        }
    }

    async fn should_rewrite_alone(&self, segment: &ViewRow, report: &mut MergeReport) -> Result<bool> {
        if self
            .expiry
            .floor
            .merging
            .as_ref()
            .is_some_and(|merging| merging.unreadable.contains(&segment.key().to_string()))
        {
            return Ok(true);
        }
        if !self.examination.includes(&segment.row) {
            return Ok(false);
        }
        let is_due = match self.examination.erases {
            true => self.has_dead_batch(segment).await,
            false => self.is_half_dead(segment).await,
        };
        match is_due {
            Err(error) if error.is_damage() => {
                report.skip_input(segment, &error);
                Ok(false)
            }
            is_due => Ok(is_due?),
        }
    }

    /// Whether the segment has a batch that no root keeps. This reads the entry table, because the stream pages lack duplicates and
    /// rejected batches.
    async fn has_dead_batch(&self, segment: &ViewRow) -> std::result::Result<bool, HistoryError> {
        let reader = self.expiry.inventory.history.open(segment).await?;
        for page in 0..reader.index().entry_pages() {
            for entry in reader.entry_page(page).await? {
                let mut stored = entry
                    .head
                    .body
                    .batches()
                    .iter()
                    .zip(&entry.batches)
                    .filter(|(_, batch)| batch.location.is_some());
                if stored.any(|(header, batch)| {
                    self.liveness.is_dead(entry.id.index, batch.fate.offsets(header).as_ref())
                }) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// The stream pages usually settle this. Only if many blocks are partly dead, the entry table must supply the sizes of their batches.
    async fn is_half_dead(&self, segment: &ViewRow) -> std::result::Result<bool, HistoryError> {
        let reader = self.expiry.inventory.history.open(segment).await?;
        let half = segment.row.bytes / 2;
        let mut records = DeadShares::default();
        for row in reader.all_stream_rows().await? {
            records.add(
                row.block,
                self.liveness.dead_records(segment.row.first, &row),
                row.end.since(row.first),
            );
        }
        let at_least = records.sum(&reader, |stored, dead, all| if dead == all { stored } else { 0 });
        let at_most = records.sum(&reader, |stored, dead, _| if dead > 0 { stored } else { 0 });
        if at_least >= half || at_most < half {
            return Ok(at_least >= half);
        }
        let mut bytes = DeadShares::default();
        for page in 0..reader.index().entry_pages() {
            for entry in reader.entry_page(page).await? {
                for (header, batch) in entry.head.body.batches().iter().zip(&entry.batches) {
                    let Some(location) = batch.location else { continue };
                    let is_dead = self.liveness.is_dead(entry.id.index, batch.fate.offsets(header).as_ref());
                    bytes.add(
                        location.block,
                        if is_dead { header.bytes.into() } else { 0 },
                        header.bytes.into(),
                    );
                }
            }
        }
        Ok(bytes.sum(&reader, |stored, dead, all| stored * dead / all.max(1)) >= half)
    }
}

/// The dead part and the total of each block, in records or in bytes.
#[derive(Default)]
struct DeadShares(BTreeMap<u32, (u64, u64)>);

impl DeadShares {
    fn add(&mut self, block: u32, dead: u64, all: u64) {
        let share = self.0.entry(block).or_default();
        *share = (share.0 + dead, share.1 + all);
    }

    /// Sums up a function of each block's stored size, dead part and total.
    fn sum(&self, reader: &SegmentReader, dead_bytes: impl Fn(u64, u64, u64) -> u64) -> u64 {
        self.0
            .iter()
            .map(|(block, (dead, all))| dead_bytes(reader.index().stored_bytes(*block) as u64, *dead, *all))
            .sum()
    }
}

/// A shard's first segments never expire, and every restore plan reads them, so they stay small.
fn is_mergeable(row: &SegmentRow) -> bool {
    let limit = if Tuning::SmallMerges.is_on() { 8 << 10 } else { SMALL_SEGMENT_BYTES };
    row.bytes < limit && !is_first_segment(row)
}
