//! The envelope of every JSON object of an archive.
//!
//! ```text
//! {"format":"duramen-branch","version":1,"crc32":"0a1b2c3d","body":{…}}
//! ```
//!
//! The checksum is the hexadecimal CRC-32 of the body's exact text in the object. Any JSON tool can read these objects, and corruption is
//! still detected.

#![cfg_attr(
    not(test),
    deny(clippy::indexing_slicing, clippy::cast_possible_truncation, clippy::arithmetic_side_effects)
)]

use bytes::Bytes;
use duramen_types::DecodeError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The size limit in bytes for reading a JSON object.
pub(crate) const MAX_DOCUMENT_BYTES: u64 = 4 << 20;

/// A kind of JSON object.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Document {
    /// The envelope's `format`, which also names the kind in errors.
    pub format: &'static str,
    /// The oldest version that this release reads.
    pub oldest: u32,
    /// The version that this release writes, which is also the newest that it reads.
    pub version: u32,
}

/// The fields that every envelope version has.
#[derive(Deserialize)]
struct EnvelopeHeader {
    format: String,
    version: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope {
    format: String,
    version: u32,
    crc32: String,
    body: Box<RawValue>,
}

impl Envelope {
    /// Returns the canonical encoding: compact JSON followed by a line feed.
    fn canonical_bytes(&self) -> Vec<u8> {
        let mut bytes = serde_json::to_vec(self).expect("an envelope holds texts, a number and valid JSON");
        bytes.push(b'\n');
        bytes
    }
}

impl Document {
    pub(crate) fn encode(self, body: &impl Serialize) -> Bytes {
        let body = serde_json::value::to_raw_value(body).expect("archive documents have only text keys");
        let crc32 = format!("{:08x}", crc32fast::hash(body.get().as_bytes()));
        Envelope { format: self.format.to_owned(), version: self.version, crc32, body }
            .canonical_bytes()
            .into()
    }

    pub(crate) fn decode<T: DeserializeOwned>(self, bytes: &[u8]) -> Result<T, DecodeError> {
        Ok(self.decode_versioned(bytes)?.1)
    }

    /// Like [`Self::decode`], but also returns the version.
    pub(crate) fn decode_versioned<T: DeserializeOwned>(self, bytes: &[u8]) -> Result<(u32, T), DecodeError> {
        let what = self.format;
        let invalid = |error: serde_json::Error| DecodeError::invalid(what, error.to_string());
        // Check the version first, because a newer envelope may have fields that this release does not know.
        let header: EnvelopeHeader = serde_json::from_slice(bytes).map_err(invalid)?;
        if header.format != self.format {
            return Err(DecodeError::invalid(what, format!("its format is {:?}", header.format)));
        }
        if header.version < self.oldest {
            return Err(DecodeError::invalid(what, format!("no release writes version {}", header.version)));
        }
        if header.version > self.version {
            return Err(DecodeError::Version { what, found: header.version, supported: self.version });
        }
        let envelope: Envelope = serde_json::from_slice(bytes).map_err(invalid)?;
        let computed = crc32fast::hash(envelope.body.get().as_bytes());
        let stored = u32::from_str_radix(&envelope.crc32, 16)
            .map_err(|_| DecodeError::invalid(what, "its crc32 is not hexadecimal"))?;
        if stored != computed {
            return Err(DecodeError::Checksum { what, stored, computed });
        }
        if envelope.crc32 != format!("{computed:08x}") || envelope.canonical_bytes() != bytes {
            return Err(DecodeError::invalid(
                what,
                "it was reformatted; expected compact JSON with one line feed at the end",
            ));
        }
        Ok((header.version, serde_json::from_str(envelope.body.get()).map_err(invalid)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decode_rejects_corrupt_or_reformatted_documents() {
        let document = Document { format: "duramen-test", oldest: 1, version: 1 };
        // Pick a body whose checksum starts with a zero and contains a letter, since a single bit flip changes a letter's case.
        let body = (0_u32..).find(|number| {
            let crc = format!("{:08x}", crc32fast::hash(number.to_string().as_bytes()));
            crc.starts_with('0') && crc.contains(|c: char| c.is_ascii_lowercase())
        });
        let good = document.encode(&body.unwrap());
        assert_eq!(document.decode::<u32>(&good).unwrap(), body.unwrap());
        for at in 0..good.len() {
            for bit in 0..8 {
                let mut bad = good.to_vec();
                bad[at] ^= 1 << bit;
                assert!(document.decode::<u32>(&bad).is_err(), "bit {bit} of byte {at}");
            }
            assert!(document.decode::<u32>(&good[..at]).is_err(), "cut to {at}");
        }
        let text = String::from_utf8(good.to_vec()).unwrap();
        for bad in [text.replace(":\"0", ":\"+"), text.replace(',', ", "), format!("{text}\n")] {
            assert!(document.decode::<u32>(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
