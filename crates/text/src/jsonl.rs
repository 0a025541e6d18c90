//! The JSON Lines format of records, which `read --json` and `export` write and `--import` reads.
//!
//! ```json
//! {"offset":0,"timestamp":1517363399650,"key":"uw61345682","value":"{\"mag\":0.31}","headers":[["source","usgs"]]}
//! ```
//!
//! The key, the value and header values are bytes. They are written as a JSON string if they are valid UTF-8, and as `{"base64":"…"}`
//! otherwise. `null` means absent, which differs from an empty string. Headers keep their order, and names may repeat. The timestamp is in
//! milliseconds since 1970. Writing a record and reading it back gives the same record, byte for byte.
//!
//! On input, `offset` and `timestamp` are optional, and the timestamp may also be an RFC 3339 string. `key` and `value` default to `null`,
//! and `headers` to an empty list. Unknown members are rejected, so that no data is silently lost.
//!
//! In an export of several streams, each line begins with the additional members `tenant` and `stream`.
//!
//! In an export of a topic, a [`TopicLine`] precedes the records, and each record has the member `partition`. [`parse_export`] reads both.
//!
//! [`Fields`] reads individual members of an arbitrary JSON line.

mod fields;
mod topic;

use std::borrow::Cow;
use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use duramen_types::batch::{Record, RecordRef};
use duramen_types::{HybridTime, Offset, StreamName, TenantName};
use serde::{Deserialize, Serialize};

pub use self::fields::{Field, Fields};
pub use self::topic::{ExportLine, TopicDefinition, TopicLine, parse_export};

/// U+FEFF in UTF-8, which Windows editors put at the start of a file.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The error for a line that is not a valid record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "not a record: {reason}; the expected format is \
     {{\"timestamp\":…,\"key\":…,\"value\":…,\"headers\":[[\"name\",…]]}}"
)]
pub struct Error {
    reason: String,
}

/// A parsed line: a record and its optional metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// The record's original offset, if the line has one.
    pub offset: Option<Offset>,
    /// Whether the line has a timestamp. If it has none, the record's timestamp is 0.
    pub has_timestamp: bool,
    /// The record's tenant, if the line names one.
    pub tenant: Option<TenantName>,
    pub stream: Option<StreamName>,
    pub record: Record,
}

/// Writes a record as one line, including the line feed.
pub fn write(out: &mut impl io::Write, offset: Offset, record: &Record) -> io::Result<()> {
    OutputLine::of(offset, record).write(out)
}

/// Like [`write()`], for a record among those of other partitions.
pub fn write_placed(
    out: &mut impl io::Write,
    time: HybridTime,
    partition: u32,
    offset: Offset,
    record: &Record,
) -> io::Result<()> {
    #[derive(Serialize)]
    struct PlacedLine<'a> {
        log_time: String,
        partition: u32,
        #[serde(flatten)]
        line: OutputLine<'a>,
    }
    let line =
        PlacedLine { log_time: crate::when::format(time), partition, line: OutputLine::of(offset, record) };
    serde_json::to_writer(&mut *out, &line)?;
    out.write_all(b"\n")
}

/// Writes a record that is borrowed from a batch. Unlike [`write()`], this avoids a copy.
pub fn write_ref(out: &mut impl io::Write, record: &RecordRef<'_>) -> io::Result<()> {
    let line = OutputLine {
        offset: record.offset.get(),
        timestamp: record.timestamp,
        key: record.key.map(Value::of),
        value: record.value.map(Value::of),
        headers: record.headers().map(|(name, value)| (name, value.map(Value::of))).collect(),
    };
    line.write(out)
}

/// Parses one line. A line ending and a byte order mark are optional.
pub fn parse(line: &[u8]) -> Result<Line, Error> {
    let read: Read<'_> = read(line).map_err(|reason| Error { reason })?;
    if read.partition.is_some() || read.topic.is_some() {
        let reason = "the line belongs to the export of a topic, which `duramenctl append --import` reads";
        return Err(Error { reason: reason.to_owned() });
    }
    record_line(read)
}

fn record_line(read: Read<'_>) -> Result<Line, Error> {
    let headers =
        read.headers.into_iter().map(|(name, value)| Ok((name, value.map(Value::into_bytes).transpose()?)));
    let timestamp = read.timestamp.as_ref().map(Time::millis).transpose()?;
    let record = Record {
        key: read.key.map(Value::into_bytes).transpose()?,
        value: read.value.map(Value::into_bytes).transpose()?,
        headers: headers.collect::<Result<_, Error>>()?,
        timestamp: timestamp.unwrap_or_default(),
    };
    let wrong = |error: duramen_types::NameError| Error { reason: error.to_string() };
    Ok(Line {
        offset: read.offset.map(Offset::new),
        has_timestamp: timestamp.is_some(),
        tenant: read.tenant.map(|name| TenantName::parse(&name)).transpose().map_err(wrong)?,
        stream: read.stream.map(|name| StreamName::parse(&name)).transpose().map_err(wrong)?,
        record,
    })
}

/// Parses a line as JSON. The error includes the likely cause, such as a wrong encoding, if one can be identified.
fn read<'a, T: Deserialize<'a>>(line: &'a [u8]) -> Result<T, String> {
    let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line);
    serde_json::from_slice(line).map_err(|error| {
        // The input is a single line, and the caller reports its line number.
        let reason = error.to_string().replace(" at line 1 column ", " at column ");
        match likely_cause(line, &error) {
            Some(cause) => format!("{reason}; {cause}"),
            None => reason,
        }
    })
}

fn likely_cause(line: &[u8], error: &serde_json::Error) -> Option<String> {
    if line.contains(&0) {
        return Some("the line contains NUL bytes, so it may be UTF-16: save the input as UTF-8".to_owned());
    }
    if let Err(wrong) = std::str::from_utf8(line) {
        let at = wrong.valid_up_to();
        let byte = line.get(wrong.valid_up_to())?;
        return Some(format!(
            "byte 0x{byte:02X} at column {} is not valid UTF-8: if the text is from Windows, convert it \
             with `iconv -f WINDOWS-1252 -t UTF-8`",
            at + 1
        ));
    }
    let text = line.trim_ascii();
    let cause = match text.first()? {
        _ if text.contains(&b'\r') => {
            "lines must end with a newline, not a carriage return: convert them with `tr '\\r' '\\n'`"
        }
        b'[' => "each record must be on its own line: split the array with `jq -c '.[]'`",
        b'{' if error.is_eof() => "each object must be on a single line: reformat the input with `jq -c .`",
        _ => return None,
    };
    Some(cause.to_owned())
}

/// Converts the `value` of the JSON member `name` to a record key. A string is used without its quotes, `null` means no key, and any other
/// value is serialised as JSON.
///
/// A parsed number may have lost digits. [`Fields::key`] preserves them.
pub fn key(name: &str, value: Option<&serde_json::Value>) -> Result<Option<Bytes>, String> {
    match value {
        None => Err(format!("the key field {name:?} is missing")),
        Some(serde_json::Value::Null) => Ok(None),
        Some(serde_json::Value::String(text)) => Ok(Some(Bytes::copy_from_slice(text.as_bytes()))),
        Some(other) => Ok(Some(other.to_string().into())),
    }
}

/// Converts the `value` of the JSON member `name` to a record timestamp in milliseconds since 1970. The value is a number of milliseconds
/// or an RFC 3339 string.
pub fn timestamp(name: &str, value: Option<&serde_json::Value>) -> Result<i64, String> {
    match value {
        Some(serde_json::Value::Number(number)) => number
            .as_i64()
            .ok_or_else(|| format!("the timestamp field {name:?} is not a whole number of milliseconds")),
        Some(serde_json::Value::String(text)) => {
            crate::when::parse_millis(text).map_err(|error| error.to_string())
        }
        _ => Err(format!("the timestamp field {name:?} must be milliseconds since 1970 or an RFC 3339 time")),
    }
}

#[derive(Serialize)]
struct OutputLine<'a> {
    offset: u64,
    timestamp: i64,
    key: Option<Value<'a>>,
    value: Option<Value<'a>>,
    headers: Vec<(&'a str, Option<Value<'a>>)>,
}

impl<'a> OutputLine<'a> {
    fn of(offset: Offset, record: &'a Record) -> Self {
        Self {
            offset: offset.get(),
            timestamp: record.timestamp,
            key: record.key.as_deref().map(Value::of),
            value: record.value.as_deref().map(Value::of),
            headers: record
                .headers
                .iter()
                .map(|(name, value)| (name.as_str(), value.as_deref().map(Value::of)))
                .collect(),
        }
    }

    fn write(&self, out: &mut impl io::Write) -> io::Result<()> {
        serde_json::to_writer(&mut *out, self)?;
        out.write_all(b"\n")
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Read<'a> {
    tenant: Option<String>,
    stream: Option<String>,
    topic: Option<serde::de::IgnoredAny>,
    partition: Option<u32>,
    /// An imported record gets a new log time.
    #[serde(rename = "log_time")]
    _log_time: Option<serde::de::IgnoredAny>,
    offset: Option<u64>,
    #[serde(borrow, default)]
    timestamp: Option<Time<'a>>,
    #[serde(borrow, default)]
    key: Option<Value<'a>>,
    #[serde(borrow, default)]
    value: Option<Value<'a>>,
    #[serde(borrow, default)]
    headers: Vec<(String, Option<Value<'a>>)>,
}

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "a timestamp must be a whole number of milliseconds since 1970 or an RFC 3339 time"
)]
enum Time<'a> {
    Millis(i64),
    Text(#[serde(borrow)] Cow<'a, str>),
}

impl Time<'_> {
    fn millis(&self) -> Result<i64, Error> {
        match self {
            Self::Millis(millis) => Ok(*millis),
            Self::Text(text) => {
                crate::when::parse_millis(text).map_err(|error| Error { reason: error.to_string() })
            }
        }
    }
}

/// Bytes in JSON: a string if they are valid UTF-8, and Base64 otherwise.
#[derive(Serialize, Deserialize)]
#[serde(untagged, expecting = "a key or value must be a string, {\"base64\":\"…\"} or null")]
enum Value<'a> {
    Text(Cow<'a, str>),
    Binary(Binary),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Binary {
    base64: String,
}

impl<'a> Value<'a> {
    fn of(bytes: &'a [u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self::Text(Cow::Borrowed(text)),
            Err(_) => Self::Binary(Binary { base64: BASE64.encode(bytes) }),
        }
    }

    fn into_bytes(self) -> Result<Bytes, Error> {
        match self {
            Self::Text(text) => Ok(Bytes::from(text.into_owned().into_bytes())),
            Self::Binary(binary) => match BASE64.decode(&binary.base64) {
                Ok(bytes) => Ok(bytes.into()),
                Err(_) => Err(Error {
                    reason: "invalid base64 (expected letters, digits, + and /, padded with =)".to_owned(),
                }),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_types::batch::{BatchBuilder, Limits, Options};
    use proptest::prelude::*;

    fn line(offset: u64, record: &Record) -> String {
        let mut out = Vec::new();
        write(&mut out, Offset::new(offset), record).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn output_matches_the_documented_format() {
        let record = Record {
            key: Some("uw61345682".into()),
            value: Some(Bytes::from_static(b"\xff\x00")),
            headers: vec![("a".into(), Some("é\n".into())), ("a".into(), None)],
            timestamp: 1_517_363_399_650,
        };
        let expected = concat!(
            r#"{"offset":7,"timestamp":1517363399650,"key":"uw61345682","value":{"base64":"/wA="},"#,
            r#""headers":[["a","é\n"],["a",null]]}"#,
            "\n"
        );
        assert_eq!(line(7, &record), expected);
        let empty = Record { value: Some(Bytes::new()), ..Record::default() };
        assert_eq!(
            line(0, &empty),
            "{\"offset\":0,\"timestamp\":0,\"key\":null,\"value\":\"\",\"headers\":[]}\n"
        );
    }

    #[test]
    fn optional_members_may_be_omitted() {
        let read = parse(br#"{"value":"x"}"#).unwrap();
        assert_eq!(read.record, Record { value: Some("x".into()), ..Record::default() });
        assert_eq!((read.offset, read.has_timestamp), (None, false));
        let read = parse(b"{\"value\":\"a\\u0000\\\"b\",\"key\":null,\"timestamp\":-1}\r\n").unwrap();
        assert_eq!(read.record.value.as_deref(), Some(&b"a\0\"b"[..]));
        assert_eq!((read.record.key, read.record.timestamp, read.has_timestamp), (None, -1, true));
        assert_eq!((read.tenant, read.stream), (None, None));
        let read = parse(br#"{"value":"x","timestamp":"1970-01-01T00:00:01Z"}"#).unwrap();
        assert_eq!((read.record.timestamp, read.has_timestamp), (1000, true));
        let read = parse(br#"{"tenant":"acme","stream":"orders","offset":1,"value":"x"}"#).unwrap();
        assert_eq!(read.tenant.unwrap().as_str(), "acme");
        assert_eq!(read.stream.unwrap().as_str(), "orders");
    }

    #[test]
    fn invalid_line_is_rejected_with_the_reason() {
        for (text, facts) in [
            ("", &["EOF"][..]),
            ("5", &["invalid type"]),
            ("{\"value\":5}", &["string", "{\"base64\":", "null"]),
            ("{\"value\":{\"base64\":\"/wA\"}}", &["base64", "+", "="]),
            ("{\"value\":{\"hex\":\"00\"}}", &["string", "{\"base64\":", "null"]),
            ("{\"valeu\":\"x\"}", &["unknown field `valeu`"]),
            ("{\"offset\":-1}", &["invalid value"]),
            ("{\"headers\":[[\"a\"]]}", &["invalid length"]),
            ("{\"timestamp\":\"now\"}", &["\"now\"", "milliseconds"]),
            ("{\"timestamp\":1.5}", &["milliseconds", "RFC 3339"]),
            ("{\"stream\":\"a/b\"}", &["stream", "'/'"]),
            ("{\"tenant\":\"A\",\"stream\":\"a\"}", &["tenant", "\"A\""]),
            ("{} {}", &["trailing characters"]),
        ] {
            let error = parse(text.as_bytes()).unwrap_err();
            assert!(facts.iter().all(|fact| error.reason.contains(fact)), "{text} gave {error}");
            assert!(error.to_string().contains(&error.reason), "{text} gave {error}");
        }
    }

    fn bytes() -> impl Strategy<Value = Option<Bytes>> {
        let binary = proptest::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from);
        let text = any::<String>().prop_map(Bytes::from);
        proptest::option::of(prop_oneof![binary, text])
    }

    fn record() -> impl Strategy<Value = Record> {
        let headers = proptest::collection::vec((any::<String>(), bytes()), 0..4);
        (bytes(), bytes(), headers, any::<i64>()).prop_map(|(key, value, headers, timestamp)| Record {
            key,
            value,
            headers,
            timestamp,
        })
    }

    proptest! {
        #[test]
        fn record_round_trips(record in record(), offset in any::<u64>()) {
            let text = line(offset, &record);
            prop_assert_eq!(text.find('\n'), Some(text.len() - 1), "one line each");
            let read = parse(text.as_bytes()).unwrap();
            let offset = Some(Offset::new(offset));
            prop_assert_eq!(read, Line { offset, has_timestamp: true, tenant: None, stream: None, record });
        }

        #[test]
        fn write_ref_matches_write(record in record(), offset in any::<u32>()) {
            let mut builder = BatchBuilder::new(Limits::default());
            builder.push_record(&record).unwrap();
            let records =
                builder.finish(Options::default()).unwrap().records(Offset::new(offset.into())).unwrap();
            let mut out = Vec::new();
            write_ref(&mut out, &records.iter().next().unwrap().unwrap()).unwrap();
            prop_assert_eq!(String::from_utf8(out).unwrap(), line(offset.into(), &record));
        }

        #[test]
        fn parse_never_panics(line in proptest::collection::vec(any::<u8>(), 0..60)) {
            let _ = parse(&line);
        }
    }
}
