//! Prints the records of a search, which may be decoded.

use std::borrow::Cow;
use std::io::{self, IsTerminal as _, Write};

use duramen_client::{Decoded, FoundRecord, jsonl, when};
use serde_json::json;

use super::{write_line, write_value};
use crate::cli::ReadFormat;
use crate::error::CommandError;
use crate::output::visible;

/// Prints the records in the given format. With `is_placed`, each record also has its log time and its partition.
pub fn print_found(records: &[FoundRecord], format: ReadFormat, is_placed: bool) -> Result<(), CommandError> {
    let is_terminal = io::stdout().is_terminal();
    let mut out = io::BufWriter::with_capacity(64 << 10, io::stdout());
    let write = |found: &FoundRecord| {
        let FoundRecord { time, partition, offset, record, decoded_key, decoded_value, .. } = found;
        match format {
            ReadFormat::Table => {
                if is_placed {
                    write!(out, "{}\t{partition}\t", when::format(*time))?;
                }
                let key = record.key.as_ref().map(|bytes| readable(bytes, decoded_key.as_ref()));
                let value = record.value.as_ref().map(|bytes| readable(bytes, decoded_value.as_ref()));
                let headers = record.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref()));
                write_line(
                    &mut out,
                    (*offset, record.timestamp),
                    [key.as_deref(), value.as_deref()],
                    headers,
                    is_terminal,
                )
            }
            ReadFormat::Value => {
                if let Some(note) = decoded_value.as_ref().and_then(failure) {
                    eprintln!("warning: offset {offset} of partition {partition} was {}", visible(&note));
                }
                let json =
                    decoded_value.as_ref().and_then(|decoded| decoded.json.as_deref().ok()).map(on_one_line);
                write_value(
                    &mut out,
                    json.as_deref().map(str::as_bytes).or(record.value.as_deref()),
                    is_terminal,
                )
            }
            ReadFormat::Json => write_json(&mut out, found, is_placed),
        }
    };
    records
        .iter()
        .try_for_each(write)
        .and_then(|()| out.flush())
        .map_err(|error| CommandError::record_output(&error))
}

/// The decoded text, or else the bytes with any reason.
fn readable<'a>(bytes: &'a [u8], decoded: Option<&'a Decoded>) -> Cow<'a, [u8]> {
    match decoded.and_then(failure) {
        Some(note) => [bytes, b" (", note.as_bytes(), b")"].concat().into(),
        None => decoded.and_then(|decoded| decoded.json.as_deref().ok()).map_or(bytes, str::as_bytes).into(),
    }
}

fn failure(decoded: &Decoded) -> Option<String> {
    let reason = decoded.json.as_ref().err()?;
    Some(match decoded.schema_id {
        Some(id) => format!("not decoded with schema {id}: {reason}"),
        None => format!("not decoded: {reason}"),
    })
}

/// Replaces the line breaks in JSON with spaces. That is safe, because JSON has line breaks only between its tokens.
fn on_one_line(json: &str) -> String {
    json.replace(['\r', '\n'], " ")
}

/// Adds the decoded parts to the usual line. They are inserted as text, so that large numbers keep their digits.
fn write_json(out: &mut impl Write, found: &FoundRecord, is_placed: bool) -> io::Result<()> {
    let mut line = Vec::new();
    match is_placed {
        true => jsonl::write_placed(&mut line, found.time, found.partition, found.offset, &found.record)?,
        false => jsonl::write(&mut line, found.offset, &found.record)?,
    }
    out.write_all(line.strip_suffix(b"}\n").expect("a line is an object"))?;
    for (name, decoded) in [("key", &found.decoded_key), ("value", &found.decoded_value)] {
        let Some(Decoded { schema_id, json, .. }) = decoded else { continue };
        schema_id.iter().try_for_each(|id| write!(out, r#","{name}_schema_id":{id}"#))?;
        match json {
            Ok(json) => write!(out, r#","decoded_{name}":{}"#, on_one_line(json))?,
            Err(reason) => write!(out, r#","{name}_error":{}"#, json!(reason))?,
        }
    }
    out.write_all(b"}\n")
}
