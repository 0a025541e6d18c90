//! Reclaims the space of segments that are no longer needed, oldest first.
//!
//! Only the oldest segment is ever removed, and its removal is durable before the next segment is considered. So a truncation record never
//! disappears before the entries that it removed, and a gap between files always means corruption.

use std::collections::BTreeMap;

use duramen_failpoint::Point;
use duramen_types::{EntryId, Index, ShardId, Term};

use crate::catalog::Catalog;
use crate::format::{BLOCK, Record};
use crate::reader::Wanted;
use crate::shared::Shared;
use crate::spare::{self, Spare};
use crate::stats::add;
use crate::writer::{Progress, Writer};
use crate::{Error, durable, segment};

/// The entries of one segment that are still needed.
#[derive(Debug, Default)]
struct Live {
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
                state.reclaim |= state.room.is_blocked();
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
            (*sequence, live_in(&state.catalog, *sequence), oldest.bytes)
        };
        if live.entries.is_empty() && live.displaced.is_empty() {
            // The purge that freed the segment, and a newer copy of its hard state, must be durable before the segment is removed.
            self.sync(shared)?;
            if !self.has_synced_hard_state() {
                return Ok(false);
            }
            duramen_failpoint::reached(Point::ReclaimDue);
            self.give_back(shared, sequence)?;
            duramen_failpoint::reached(Point::ReclaimDone);
            return Ok(true);
        }
        // On a nearly full disk, segments have the minimum size, and a copy that opens a new segment may use as much space as it frees.
        // Without the last condition, the WAL would copy the same entries forever.
        let worth_it = live.bytes <= shared.options.copy_forward_bytes
            && live.bytes.saturating_mul(16) <= bytes
            && self.takes(shared, live.bytes) < bytes;
        if !worth_it || !self.has_synced_hard_state() {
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
        let (group, sync) = (0, true);
        self.write_frame(shared, &[records], group, sync)?;
        self.sync(shared)?;
        add(&shared.counters.copied_forward, records.len() as u64);
        Ok(())
    }

    /// Removes a segment file or keeps it as a spare.
    fn give_back(&mut self, shared: &Shared, sequence: u64) -> Result<(), Error> {
        let options = &shared.options;
        let (gone, recycle, number) = {
            let mut state = shared.state.lock();
            let Some(gone) = state.catalog.segments.remove(&sequence) else { return Ok(()) };
            // A file must not be recycled while a reader holds it. Readers clone the handle from the catalog under this lock, and the
            // segment has just left the catalog, so the reference count can only fall from here on.
            let unread = std::sync::Arc::strong_count(&gone.file) == 1;
            let fit = gone.bytes >= options.segment_bytes / 2 && gone.bytes <= options.segment_bytes * 2;
            let wanted = state.spares.len() < options.most_spares();
            state.next_spare += 1;
            (gone, unread && fit && wanted, state.next_spare)
        };
        add(&shared.counters.reclaimed, 1);
        let path = segment::spare_path(&shared.dir, number);
        let renamed = if recycle {
            match durable::publish_segment(&*shared.disk, &gone.path, &path) {
                // Even a rename can need space. If there is none, delete the file instead.
                Err(error) if error.is_no_space() => false,
                renamed => renamed.map(|()| true)?,
            }
        } else {
            false
        };
        if !renamed {
            return durable::remove_file(&*shared.disk, &gone.path)
                .map_err(|source| Error::io("fsync the removal of", &gone.path, source));
        }
        let mut bytes = gone.bytes.max(options.segment_bytes) / BLOCK * BLOCK;
        if spare::fill(&gone.file, &path, gone.bytes, bytes).is_err() {
            // The file could not be extended, but it is usable at its current size.
            bytes = gone.bytes / BLOCK * BLOCK;
        }
        shared.state.lock().spares.push(Spare {
            number,
            path,
            file: gone.file,
            bytes,
            ahead: true,
            recycled: true,
        });
        Ok(())
    }
}

/// Reads a segment's live entries and returns the records that copy them.
fn read_live(shared: &Shared, sequence: u64, live: Live) -> Result<Vec<Record>, Error> {
    let mut records = Vec::new();
    for (shard, range, term) in live.entries {
        let mut from = range.start;
        while from < range.end {
            let wanted = Wanted { shard, term, range: from..range.end, max_bytes: u64::MAX };
            let read = shared.read_segment(sequence, &wanted);
            for (id, payload) in read.inspect_err(|_| shared.note_unreadable(sequence, &wanted))? {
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

fn live_in(catalog: &Catalog, sequence: u64) -> Live {
    let mut live = Live::default();
    let averages: BTreeMap<ShardId, u64> =
        catalog.segments.get(&sequence).map(|segment| segment.average_payloads()).unwrap_or_default();
    for (shard, log) in &catalog.shards {
        let average = averages.get(shard).copied().unwrap_or(0);
        for (first, piece) in log.pieces.iter().filter(|(_, piece)| piece.segment == sequence) {
            live.bytes = live.bytes.saturating_add(piece.end.since(*first).saturating_mul(average));
            live.entries.push((*shard, *first..piece.end, piece.term));
        }
        for (id, _) in log.displaced.iter().filter(|(_, segment)| **segment == sequence) {
            live.bytes = live.bytes.saturating_add(average);
            live.displaced.push((*shard, *id));
        }
    }
    live
}
