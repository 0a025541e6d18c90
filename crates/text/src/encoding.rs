//! Byte order marks, and the decoding of small text files and request bodies in UTF-8 or UTF-16.

use std::io::{self, Read as _};
use std::path::Path;

/// The size limit of settings, tokens, keys and certificates. A system's whole CA bundle is far smaller.
const MAX_SMALL_FILE_BYTES: u64 = 8 << 20;

/// The encoding that a byte order mark announces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bom {
    Utf8,
    Utf16(ByteOrder),
    Utf32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ByteOrder {
    Little,
    Big,
}

impl Bom {
    /// All marks, in the order in which to try them: the UTF-16LE mark is a prefix of the UTF-32LE mark.
    pub const ALL: [(&[u8], Self); 5] = [
        (b"\xef\xbb\xbf", Self::Utf8),
        (b"\xff\xfe\0\0", Self::Utf32),
        (b"\0\0\xfe\xff", Self::Utf32),
        (b"\xff\xfe", Self::Utf16(ByteOrder::Little)),
        (b"\xfe\xff", Self::Utf16(ByteOrder::Big)),
    ];

    /// The mark that `bytes` start with, and the bytes after it.
    pub fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        Self::ALL.into_iter().find_map(|(mark, bom)| Some((bom, bytes.strip_prefix(mark)?)))
    }
}

impl ByteOrder {
    /// The function that converts two bytes to a UTF-16 code unit.
    pub const fn unit(self) -> fn([u8; 2]) -> u16 {
        match self {
            Self::Little => u16::from_le_bytes,
            Self::Big => u16::from_be_bytes,
        }
    }
}

/// Reads a text file in UTF-8, with or without a byte order mark, or in UTF-16 with one. UTF-32, gzip and invalid text are rejected with an
/// error that says what to do. A file without a byte order mark is always treated as UTF-8.
pub fn read(path: &Path) -> io::Result<String> {
    decode(std::fs::read(path)?).map_err(|what| io::Error::new(io::ErrorKind::InvalidData, what))
}

/// Like [`read`], but rejects a file that is too large to hold settings or credentials.
pub fn read_small(path: &Path) -> io::Result<String> {
    decode(read_small_bytes(path)?).map_err(|what| io::Error::new(io::ErrorKind::InvalidData, what))
}

/// Like [`read_small`], but doesn't decode the file.
pub fn read_small_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // The file may be a pipe or a device, whose size is not known in advance.
    let mut file = std::fs::File::open(path)?.take(MAX_SMALL_FILE_BYTES + 1);
    file.read_to_end(&mut bytes)?;
    if file.limit() == 0 {
        let what = format!(
            "the file is larger than {} MiB; check that this is the right file",
            MAX_SMALL_FILE_BYTES >> 20
        );
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, what));
    }
    Ok(bytes)
}

/// The variable that a path of the form `env:NAME` stands for. Some container platforms can provide variables, but no files.
pub fn variable_of(path: &Path) -> Option<&str> {
    path.to_str()?.strip_prefix("env:")
}

/// Like [`read_small_bytes`], but the path may stand for [a variable](variable_of).
pub fn read_file_or_variable(path: &Path) -> io::Result<Vec<u8>> {
    let name = match variable_of(path) {
        Some(name) if !path.exists() => name,
        _ => return read_small_bytes(path),
    };
    let value = std::env::var_os(name)
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the variable is not set"))?;
    Ok(value.into_encoded_bytes())
}

/// Decodes UTF-16 whose byte order mark has been removed. `unit` converts two bytes to a code unit. Returns `None` for invalid UTF-16.
pub fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (pairs, odd) = bytes.as_chunks::<2>();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().map(|pair| unit(*pair))).collect();
    if odd.is_empty() { text.ok() } else { None }
}

/// Decodes bytes as [`read`] would. Returns `None` if they are not text.
pub fn to_text(bytes: Vec<u8>) -> Option<String> {
    decode(bytes).ok()
}

fn decode(bytes: Vec<u8>) -> Result<String, String> {
    match Bom::split(&bytes) {
        Some((Bom::Utf32, _)) => {
            return Err("the file is UTF-32, which is not supported; save it as UTF-8".to_owned());
        }
        Some((Bom::Utf16(order), rest)) => {
            return utf16(rest, order.unit())
                .ok_or("the file looks like UTF-16 but is malformed; save it as UTF-8".to_owned());
        }
        None if bytes.starts_with(b"\x1f\x8b") => {
            return Err("the file is compressed with gzip; decompress it first".to_owned());
        }
        Some((Bom::Utf8, _)) | None => {}
    }
    match String::from_utf8(bytes) {
        Ok(text) => Ok(text.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(text)),
        Err(error) => {
            let at = error.utf8_error().valid_up_to();
            let line = error.as_bytes().iter().take(at).filter(|byte| **byte == b'\n').count() + 1;
            Err(format!("line {line} is not valid UTF-8; save the file as UTF-8"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_and_utf16_decode_to_the_same_text() {
        let text = "a = \"é\"\r\n";
        let marked = format!("\u{feff}{text}");
        let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.into(), marked.clone().into_bytes(), little, big] {
            assert_eq!(decode(bytes).as_deref(), Ok(text));
        }
        for (bytes, part) in
            [(&b"a\nb\xe9"[..], "line 2"), (b"\x1f\x8b\x08", "gzip"), (b"\xff\xfea", "UTF-16")]
        {
            let what = decode(bytes.to_vec()).unwrap_err();
            assert!(what.contains(part), "{what}");
        }
    }
}
