//! Checks JSON bodies, and writes the JSON text of the other formats within limits.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::IgnoredAny;
use serde::{Serialize, Serializer};

use crate::{Error, Text};

const MAX_TEXT_BYTES: usize = 4 << 20;
/// Each `google.protobuf.Any` is decoded while it is written, so only this limit protects the stack from nested ones.
const MAX_DEPTH: usize = 64;

pub(crate) fn decode(body: &[u8]) -> Result<Text, Error> {
    let json = str::from_utf8(body).map_err(Error::data)?;
    serde_json::from_str::<IgnoredAny>(json).map_err(Error::data)?;
    Ok(Text { format: "json", json: json.to_owned() })
}

pub(crate) fn write(format: &'static str, value: &impl Serialize) -> Result<Text, Error> {
    let mut serializer = serde_json::Serializer::with_formatter(Output(Vec::new()), Depth(0));
    value
        .serialize(&mut serializer)
        .map_err(|error| if error.is_io() { Error::TooLarge } else { Error::data(error) })?;
    Ok(Text { format, json: String::from_utf8(serializer.into_inner().0).expect("JSON is UTF-8") })
}

/// Writes the values that JSON lacks as strings.
pub(crate) fn float<S: Serializer>(
    number: impl Into<f64> + Serialize + Copy,
    out: S,
) -> Result<S::Ok, S::Error> {
    match number.into() {
        f64::INFINITY => out.serialize_str("Infinity"),
        f64::NEG_INFINITY => out.serialize_str("-Infinity"),
        wide if wide.is_nan() => out.serialize_str("NaN"),
        _ => number.serialize(out),
    }
}

pub(crate) fn bytes<S: Serializer>(bytes: &[u8], out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(&STANDARD.encode(bytes))
}

struct Output(Vec<u8>);

impl io::Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > MAX_TEXT_BYTES {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The number of open objects.
struct Depth(usize);

impl serde_json::ser::Formatter for Depth {
    fn begin_object<W: ?Sized + io::Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.0 += 1;
        if self.0 > MAX_DEPTH { Err(io::ErrorKind::QuotaExceeded.into()) } else { out.write_all(b"{") }
    }

    fn end_object<W: ?Sized + io::Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.0 -= 1;
        out.write_all(b"}")
    }
}
