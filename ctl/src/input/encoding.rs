//! Detects an input's compression and text encoding from its first bytes, and decodes it. The output is UTF-8 or uninterpreted bytes.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Cursor, Read};

use duramen_client::text::{Bom, ByteOrder};
use flate2::bufread::MultiGzDecoder;

/// A buffered byte stream from any source.
pub type Source = BufReader<Box<dyn Read + Send>>;

const BUFFER_BYTES: usize = 256 << 10;

/// How many leading bytes are examined to guess the encoding of a text without a byte order mark.
const SAMPLE_BYTES: usize = 64;

/// The magic numbers of compression formats.
const MAGIC_NUMBERS: [(&[u8], Format); 5] = [
    (b"\x1f\x8b", Format::Gzip),
    (b"\x28\xb5\x2f\xfd", Format::Zstd),
    (b"\xfd7zXZ\0", Format::Unsupported("compressed with xz", "xz -dc")),
    (b"BZh91AY&SY", Format::Unsupported("compressed with bzip2", "bzip2 -dc")),
    (b"PK\x03\x04", Format::Unsupported("a zip archive", "unzip -p")),
];

/// The prefixes that identify a format.
fn signatures() -> impl Iterator<Item = (&'static [u8], Format)> {
    MAGIC_NUMBERS.into_iter().chain(Bom::ALL.map(|(mark, bom)| (mark, Format::Text(bom))))
}

#[derive(Debug, Clone, Copy)]
enum Format {
    Gzip,
    Zstd,
    /// An unsupported format, with its description and a shell command that converts it to text.
    Unsupported(&'static str, &'static str),
    Text(Bom),
}

pub fn buffered(source: impl Read + Send + 'static) -> Source {
    BufReader::with_capacity(BUFFER_BYTES, Box::new(source))
}

/// Whether the first buffered bytes start with a magic number or a byte order mark.
pub fn has_signature(source: &mut Source) -> bool {
    source.fill_buf().is_ok_and(|prefix| signatures().any(|(mark, _)| prefix.starts_with(mark)))
}

/// Returns the input as decompressed UTF-8 text without a byte order mark. Blocks until there are enough bytes to identify the format,
/// which never takes more than one line.
pub fn text(source: Source, is_json: bool) -> io::Result<Source> {
    let (mark, source) = detect_format(source)?;
    Ok(match mark {
        Some(Format::Gzip) => text(buffered(MultiGzDecoder::new(source)), is_json)?,
        Some(Format::Zstd) => text(buffered(zstd::stream::read::Decoder::with_buffer(source)?), is_json)?,
        Some(Format::Unsupported(what, unpack)) => return Err(unsupported(what, unpack)),
        Some(Format::Text(Bom::Utf32)) => {
            return Err(unsupported("encoded in UTF-32", "iconv -f UTF-32 -t UTF-8"));
        }
        Some(Format::Text(Bom::Utf8)) => source,
        Some(Format::Text(Bom::Utf16(order))) => buffered(Utf16::new(source, order)),
        None => without_signature(source, is_json)?,
    })
}

fn unsupported(what: &str, unpack: &str) -> io::Error {
    let what = format!(
        "the input is {what}, which is not supported; convert it with `{unpack} FILE | duramenctl append …`"
    );
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Identifies the format from the first bytes. A byte order mark is consumed.
fn detect_format(mut source: Source) -> io::Result<(Option<Format>, Source)> {
    let is_ambiguous =
        |prefix: &[u8]| signatures().any(|(mark, _)| mark.len() > prefix.len() && mark.starts_with(prefix));
    if is_ambiguous(source.fill_buf()?) {
        // A pipe has delivered only a prefix of a signature so far. Read on until the prefix is no longer ambiguous.
        let mut prefix = Vec::new();
        while is_ambiguous(&prefix) {
            let next = source.fill_buf()?;
            if next.is_empty() {
                break;
            }
            prefix.extend_from_slice(next);
            let taken = next.len();
            source.consume(taken);
        }
        source = buffered(Cursor::new(prefix).chain(source));
    }
    let prefix = source.fill_buf()?;
    let found = signatures().find(|(mark, _)| prefix.starts_with(mark));
    if let Some((mark, Format::Text(_))) = found {
        source.consume(mark.len());
    }
    Ok((found.map(|(_, format)| format), source))
}

/// Handles an input without a signature, which may still be a tar archive, UTF-32 or UTF-16. Such UTF-16 is decoded only for JSON, where
/// the byte pattern is unambiguous. Plain lines could be binary data, so they are rejected with a hint.
fn without_signature(mut source: Source, is_json: bool) -> io::Result<Source> {
    let prefix = source.fill_buf()?;
    if prefix.get(257..262) == Some(b"ustar") {
        return Err(unsupported("a tar archive", "tar -xOf"));
    }
    if let Some(name) = utf32(prefix) {
        return Err(unsupported("encoded in UTF-32", &format!("iconv -f {name} -t UTF-8")));
    }
    let Some(order) = utf16_byte_order(prefix) else { return Ok(source) };
    if is_json {
        return Ok(buffered(Utf16::new(source, order)));
    }
    let name = if order == ByteOrder::Little { "UTF-16LE" } else { "UTF-16BE" };
    let what = format!(
        "the input looks like {name} without a byte order mark, because every second byte is 0; convert it with \
         `iconv -f {name} -t UTF-8 FILE | duramenctl append …`"
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, what))
}

/// Returns the name of the UTF-32 variant if the sampled bytes are at least two Latin-1 text characters in that encoding.
fn utf32(prefix: &[u8]) -> Option<&'static str> {
    let (fours, _) = prefix[..prefix.len().min(SAMPLE_BYTES)].as_chunks::<4>();
    match fours {
        [] | [_] => None,
        _ if fours.iter().all(|[low, high @ ..]| *high == [0; 3] && is_text(*low)) => Some("UTF-32LE"),
        _ if fours.iter().all(|[high @ .., low]| *high == [0; 3] && is_text(*low)) => Some("UTF-32BE"),
        _ => None,
    }
}

const fn is_text(byte: u8) -> bool {
    byte >= b' ' || byte.is_ascii_whitespace()
}

/// Returns the byte order if the sampled bytes are at least two Latin-1 text characters in UTF-16.
fn utf16_byte_order(prefix: &[u8]) -> Option<ByteOrder> {
    let (pairs, _) = prefix[..prefix.len().min(SAMPLE_BYTES)].as_chunks::<2>();
    match pairs {
        [] | [_] => None,
        _ if pairs.iter().all(|[low, high]| *high == 0 && is_text(*low)) => Some(ByteOrder::Little),
        _ if pairs.iter().all(|[high, low]| *high == 0 && is_text(*low)) => Some(ByteOrder::Big),
        _ => None,
    }
}

/// A streaming decoder from UTF-16 to UTF-8.
struct Utf16 {
    source: Source,
    order: ByteOrder,
    /// The first byte of an incomplete code unit.
    half: Option<u8>,
    /// The code units that are not decoded yet. Between calls, this is at most the first half of a surrogate pair.
    units: Vec<u16>,
    decoded: VecDeque<u8>,
}

impl Utf16 {
    const fn new(source: Source, order: ByteOrder) -> Self {
        Self { source, order, half: None, units: Vec::new(), decoded: VecDeque::new() }
    }

    /// Decodes the available bytes. Returns `false` at the end of the input.
    fn decode(&mut self) -> io::Result<bool> {
        let bytes = self.source.fill_buf()?;
        let taken = bytes.len();
        for byte in bytes {
            match self.half.take() {
                None => self.half = Some(*byte),
                Some(first) => self.units.push(self.order.unit()([first, *byte])),
            }
        }
        self.source.consume(taken);
        let is_end = taken == 0;
        let begins_pair = |unit: &u16| (0xd800..0xdc00).contains(unit);
        let whole = self.units.len() - usize::from(!is_end && self.units.last().is_some_and(begins_pair));
        let invalid =
            || io::Error::new(io::ErrorKind::InvalidData, "the input contains invalid or truncated UTF-16");
        for decoded in char::decode_utf16(self.units.drain(..whole)) {
            let text = decoded.map_err(|_| invalid())?;
            self.decoded.extend(text.encode_utf8(&mut [0; 4]).as_bytes());
        }
        if is_end && self.half.is_some() { Err(invalid()) } else { Ok(!is_end) }
    }
}

impl Read for Utf16 {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.decoded.is_empty() {
            if !self.decode()? {
                return Ok(0);
            }
        }
        self.decoded.read(into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader that returns one byte at a time, as a slow pipe may.
    struct OneByteReader(Cursor<Vec<u8>>);

    impl Read for OneByteReader {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            let one = into.len().min(1);
            self.0.read(&mut into[..one])
        }
    }

    fn read(source: impl Read + Send + 'static, is_json: bool) -> io::Result<Vec<u8>> {
        let mut all = Vec::new();
        text(buffered(source), is_json)?.read_to_end(&mut all).map(|_| all)
    }

    fn at_once(bytes: &[u8], is_json: bool) -> io::Result<Vec<u8>> {
        read(Cursor::new(bytes.to_vec()), is_json)
    }

    fn utf16(text: &str, order: ByteOrder) -> Vec<u8> {
        let bytes =
            |unit: u16| if order == ByteOrder::Little { unit.to_le_bytes() } else { unit.to_be_bytes() };
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn all_supported_formats_decode_to_the_same_text() {
        let text = "{\"a\":\"é𝄞\"}\nb\n";
        let mark = |text: &str| format!("\u{feff}{text}");
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        io::Write::write_all(&mut packed, mark(text).as_bytes()).unwrap();
        for (saved, bytes) in [
            ("plain", text.as_bytes().to_vec()),
            ("UTF-8 with a mark", mark(text).into_bytes()),
            ("UTF-16LE", utf16(&mark(text), ByteOrder::Little)),
            ("UTF-16BE", utf16(&mark(text), ByteOrder::Big)),
            ("gzip", packed.finish().unwrap()),
            ("zstd", zstd::encode_all(&*utf16(&mark(text), ByteOrder::Little), 1).unwrap()),
        ] {
            for is_json in [true, false] {
                assert_eq!(at_once(&bytes, is_json).unwrap(), text.as_bytes(), "{saved}");
                let slowly = OneByteReader(Cursor::new(bytes.clone()));
                assert_eq!(read(slowly, is_json).unwrap(), text.as_bytes(), "{saved}, slowly");
            }
        }
        for order in [ByteOrder::Little, ByteOrder::Big] {
            let bytes = utf16("{\"a\":\"x\"}\n", order);
            assert_eq!(at_once(&bytes, true).unwrap(), b"{\"a\":\"x\"}\n");
            assert!(at_once(&bytes, false).unwrap_err().to_string().contains("iconv -f UTF-16"));
        }
    }

    #[test]
    fn unrecognised_bytes_pass_through_unchanged() {
        for bytes in [
            &b""[..],
            b"\x1f",
            b"B",
            b"BZh",
            b"PK\x03",
            b"\xef\xbb",
            b"\xff\n",
            b"a\0",
            b"\0\0\0\0",
            b"ab\0\0",
        ] {
            assert_eq!(at_once(bytes, false).unwrap(), bytes);
            assert_eq!(read(OneByteReader(Cursor::new(bytes.to_vec())), false).unwrap(), bytes);
        }
    }

    #[test]
    fn unsupported_or_truncated_input_is_rejected() {
        let mut tar = vec![0; 512];
        tar[..5].copy_from_slice(b"a.txt");
        tar[257..262].copy_from_slice(b"ustar");
        assert!(at_once(&tar, false).unwrap_err().to_string().contains("tar -xOf FILE"));
        assert!(at_once(b"PK\x03\x04...", false).unwrap_err().to_string().contains("unzip -p"));
        for utf32 in
            [&b"\xff\xfe\0\0a\0\0\0"[..], b"\0\0\xfe\xff\0\0\0a", b"a\0\0\0\n\0\0\0", b"\0\0\0a\0\0\0\n"]
        {
            for is_json in [true, false] {
                let what = at_once(utf32, is_json).unwrap_err().to_string();
                assert!(what.contains("UTF-32") && what.contains("iconv -f UTF-32"), "{what}");
            }
        }
        for cut in [&b"\xff\xfea\0b"[..], b"\xff\xfe\x00\xd8", b"\x28\xb5\x2f\xfd\x01", b"\x1f\x8b\x08"] {
            assert!(at_once(cut, false).is_err(), "{cut:?}");
        }
    }
}
