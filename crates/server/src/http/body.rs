//! Parses the records in an append's body. They are passed on one at a time, because together they take far more memory than the body.

use std::fmt;

use axum::http::{HeaderMap, header};
use bytes::Bytes;
use duramen_api::{Code, Error, NO_TIMESTAMP};
use duramen_text::jsonl::{Field, Fields};
use duramen_text::when::{self, Unit};
use duramen_types::batch::Record;
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::error::{HttpError, quote_truncated};
use super::json::{RecordIn, RecordsIn};
use super::json_errors::{Example, explain};
use super::text;

/// The media type of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MediaType {
    Json,
    Lines,
    /// The content type that `curl -d` and many libraries send by default.
    WebForm,
    Bytes,
}

/// Describes how a body is split into records.
#[derive(Debug)]
pub(super) struct BodyFormat<'r> {
    headers: &'r HeaderMap,
    kind: MediaType,
    /// Whether each line, or the whole document, is a record value verbatim.
    raw: bool,
    raw_options: RawOptions<'r>,
}

/// The key and timestamp of raw records, or the fields that they come from.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RawOptions<'r> {
    pub(super) key: Option<&'r str>,
    pub(super) timestamp: Option<i64>,
    /// The JSON fields of each line that hold its key and its timestamp.
    pub(super) key_field: Option<&'r str>,
    pub(super) timestamp_field: Option<&'r str>,
}

impl<'r> BodyFormat<'r> {
    /// Determines the format from the content type. Fails if the key and timestamp options conflict with each other or with the format.
    pub(super) fn of(
        headers: &'r HeaderMap,
        raw: bool,
        raw_options: RawOptions<'r>,
    ) -> Result<Self, HttpError> {
        let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
        let kind = kind.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
        let kind = match kind.as_str() {
            "application/json" => MediaType::Json,
            "application/x-ndjson"
            | "application/ndjson"
            | "application/jsonl"
            | "application/x-jsonlines" => MediaType::Lines,
            "application/x-www-form-urlencoded" => MediaType::WebForm,
            _ => MediaType::Bytes,
        };
        let RawOptions { key, timestamp, key_field, timestamp_field } = raw_options;
        let has_fields = key_field.is_some() || timestamp_field.is_some();
        if has_fields && !(raw && kind == MediaType::Lines) {
            return Err(HttpError::invalid(
                "key_field and timestamp_field require raw=true and Content-Type application/x-ndjson",
            ));
        }
        if (key.is_some() && key_field.is_some()) || (timestamp.is_some() && timestamp_field.is_some()) {
            return Err(HttpError::invalid(
                "key can't be combined with key_field, and timestamp can't be combined with timestamp_field",
            ));
        }
        if !raw
            && matches!(kind, MediaType::Json | MediaType::Lines)
            && (key.is_some() || timestamp.is_some())
        {
            return Err(HttpError::invalid(
                "the key and timestamp parameters apply only to raw records; set these fields in each \
                 record instead",
            ));
        }
        Ok(Self { headers, kind, raw, raw_options })
    }

    /// Calls `take` with each record of the body, and stops at the first error. Fails if the body has no records.
    pub(super) fn for_each_record(
        &self,
        body: Bytes,
        mut take: impl FnMut(Record) -> Result<(), HttpError>,
    ) -> Result<(), HttpError> {
        if self.kind == MediaType::WebForm
            && !self.raw
            && text::to_utf8(body.clone(), self.headers).is_ok_and(|body| has_records(&body))
        {
            return Err(HttpError::invalid(
                "the body contains JSON records, but its Content-Type is a form, so it would be stored as \
                 one record; send it as application/json (curl --json), or set raw=true to store it \
                 unchanged",
            ));
        }
        if matches!(self.kind, MediaType::WebForm | MediaType::Bytes) {
            return take(self.record(body));
        }
        let body = text::to_utf8(body, self.headers)?;
        match self.kind {
            _ if !self.raw => self.parse(&body, take),
            MediaType::Lines => {
                // If lines are parsed as JSON, a whitespace-only line is skipped. Otherwise it is a value.
                let is_blank = |line: &Bytes| match self.has_fields() {
                    true => line.trim_ascii().is_empty(),
                    false => line.is_empty(),
                };
                let filled = (1..).zip(lines(&body)).filter(|(_, line)| !is_blank(line));
                for_each_nonempty(filled, |(number, line)| {
                    let record = self.record_of_line(line);
                    take(record.map_err(|what| HttpError::invalid(format!("line {number}: {what}")))?)
                })
            }
            _ => take(self.record(body)),
        }
    }

    /// Calls `take` with each record of a body that holds JSON record objects.
    fn parse(
        &self,
        body: &Bytes,
        mut take: impl FnMut(Record) -> Result<(), HttpError>,
    ) -> Result<(), HttpError> {
        let reject = |text: &[u8], what: String| {
            text::not_utf8(text, self.headers).unwrap_or_else(|| HttpError::invalid(what))
        };
        if self.kind == MediaType::Json {
            return document(body, take)
                .unwrap_or_else(|_| Err(reject(body, explain::<Document>(body, None))));
        }
        let filled = (1..).zip(lines(body)).filter(|(_, line)| !line.trim_ascii().is_empty());
        for_each_nonempty(filled, |(number, line)| {
            let record: RecordIn = serde_json::from_slice(&line).map_err(|_| {
                let what = explain::<RecordIn>(&line, Some(number));
                reject(
                    body,
                    format!(
                        "{what} (each line must be a record object; set raw=true to store lines unchanged)"
                    ),
                )
            })?;
            take(record.into_record(format_args!("line {number}"))?)
        })
    }

    fn record(&self, value: Bytes) -> Record {
        Record {
            key: self.raw_options.key.map(|key| Bytes::copy_from_slice(key.as_bytes())),
            value: Some(value),
            headers: Vec::new(),
            timestamp: self.raw_options.timestamp.unwrap_or(NO_TIMESTAMP),
        }
    }

    const fn has_fields(&self) -> bool {
        self.raw_options.key_field.is_some() || self.raw_options.timestamp_field.is_some()
    }

    /// Builds a record whose value is `line`, with the key and timestamp from the requested fields.
    fn record_of_line(&self, line: Bytes) -> Result<Record, String> {
        let RawOptions { key_field, timestamp_field, .. } = self.raw_options;
        let mut record = self.record(line.clone());
        if self.has_fields() {
            let fields = Fields::parse(&line)?;
            if let Some(name) = key_field {
                record.key = fields.key(name)?;
            }
            if let Some(name) = timestamp_field {
                record.timestamp = timestamp(name, fields.get(name))?;
            }
        }
        Ok(record)
    }
}

/// Parses a timestamp field, which is milliseconds since the Unix epoch or RFC 3339. A number that looks like another unit is rejected,
/// because a value in seconds would date the record to January 1970.
fn timestamp(name: &str, field: Option<Field<'_>>) -> Result<i64, String> {
    let text = match &field {
        Some(Field::Text(text)) => &**text,
        Some(Field::Json(json)) => *json,
        None => return Err(format!("the timestamp field {name:?} is missing")),
    };
    match Unit::likely(text) {
        _ if Unit::is_date(text) => Err(format!(
            "the timestamp field {name:?} is {text}, which looks like a date; use milliseconds since 1970 \
             or a time like 2026-11-21T00:00:00Z"
        )),
        Some(unit) if unit != Unit::Milliseconds => Err(format!(
            "the timestamp field {name:?} is {text}, which looks like {unit} since 1970; use milliseconds \
             or a time like 2026-11-21T14:29:59Z"
        )),
        _ => Unit::whole_millis(text).map_or_else(|| when::parse_millis(text), Ok).map_err(|_| {
            format!(
                "the timestamp field {name:?} is {}; use milliseconds since 1970 or a time like \
                 2026-11-21T14:29:59Z",
                quote_truncated(text)
            )
        }),
    }
}

fn no_records() -> HttpError {
    Error::new(Code::EmptyBatch, "the body contains no records; an append needs at least one").into()
}

/// The lines of a body without their line endings. They share the body's memory.
fn lines(body: &Bytes) -> impl Iterator<Item = Bytes> {
    body.split(|byte| *byte == b'\n').map(|line| body.slice_ref(line.strip_suffix(b"\r").unwrap_or(line)))
}

/// Calls `take` with each item. Fails if there are no items.
fn for_each_nonempty<T>(
    each: impl Iterator<Item = T>,
    mut take: impl FnMut(T) -> Result<(), HttpError>,
) -> Result<(), HttpError> {
    let mut is_empty = true;
    for one in each {
        is_empty = false;
        take(one)?;
    }
    if is_empty { Err(no_records()) } else { Ok(()) }
}

/// Calls `take` with each record of a [`RecordsIn`] document. The outer error is a JSON error.
fn document(
    body: &[u8],
    mut take: impl FnMut(Record) -> Result<(), HttpError>,
) -> serde_json::Result<Result<(), HttpError>> {
    let mut count = 0;
    let mut rejected = None;
    let each = |record: RecordIn| {
        count += 1;
        let taken = record.into_record(format_args!("record {count}")).and_then(&mut take);
        taken.map_err(|failure| rejected = Some(failure))
    };
    let mut deserializer = serde_json::Deserializer::from_slice(body);
    let read = deserializer.deserialize_map(DocumentVisitor(each)).and_then(|()| deserializer.end());
    match rejected {
        Some(failure) => Ok(Err(failure)),
        None => read.map(|()| if count == 0 { Err(no_records()) } else { Ok(()) }),
    }
}

/// Whether a body is a JSON object with a `records` field. Parsing stops at that field's name.
fn has_records(body: &[u8]) -> bool {
    struct RecordsProbe<'f>(&'f mut bool);

    impl<'de> Visitor<'de> for RecordsProbe<'_> {
        type Value = ();

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
            while !*self.0
                && let Some(member) = map.next_key::<String>()?
            {
                *self.0 = member == RECORDS_FIELD;
                if !*self.0 {
                    map.next_value::<IgnoredAny>()?;
                }
            }
            Ok(())
        }
    }

    let mut found = false;
    // Anything may follow the field name, so the parse result is irrelevant.
    let _ = serde_json::Deserializer::from_slice(body).deserialize_map(RecordsProbe(&mut found));
    found
}

/// Deserializes like [`RecordsIn`] but discards the records.
struct Document;

impl Example for Document {
    const EXAMPLE: &'static str = RecordsIn::EXAMPLE;
}

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(DocumentVisitor(|_| Ok(()))).map(|()| Self)
    }
}

/// The only field of an append's JSON document.
const RECORDS_FIELD: &str = "records";

/// Visits an object with a `records` field, and calls the function with each record.
struct DocumentVisitor<F>(F);

impl<'de, F: FnMut(RecordIn) -> Result<(), ()>> Visitor<'de> for DocumentVisitor<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with a records field")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        let mut is_there = false;
        while let Some(field) = map.next_key::<String>()? {
            if field != RECORDS_FIELD {
                return Err(A::Error::unknown_field(&field, &[RECORDS_FIELD]));
            }
            if std::mem::replace(&mut is_there, true) {
                return Err(A::Error::duplicate_field(RECORDS_FIELD));
            }
            map.next_value_seed(RecordsVisitor(&mut self.0))?;
        }
        if is_there { Ok(()) } else { Err(A::Error::missing_field(RECORDS_FIELD)) }
    }
}

/// Visits the list of records.
struct RecordsVisitor<'f, F>(&'f mut F);

impl<'de, F: FnMut(RecordIn) -> Result<(), ()>> DeserializeSeed<'de> for RecordsVisitor<'_, F> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de, F: FnMut(RecordIn) -> Result<(), ()>> Visitor<'de> for RecordsVisitor<'_, F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of records")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        while let Some(record) = list.next_element()? {
            // The callback keeps the actual error.
            (self.0)(record).map_err(|()| A::Error::custom("a record was rejected"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn of(kind: &'static str, raw: bool, body: &'static str) -> Result<Vec<Record>, String> {
        let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(kind))]);
        let mut records = Vec::new();
        BodyFormat::of(&headers, raw, RawOptions::default())
            .and_then(|form| {
                form.for_each_record(Bytes::from_static(body.as_bytes()), |record| {
                    records.push(record);
                    Ok(())
                })
            })
            .map_err(|failure| failure.error.message)?;
        Ok(records)
    }

    fn values(records: &[Record]) -> Vec<&[u8]> {
        records.iter().map(|record| record.value.as_deref().unwrap_or(b"null")).collect()
    }

    #[test]
    fn json_records_have_keys_headers_and_timestamps() {
        let body = r#"{"records":[
            {"key":"k","value":{"base64":"AP8="},"headers":{"b":"1","a":null},"timestamp":"2026-11-21T14:29:59.5Z"},
            {"value":"v","headers":[{"name":"x","value":"1"},{"name":"x","value":"2"}],"timestamp":17},
            {}
        ]}"#;
        let records = of("application/json; charset=utf-8", false, body).unwrap();
        assert_eq!(records[0].key.as_deref(), Some(&b"k"[..]));
        assert_eq!(records[0].value.as_deref(), Some(&[0, 255][..]));
        assert_eq!(records[0].headers, [("b".to_owned(), Some(Bytes::from("1"))), ("a".to_owned(), None)]);
        assert_eq!(records[0].timestamp, 1_795_271_399_500);
        assert_eq!(records[1].headers.len(), 2);
        assert_eq!(records[1].timestamp, 17);
        assert_eq!((records[2].key.clone(), records[2].value.clone()), (None, None));
        assert_eq!(records[2].timestamp, NO_TIMESTAMP);
    }

    #[test]
    fn ndjson_line_is_a_record_or_a_raw_value() {
        let records =
            of("application/x-ndjson", false, "{\"value\":\"a\"}\r\n\n{\"value\":\"b\"}\n").unwrap();
        assert_eq!(values(&records), [b"a", b"b"]);
        let records = of("application/x-ndjson", true, "{\"value\":\"a\"}\nb").unwrap();
        assert_eq!(values(&records), [&b"{\"value\":\"a\"}"[..], b"b"]);
    }

    #[test]
    fn any_other_body_is_one_record() {
        assert_eq!(values(&of("text/plain", false, "a\nb").unwrap()), [b"a\nb"]);
        assert_eq!(values(&of("application/json", true, "{}").unwrap()), [b"{}"]);
        assert_eq!(values(&of("image/png", false, "").unwrap()), [b""]);
    }

    #[test]
    fn invalid_body_error_names_the_location_and_the_fix() {
        let json = "application/json";
        let lines = "application/x-ndjson";
        for (kind, body, parts) in [
            (
                json,
                "{\"records\":[{},{\"valve\":1}]}",
                &["record 2", "\"valve\"", "key, value, headers, timestamp"][..],
            ),
            (json, "{\"records\":[{},{\"value\":{\"base64\":\"%\"}}]}", &["record 2", "value", "Base64"]),
            (
                json,
                "{\"records\":[{\"timestamp\":\"noon\"}]}",
                &["record 1", "timestamp", "\"noon\"", "milliseconds"],
            ),
            (
                json,
                "{\"records\":[{\"timestamp\":1509575121.648}]}",
                &["number 1509575121.648", "milliseconds"],
            ),
            (
                json,
                "{\"records\":[{\"value\":{\"delay\":1}}]}",
                &["record 1", "value", "object", "{\\\"delay\\\":1}", "AP8="],
            ),
            (json, "{\"records\":[{\"headers\":{\"a\":1}}]}", &["record 1", "headers.a", "number 1"]),
            (json, "{\"value\":\"a\"}", &["\"value\"", "records", "{\"records\":[{"]),
            (json, "{\"y\":1}", &["body", "\"y\"", "records"]),
            (json, "[{\"value\":\"a\"}]", &["body", "list", "{\"records\":[{"]),
            (json, "{\"records\":[{}]} x", &["line 1, column 18"]),
            (json, "", &["{\"records\":[{"]),
            (lines, "{}\nnonsense\n", &["line 2, column 2", "raw=true"]),
            (lines, "{\"valve\":5}", &["line 1", "\"valve\""]),
            (json, "{\"records\":[{\"headers\":[{\"nme\":\"a\"}]}]}", &["headers[0]", "\"nme\""]),
            (lines, "{}\n\n{\"value\":5}\n", &["line 3", "value", "number 5", "raw=true"]),
            (lines, "{}\n{\"key\":{\"base64\":\"%\"}}", &["line 2", "key", "Base64"]),
        ] {
            let message = of(kind, false, body).unwrap_err();
            assert!(parts.iter().all(|part| message.contains(part)), "{body}: {message}");
        }
    }

    #[test]
    fn body_without_records_is_an_empty_batch() {
        let expected = no_records().error;
        assert_eq!(expected.code, Code::EmptyBatch);
        for (kind, body) in [("application/json", "{\"records\":[]}"), ("application/x-ndjson", "\n \n")] {
            assert_eq!(of(kind, false, body).unwrap_err(), expected.message, "{body}");
        }
    }

    #[test]
    fn raw_line_takes_key_and_timestamp_from_its_fields() {
        let headers =
            HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"))]);
        let read = |body: &'static str| {
            let raw_options =
                RawOptions { key_field: Some("id"), timestamp_field: Some("t"), ..RawOptions::default() };
            let mut records = Vec::new();
            let read = BodyFormat::of(&headers, true, raw_options)?.for_each_record(
                Bytes::from_static(body.as_bytes()),
                |record| {
                    records.push(record);
                    Ok(())
                },
            );
            read.map(|()| records)
        };
        let line = r#"{"id":18446744073709551616,"t":1509575121648}"#;
        let record = read(line).unwrap().remove(0);
        assert_eq!(
            (record.key.as_deref(), record.timestamp),
            (Some(&b"18446744073709551616"[..]), 1_509_575_121_648)
        );
        assert_eq!(record.value.as_deref(), Some(line.as_bytes()));
        for (body, parts) in [
            (
                "{\"id\":1,\"t\":1}\n{\"id\":1,\"t\":1509575121}",
                &["line 2", "\"t\"", "1509575121", " seconds"][..],
            ),
            ("{\"id\":1,\"t\":\"20171101\"}", &["20171101", "date"]),
            ("{\"id\":1}", &["\"t\"", "timestamp"]),
            ("{\"t\":1}", &["\"id\"", "key"]),
            ("{\"id\":1,\"t\":\"noon\"}", &["\"noon\""]),
            ("text", &["line 1", "JSON object"]),
        ] {
            let message = read(body).unwrap_err().error.message;
            assert!(parts.iter().all(|part| message.contains(part)), "{body}: {message}");
        }
        let raw_options = RawOptions { key_field: Some("id"), ..RawOptions::default() };
        assert!(BodyFormat::of(&headers, false, raw_options).is_err());
    }

    #[test]
    fn parsing_stops_at_the_first_rejected_record() {
        for (kind, body) in [
            ("application/json", "{\"records\":[{},{},{},nonsense"),
            ("application/x-ndjson", "{}\n{}\n{}\nnonsense"),
        ] {
            let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(kind))]);
            let mut left = 2;
            let failure = BodyFormat::of(&headers, false, RawOptions::default())
                .and_then(|form| {
                    form.for_each_record(Bytes::from_static(body.as_bytes()), |_| match left {
                        0 => Err(Error::new(Code::BatchTooLarge, "no more").into()),
                        _ => {
                            left -= 1;
                            Ok(())
                        }
                    })
                })
                .unwrap_err();
            assert_eq!((failure.error.code, &*failure.error.message), (Code::BatchTooLarge, "no more"));
        }
    }
}
