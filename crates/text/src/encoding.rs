//! Decodes small text files and request bodies in UTF-8 or UTF-16.

use std::io;
use std::path::Path;

/// Reads a text file in UTF-8, with or without a byte order mark, or in UTF-16 with one. UTF-32, gzip and invalid text are rejected with an
/// error that says what to do. A file without a byte order mark is always treated as UTF-8.
pub fn read(path: &Path) -> io::Result<String> {
    decode(std::fs::read(path)?).map_err(|what| io::Error::new(io::ErrorKind::InvalidData, what))
}

/// Decodes UTF-16 whose byte order mark has been removed. `unit` converts two bytes to a code unit. Returns `None` for invalid UTF-16.
pub fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (pairs, odd) = bytes.as_chunks::<2>();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().map(|pair| unit(*pair))).collect();
    text.ok().filter(|_| odd.is_empty())
}

fn decode(bytes: Vec<u8>) -> Result<String, String> {
    let utf16 = |rest: &[u8], unit| {
        utf16(rest, unit).ok_or("it is written in UTF-16, and damaged: save it as UTF-8".to_owned())
    };
    match &*bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err("it is written in UTF-32: save it as UTF-8".to_owned());
        }
        [0xff, 0xfe, rest @ ..] => return utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => return utf16(rest, u16::from_be_bytes),
        [0x1f, 0x8b, ..] => return Err("it is packed with gzip: unpack it first".to_owned()),
        _ => {}
    }
    match String::from_utf8(bytes) {
        Ok(text) => Ok(text.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(text)),
        Err(error) => {
            let at = error.utf8_error().valid_up_to();
            let line = error.as_bytes().iter().take(at).filter(|byte| **byte == b'\n').count() + 1;
            Err(format!("line {line} is not UTF-8: save the file as UTF-8"))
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
