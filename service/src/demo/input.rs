//! Reads the records that the demo appends. It parses them as `duramenctl append` does, so that the printed command appends the same
//! records.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context as _;
use bytes::Bytes;
use duramen_client::jsonl::{key, timestamp};
use duramen_types::StreamName;
use duramen_types::batch::Record;
use serde_json::{Map, Value};

use super::DemoArgs;
use crate::NO_TIMESTAMP;

/// 1,707 earthquakes; `service/data/README.md` says where they come from.
pub const EARTHQUAKES: &str = include_str!("../../data/earthquakes.jsonl");
/// The stream that all records go to if there is no stream field.
const DEFAULT_STREAM: &str = "records";
/// The field names of the bundled records. For another file, each is used if every record has that field.
const DEFAULT_FIELDS: Fields<&str> = Fields { stream: "net", key: "id", timestamp: "time" };

/// The name of the field for each part of a record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Fields<T> {
    pub stream: T,
    pub key: T,
    pub timestamp: T,
}

/// The parsed records to append.
#[derive(Debug)]
pub struct Input {
    /// The fields that are used.
    pub fields: Fields<Option<String>>,
    /// The records of each stream, in the order of the file.
    pub streams: BTreeMap<StreamName, Vec<Record>>,
}

impl Input {
    pub fn records(&self) -> usize {
        self.streams.values().map(Vec::len).sum()
    }
}

/// Reads the file that `args` names, or else the bundled records.
pub fn read(args: &DemoArgs) -> anyhow::Result<Input> {
    let path = args.input.as_deref();
    let text = match path {
        Some(path) => duramen_client::text::read(path).with_context(|| format!("{}", path.display()))?,
        None => EARTHQUAKES.to_owned(),
    };
    let requested = Fields {
        stream: args.stream_field.clone(),
        key: args.key_field.clone(),
        timestamp: args.timestamp_field.clone(),
    };
    parse(&text, path, requested)
}

fn parse(text: &str, path: Option<&Path>, requested: Fields<Option<String>>) -> anyhow::Result<Input> {
    let at = |number: u64| match path {
        Some(path) => format!("{}, line {number}", path.display()),
        None => format!("line {number} of the bundled records"),
    };
    let mut lines = Vec::new();
    for (line, number) in text.lines().zip(1u64..) {
        if line.trim().is_empty() {
            continue;
        }
        let members: Map<String, Value> = serde_json::from_str(line).with_context(|| at(number))?;
        lines.push((number, line, members));
    }
    let choose =
        |requested: Option<String>, usual: &str, check: FieldCheck| -> anyhow::Result<Option<String>> {
            let wrong = |name: &str| {
                let all = lines.iter();
                all.filter_map(|(number, _, members)| Some((*number, check(name, members.get(name)).err()?)))
                    .next()
            };
            match requested {
                Some(name) => match wrong(&name) {
                    Some((number, reason)) => anyhow::bail!("{}: {reason}", at(number)),
                    None => Ok(Some(name)),
                },
                None => Ok(Some(usual.to_owned()).filter(|name| wrong(name).is_none())),
            }
        };
    let fields = Fields {
        stream: choose(requested.stream, DEFAULT_FIELDS.stream, |name, value| stream(name, value).map(drop))?,
        key: choose(requested.key, DEFAULT_FIELDS.key, |name, value| key(name, value).map(drop))?,
        timestamp: choose(requested.timestamp, DEFAULT_FIELDS.timestamp, |name, value| {
            timestamp(name, value).map(drop)
        })?,
    };
    // If no fields are used, `duramenctl append` would store a blank line as an empty record, so blank lines are rejected below.
    anyhow::ensure!(!lines.is_empty(), "the input has no records");
    let is_plain = fields == Fields::default();
    if is_plain
        && let Some(number) =
            (1u64..).zip(text.lines()).find_map(|(number, line)| line.trim().is_empty().then_some(number))
    {
        anyhow::bail!("{}: the line is blank; remove it", at(number));
    }
    let mut streams = BTreeMap::<StreamName, Vec<Record>>::new();
    for (number, line, members) in &lines {
        let with = |reason: String| anyhow::anyhow!("{}: {reason}", at(*number));
        let name = match &fields.stream {
            Some(name) => stream(name, members.get(name)).map_err(with)?,
            None => StreamName::parse(DEFAULT_STREAM)?,
        };
        let record = Record {
            key: match &fields.key {
                Some(name) => key(name, members.get(name)).map_err(with)?,
                None => None,
            },
            value: Some(Bytes::copy_from_slice(line.as_bytes())),
            headers: Vec::new(),
            timestamp: match &fields.timestamp {
                Some(name) => timestamp(name, members.get(name)).map_err(with)?,
                None => NO_TIMESTAMP,
            },
        };
        streams.entry(name).or_default().push(record);
    }
    Ok(Input { fields, streams })
}

/// Checks that a record has a valid value for the named field.
type FieldCheck = fn(&str, Option<&Value>) -> Result<(), String>;

fn stream(name: &str, value: Option<&Value>) -> Result<StreamName, String> {
    let Some(Value::String(text)) = value else {
        return Err(format!("the field {name:?} is missing or is not a string, so it can't name a stream"));
    };
    StreamName::parse(text).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str, requested: Fields<Option<String>>) -> anyhow::Result<Input> {
        parse(text, None, requested)
    }

    fn some(text: &str) -> Option<String> {
        Some(text.to_owned())
    }

    #[test]
    fn default_field_is_used_if_every_record_has_it() {
        let input =
            parsed("{\"net\":\"a\",\"id\":1}\n\n{\"net\":\"b\",\"time\":5}\n", Fields::default()).unwrap();
        assert_eq!(input.fields, Fields { stream: some("net"), key: None, timestamp: None });
        assert_eq!(input.streams.keys().map(StreamName::as_str).collect::<Vec<_>>(), ["a", "b"]);
        let own = parsed(EARTHQUAKES, Fields::default()).unwrap();
        let usual = Fields { stream: some("net"), key: some("id"), timestamp: some("time") };
        assert_eq!(own.records(), 1707);
        assert_eq!(own.fields, usual);
        // A number is not a stream name, either here or in `duramenctl append`.
        let input = parsed("{\"net\":7}\n", Fields::default()).unwrap();
        assert_eq!(input.streams.keys().map(StreamName::as_str).collect::<Vec<_>>(), ["records"]);
    }

    #[test]
    fn crlf_and_lf_lines_give_the_same_record() {
        let [unix, windows] = ["{\"id\":\"a\"}\n", "{\"id\":\"a\"}\r\n"]
            .map(|text| parsed(text, Fields::default()).unwrap().streams);
        assert_eq!(unix, windows);
    }

    #[test]
    fn requested_field_must_be_in_every_record() {
        let text = "{\"a\":\"x\"}\n{\"b\":\"x\"}\n";
        for requested in [
            Fields { stream: some("a"), ..Fields::default() },
            Fields { key: some("a"), ..Fields::default() },
            Fields { timestamp: some("b"), ..Fields::default() },
        ] {
            let message = format!("{:#}", parsed(text, requested.clone()).unwrap_err());
            let line = if requested.timestamp.is_some() { "line 1" } else { "line 2" };
            assert!(message.contains(line) && message.contains("field"), "{message}");
        }
    }

    #[test]
    fn blank_line_is_rejected_if_no_fields_are_used() {
        let message = parsed("{\"x\":1}\n\n{\"x\":2}\n", Fields::default()).unwrap_err().to_string();
        assert!(message.contains("line 2") && message.contains("blank"), "{message}");
        assert!(parsed("{\"x\":1}\n{\"x\":2}\n", Fields::default()).is_ok());
        assert!(parsed("\n", Fields::default()).unwrap_err().to_string().contains("no records"));
        assert!(parsed("[1]\n", Fields::default()).is_err());
    }
}
