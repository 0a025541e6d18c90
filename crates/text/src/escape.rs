//! Makes other people's text safe to print.

use std::borrow::Cow;

/// Escapes control characters, so that the text can't move a terminal's cursor, change its colours or reorder the line.
pub fn escaped(text: &str) -> Cow<'_, str> {
    escaped_if(text, is_control)
}

/// Escapes only control codes, for a pipe. Bidirectional controls and separators are part of the text that a program expects.
pub fn escaped_codes(text: &str) -> Cow<'_, str> {
    escaped_if(text, char::is_control)
}

fn escaped_if(text: &str, is_control: impl Fn(char) -> bool + Copy) -> Cow<'_, str> {
    // This is a fast pre-check. In UTF-8, all non-ASCII control characters start with one of three bytes, as do some printable ones.
    let may_control = |byte: u8| byte < b' ' || matches!(byte, 0x7f | 0xc2 | 0xd8 | 0xe2);
    if !text.bytes().any(may_control) || !text.contains(is_control) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        if is_control(c) { escaped.extend(c.escape_default()) } else { escaped.push(c) }
    }
    Cow::Owned(escaped)
}

/// Whether a character is a control code, a bidirectional control, or a line or paragraph separator.
fn is_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
