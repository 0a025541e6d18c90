//! Access to individual members of a JSON object, preserving their original text.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// The members of a one-line JSON object. Each value keeps its original text, so that numbers don't lose digits.
#[derive(Debug)]
pub struct Fields<'a>(Vec<(Name<'a>, &'a RawValue)>);

#[derive(Debug, Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

/// The value of a member: an unescaped string, or the original JSON text of any other value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Field<'a> {
    Text(Cow<'a, str>),
    Json(&'a str),
}

impl<'a> Fields<'a> {
    /// Parses a line. A byte order mark and a line ending are optional. The error describes what is wrong with the line.
    pub fn parse(line: &'a [u8]) -> Result<Self, String> {
        super::read(line).map_err(|reason| format!("the line is not a JSON object: {reason}"))
    }

    /// Returns the member with this name, or the last one if the name is repeated.
    pub fn get(&self, name: &str) -> Option<Field<'a>> {
        let (_, value) = self.0.iter().rev().find(|(known, _)| known.0 == name)?;
        let json = value.get();
        match serde_json::from_str::<Name<'a>>(json) {
            Ok(Name(text)) if json.starts_with('"') => Some(Field::Text(text)),
            _ => Some(Field::Json(json)),
        }
    }

    /// Converts the member `name` to a record key. A string is used without its quotes, `null` means no key, and any other value is used as
    /// written.
    pub fn key(&self, name: &str) -> Result<Option<Bytes>, String> {
        match self.get(name) {
            None => Err(format!("the key field {name:?} is missing")),
            Some(Field::Json("null")) => Ok(None),
            Some(Field::Text(text)) => Ok(Some(text.into_owned().into())),
            Some(Field::Json(json)) => Ok(Some(json.to_owned().into())),
        }
    }
}

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Object;
        impl<'de> Visitor<'de> for Object {
            type Value = Fields<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
                let mut fields = Vec::new();
                while let Some(member) = members.next_entry()? {
                    fields.push(member);
                }
                Ok(Fields(fields))
            }
        }
        from.deserialize_map(Object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_preserves_the_original_json_text() {
        let key = |value: &str| {
            let line = format!("{{\"id\":\"another\", \"id\" : {value} ,\"x\":[1]}}\r\n");
            let key = Fields::parse(line.as_bytes()).unwrap().key("id").unwrap();
            key.map(|key| String::from_utf8(key.to_vec()).unwrap())
        };
        for same in [
            "18446744073709551616",
            "123456789012345678901234567890",
            "1.10",
            "1e3",
            "-0",
            "true",
            r#"{"b":1, "a":2}"#,
            r#"["x"]"#,
        ] {
            assert_eq!(key(same).as_deref(), Some(same));
        }
        assert_eq!(key(r#""a\u00e9\n\"b""#).as_deref(), Some("aé\n\"b"), "a text is not escaped");
        assert_eq!(key(r#""""#).as_deref(), Some(""));
        assert_eq!(key("null"), None);
        assert!(Fields::parse(b"{}").unwrap().key("id").unwrap_err().contains("\"id\""));
        assert_eq!(Fields::parse(br#"{"\u0069d":1}"#).unwrap().get("id"), Some(Field::Json("1")));
    }

    #[test]
    fn parse_error_names_the_likely_cause() {
        for (line, facts) in [
            (&b"5"[..], &["invalid type"][..]),
            (b"{\"a\":1} {}", &["trailing characters"]),
            (b"{\"a\":\"caf\xe9\"}", &["0xE9", "column 10", "iconv"]),
            (b"{\0\"\0a\0\"\0", &["UTF-16"]),
            (b"{\"a\":1}\r{\"a\":2}\r", &["tr '\\r' '\\n'"]),
            (b"[{\"a\":1}]", &["jq -c '.[]'"]),
            (b"{", &["jq -c ."]),
        ] {
            let reason = Fields::parse(line).unwrap_err();
            assert!(reason.contains("JSON object"), "{reason}");
            assert!(facts.iter().all(|fact| reason.contains(fact)), "{reason}");
        }
        assert!(Fields::parse(b"\xef\xbb\xbf{\"a\":1}\r").is_ok(), "a byte order mark is no text");
    }
}
