//! Reclaims the space of segments that are no longer needed, oldest first.
//!
//! Only the oldest segment is ever removed, and its removal is durable before the next segment is considered. So a truncation record never
//! disappears before the entries that it removed, and a gap between files always means corruption.

use std::collections::BTreeMap;

use duramen_failpoint::Point;
use duramen_types::{EntryId, Index, ShardId, Term};

use crate::catalog::Catalog;
use crate::format::{BLOCK, Record};
use crate::reader::ReadRequest;
use crate::shared::Shared;
use crate::spare::{self, Spare};
use crate::stats::add;
use crate::writer::{Progress, Writer};
use crate::{Error, durable, segment};

/// The entries of one segment that are still needed.
#[derive(Debug, Default)]
struct LiveEntries {
    entries: Vec<(ShardId, std::ops::Range<Index>, Term)>,
    displaced: Vec<(ShardId, EntryId)>,
    /// Payload bytes, estimated from the runs' averages.
    bytes: u64,
}

impl Writer {
    /// Deletes or recycles the oldest segment, or copies its live entries forward, if that is due.
    pub(crate) fn reclaim(&mut self, shared: &Shared) -> Result<Progress, Error> {
        if !std::mem::take(&mut shared.state.lock().reclaim) {
            return Ok(Progress::Idle);
        }
        match self.reclaim_oldest(shared) {
            Ok(false) => Ok(Progress::Idle),
            Ok(true) => {
                shared.refresh_space();
                shared.state.lock().reclaim = true;
                Ok(Progress::Wrote)
            }
            // No data was lost. The next purge retries. If the WAL is blocked on disk space, the writer's next turn retries.
            Err(error) if error.is_no_space() => {
                let mut state = shared.state.lock();
                state.reclaim |= state.space.is_blocked();
                Ok(Progress::Idle)
            }
            Err(error) => Err(self.stop(shared, error)),
        }
    }

    fn reclaim_oldest(&mut self, shared: &Shared) -> Result<bool, Error> {
        let (sequence, live, bytes) = {
            let state = shared.state.lock();
            let Some((sequence, oldest)) = state.catalog.segments.first_key_value() else { return Ok(false) };
            if !oldest.is_sealed() || state.catalog.segments.len() < 2 {
                return Ok(false);
            }
            (*sequence, live_entries(&state.catalog, *sequence), oldest.bytes)
        };
        if live.entries.is_empty() && live.displaced.is_empty() {
            // The purge that freed the segment, and a newer copy of its hard state, must be durable before the segment is removed.
            self.sync(shared)?;
            if !self.has_synced_hard_state() {
                return Ok(false);
            }
            duramen_failpoint::reached(Point::ReclaimDue);
            self.release_segment(shared, sequence)?;
            duramen_failpoint::reached(Point::ReclaimDone);
            return Ok(true);
        }
        // On a nearly full disk, segments have the minimum size, and a copy that opens a new segment may use as much space as it frees.
        // Without the last condition, the WAL would copy the same entries forever.
        let worth_it = live.bytes <= shared.options.copy_forward_bytes
            && live.bytes.saturating_mul(16) <= bytes
            && self.space_needed(shared, live.bytes) < bytes;
        let is_allowed = {
            let state = shared.state.lock();
            !state.limits_age || shared.shortage(&state) > 0
        };
        if !worth_it || !is_allowed || !self.has_synced_hard_state() {
            return Ok(false);
        }
        // Corrupt entries can't be copied. They keep their segment until they are purged, and the WAL keeps running.
        let Ok(records) = read_live(shared, sequence, live) else { return Ok(false) };
        self.copy_forward(shared, &records)?;
        Ok(true)
    }

    /// Rewrites a segment's few live entries at the end of the WAL, so that the segment is no longer needed.
    fn copy_forward(&mut self, shared: &Shared, records: &[Record]) -> Result<(), Error> {
        // Queued submissions may truncate or purge some of these entries. Those records are not written yet, so they come after the copies
        // in write order and apply to the copies too.
        let group = 0;
        let sync = true;
        self.write_frame(shared, &[records], group, sync)?;
        self.sync(shared)?;
        add(&shared.counters.copied_forward, records.len() as u64);
        Ok(())
    }

    /// Removes a segment file or keeps it as a spare.
    fn release_segment(&mut self, shared: &Shared, sequence: u64) -> Result<(), Error> {
        let options = &shared.options;
        let (removed, recycle, number) = {
            let mut state = shared.state.lock();
            let Some(removed) = state.catalog.segments.remove(&sequence) else { return Ok(()) };
            // A file must not be recycled while a reader holds it. Readers clone the handle from the catalog under this lock, and the
            // segment has just left the catalog, so the reference count can only fall from here on.
            let is_unpinned = std::sync::Arc::strong_count(&removed.file) == 1;
            let fit =
                removed.bytes >= options.segment_bytes / 2 && removed.bytes <= options.segment_bytes * 2;
            let is_needed = state.spares.len() < options.max_spares() && !state.limits_age;
            state.next_spare += 1;
            (removed, is_unpinned && fit && is_needed, state.next_spare)
        };
        shared.pages.lock().remove_segment(sequence);
        add(&shared.counters.reclaimed, 1);
        let path = segment::spare_path(&shared.dir, number);
        let renamed = if recycle {
            match durable::publish_segment(&*shared.disk, &removed.path, &path) {
                // Even a rename can need space. If there is none, delete the file instead.
                Err(error) if error.is_no_space() => false,
                renamed => renamed.map(|()| true)?,
            }
        } else {
            false
        };
        if !renamed {
            return durable::remove_file(&*shared.disk, &removed.path)
                .map_err(|source| Error::io("fsync the removal of", &removed.path, source));
        }
        let mut bytes = removed.bytes.max(options.segment_bytes) / BLOCK * BLOCK;
        if spare::fill(&removed.file, &path, removed.bytes, bytes).is_err() {
            // The file could not be extended, but it is usable at its current size.
            bytes = removed.bytes / BLOCK * BLOCK;
        }
        shared.state.lock().spares.push(Spare {
            number,
            path,
            file: removed.file,
            bytes,
            preallocated: true,
            recycled: true,
        });
        Ok(())
    }
}

/// Reads a segment's live entries and returns the records that copy them.
fn read_live(shared: &Shared, sequence: u64, live: LiveEntries) -> Result<Vec<Record>, Error> {
    let mut records = Vec::new();
    for (shard, range, term) in live.entries {
        let mut from = range.start;
        while from < range.end {
            let request = ReadRequest { shard, term, range: from..range.end, max_bytes: u64::MAX };
            let read = shared.read_segment(sequence, &request);
            for (id, payload) in read.inspect_err(|_| shared.record_unreadable(sequence, &request))? {
                from = id.index.next();
                records.push(Record::Entry { shard, id, payload });
            }
        }
    }
    for (shard, id) in live.displaced {
        let payload = shared.read_one(sequence, shard, id)?;
        records.push(Record::DisplacedCopy { shard, id, payload });
    }
    Ok(records)
}

fn live_entries(catalog: &Catalog, sequence: u64) -> LiveEntries {
    let mut live = LiveEntries::default();
    let averages: BTreeMap<ShardId, u64> =
        catalog.segments.get(&sequence).map(|segment| segment.average_payloads()).unwrap_or_default();
    for (shard, log) in &catalog.shards {
        let average = averages.get(shard).copied().unwrap_or(0);
        for (first, extent) in log.extents.iter().filter(|(_, extent)| extent.segment == sequence) {
            live.bytes = live.bytes.saturating_add(extent.end.since(*first).saturating_mul(average));
            live.entries.push((*shard, *first..extent.end, extent.term));
        }
        for (id, _) in log.displaced.iter().filter(|(_, segment)| **segment == sequence) {
            live.bytes = live.bytes.saturating_add(average);
            live.displaced.push((*shard, *id));
        }
    }
    live
}
