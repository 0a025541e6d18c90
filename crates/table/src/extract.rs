//! Turns a record into a change of one row. A record that doesn't fit the schema is counted, and never causes an error.

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_client::when;
use duramen_types::batch::RecordRef;
use rusqlite::types::Value;
use serde::{Deserialize, Serialize};

use crate::json_path::Document;
use crate::{Column, ColumnType, Schema};

/// The numbers that are accepted as an expiry in milliseconds: the years 1973 to 9999. Other numbers are in the wrong unit, and a time in
/// seconds would silently hide the key.
const PLAUSIBLE_MILLIS: Range<i64> = 100_000_000_000..253_402_300_800_000;

/// The numbers of records that were processed, and of those that were not fully usable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Counters {
    pub records: u64,
    /// Records that were skipped because they have no key.
    pub keyless: u64,
    /// Values whose columns are all NULL because they are not JSON. Values are parsed only if the schema has columns.
    pub not_json: u64,
    /// For each column, the values that were stored as NULL because they have another type.
    pub mismatched: BTreeMap<String, u64>,
    /// Records that never expire because their expiry header is invalid.
    pub invalid_expiry: u64,
}

impl Counters {
    /// Whether every record with a key fits the schema.
    pub fn fit_schema(&self) -> bool {
        self.not_json == 0 && self.mismatched.is_empty() && self.invalid_expiry == 0
    }
}

#[derive(Debug)]
pub enum Change<'a> {
    Skip,
    Delete { key: &'a [u8] },
    Put { key: &'a [u8], value: &'a [u8], expires_at: Option<i64>, columns: Vec<Value> },
}

pub fn change<'a>(schema: &Schema, record: &RecordRef<'a>, counters: &mut Counters) -> Change<'a> {
    counters.records += 1;
    let Some(key) = record.key else {
        counters.keyless += 1;
        return Change::Skip;
    };
    let Some(value) = record.value else { return Change::Delete { key } };
    let header = schema
        .expiry_header()
        .and_then(|wanted| record.headers().filter(|(name, _)| *name == wanted).last()?.1);
    let expires_at = header.and_then(|header| expiry(header, record.timestamp));
    counters.invalid_expiry += u64::from(header.is_some() && expires_at.is_none());
    Change::Put { key, value, expires_at, columns: columns(schema.columns(), value, counters) }
}

/// Parses a point in time, or a duration that starts at the record's timestamp. Returns milliseconds since 1970.
fn expiry(header: &[u8], timestamp: i64) -> Option<i64> {
    let text = str::from_utf8(header).ok()?.trim();
    if let Ok(number) = text.parse() {
        return PLAUSIBLE_MILLIS.contains(&number).then_some(number);
    }
    when::parse_millis(text).ok().or_else(|| {
        // `M` would mean months, but is more likely a typo for minutes.
        if timestamp <= 0 || text.contains('M') {
            return None;
        }
        let duration = humantime::parse_duration(text).ok()?;
        timestamp.checked_add(duration.as_millis().try_into().ok()?)
    })
}

fn columns(columns: &[Column], value: &[u8], counters: &mut Counters) -> Vec<Value> {
    if columns.is_empty() {
        return Vec::new();
    }
    let Some(document) = str::from_utf8(without_registry_prefix(value)).ok().and_then(Document::parse) else {
        counters.not_json += 1;
        return vec![Value::Null; columns.len()];
    };
    let cell = |column: &Column| match document.select(&column.path) {
        None | Some("null") => Value::Null,
        Some(json) => convert(json, column.kind).unwrap_or_else(|| {
            *counters.mismatched.entry(column.name.clone()).or_default() += 1;
            Value::Null
        }),
    };
    columns.iter().map(cell).collect()
}

/// Removes the magic byte and the schema id that a Schema Registry serializer puts before a JSON object.
///
/// Other payloads keep the prefix, because a short Avro or Protobuf value can look like a JSON number.
fn without_registry_prefix(value: &[u8]) -> &[u8] {
    match value {
        [0, _, _, _, _, json @ ..] if json.starts_with(b"{") => json,
        _ => value,
    }
}

/// Converts valid JSON text, if it has the column's type.
fn convert(json: &str, kind: ColumnType) -> Option<Value> {
    match kind {
        ColumnType::Text => serde_json::from_str(json).ok().map(Value::Text),
        ColumnType::Integer if json.contains(['e', 'E']) => {
            let exact = json.parse().ok().filter(|real: &f64| real.fract() == 0.0 && real.abs() < 1e15);
            exact.map(|real| Value::Integer(real as i64))
        }
        ColumnType::Integer => {
            // Many encoders write a whole number as `5.0`.
            let whole = json.trim_end_matches('0').strip_suffix('.').unwrap_or(json);
            whole.parse().ok().map(Value::Integer)
        }
        ColumnType::Real => json.parse().ok().filter(|real: &f64| real.is_finite()).map(Value::Real),
        ColumnType::Boolean => json.parse::<bool>().ok().map(Value::from),
        ColumnType::Json => Some(Value::Text(json.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversion_never_coerces_or_truncates() {
        use ColumnType::{Boolean, Integer, Real, Text};
        for (json, kind, expected) in [
            ("9223372036854775807", Integer, Some(Value::Integer(i64::MAX))),
            ("9223372036854775808", Integer, None),
            ("500", Integer, Some(Value::Integer(500))),
            ("50.00", Integer, Some(Value::Integer(50))),
            ("5.5", Integer, None),
            ("1.0E7", Integer, Some(Value::Integer(10_000_000))),
            ("1e-1", Integer, None),
            ("\"5\"", Integer, None),
            ("5", Real, Some(Value::Real(5.0))),
            ("1e999", Real, None),
            ("5", Text, None),
            (r#""\u00e9""#, Text, Some(Value::Text("é".to_owned()))),
            ("true", Boolean, Some(Value::Integer(1))),
            ("1", Boolean, None),
        ] {
            assert_eq!(convert(json, kind), expected, "{json} as {kind}");
        }
    }

    #[test]
    fn json_after_a_schema_registry_prefix_fills_the_columns() {
        let schema = Schema::parse("columns = [{ name = 'amount', type = 'integer' }]").unwrap();
        for (value, expected, not_json) in [
            (&b"\0\0\0\x01\xff{\"amount\":7}"[..], Value::Integer(7), 0),
            (b"\x01\0\0\0\x01{\"amount\":7}", Value::Null, 1),
            // This is the Avro encoding of 27.
            (b"\0\0\0\0\x016", Value::Null, 1),
        ] {
            let mut counters = Counters::default();
            assert_eq!(columns(schema.columns(), value, &mut counters), [expected], "{value:?}");
            assert_eq!(counters.not_json, not_json, "{value:?}");
        }
    }

    #[test]
    fn expiry_accepts_times_and_durations_but_no_wrong_unit() {
        for (header, expected) in [
            ("2001-09-09T01:46:40Z", Some(1_000_000_000_000)),
            ("1000000000000", Some(1_000_000_000_000)),
            ("1m 30s", Some(90_007)),
            ("1800000000", None),
            ("1800000000000000", None),
            ("0", None),
            ("15M", None),
            ("2001-09-09T01:46:40", None),
            ("400000000years", None),
            ("", None),
        ] {
            assert_eq!(expiry(header.as_bytes(), 7), expected, "{header}");
        }
        assert_eq!(expiry(b"1h", -1), None, "Kafka's timestamp -1 means that there is none");
    }
}
