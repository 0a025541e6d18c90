//! The conversion of an input line to a record.

use bytes::Bytes;
use duramen_client::jsonl::{self, ExportLine, Field, Fields, TopicDefinition};
use duramen_client::when::{self, Unit};
use duramen_types::batch::Record;
use duramen_types::{StreamName, TenantName};

use super::LineMode;

/// A byte order mark in UTF-8.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The tenant, stream and partition that a line names, if any.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct LineDestination {
    pub tenant: Option<TenantName>,
    pub stream: Option<StreamName>,
    pub partition: Option<u32>,
}

#[derive(Debug)]
pub enum LineContent {
    Record(Record),
    /// The description that precedes the records of an exported topic.
    Topic(TopicDefinition),
}

/// The options that control how a line is converted to a record.
#[derive(Debug, Default, Clone)]
pub struct LineFormat {
    pub stream_field: Option<String>,
    pub key_field: Option<String>,
    pub timestamp_field: Option<String>,
    /// The unit of numeric timestamps. If it is `None`, they are milliseconds, and a number that looks like a date or another unit is
    /// rejected.
    pub timestamp_unit: Option<Unit>,
    pub import: bool,
    pub keep_cr: bool,
}

impl LineFormat {
    /// Returns how the input must be split into lines.
    pub const fn lines(&self) -> LineMode {
        if self.import
            || self.stream_field.is_some()
            || self.key_field.is_some()
            || self.timestamp_field.is_some()
        {
            LineMode::Json
        } else if self.keep_cr {
            LineMode::Bytes
        } else {
            LineMode::Plain
        }
    }

    /// Parses a line into its content and the destination that it names. Returns `None` for a blank line in JSON input.
    ///
    /// `now` is the default timestamp, in milliseconds since 1970.
    pub fn parse(
        &self,
        mut line: Vec<u8>,
        now: i64,
    ) -> Result<Option<(LineDestination, LineContent)>, String> {
        let is_json = self.lines() == LineMode::Json;
        if is_json && line.starts_with(BYTE_ORDER_MARK) {
            // Concatenating files leaves a byte order mark in the middle of the input.
            line.drain(..BYTE_ORDER_MARK.len());
        }
        if is_json && line.trim_ascii().is_empty() {
            return Ok(None);
        }
        if self.import {
            let (tenant, stream, partition, content) = match jsonl::parse_export(&line)
                .map_err(|error| error.to_string())?
            {
                ExportLine::Topic(line) => (line.tenant, line.stream, None, LineContent::Topic(line.topic)),
                ExportLine::Record(line, partition) => {
                    let timestamp = if line.has_timestamp { line.record.timestamp } else { now };
                    (
                        line.tenant,
                        line.stream,
                        partition,
                        LineContent::Record(Record { timestamp, ..line.record }),
                    )
                }
            };
            return Ok(Some((LineDestination { tenant, stream, partition }, content)));
        }
        let mut record = Record { timestamp: now, ..Record::default() };
        let mut named = LineDestination::default();
        if is_json {
            let fields = Fields::parse(&line)?;
            if let Some(name) = &self.stream_field {
                let Some(Field::Text(text)) = fields.get(name) else {
                    return Err(format!("field {name:?} must be a string with the stream name"));
                };
                named.stream = Some(StreamName::parse(&text).map_err(|error| error.to_string())?);
            }
            if let Some(name) = &self.key_field {
                record.key = fields.key(name)?;
            }
            if let Some(name) = &self.timestamp_field {
                record.timestamp = self.timestamp(name, fields.get(name))?;
            }
        }
        record.value = Some(Bytes::from(line));
        Ok(Some((named, LineContent::Record(record))))
    }

    /// Parses the timestamp field, which is a number in `timestamp_unit` or an RFC 3339 time, into milliseconds since 1970.
    fn timestamp(&self, name: &str, field: Option<Field<'_>>) -> Result<i64, String> {
        let text = match &field {
            Some(Field::Text(text)) => text.trim(),
            Some(Field::Json(json)) if json.starts_with(|c: char| c == '-' || c.is_ascii_digit()) => json,
            _ => {
                return Err(format!(
                    "field {name:?} must be a timestamp: RFC 3339, or a number of milliseconds since 1970"
                ));
            }
        };
        if let Some(unit) = self.timestamp_unit {
            match unit.millis(text) {
                Some(millis) if millis.unsigned_abs() > MAX_TIMESTAMP_MILLIS => {
                    return Err(format!(
                        "field {name:?} is {text}, which is out of range for {unit} since 1970"
                    ));
                }
                Some(millis) => return Ok(millis),
                None => {}
            }
        } else if Unit::is_date(text) {
            return Err(format!(
                "field {name:?} is {text}, which looks like a date, not milliseconds since 1970; write it as \
                 2026-11-21T00:00:00Z, or use --timestamp-unit ms if it really is milliseconds"
            ));
        } else if let Some(unit) = Unit::likely(text).filter(|unit| *unit != Unit::Milliseconds) {
            let option = option(unit);
            return Err(format!(
                "field {name:?} is {text}, which looks like {unit} since 1970, not milliseconds; use --timestamp-unit \
                 {option}, or --timestamp-unit ms if it really is milliseconds"
            ));
        } else if let Some(millis) = Unit::whole_millis(text) {
            return Ok(millis);
        } else if matches!(field, Some(Field::Json(_))) {
            return Err(format!("field {name:?} is {text}, which is not a whole number of milliseconds"));
        }
        when::parse_millis(text).map_err(|error| error.to_string())
    }
}

/// Returns the value of `--timestamp-unit` that selects this unit.
pub const fn option(unit: Unit) -> &'static str {
    match unit {
        Unit::Seconds => "s",
        Unit::Milliseconds => "ms",
        Unit::Microseconds => "us",
        Unit::Nanoseconds => "ns",
    }
}

/// The end of the year 9999, in milliseconds since 1970.
const MAX_TIMESTAMP_MILLIS: u64 = 253_402_300_799_999;

#[cfg(test)]
mod tests {
    use super::*;

    impl LineFormat {
        fn record(&self, line: Vec<u8>, now: i64) -> Result<Option<(LineDestination, Record)>, String> {
            Ok(self.parse(line, now)?.map(|(named, content)| match content {
                LineContent::Record(record) => (named, record),
                LineContent::Topic(topic) => panic!("{topic:?} is not a record"),
            }))
        }
    }

    fn line_format(fields: &[&str]) -> LineFormat {
        let field = |name: &str| fields.contains(&name).then(|| name.to_owned());
        LineFormat {
            stream_field: field("net"),
            key_field: field("id"),
            timestamp_field: field("time"),
            ..LineFormat::default()
        }
    }

    #[test]
    fn plain_line_becomes_the_record_value() {
        let (named, record) = LineFormat::default().record(b"a\xff b".to_vec(), 7).unwrap().unwrap();
        assert_eq!((named, record.timestamp), (LineDestination::default(), 7));
        assert_eq!((record.key, record.value.as_deref()), (None, Some(&b"a\xff b"[..])));
        let (_, empty) = LineFormat::default().record(Vec::new(), 7).unwrap().unwrap();
        assert_eq!(empty.value.as_deref(), Some(&b""[..]), "an empty line is an empty record");
    }

    #[test]
    fn json_fields_set_stream_key_and_timestamp() {
        let line = br#"{"id":"uw1","net":"uw","time":1517363399650,"mag":0.31}"#.to_vec();
        let (named, record) = line_format(&["net", "id", "time"]).record(line.clone(), 7).unwrap().unwrap();
        assert_eq!(named.stream.unwrap().as_str(), "uw");
        assert_eq!((record.key.as_deref(), record.timestamp), (Some(&b"uw1"[..]), 1_517_363_399_650));
        assert_eq!(record.value.as_deref(), Some(&line[..]), "the value is the line as it is");
        let line = br#"{"id":5,"time":"2018-01-31T01:49:59.650Z"}"#.to_vec();
        let (_, record) = line_format(&["id", "time"]).record(line, 7).unwrap().unwrap();
        assert_eq!((record.key.as_deref(), record.timestamp), (Some(&b"5"[..]), 1_517_363_399_650));
        assert_eq!(line_format(&["net"]).record(b" \r".to_vec(), 7), Ok(None));
    }

    #[test]
    fn line_with_missing_or_invalid_field_is_rejected() {
        for (line_format, line, facts) in [
            (line_format(&["net"]), r#"{"id":"a"}"#, &["\"net\"", "stream"][..]),
            (line_format(&["net"]), r#"{"net":"a/b"}"#, &["'/'"]),
            (line_format(&["id"]), r#"{"net":"a"}"#, &["\"id\"", "key"]),
            (line_format(&["time"]), r#"{"time":1.5}"#, &["\"time\"", "1.5", "number"]),
            (line_format(&["time"]), r#"{"time":"soon"}"#, &["\"soon\""]),
            (line_format(&["time"]), r#"{"net":"a"}"#, &["\"time\"", "RFC 3339"]),
            (line_format(&["time"]), "[1]", &["JSON object"]),
            (LineFormat { import: true, ..LineFormat::default() }, r#"{"id":"a"}"#, &["unknown field"]),
        ] {
            let message = line_format.record(line.into(), 7).unwrap_err();
            assert!(facts.iter().all(|fact| message.contains(fact)), "{line} gave {message}");
        }
    }

    #[test]
    fn imported_line_sets_all_record_fields() {
        let import = LineFormat { import: true, ..LineFormat::default() };
        let line =
            br#"{"offset":3,"timestamp":5,"key":null,"value":{"base64":"/w=="},"headers":[["a","b"]]}"#;
        let (named, record) = import.record(line.to_vec(), 7).unwrap().unwrap();
        assert_eq!((named, record.timestamp, record.key), (LineDestination::default(), 5, None));
        assert_eq!(record.value.as_deref(), Some(&b"\xff"[..]));
        assert_eq!(record.headers, [("a".to_owned(), Some(Bytes::from("b")))]);
        let (_, record) = import.record(br#"{"value":"x"}"#.to_vec(), 7).unwrap().unwrap();
        assert_eq!(record.timestamp, 7);
        let line = br#"{"tenant":"acme","stream":"orders","value":"x"}"#.to_vec();
        let (named, _) = import.record(line, 7).unwrap().unwrap();
        assert_eq!((named.tenant.unwrap().as_str(), named.stream.unwrap().as_str()), ("acme", "orders"));
    }

    #[test]
    fn non_millisecond_timestamp_needs_an_explicit_unit() {
        let time = |text: &str, timestamp_unit| {
            let line_format = LineFormat { timestamp_unit, ..line_format(&["time"]) };
            let line = format!("{{\"time\":{text}}}").into_bytes();
            line_format.record(line, 7).map(|record| record.unwrap().1.timestamp)
        };
        for (text, unit) in [
            ("1509575121", Unit::Seconds),
            ("\"1509575121\"", Unit::Seconds),
            ("1509575121.648", Unit::Seconds),
            ("\"1509575121.648\"", Unit::Seconds),
            ("1509575121648000", Unit::Microseconds),
            ("1509575121648000999", Unit::Nanoseconds),
        ] {
            let message = time(text, None).unwrap_err();
            let advice = format!("--timestamp-unit {}", option(unit));
            assert!(
                message.contains(&advice) && message.contains(&format!(" {unit}")),
                "{text} gave {message}"
            );
            assert_eq!(time(text, Some(unit)).unwrap() / 1000, 1_509_575_121, "{text}");
        }
        let message = time("1509575121648", Some(Unit::Seconds)).unwrap_err();
        assert!(message.contains("1509575121648") && message.contains(" seconds"), "{message}");
        assert_eq!(time("1509575121648.0", None), Ok(1_509_575_121_648));
        assert!(time("20171101", None).unwrap_err().contains("date"));
        assert_eq!(time("20171101", Some(Unit::Milliseconds)), Ok(20_171_101));
        assert_eq!(time("1509575121", Some(Unit::Milliseconds)), Ok(1_509_575_121));
        assert_eq!(time("1509575121648", None), Ok(1_509_575_121_648));
        assert_eq!(time("17", None), Ok(17));
        assert_eq!(time("\"2017-11-01T22:25:21.648Z\"", Some(Unit::Seconds)), Ok(1_509_575_121_648));
    }
}
