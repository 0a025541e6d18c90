//! Decides whether one record matches.

use bytes::Bytes;
use duramen_api::{Code, Error, Result, SearchQuery};
use duramen_schema::Error::{InvalidData, UnknownSchema};
use duramen_schema::{Decoder, split_prefix};
use duramen_types::batch::RecordRef;
use memchr::memmem::Finder;
use regex::bytes::{Regex, RegexBuilder};

use super::escapes::unescape;
use crate::decoding::{Parts, big_endian, decode_key};

/// Matching takes at most the compiled pattern's size times the value's, so these limits bound the time for each byte.
const MAX_PATTERN_BYTES: usize = 1024;
const MAX_COMPILED_BYTES: usize = 64 << 10;
/// No schema can make a larger number of an eight-byte key, so a search for one needs no request for such keys.
const MAX_THREE_BYTE_NUMBER: u64 = 1 << 24;

/// Whether a record matches, or an error if the record's text could have matched but is not available.
type IsMatch = std::result::Result<bool, duramen_schema::Error>;

#[derive(Debug)]
pub(super) struct Conditions {
    key: Option<Bytes>,
    /// The key as a number, if it is one.
    integer_key: Option<i64>,
    header: Option<(String, Option<Bytes>)>,
    contains: Option<Finder<'static>>,
    regex: Option<Regex>,
    undecodable: bool,
}

impl Conditions {
    pub(super) fn new(query: &SearchQuery) -> Result<Self> {
        Ok(Self {
            key: query.key.clone(),
            integer_key: query.key.as_ref().and_then(|key| str::from_utf8(key).ok()?.parse().ok()),
            header: query.header.clone(),
            contains: query.contains.as_ref().map(|bytes| Finder::new(bytes).into_owned()),
            regex: query.regex.as_deref().map(compile).transpose()?,
            undecodable: query.undecodable,
        })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.key.is_none() && self.header.is_none() && !self.concern_value()
    }

    const fn concern_value(&self) -> bool {
        self.contains.is_some() || self.regex.is_some() || self.undecodable
    }

    pub(super) fn match_bytes(&self, record: &RecordRef<'_>) -> bool {
        self.key.as_deref().is_none_or(|key| record.key == Some(key))
            && self.match_header(record)
            && record.value.map_or(!self.concern_value(), |value| self.match_text(value))
    }

    pub(super) fn match_decoded(&self, record: &RecordRef<'_>, decoder: &mut Decoder) -> IsMatch {
        if !self.match_header(record) {
            return Ok(false);
        }
        let parts = Parts::of(record);
        let key = self.match_key(parts, decoder);
        Ok(key != Ok(false) && self.match_value(parts, decoder)? && key?)
    }

    fn match_header(&self, record: &RecordRef<'_>) -> bool {
        let Some((name, value)) = &self.header else { return true };
        record.headers().any(|found| found.0 == name && (value.is_none() || found.1 == value.as_deref()))
    }

    fn match_text(&self, text: &[u8]) -> bool {
        self.contains.as_ref().is_none_or(|finder| finder.find(text).is_some())
            && self.regex.as_ref().is_none_or(|regex| regex.is_match(text))
    }

    /// Like [`Self::match_text`], and also tries the text with the characters that its JSON escapes stand for.
    fn match_json(&self, text: &[u8]) -> bool {
        self.match_text(text) || unescape(text).is_some_and(|plain| self.match_text(&plain))
    }

    fn match_key(&self, parts: Parts<'_>, decoder: &mut Decoder) -> IsMatch {
        let Some((wanted, key)) = self.key.as_deref().zip(parts.key) else { return Ok(self.key.is_none()) };
        let number = if parts.has_key_header() { None } else { big_endian(key) };
        if key == wanted || (number.is_some() && number == self.integer_key) {
            return Ok(true);
        }
        if number.is_some()
            && self.integer_key.is_some_and(|wanted| wanted.unsigned_abs() > MAX_THREE_BYTE_NUMBER)
        {
            return Ok(false);
        }
        let is_wanted = |text: &String| text.as_bytes() == wanted;
        let text = match (decode_key(decoder, parts), split_prefix(key)) {
            (Some((_, text)), _) => text,
            (None, Some((id, body))) if self.may_be_key(body, wanted) => decoder.decode(id, body),
            (None, _) => return Ok(false),
        };
        let json = text?.json;
        Ok(is_wanted(&json) || serde_json::from_str(&json).as_ref().is_ok_and(is_wanted))
    }

    /// Whether a schema could make `wanted` of the last bytes of an apparent integer: as a record, a string or an Avro number.
    fn may_be_key(&self, body: &[u8], wanted: &[u8]) -> bool {
        let zigzag = body.iter().rfold(0, |number, byte| number << 7 | i64::from(byte & 0x7f));
        wanted.starts_with(b"{")
            || body.ends_with(wanted)
            || self.integer_key == Some((zigzag >> 1) ^ -(zigzag & 1))
    }

    fn match_value(&self, parts: Parts<'_>, decoder: &mut Decoder) -> IsMatch {
        if !self.concern_value() {
            return Ok(true);
        }
        let Some(value) = parts.value else { return Ok(false) };
        let Some(framed) = parts.framed_value() else { return Ok(self.match_json(value)) };
        if self.undecodable {
            return match decoder.decode_framed(framed) {
                Err(InvalidData(_) | UnknownSchema) => Ok(self.match_text(value)),
                other => other.map(|_| false),
            };
        }
        match decoder.decode_framed_leniently(framed) {
            Err(_) if self.match_text(value) => Ok(true),
            text => Ok(self.match_json(text?.json.as_bytes())),
        }
    }
}

fn compile(pattern: &str) -> Result<Regex> {
    let invalid =
        |reason: String| Error::new(Code::InvalidArgument, format!("invalid regular expression: {reason}"));
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(invalid(format!("it has more than {MAX_PATTERN_BYTES} bytes")));
    }
    let build =
        |is_unicode| RegexBuilder::new(pattern).unicode(is_unicode).size_limit(MAX_COMPILED_BYTES).build();
    // Values need not be text, and Unicode's classes are large. But `(?i)é` must match `É`.
    build(!pattern.is_ascii()).map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => {
            invalid("it is too complex; use smaller repetition counts or classes".to_owned())
        }
        // The earlier lines repeat the pattern.
        error => invalid(
            error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned(),
        ),
    })
}
