//! Reads a table file without contacting the cluster.

use std::ops::ControlFlow;
use std::path::Path;

use duramen_types::{CursorName, HybridTime, Offset};
use rusqlite::Connection;
use rusqlite::types::ValueRef;

use crate::database::{Database, text_or_blob};
use crate::generation::{EXPIRY_CLOCK, Generation, OFFSET_MASK};
use crate::{Counters, Error, Position, Schema, Source, StaleReason, cursor, snapshot};

/// A connection for reading a table file. Its methods block, but never wait for a follower. Open one for each thread.
///
/// It sees whatever a [`Follower`](crate::Follower) has applied. For a linearizable read, call
/// [`Follower::catch_up`](crate::Follower::catch_up) first.
#[derive(Debug)]
pub struct Table {
    database: Database,
    source: Source,
}

/// The latest record of a key in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Row {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub partition: u32,
    pub offset: Offset,
    /// The record's timestamp, in milliseconds since 1970.
    pub timestamp: i64,
    /// The first millisecond in which the key is absent.
    pub expires_at: Option<i64>,
}

/// The state of a table, according to its file.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Status {
    /// The cursor that a follower commits for monitoring, once one has run for ten seconds.
    pub cursor: Option<CursorName>,
    pub schema: Schema,
    /// Whether the first build has finished.
    pub is_built: bool,
    pub stale: Option<StaleReason>,
    pub positions: Vec<Position>,
    /// The counts since the last rebuild began.
    pub counters: Counters,
    /// The number of records that a running or interrupted rebuild has applied.
    pub rebuilt_records: Option<u64>,
    /// The time and message of a follower's last error, which may have been temporary.
    pub last_error: Option<(HybridTime, String)>,
}

impl Status {
    /// The earliest [`Position::current_at`] of any partition.
    pub fn current_at(&self) -> Option<HybridTime> {
        let earliest = self.positions.iter().map(|position| position.current_at).min();
        earliest.filter(|time| self.is_built && self.stale.is_none() && *time > HybridTime::ZERO)
    }
}

impl Table {
    pub fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        let database = Database::open(path.as_ref())?;
        Ok(Self { source: database.source()?, database })
    }

    pub const fn source(&self) -> &Source {
        &self.source
    }

    /// Returns the key's row, unless the key is deleted, trimmed or expired. Fails with [`Error::Ambiguous`] if several partitions have it.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Row>, Error> {
        let mut found = self.database.read(|sql| {
            let mut select = sql.prepare_cached(&select_rows(sql, "=")?)?;
            let rows = select.query_map([text_or_blob(key.as_ref())], unexpired_row)?;
            Ok(rows.filter_map(Result::transpose).collect::<Result<Vec<_>, _>>()?)
        })?;
        if found.len() > 1 { Err(Error::Ambiguous(found)) } else { Ok(found.pop()) }
    }

    /// Visits the rows whose keys start with `prefix`, in one consistent snapshot. Text keys come before binary keys, and both are in byte
    /// order. Returns the value with which `visit` stopped the scan. `visit` can't use this `Table`.
    pub fn scan<B>(
        &self,
        prefix: impl AsRef<[u8]>,
        mut visit: impl FnMut(Row) -> ControlFlow<B>,
    ) -> Result<Option<B>, Error> {
        let prefix = prefix.as_ref();
        self.database.read(|sql| {
            let mut select = sql.prepare_cached(&select_rows(sql, ">=")?)?;
            for start in [ValueRef::Text(prefix), ValueRef::Blob(prefix)] {
                let mut rows = select.query([start])?;
                while let Some(row) = rows.next()? {
                    if row.get_ref(0)?.data_type() != start.data_type() || !bytes(row, 0)?.starts_with(prefix)
                    {
                        break;
                    }
                    if let Some(ControlFlow::Break(result)) = unexpired_row(row)?.map(&mut visit) {
                        return Ok(Some(result));
                    }
                }
            }
            Ok(None)
        })
    }

    /// Counts the rows of the view `latest`, which reads the whole table.
    pub fn count(&self) -> Result<u64, Error> {
        self.database.read(|sql| Ok(sql.query_row("SELECT count(*) FROM latest", [], |row| row.get(0))?))
    }

    pub fn status(&self) -> Result<Status, Error> {
        self.database.read(|sql| {
            let served = Generation::served(sql)?;
            let (time, message): (Option<u64>, Option<String>) =
                sql.query_row("SELECT last_error_at, last_error FROM duramen_table", [], |row| {
                    row.try_into()
                })?;
            Ok(Status {
                cursor: cursor::name(sql)?,
                positions: served.positions(sql)?,
                schema: served.schema,
                is_built: served.is_built,
                stale: served.stale,
                counters: served.counters,
                rebuilt_records: Generation::pending(sql)?.map(|pending| pending.counters.records),
                last_error: time.map(HybridTime::from_micros).zip(message),
            })
        })
    }

    /// Writes a consistent, compact copy that a follower can continue. The copy appears atomically, and never replaces a file.
    pub fn snapshot(&self, destination: impl AsRef<Path>) -> Result<(), Error> {
        self.database.read(readable)?;
        snapshot::write(&self.database, destination.as_ref())
    }
}

fn readable(sql: &Connection) -> Result<Generation, Error> {
    Some(Generation::served(sql)?.unless_stale()?).filter(|served| served.is_built).ok_or(Error::Incomplete)
}

/// The query includes expired rows, so that a scan sees where its prefix ends.
fn select_rows(sql: &Connection, comparison: &'static str) -> Result<String, Error> {
    Ok(format!(
        "SELECT key, value, partition, id & {OFFSET_MASK}, timestamp, expires_at, expires_at <= {EXPIRY_CLOCK} \
         FROM {} WHERE key {comparison} ? ORDER BY key, partition",
        readable(sql)?.rows_table()
    ))
}

fn unexpired_row(row: &rusqlite::Row<'_>) -> rusqlite::Result<Option<Row>> {
    if row.get::<_, Option<bool>>(6)? == Some(true) {
        return Ok(None);
    }
    Ok(Some(Row {
        key: bytes(row, 0)?.to_vec(),
        value: bytes(row, 1)?.to_vec(),
        partition: row.get(2)?,
        offset: Offset::new(row.get(3)?),
        timestamp: row.get(4)?,
        expires_at: row.get(5)?,
    }))
}

fn bytes<'a>(row: &'a rusqlite::Row<'_>, column: usize) -> rusqlite::Result<&'a [u8]> {
    Ok(row.get_ref(column)?.as_bytes()?)
}
