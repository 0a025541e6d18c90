//! Converts JSON and NDJSON bodies to plain UTF-8. Some clients add a byte order mark or send UTF-16.

use axum::http::{HeaderMap, header};
use bytes::Bytes;
use duramen_text::encoding::{Bom, ByteOrder, utf16};

use super::error::{HttpError, quote_truncated};

/// Returns the body as UTF-8 without a byte order mark. The body is unchanged unless a byte order mark, its first bytes or its charset
/// indicate another encoding.
pub(super) fn to_utf8(body: Bytes, headers: &HeaderMap) -> Result<Bytes, HttpError> {
    let (order, rest) = match (Bom::split(&body), &*body) {
        (Some((Bom::Utf8, rest)), _) => return Ok(body.slice_ref(rest)),
        (Some((Bom::Utf32, _)), _) => {
            return Err(HttpError::invalid("the body is UTF-32, which is not supported; send it as UTF-8"));
        }
        (Some((Bom::Utf16(order), rest)), _) => (order, rest),
        // The first character of a JSON text in UTF-16.
        (None, all @ [first, 0, ..]) if begins_json(*first) => (ByteOrder::Little, all),
        (None, all @ [0, second, ..]) if begins_json(*second) => (ByteOrder::Big, all),
        // Many clients declare a charset that they don't use. UTF-16 text with a newline or a digit always contains a NUL byte.
        (None, all) => match charset(headers).as_deref() {
            Some("utf-16le") if all.contains(&0) => (ByteOrder::Little, all),
            Some("utf-16" | "utf-16be") if all.contains(&0) => (ByteOrder::Big, all),
            _ => return Ok(body),
        },
    };
    let text = utf16(rest, order.unit())
        .ok_or_else(|| HttpError::invalid("the body looks like UTF-16 but is malformed; send it as UTF-8"))?;
    Ok(text.into())
}

const fn begins_json(byte: u8) -> bool {
    matches!(byte, b'{' | b'[' | b'"')
}

/// The charset parameter of the content type, in lower case.
fn charset(headers: &HeaderMap) -> Option<String> {
    let kind = headers.get(header::CONTENT_TYPE)?.to_str().ok()?.to_ascii_lowercase();
    let named = kind.split(';').skip(1).find_map(|part| part.trim().strip_prefix("charset="))?;
    Some(named.trim_matches(['"', '\'', ' ']).to_owned())
}

/// The error for a text that failed to parse as JSON because it is not UTF-8. `None` if the text is valid UTF-8.
pub(super) fn not_utf8(text: &[u8], headers: &HeaderMap) -> Option<HttpError> {
    let at = std::str::from_utf8(text).err()?.valid_up_to();
    let byte = text.get(at).copied().unwrap_or_default();
    let line = text.get(..at).unwrap_or_default().split(|byte| *byte == b'\n').count();
    let named = charset(headers)
        .filter(|named| named != "utf-8")
        .map(|named| format!(" (its Content-Type declares charset={})", quote_truncated(&named)));
    Some(HttpError::invalid(format!(
        "the body is not valid UTF-8{}: line {line} contains the byte 0x{byte:02x}, so it may be Latin-1 \
         or Windows-1252; send it as UTF-8",
        named.unwrap_or_default()
    )))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    fn named(kind: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(kind))])
    }

    #[test]
    fn supported_encodings_decode_to_the_same_text() {
        let text = "{\"value\":\"Grüße, 東京 🚀\"}\r\n";
        let none = HeaderMap::new();
        let marked = format!("\u{feff}{text}");
        for (body, headers) in [
            (text.as_bytes().to_vec(), &none),
            (marked.as_bytes().to_vec(), &none),
            (utf16(&marked, u16::to_le_bytes), &none),
            (utf16(&marked, u16::to_be_bytes), &none),
            (utf16(text, u16::to_le_bytes), &none),
            (utf16(text, u16::to_be_bytes), &none),
            // Declared as UTF-16, but actually UTF-8.
            (text.as_bytes().to_vec(), &named("application/json; charset=UTF-16")),
        ] {
            assert_eq!(to_utf8(body.clone().into(), headers).unwrap(), text, "{body:?}");
        }
        let lines = "é\nè\n";
        let headers = named("application/x-ndjson; charset=\"utf-16LE\"");
        assert_eq!(to_utf8(utf16(lines, u16::to_le_bytes).into(), &headers).unwrap(), lines);
    }

    #[test]
    fn unsupported_encoding_is_rejected_with_the_cause() {
        let cut = Bytes::from_static(b"\xff\xfe{");
        for (body, part) in [(cut, "UTF-16"), (Bytes::from_static(b"\xff\xfe\0\0{\0\0\0"), "UTF-32")] {
            let message = to_utf8(body, &HeaderMap::new()).unwrap_err().error.message;
            assert!(message.contains(part) && message.contains("UTF-8"), "{message}");
        }
        let rejected = not_utf8(b"{}\n\"caf\xe9\"", &named("application/json;charset=iso-8859-1")).unwrap();
        for part in ["UTF-8", "iso-8859-1", "line 2", "0xe9"] {
            assert!(rejected.error.message.contains(part), "{part}: {}", rejected.error.message);
        }
        assert!(not_utf8("café".as_bytes(), &HeaderMap::new()).is_none());
    }
}
