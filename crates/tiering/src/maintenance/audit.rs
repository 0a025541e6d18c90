//! Checks rewritten segments while their inputs still exist.
//!
//! A segment fails if it is corrupt, or if it lacks a batch that is needed again, as after `branch create --ignore-floor`. It then becomes
//! [suspect](duramen_archive::Store::suspect), so that the run sees its inputs instead, and puts them into the next base.

use std::collections::BTreeMap;

use duramen_archive::{History, HistoryError, ManifestLog, Rewritten, Store, ViewRow};
use duramen_types::{Hash, Index, SegmentId};

use super::Result;
use super::liveness::Liveness;

const READ_CHUNK_BYTES: u64 = 8 << 20;

pub(super) struct Audit {
    /// The horizons by which the last run and this one sweep.
    swept: u64,
    sweeping: u64,
    /// Whether each segment that was read has its row's hash.
    hashed: BTreeMap<SegmentId, bool>,
}

impl Audit {
    pub(super) const fn new(swept: u64, sweeping: u64) -> Self {
        Self { swept, sweeping, hashed: BTreeMap::new() }
    }

    pub(super) async fn check(
        &mut self,
        history: &History,
        log: &ManifestLog,
        liveness: &Liveness,
    ) -> Result<()> {
        let rows = log.rows();
        let end = rows.base().map_or(Index::ZERO, |base| base.tip.end);
        let mut position = log.start().end;
        while position < end
            && let Some(row) = rows.containing(position).await?
        {
            position = row.end;
            let Some(rewritten) = Rewritten::of(row.id).filter(|rewritten| rewritten.horizon > self.swept)
            else {
                continue;
            };
            let segment = ViewRow::whole(log, row);
            let is_corrupt =
                rewritten.horizon <= self.sweeping && !self.is_intact(log.store(), &segment).await?;
            let fails = match lacks_needed_batch(history, &segment, liveness).await {
                Err(error) if error.is_damage() => true,
                lacks => lacks? || is_corrupt,
            };
            if fails && log.store().suspect(&segment.key()) {
                // Its inputs may be rewritten segments too.
                position = segment.row.first;
            }
        }
        Ok(())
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

async fn lacks_needed_batch(
    history: &History,
    segment: &ViewRow,
    liveness: &Liveness,
) -> std::result::Result<bool, HistoryError> {
    if !segment.row.is_thinned() {
        return Ok(false);
    }
    let rows = history.open(segment).await?.all_stream_rows().await?;
    Ok(rows.iter().any(|row| segment.dropped_at(row).is_some_and(|index| liveness.needs_dropped(index, row))))
}
