//! Applies records to the rows of a generation, exactly once.

use std::ops::Range;

use duramen_types::batch::Batch;
use duramen_types::{HybridTime, Offset};
use rusqlite::{Connection, ToSql, params, params_from_iter};

use crate::database::text_or_blob;
use crate::extract::{self, Change};
use crate::generation::{Generation, row_id};
use crate::{Error, Position, StaleReason};

/// The most expired rows that a transaction deletes in addition to one per record, so that a mass expiry doesn't delay new records.
const PURGE_ROWS: u64 = 2_000;

/// A step of one follower's read, with the batches that contain the readable records of `before.next..after.next`.
#[derive(Debug, Clone)]
pub struct Update {
    pub before: Position,
    pub after: Position,
    pub batches: Vec<TimedBatch>,
}

#[derive(Debug, Clone)]
pub struct TimedBatch {
    pub base: Offset,
    pub time: HybridTime,
    pub batch: Batch,
}

impl TimedBatch {
    fn offsets(&self) -> Range<Offset> {
        self.base..self.base.plus(self.batch.span().into())
    }
}

impl Update {
    pub fn records(&self) -> u64 {
        self.after.next.since(self.before.next)
    }

    /// The log time of the record at `offset`, if the update knows it.
    pub fn time_at(&self, offset: Offset) -> Option<HybridTime> {
        let batch = self.batches.iter().find(|batch| batch.offsets().contains(&offset));
        let previous = (self.before.last_offset() == Some(offset)).then_some(self.before.last_time);
        batch.map(|batch| batch.time).or(previous)
    }

    /// Checks that the update belongs to the history of the stored position. A competing follower may be reading another cluster.
    fn check_continues(&self, stored: &Position) -> Result<(), StaleReason> {
        stored.check_same_stream(&self.after)?;
        let overlap =
            stored.last_offset().filter(|last| (self.after.trimmed..self.after.next).contains(last));
        match overlap {
            Some(last) if self.time_at(last) != Some(stored.last_time) => Err(StaleReason::RolledBack),
            _ => Ok(()),
        }
    }
}

/// Applies the updates within the caller's transaction, and deletes some of the rows that had expired by `now`. Records that a competing
/// follower has applied in the meantime are skipped.
pub fn apply(
    sql: &Connection,
    generation: &mut Generation,
    updates: &[Update],
    now: HybridTime,
) -> Result<(), Error> {
    let rows = generation.rows_table();
    for update in updates {
        let partition = update.after.partition;
        let stored = generation.position(sql, partition)?.unwrap_or(update.before);
        update.check_continues(&stored)?;
        let merged = stored.merged(update.after);
        if merged.trimmed > stored.trimmed {
            let ids = [row_id(partition, stored.trimmed)?, row_id(partition, merged.trimmed)?];
            sql.prepare_cached(&format!("DELETE FROM {rows} WHERE id >= ? AND id < ?"))?.execute(ids)?;
        }
        apply_records(sql, generation, update, stored.next.max(merged.trimmed)..update.after.next)?;
        generation.save_position(sql, &merged)?;
    }
    if generation.schema.expiry_header().is_some() {
        let limit = PURGE_ROWS + updates.iter().map(Update::records).sum::<u64>();
        let purge =
            format!("DELETE FROM {rows} WHERE id IN (SELECT id FROM {rows} WHERE expires_at <= ? LIMIT ?)");
        sql.prepare_cached(&purge)?.execute([now.as_micros() / 1000, limit])?;
    }
    generation.save(sql)
}

fn apply_records(
    sql: &Connection,
    generation: &mut Generation,
    update: &Update,
    wanted: Range<Offset>,
) -> Result<(), Error> {
    let rows = generation.rows_table();
    let partition = update.after.partition;
    let cells = ", ?".repeat(generation.schema.columns().len());
    let mut put = sql.prepare_cached(&format!("REPLACE INTO {rows} VALUES (?, ?, ?, ?, ?{cells}, ?)"))?;
    let mut delete = sql.prepare_cached(&format!("DELETE FROM {rows} WHERE key = ? AND partition = ?"))?;
    for timed in update.batches.iter().filter(|timed| timed.offsets().end > wanted.start) {
        for record in &timed.batch.records(timed.base).map_err(duramen_client::Error::from)? {
            let record = record.map_err(duramen_client::Error::from)?;
            if !wanted.contains(&record.offset) {
                continue;
            }
            match extract::change(&generation.schema, &record, &mut generation.counters) {
                Change::Skip => {}
                Change::Delete { key } => {
                    delete.execute(params![text_or_blob(key), partition])?;
                }
                // A record that has expired already still replaces the key's older value.
                Change::Put { key, value, expires_at, columns } => {
                    let id = row_id(partition, record.offset)?;
                    let key = text_or_blob(key);
                    let value = text_or_blob(value);
                    let first: [&dyn ToSql; 5] = [&id, &key, &partition, &record.timestamp, &expires_at];
                    let cells = columns.iter().map(|cell| cell as &dyn ToSql);
                    put.execute(params_from_iter(
                        first.into_iter().chain(cells).chain([&value as &dyn ToSql]),
                    ))?;
                }
            }
        }
    }
    Ok(())
}
