//! Replaces the optional escapes in JSON text. Many writers escape every character outside ASCII, and PHP also escapes slashes.

use memchr::{memchr, memmem};

/// The length of one escaped UTF-16 code unit.
const UNIT_BYTES: usize = 6;

/// The text with each `\uXXXX` and `\/` replaced by its character, or `None` if it has no such escape. Other escapes stay.
pub(super) fn unescape(text: &[u8]) -> Option<Vec<u8>> {
    memmem::find(text, br"\u").or_else(|| memmem::find(text, br"\/"))?;
    let mut plain = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = memchr(b'\\', rest) {
        plain.extend_from_slice(&rest[..start]);
        rest = &rest[start..];
        let length = match first_character(rest) {
            Some(character) => {
                plain.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                character.len_utf16() * UNIT_BYTES
            }
            None if rest.starts_with(br"\/") => {
                plain.push(b'/');
                2
            }
            None => {
                // The second byte may be an escaped backslash, which starts no escape.
                let length = rest.len().min(2);
                plain.extend_from_slice(&rest[..length]);
                length
            }
        };
        rest = &rest[length..];
    }
    plain.extend_from_slice(rest);
    Some(plain)
}

/// The character of the escape or the surrogate pair with which the text starts.
fn first_character(text: &[u8]) -> Option<char> {
    let unit = |escape: &[u8]| {
        let digits = str::from_utf8(escape.strip_prefix(br"\u")?).ok()?;
        u16::from_str_radix(digits, 16).ok()
    };
    let (escapes, _) = text.as_chunks::<UNIT_BYTES>();
    char::decode_utf16(escapes.iter().map_while(|escape| unit(escape))).next()?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_optional_escapes_are_replaced() {
        for (text, expected) in [
            (r"Z\u00fcrich \u00C9", Some("Zürich É")),
            (r"\ud83d\ude00!", Some("😀!")),
            (r"\\u00fc \n \ud83d \u00f \", Some(r"\\u00fc \n \ud83d \u00f \")),
            (r"shop\/cart \\/", Some(r"shop/cart \\/")),
            (r"a\nb", None),
        ] {
            assert_eq!(unescape(text.as_bytes()).as_deref(), expected.map(str::as_bytes), "{text}");
        }
    }
}
