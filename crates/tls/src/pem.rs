//! Splits a PEM file into its blocks.
//!
//! The parser in rustls skips a block unless its marker starts a line, so it loses certificates from files that were joined with `cat`.
//! This one finds a marker anywhere, and fails if a marker is left over.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use crate::FileError;

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";
const MAX_LABEL_BYTES: usize = 40;
/// Text outside a block that shows that the block's markers are malformed.
const MARKER_FRAGMENTS: [&str; 3] = ["-END ", "BEGIN CERTIFICATE", "END CERTIFICATE"];

/// One block of a PEM file. It doesn't implement `Debug`, because it may hold a private key.
pub(crate) struct Block {
    /// The block's position in the file, starting at 1.
    pub(crate) number: usize,
    pub(crate) label: String,
    body: String,
}

impl Block {
    /// Whether the block is encrypted, as PKCS#8 or in OpenSSL's traditional format.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.label.starts_with("ENCRYPTED") || self.body.contains(",ENCRYPTED")
    }

    pub(crate) fn decode(&self) -> Result<Vec<u8>, FileError> {
        // A block that was copied from a JSON string has escaped line breaks.
        let mut base64 = self.body.replace("\\n", "").replace("\\r", "");
        base64.retain(|c| !c.is_whitespace());
        BASE64_STANDARD.decode(base64).map_err(|_| FileError::Malformed { block: self.number })
    }
}

/// Returns all blocks, except those that are commented out with `#`. A file that isn't PEM has none.
pub(crate) fn blocks(bytes: &[u8]) -> Result<Vec<Block>, FileError> {
    // PEM is ASCII. Dropping all other bytes removes byte order marks and decodes UTF-16, even if only a part of the file uses it.
    let ascii: String =
        bytes.iter().filter(|byte| (1..0x80).contains(*byte)).map(|byte| char::from(*byte)).collect();
    let text: String = ascii.split_inclusive(['\n', '\r']).filter(|line| !line.starts_with('#')).collect();
    let mut blocks = Vec::new();
    for (number, part) in text.split(BEGIN).enumerate() {
        let mut outside = part;
        if number > 0 {
            let malformed = || FileError::Malformed { block: number };
            let (label, rest) =
                part.split_once(DASHES).filter(|(label, _)| is_label(label)).ok_or_else(malformed)?;
            let (body, rest) = rest.split_once(&format!("-----END {label}{DASHES}")).ok_or_else(malformed)?;
            blocks.push(Block { number, label: label.to_owned(), body: body.to_owned() });
            outside = rest;
        }
        if MARKER_FRAGMENTS.iter().any(|fragment| outside.contains(fragment)) {
            return Err(FileError::Malformed { block: number + 1 });
        }
    }
    Ok(blocks)
}

/// Messages quote labels, so this must not accept a block's contents.
fn is_label(text: &str) -> bool {
    text.len() <= MAX_LABEL_BYTES && !text.contains(|c: char| c.is_lowercase() || c.is_control())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nb25l\n-----END CERTIFICATE-----\n";
    const TWO: &str = "-----BEGIN CERTIFICATE-----\ndH\ndv\n-----END CERTIFICATE-----\n";

    fn contents(bytes: &[u8]) -> Result<Vec<Vec<u8>>, FileError> {
        blocks(bytes)?.iter().map(Block::decode).collect()
    }

    #[test]
    fn both_blocks_are_found_however_they_were_joined() {
        let both = format!("{ONE}{TWO}");
        let utf16 =
            |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        let texts = [
            format!("{}{TWO}", ONE.trim()),
            format!("\u{feff}{ONE}\u{feff}{TWO}"),
            format!("Bag Attributes\n{ONE}subject=CN=é\n{TWO}"),
            format!("{ONE}# {}\n{TWO}", ONE.replace('\n', "\n# ")),
        ];
        let endings = ["\r\n", "\r", "\n    ", " ", "\\n"].map(|ending| both.replace('\n', ending));
        let encoded = [utf16(both.as_str()), [ONE.into(), utf16(TWO)].concat()];
        for bytes in texts.into_iter().chain(endings).map(String::into_bytes).chain(encoded) {
            assert_eq!(
                contents(&bytes),
                Ok(vec![b"one".to_vec(), b"two".to_vec()]),
                "{}",
                bytes.escape_ascii()
            );
        }
    }

    #[test]
    fn malformed_second_block_is_an_error() {
        let truncated = (BEGIN.len()..TWO.len() - 1).map(|length| TWO[..length].to_owned());
        let altered = [TWO[1..].to_owned(), TWO.replace(DASHES, "—–"), TWO.replace("dH", "d*")];
        for second in truncated.chain(altered) {
            assert_eq!(
                contents(format!("{ONE}{second}").as_bytes()),
                Err(FileError::Malformed { block: 2 }),
                "{second}"
            );
        }
    }
}
