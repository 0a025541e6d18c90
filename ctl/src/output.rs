//! Output formatting: tables for people and JSON for scripts.

use std::io::{self, Write as _};
use std::time::Duration;

use bytesize::ByteSize;
use comfy_table::{ColumnConstraint, ContentArrangement, Table, Width, presets};
use duramen_client::when;
pub use duramen_text::escape::{escaped, escaped_codes};
use duramen_types::HybridTime;
use serde_json::{Map, Value};

use crate::error::CommandError;

/// Prints a line of JSON.
pub fn json(value: &Value) -> Result<(), CommandError> {
    line(&value.to_string())
}

/// Prints a line. A closed pipe is ignored, so that the command finishes its work and exits with its true code.
pub fn line(text: &str) -> Result<(), CommandError> {
    match write_line(text) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(CommandError::output(&error)),
        _ => Ok(()),
    }
}

/// Prints one record of a read, which a closed pipe ends.
pub fn record(text: &str) -> Result<(), CommandError> {
    write_line(text).map_err(|error| CommandError::record_output(&error))
}

/// Prints a line with the only copy of a secret, so a closed pipe is an error.
pub fn secret(text: &str) -> Result<(), CommandError> {
    write_line(text).map_err(|error| CommandError::output(&error))
}

fn write_line(text: &str) -> io::Result<()> {
    writeln!(io::stdout().lock(), "{text}")
}

/// Prints rows under their headings.
pub fn table(headings: &[&str], rows: Vec<Vec<String>>) -> Result<(), CommandError> {
    line(&table_text(headings, rows))
}

fn table_text(headings: &[&str], rows: Vec<Vec<String>>) -> String {
    let mut table = new_table();
    table.set_header(headings.iter().map(|heading| heading.to_uppercase()));
    table.add_rows(rows);
    render(table)
}

/// Prints names and their values.
pub fn fields(rows: Vec<(&str, String)>) -> Result<(), CommandError> {
    let mut table = new_table();
    table.add_rows(rows.into_iter().map(|(name, value)| vec![name.to_owned(), value]));
    line(&render(table))
}

/// The columns that identify a row. They are printed first, in this order.
const KEY_COLUMNS: [&str; 3] = ["name", "shard", "condition"];

/// A cell can be wrapped if it contains a space and is longer than this many bytes.
const WRAP_THRESHOLD: usize = 30;
/// The minimum width of a column with wrapped cells.
const MIN_WRAPPED_WIDTH: u16 = 20;

fn new_table() -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Dynamic);
    table
}

/// Renders a table. On a narrow terminal, sentences are wrapped, but names, numbers and times are not.
fn render(mut table: Table) -> String {
    // Pseudo-terminals in tests and on build servers often report a width of 0.
    if table.width() == Some(0) {
        table.set_content_arrangement(ContentArrangement::Disabled);
    }
    let is_sentence = |cell: &str| cell.len() > WRAP_THRESHOLD && cell.contains(' ');
    for number in 0..table.column_count() {
        let wraps = table.column_cells_iter(number).flatten().any(|cell| is_sentence(&cell.content()));
        if let Some(column) = table.column_mut(number) {
            column.set_constraint(match wraps {
                true => ColumnConstraint::LowerBoundary(Width::Fixed(MIN_WRAPPED_WIDTH)),
                false => ColumnConstraint::ContentWidth,
            });
        }
    }
    table.to_string()
}

/// Prints any JSON document. Nested keys are joined with dots, and each array of objects becomes a separate table.
pub fn document(document: &Value) -> Result<(), CommandError> {
    line(&document_text(document))
}

fn document_text(document: &Value) -> String {
    let mut flat = FlatDocument::default();
    flat.add("", document);
    let mut parts = Vec::new();
    if !flat.fields.is_empty() {
        let mut plain = new_table();
        plain.add_rows(flat.fields.into_iter().map(|(name, value)| vec![name, value]));
        parts.push(render(plain));
    }
    for (name, items) in flat.lists {
        let rows: Vec<Vec<(String, String)>> = items
            .iter()
            .map(|item| {
                let mut row = FlatDocument::default();
                row.add_inline("", item);
                row.fields
            })
            .collect();
        let mut headings: Vec<&str> = Vec::new();
        for (name, _) in rows.iter().flatten() {
            if !headings.contains(&name.as_str()) {
                headings.push(name);
            }
        }
        // JSON objects are unordered, so move the identifying columns to the front.
        headings.sort_by_key(|name| {
            KEY_COLUMNS.iter().position(|first| first == name).unwrap_or(KEY_COLUMNS.len())
        });
        let cell = |row: &[(String, String)], heading: &str| {
            row.iter().find(|(name, _)| name == heading).map(|(_, value)| value.clone()).unwrap_or_default()
        };
        let cells =
            rows.iter().map(|row| headings.iter().map(|heading| cell(row, heading)).collect()).collect();
        let name = if name.is_empty() { "items" } else { &name };
        parts.push(format!("{name}\n{}", table_text(&headings, cells)));
    }
    parts.join("\n\n")
}

#[derive(Debug, Default)]
struct FlatDocument<'a> {
    fields: Vec<(String, String)>,
    lists: Vec<(String, &'a [Value])>,
}

impl<'a> FlatDocument<'a> {
    fn add(&mut self, name: &str, value: &'a Value) {
        match value {
            Value::Object(members) => {
                members.iter().for_each(|(key, value)| self.add(&join(name, key), value))
            }
            Value::Array(items) if items.iter().any(Value::is_object) => {
                self.lists.push((name.to_owned(), items));
            }
            _ => self.fields.push((name.to_owned(), format_value(name, value))),
        }
    }

    /// Like `add`, but keeps an array of objects as JSON in a single cell.
    fn add_inline(&mut self, name: &str, value: &Value) {
        match value {
            Value::Object(members) => {
                members.iter().for_each(|(key, value)| self.add_inline(&join(name, key), value));
            }
            _ => self.fields.push((name.to_owned(), format_value(name, value))),
        }
    }
}

/// Formats a value for people. The key determines whether a number is a size, a duration in seconds or a hybrid time.
fn format_value(name: &str, value: &Value) -> String {
    let last = name.rsplit('.').next().unwrap_or(name);
    let is = |unit: &str| last == unit || last.strip_suffix(unit).is_some_and(|start| start.ends_with('_'));
    match (value.as_u64(), value.as_f64()) {
        (Some(bytes), _) if is("bytes") => ByteSize(bytes).to_string(),
        (Some(_), _) if matches!(last, "time" | "since" | "closed_through") => time(value),
        (None, Some(seconds)) if is("seconds") => format!("{seconds:.3}"),
        _ => text(value),
    }
}

fn join(name: &str, key: &str) -> String {
    if name.is_empty() { key.to_owned() } else { format!("{name}.{key}") }
}

/// Iterates over a JSON array. Any other value has no items.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Formats a number of bytes.
pub fn size(bytes: &Value) -> String {
    bytes.as_u64().map_or_else(|| "-".to_owned(), |bytes| ByteSize(bytes).to_string())
}

/// Formats a time in microseconds since 1970. Zero means that there is no time.
pub fn time(micros: &Value) -> String {
    let time = micros.as_u64().filter(|micros| *micros > 0).map(HybridTime::from_micros);
    time.map_or_else(|| "-".to_owned(), when::format)
}

/// Formats a duration in seconds, without the fraction.
pub fn whole_seconds(seconds: &Value) -> String {
    let duration = seconds.as_f64().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration.map_or_else(|| "-".to_owned(), when::format_days)
}

/// Formats a JSON value for a table cell.
pub fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => visible(text),
        Value::Array(items) if !items.iter().any(|item| item.is_object() || item.is_array()) => {
            items.iter().map(text).collect::<Vec<_>>().join(", ")
        }
        other => other.to_string(),
    }
}

/// Like [`escaped`], but always owns the result.
pub fn visible(text: &str) -> String {
    escaped(text).into_owned()
}

/// Builds a JSON object from its members.
pub fn object<const N: usize>(members: [(&str, Value); N]) -> Value {
    Value::Object(members.into_iter().map(|(name, value)| (name.to_owned(), value)).collect::<Map<_, _>>())
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use super::*;
    use serde_json::json;

    #[test]
    fn document_flattens_into_fields_and_tables() {
        let document = json!({
            "status": "ok",
            "disk": { "free_bytes": 5, "path": null },
            "nodes": ["a", "b"],
            "shards": [{ "id": 0, "lag": { "records": 1 } }, { "id": 1, "extra": [{ "x": 1 }] }],
        });
        let mut flat = FlatDocument::default();
        flat.add("", &document);
        let fields: Vec<(&str, &str)> =
            flat.fields.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        assert_eq!(fields.len(), 4);
        for field in [("status", "ok"), ("disk.free_bytes", "5 B"), ("disk.path", "-"), ("nodes", "a, b")] {
            assert!(fields.contains(&field), "{field:?} in {fields:?}");
        }
        assert_eq!(flat.lists.len(), 1);
        let mut row = FlatDocument::default();
        row.add_inline("", &flat.lists[0].1[0]);
        assert!(row.fields.contains(&("lag.records".to_owned(), "1".to_owned())));
        let mut row = FlatDocument::default();
        row.add_inline("", &flat.lists[0].1[1]);
        assert!(row.fields.contains(&("extra".to_owned(), "[{\"x\":1}]".to_owned())));
    }

    #[test]
    fn blank_lines_appear_only_between_document_parts() {
        let text = |document| {
            let text = document_text(&document);
            text.lines().map(|line| line.trim().to_owned()).collect::<Vec<_>>()
        };
        let snapshots = json!([{ "shard": 3 }]);
        assert_eq!(text(json!({ "snapshots": snapshots })), ["snapshots", "SHARD", "3"]);
        assert_eq!(
            text(json!({ "node": 1, "snapshots": snapshots, "streams": snapshots })),
            ["node  1", "", "snapshots", "SHARD", "3", "", "streams", "SHARD", "3"]
        );
        assert_eq!(text(json!({ "nothing": [] })), ["nothing"]);
    }

    #[test]
    fn sizes_durations_and_times_are_formatted_by_key() {
        for (name, value, expected) in [
            ("lag_bytes", json!(2048), "2.0 KiB"),
            ("disk.bytes", json!(0), "0 B"),
            ("duration_seconds", json!(0.010_341_887), "0.010"),
            ("time", json!(1_795_684_147_516_877_u64), "2026-11-26T09:09:07.516877Z"),
            ("since", json!(1_795_684_147_516_877_u64), "2026-11-26T09:09:07.516877Z"),
            ("closed_through", json!(0), "-"),
            ("uptime", json!(5), "5"),
            ("kilobytes", json!(5), "5"),
        ] {
            assert_eq!(format_value(name, &value), expected, "{name}");
        }
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(visible("a\u{1b}[31mb\n\té"), "a\\u{1b}[31mb\\n\\té");
        assert_eq!(
            visible("\u{9b}31m\u{7f}"),
            "\\u{9b}31m\\u{7f}",
            "a terminal may treat a C1 character as an escape sequence"
        );
        for plain in ["", "a b", "£ é 𝄞 {\"a\":1}"] {
            assert!(matches!(escaped(plain), Cow::Borrowed(same) if same == plain));
        }
    }
}
