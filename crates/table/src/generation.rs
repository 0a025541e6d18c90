//! Generations: sets of rows, each with its own schema and positions.
//!
//! The oldest generation in a file is the one that is served. A rebuild fills a second one, and then drops the first.

use duramen_types::{HybridTime, Offset};
use rusqlite::{Connection, OptionalExtension as _, params};
use serde_json::{Value, json};

use crate::{ColumnType, Counters, Error, Position, Schema, StaleReason};

/// A row's id is its partition followed by this many bits of offset. New rows are then appended, and a trim deletes a range of ids.
const OFFSET_BITS: u32 = 53;
pub const OFFSET_MASK: u64 = (1 << OFFSET_BITS) - 1;

/// The time against which the view checks expiry, in milliseconds. Julian day 2440587.5 is the start of 1970.
pub const EXPIRY_CLOCK: &str = "(SELECT coalesce(as_of / 1000, \
    CAST(round((julianday('now') - 2440587.5) * 86400000) AS INTEGER)) FROM duramen_table)";

pub fn row_id(partition: u32, offset: Offset) -> Result<i64, Error> {
    match i64::try_from(u128::from(partition) << OFFSET_BITS | u128::from(offset.get())) {
        Ok(id) if offset.get() <= OFFSET_MASK => Ok(id),
        _ => Err(Error::OffsetLimit { partition, offset: offset.get() }),
    }
}

#[derive(Debug, Clone)]
pub struct Generation {
    pub number: i64,
    pub schema: Schema,
    /// Whether the generation has reached the stream's tail at least once. Until then, it serves no rows.
    pub is_built: bool,
    pub stale: Option<StaleReason>,
    pub counters: Counters,
}

impl Generation {
    pub fn create(sql: &Connection, schema: &Schema) -> Result<Self, Error> {
        sql.execute("INSERT INTO duramen_generations (schema) VALUES (?)", [schema.text()])?;
        let generation = Self::load(sql, sql.last_insert_rowid())?;
        let rows = generation.rows_table();
        let mut cells = String::new();
        let mut indexes = String::new();
        for (number, column) in schema.columns().iter().enumerate() {
            let kind = match column.kind {
                ColumnType::Text | ColumnType::Json => "TEXT",
                ColumnType::Integer | ColumnType::Boolean => "INTEGER",
                ColumnType::Real => "REAL",
            };
            cells += &format!("c{number} {kind}, ");
            if column.is_indexed {
                indexes += &format!("CREATE INDEX {rows}_c{number} ON {rows} (c{number});");
            }
        }
        // The value is last, so that reading another column never has to skip a large value.
        sql.execute_batch(&format!(
            "CREATE TABLE {rows} (id INTEGER PRIMARY KEY, key TEXT, partition INTEGER, timestamp INTEGER, expires_at INTEGER, \
                {cells}value TEXT, UNIQUE (key, partition));
             CREATE INDEX {rows}_expiry ON {rows} (expires_at) WHERE expires_at IS NOT NULL; {indexes}"
        ))?;
        Ok(generation)
    }

    /// Loads the generation with this number. Fails with [`Error::Superseded`] if a rebuild has dropped it.
    pub fn load(sql: &Connection, number: i64) -> Result<Self, Error> {
        let mut select = sql.prepare_cached(
            "SELECT schema, is_built, stale, counters FROM duramen_generations WHERE generation = ?",
        )?;
        let (schema, is_built, stale, counters): (String, bool, Option<String>, String) =
            select.query_row([number], |row| row.try_into()).optional()?.ok_or(Error::Superseded)?;
        Ok(Self {
            number,
            schema: Schema::parse(&schema).map_err(corrupt)?,
            is_built,
            stale: serde_json::from_value(Value::from(stale)).map_err(corrupt)?,
            counters: serde_json::from_str(&counters).map_err(corrupt)?,
        })
    }

    pub fn served(sql: &Connection) -> Result<Self, Error> {
        let mut select = sql.prepare_cached("SELECT min(generation) FROM duramen_generations")?;
        Self::load(sql, select.query_row([], |row| row.get(0))?)
    }

    /// The generation of a running or interrupted rebuild.
    pub fn pending(sql: &Connection) -> Result<Option<Self>, Error> {
        let select = "SELECT generation FROM duramen_generations ORDER BY generation LIMIT 1 OFFSET 1";
        let number = sql.query_row(select, [], |row| row.get(0)).optional()?;
        number.map(|number| Self::load(sql, number)).transpose()
    }

    /// Returns the pending generation if a rebuild with `schema` can resume it, and otherwise replaces it with an empty one.
    pub fn for_rebuild(sql: &Connection, schema: Option<Schema>) -> Result<Self, Error> {
        let Some(pending) = Self::pending(sql)? else {
            return Self::create(sql, &schema.unwrap_or(Self::served(sql)?.schema));
        };
        let schema = schema.unwrap_or_else(|| pending.schema.clone());
        if pending.stale.is_none() && pending.schema == schema {
            return Ok(pending);
        }
        pending.delete(sql)?;
        Self::create(sql, &schema)
    }

    pub fn unless_stale(self) -> Result<Self, Error> {
        self.stale.map_or(Ok(self), |reason| Err(reason.into()))
    }

    pub const fn serves_rows(&self) -> bool {
        self.is_built && self.stale.is_none()
    }

    pub fn save(&self, sql: &Connection) -> Result<(), Error> {
        sql.prepare_cached(
            "UPDATE duramen_generations SET is_built = ?, stale = ?, counters = ? WHERE generation = ?",
        )?
        .execute(params![
            self.is_built,
            json!(self.stale).as_str(),
            json!(self.counters).to_string(),
            self.number
        ])?;
        Ok(())
    }

    pub fn delete(&self, sql: &Connection) -> Result<(), Error> {
        sql.execute(&format!("DROP TABLE IF EXISTS {}", self.rows_table()), [])?;
        sql.execute("DELETE FROM duramen_positions WHERE generation = ?", [self.number])?;
        sql.execute("DELETE FROM duramen_generations WHERE generation = ?", [self.number])?;
        Ok(())
    }

    /// Starts serving this generation, which has reached the tail. Does nothing if the served generation is valid and further ahead,
    /// because readers would see the table go back in time.
    pub fn publish(&mut self, sql: &Connection) -> Result<(), Error> {
        if self.is_built {
            return Ok(());
        }
        let served = Self::served(sql)?;
        if served.number != self.number {
            let is_live: bool =
                sql.query_row("SELECT as_of IS NULL FROM duramen_table", [], |row| row.get(0))?;
            let positions = served.positions(sql)?;
            if is_live && served.stale.is_none() {
                for theirs in &positions {
                    let ours = self.position(sql, theirs.partition)?;
                    if ours.is_none_or(|ours| ours.next < theirs.next || ours.trimmed < theirs.trimmed) {
                        return Ok(());
                    }
                }
            }
            self.create_view(sql)?;
            served.delete(sql)?;
        }
        self.is_built = true;
        self.save(sql)
    }

    /// Points the view `latest` at this generation. This is the only statement that contains users' text, as quoted identifiers.
    pub fn create_view(&self, sql: &Connection) -> Result<(), Error> {
        let mut columns = String::new();
        for (number, column) in self.schema.columns().iter().enumerate() {
            columns += &format!("r.c{number} AS \"{}\", ", column.name.replace('"', "\"\""));
        }
        let rows = self.rows_table();
        let unexpired = match self.schema.expiry_header() {
            Some(_) => format!(" AND (r.expires_at IS NULL OR +r.expires_at > {EXPIRY_CLOCK})"),
            None => String::new(),
        };
        let view = format!(
            "CREATE VIEW latest AS SELECT r.key AS key, r.value AS value, {columns}r.partition AS _partition, \
                r.id & {OFFSET_MASK} AS _offset, r.timestamp AS _timestamp, r.expires_at AS _expires_at FROM {rows} r \
             WHERE (SELECT state FROM table_status LIMIT 1) = 'ready'{unexpired}"
        );
        sql.execute("DROP VIEW IF EXISTS latest", [])?;
        sql.execute(&view, [])?;
        Ok(())
    }

    pub fn rows_table(&self) -> String {
        format!("duramen_rows_{}", self.number)
    }

    pub fn positions(&self, sql: &Connection) -> Result<Vec<Position>, Error> {
        let mut select =
            sql.prepare_cached("SELECT * FROM duramen_positions WHERE generation = ? ORDER BY partition")?;
        Ok(select.query_map([self.number], position_of)?.collect::<Result<_, _>>()?)
    }

    pub fn position(&self, sql: &Connection, partition: u32) -> Result<Option<Position>, Error> {
        let mut select =
            sql.prepare_cached("SELECT * FROM duramen_positions WHERE generation = ? AND partition = ?")?;
        Ok(select.query_row(params![self.number, partition], position_of).optional()?)
    }

    pub fn save_position(&self, sql: &Connection, position: &Position) -> Result<(), Error> {
        sql.prepare_cached("REPLACE INTO duramen_positions VALUES (?, ?, ?, ?, ?, ?, ?, ?)")?.execute(
            params![
                self.number,
                position.partition,
                position.trimmed.get(),
                position.next.get(),
                position.current_at.as_micros(),
                position.stream_id.cast_signed(),
                position.created.as_micros(),
                position.last_time.as_micros(),
            ],
        )?;
        Ok(())
    }
}

fn position_of(row: &rusqlite::Row<'_>) -> rusqlite::Result<Position> {
    Ok(Position {
        partition: row.get("partition")?,
        trimmed: Offset::new(row.get("trimmed")?),
        next: Offset::new(row.get("next")?),
        current_at: HybridTime::from_micros(row.get("current_at")?),
        stream_id: row.get::<_, i64>("stream_id")?.cast_unsigned(),
        created: HybridTime::from_micros(row.get("created")?),
        last_time: HybridTime::from_micros(row.get("last_time")?),
    })
}

pub fn corrupt(error: impl std::error::Error) -> Error {
    Error::Corrupt(error.to_string())
}
