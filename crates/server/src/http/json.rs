//! The JSON representation of records. Bytes are a string if they are valid UTF-8 and `{"base64": …}` otherwise, so the encoding is never
//! ambiguous.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use duramen_api::{Decoded, DecodedRecord, NO_TIMESTAMP};
use duramen_text::when;
use duramen_types::HybridTime;
use duramen_types::batch::{Record, RecordRef};
use serde::de::{Error as _, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::error::HttpError;
use super::json_errors::{Example, example};

/// A byte string. It is a JSON string for UTF-8 text, or an object with the bytes in Base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum Blob {
    /// UTF-8 text.
    Text(String),
    /// Standard Base64 with padding.
    Base64(Base64),
}

/// Arbitrary bytes, encoded in Base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Base64 {
    base64: String,
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Either;
        impl<'de> Visitor<'de> for Either {
            type Value = Blob;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(
                    "a string (escape JSON, as in \"{\\\"delay\\\":1}\") or Base64 bytes like \
                     {\"base64\":\"AP8=\"}",
                )
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Blob, E> {
                Ok(Blob::Text(text.to_owned()))
            }

            fn visit_string<E: serde::de::Error>(self, text: String) -> Result<Blob, E> {
                Ok(Blob::Text(text))
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Blob, A::Error> {
                if map.next_key::<String>()?.as_deref() == Some("base64") {
                    let base64 = map.next_value()?;
                    if map.next_key::<IgnoredAny>()?.is_none() {
                        return Ok(Blob::Base64(Base64 { base64 }));
                    }
                }
                Err(A::Error::invalid_type(Unexpected::Map, &self))
            }
        }
        deserializer.deserialize_any(Either)
    }
}

/// The encoding of keys, values and header values in a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Encoding {
    /// A string if the bytes are valid UTF-8, and `{"base64": …}` otherwise.
    #[default]
    Text,
    /// Always `{"base64": …}`.
    Base64,
}

impl Blob {
    pub(crate) fn of(bytes: &[u8], encoding: Encoding) -> Self {
        match (encoding, std::str::from_utf8(bytes)) {
            (Encoding::Text, Ok(text)) => Self::Text(text.to_owned()),
            _ => Self::Base64(Base64 { base64: STANDARD.encode(bytes) }),
        }
    }

    fn into_bytes(self) -> Result<Bytes, String> {
        match self {
            Self::Text(text) => Ok(text.into()),
            Self::Base64(Base64 { base64 }) => STANDARD
                .decode(base64)
                .map(Bytes::from)
                .map_err(|_| "is not valid Base64 (use letters, digits, + and /, padded with =)".to_owned()),
        }
    }
}

/// A record header.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct HeaderJson {
    name: String,
    /// The header's value. `null` is different from an empty value.
    #[serde(default)]
    value: Option<Blob>,
}

/// A record's headers: an ordered list, or an object that maps names to values.
#[derive(ToSchema)]
#[serde(untagged)]
#[schema(as = HeadersIn)]
#[expect(dead_code, reason = "only its schema is used: what is read keeps the order of an object too")]
pub(crate) enum HeadersSchema {
    List(Vec<HeaderJson>),
    Object(std::collections::BTreeMap<String, Blob>),
}

/// A record's headers: a list of `{"name", "value"}` in order, or an object of names to values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct HeadersIn(Vec<HeaderJson>);

/// The maximum number of headers in one record, which is how many minimal headers fit in 1 MiB. A parsed header takes many times its
/// encoded size.
const MAX_HEADERS: usize = 1 << 19;

fn add<E: serde::de::Error>(headers: &mut Vec<HeaderJson>, header: HeaderJson) -> Result<(), E> {
    if headers.len() == MAX_HEADERS {
        return Err(E::custom(format_args!("a record has more than {MAX_HEADERS} headers")));
    }
    headers.push(header);
    Ok(())
}

impl<'de> Deserialize<'de> for HeadersIn {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Any;
        impl<'de> Visitor<'de> for Any {
            type Value = Vec<HeaderJson>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a list of {\"name\", \"value\"} objects, or an object that maps names to values")
            }

            fn visit_unit<E: serde::de::Error>(self) -> Result<Self::Value, E> {
                Ok(Vec::new())
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
                let mut headers = Vec::new();
                while let Some(header) = list.next_element()? {
                    add(&mut headers, header)?;
                }
                Ok(headers)
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut headers = Vec::new();
                while let Some((name, value)) = map.next_entry()? {
                    add(&mut headers, HeaderJson { name, value })?;
                }
                Ok(headers)
            }
        }
        deserializer.deserialize_any(Any).map(Self)
    }
}

/// A time in milliseconds since the Unix epoch, deserialized from a number or an RFC 3339 string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Millis(i64);

/// A timestamp: a number of milliseconds since 1970, or an RFC 3339 string.
#[derive(ToSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "only its schema is used")]
pub(crate) enum TimestampIn {
    Millis(i64),
    Rfc3339(String),
}

impl<'de> Deserialize<'de> for Millis {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Time;
        impl Visitor<'_> for Time {
            type Value = Millis;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an integer of milliseconds since 1970, or a time like \"2026-11-21T14:29:59Z\"")
            }

            fn visit_i64<E: serde::de::Error>(self, millis: i64) -> Result<Millis, E> {
                Ok(Millis(millis))
            }

            fn visit_u64<E: serde::de::Error>(self, millis: u64) -> Result<Millis, E> {
                let whole = i64::try_from(millis);
                whole.map(Millis).map_err(|_| E::invalid_value(Unexpected::Unsigned(millis), &self))
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Millis, E> {
                let time = parse_rfc3339(text).map_err(|_| E::invalid_value(Unexpected::Str(text), &self))?;
                Ok(Millis(time.as_millisecond()))
            }
        }
        deserializer.deserialize_any(Time)
    }
}

/// Parses an RFC 3339 timestamp.
pub(super) fn parse_rfc3339(text: &str) -> Result<jiff::Timestamp, String> {
    text.parse()
        .or_else(|error| restore_plus_sign(text).ok_or(error)?.parse())
        .map_err(|_| format!("invalid time {text:?}: expected a time like 2026-11-21T14:29:59Z"))
}

/// Parses a point in time in any supported form, including the microseconds that responses contain. Relative times count from `now`.
pub(super) fn parse_point_in_time(name: &str, text: &str, now: HybridTime) -> Result<HybridTime, HttpError> {
    let found =
        when::parse(text, now).or_else(|error| when::parse(&restore_plus_sign(text).ok_or(error)?, now));
    found.map_err(|error| HttpError::invalid(format!("{name}: {error}")))
}

/// Parses a time relative to `now`, such as `-15m` or `now` itself.
pub(super) fn parse_relative(text: &str, now: HybridTime) -> Option<jiff::Timestamp> {
    let time = when::parse(text, now).ok()?;
    jiff::Timestamp::from_microsecond(i64::try_from(time.as_micros()).ok()?).ok()
}

/// Restores the plus sign of a UTC offset such as +02:00, which becomes a space if it is not escaped in a query.
fn restore_plus_sign(text: &str) -> Option<String> {
    text.rsplit_once(' ').map(|(time, zone)| format!("{time}+{zone}"))
}

/// A record to append.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!(example(RecordIn::EXAMPLE)))]
pub(crate) struct RecordIn {
    #[serde(default)]
    key: Option<Blob>,
    /// The record's value. If it is `null` or absent, the value is null, which is different from an empty value.
    #[serde(default)]
    value: Option<Blob>,
    /// The record's headers: a list of `{"name", "value"}` objects, or an object that maps names to values. Their order is preserved.
    #[serde(default)]
    #[schema(value_type = HeadersSchema)]
    headers: HeadersIn,
    /// The record's timestamp: milliseconds (not seconds) since 1970, or an RFC 3339 string. The default is the arrival time.
    #[serde(default)]
    #[schema(value_type = Option<TimestampIn>)]
    timestamp: Option<Millis>,
}

impl Example for RecordIn {
    const EXAMPLE: &'static str = r#"{"key":"k","value":"text"}"#;
}

impl RecordIn {
    /// Converts to a record. `place` is its position in the body, for error messages.
    pub(super) fn into_record(self, place: fmt::Arguments<'_>) -> Result<Record, HttpError> {
        let bytes = |what: &str, blob: Option<Blob>| {
            blob.map(Blob::into_bytes)
                .transpose()
                .map_err(|error| HttpError::invalid(format!("{place}: field {what} {error}")))
        };
        let mut headers = Vec::with_capacity(self.headers.0.len());
        for HeaderJson { name, value } in self.headers.0 {
            let value = bytes("headers", value)?;
            headers.push((name, value));
        }
        Ok(Record {
            key: bytes("key", self.key)?,
            value: bytes("value", self.value)?,
            headers,
            timestamp: self.timestamp.map_or(NO_TIMESTAMP, |millis| millis.0),
        })
    }
}

/// Records to append.
#[derive(ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "only its schema is used: its records are read one at a time")]
#[schema(example = json!(example(RecordsIn::EXAMPLE)))]
pub(crate) struct RecordsIn {
    records: Vec<RecordIn>,
}

impl Example for RecordsIn {
    const EXAMPLE: &'static str = r#"{"records":[{"key":"k","value":"text"}]}"#;
}

/// A record that was read from a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct RecordOut {
    pub(super) offset: u64,
    /// The record's timestamp, in milliseconds since 1970.
    timestamp: i64,
    /// The hybrid time of the append, in microseconds since 1970. A read with `as_of` at or after this time includes the record.
    time: u64,
    key: Option<Blob>,
    value: Option<Blob>,
    headers: Vec<HeaderJson>,
    /// With `decode`: the key, if it is an integer, or its prefix or a header names a schema.
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded_key: Option<Box<Decoded>>,
    /// With `decode`: the value, if its prefix or a header names a schema.
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded_value: Option<Box<Decoded>>,
}

impl RecordOut {
    pub(super) fn to_record(&self) -> Record {
        let bytes = |blob: &Option<Blob>| blob.clone()?.into_bytes().ok();
        Record {
            key: bytes(&self.key),
            value: bytes(&self.value),
            headers: self.headers.iter().map(|header| (header.name.clone(), bytes(&header.value))).collect(),
            timestamp: self.timestamp,
        }
    }

    pub(super) fn with_decoded(self, decoded: DecodedRecord) -> Self {
        Self { decoded_key: decoded.key, decoded_value: decoded.value, ..self }
    }

    pub(super) fn of_found(found: duramen_api::FoundRecord, encoding: Encoding) -> Self {
        let blob = |bytes: Option<bytes::Bytes>| bytes.map(|bytes| Blob::of(&bytes, encoding));
        let header = |(name, value)| HeaderJson { name, value: blob(value) };
        Self {
            offset: found.position.offset.get(),
            timestamp: found.record.timestamp,
            time: found.position.time.as_micros(),
            key: blob(found.record.key),
            value: blob(found.record.value),
            headers: found.record.headers.into_iter().map(header).collect(),
            decoded_key: found.decoded.key,
            decoded_value: found.decoded.value,
        }
    }

    pub(super) fn of(record: &RecordRef<'_>, time: HybridTime, encoding: Encoding) -> Self {
        let blob = |bytes: Option<&[u8]>| bytes.map(|bytes| Blob::of(bytes, encoding));
        Self {
            offset: record.offset.get(),
            timestamp: record.timestamp,
            time: time.as_micros(),
            decoded_key: None,
            decoded_value: None,
            key: blob(record.key),
            value: blob(record.value),
            headers: record
                .headers()
                .map(|(name, value)| HeaderJson { name: name.to_owned(), value: blob(value) })
                .collect(),
        }
    }
}
