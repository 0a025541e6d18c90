//! Checks JSON bodies, and writes the JSON text of the other formats within limits.

use std::collections::BTreeMap;
use std::io;

use serde::de::IgnoredAny;
use serde::ser::Error as _;
use serde::{Deserialize, Serialize};
use serde_json::Serializer;
use serde_json::value::RawValue;

use crate::{Error, Text};

const MAX_TEXT_BYTES: usize = 4 << 20;
/// Each `google.protobuf.Any` is decoded while it is written, so only this limit protects the stack from nested ones.
const MAX_DEPTH: usize = 64;

pub(crate) fn decode(body: &[u8]) -> Result<Text, Error> {
    let json = str::from_utf8(body).map_err(Error::data)?;
    serde_json::from_str::<IgnoredAny>(json).map_err(Error::data)?;
    Ok(Text { format: "json", json: json.to_owned() })
}

pub(crate) fn write(
    format: &'static str,
    serialize: impl FnOnce(&mut Serializer<Output, Depth>) -> serde_json::Result<()>,
) -> Result<Text, Error> {
    let mut serializer = Serializer::with_formatter(Output(Vec::new()), Depth(0));
    serialize(&mut serializer)
        .map_err(|error| if error.is_io() { Error::TooLarge } else { Error::data(error) })?;
    Ok(Text { format, json: String::from_utf8(serializer.into_inner().0).expect("JSON is UTF-8") })
}

/// Sorts the members of all objects by name. Numbers keep their digits.
pub(crate) fn sorted(text: &Text) -> Result<Text, Error> {
    write(text.format, |out| serde_json::from_str::<Sorted<'_>>(&text.json)?.serialize(out))
}

#[derive(Deserialize)]
struct Sorted<'a>(#[serde(borrow)] &'a RawValue);

impl Serialize for Sorted<'_> {
    fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self.0.get().as_bytes().first() {
            Some(b'{') => {
                BTreeMap::<String, Self>::deserialize(self.0).map_err(S::Error::custom)?.serialize(out)
            }
            Some(b'[') => Vec::<Self>::deserialize(self.0).map_err(S::Error::custom)?.serialize(out),
            _ => self.0.serialize(out),
        }
    }
}

pub(crate) struct Output(Vec<u8>);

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
pub(crate) struct Depth(usize);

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
