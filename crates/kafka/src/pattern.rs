//! The regular expressions with which clients select topics and transactional ids. They have the syntax of RE2.

use regex::bytes::{Regex, RegexBuilder};

use super::{ErrorCode, KafkaResult};

const MAX_PATTERN_BYTES: usize = 4 << 10;
const MAX_COMPILED_BYTES: usize = 2 << 20;

/// A regular expression that matches only whole topic names.
#[derive(Debug)]
pub struct Pattern(Regex);

impl Pattern {
    /// For names that are ASCII. Its classes need much less memory, unless it has a Unicode class.
    pub(crate) fn ascii(pattern: &str) -> KafkaResult<Self> {
        Self::compile(pattern, pattern.contains(r"\p") || pattern.contains(r"\P"))
    }

    pub fn unicode(pattern: &str) -> KafkaResult<Self> {
        Self::compile(pattern, true)
    }

    fn compile(pattern: &str, is_unicode: bool) -> KafkaResult<Self> {
        if pattern.len() > MAX_PATTERN_BYTES {
            return Err(ErrorCode::InvalidRegularExpression
                .with(format!("a pattern may have at most {MAX_PATTERN_BYTES} bytes")));
        }
        let pattern = &from_re2(pattern);
        let build = |pattern: &str| {
            RegexBuilder::new(pattern).unicode(is_unicode).octal(true).size_limit(MAX_COMPILED_BYTES).build()
        };
        // The first attempt rejects parentheses that only the added ones would balance.
        let compiled = build(pattern).and_then(|_| build(&format!("^(?:{pattern})$")));
        compiled.map(Self).map_err(|error| ErrorCode::InvalidRegularExpression.with(error.to_string()))
    }

    pub fn matches(&self, name: &str) -> bool {
        self.0.is_match(name.as_bytes())
    }
}

/// Rewrites the syntax that RE2 accepts but the `regex` crate rejects or reads differently.
fn from_re2(mut rest: &str) -> String {
    let mut pattern = String::new();
    while !rest.is_empty() {
        if let Some(after) = rest.strip_prefix(r"\Q") {
            let (quoted, after) = after.split_once(r"\E").unwrap_or((after, ""));
            pattern.push_str(&regex::escape(quoted));
            rest = after;
            continue;
        }
        match take_token(&mut rest) {
            "[" => pattern.push_str(&take_class(&mut rest)),
            "{" if !starts_with_count(rest) => pattern.push_str(r"\{"),
            token => pattern.push_str(token),
        }
    }
    pattern
}

/// Removes one character or escape sequence from the start of `rest`, and returns it.
fn take_token<'a>(rest: &mut &'a str) -> &'a str {
    let width = |text: &str| text.chars().next().map_or(0, char::len_utf8);
    let length = match rest.as_bytes() {
        [b'\\', b'p' | b'P' | b'x', b'{', ..] => rest.find('}').map_or(rest.len(), |end| end + 1),
        [b'\\', b'p' | b'P', ..] => 2 + width(&rest[2..]),
        [b'\\', ..] => 1 + width(&rest[1..]),
        _ => width(rest),
    };
    let (token, after) = rest.split_at(length);
    *rest = after;
    // These are word boundaries in the `regex` crate.
    if matches!(token, r"\<" | r"\>") { &token[1..] } else { token }
}

/// Whether the text after an opening brace makes it a repetition, as in `{2,5}`.
fn starts_with_count(rest: &str) -> bool {
    let Some((inside, _)) = rest.split_once('}') else { return false };
    let (least, most) = inside.split_once(',').unwrap_or((inside, ""));
    !least.is_empty() && least.bytes().chain(most.bytes()).all(|byte| byte.is_ascii_digit())
}

/// Rewrites the character class whose opening bracket precedes `rest`. RE2 has no nested classes and no set operations.
fn take_class(rest: &mut &str) -> String {
    let literal = |token: &str| if token.starts_with('\\') { token.to_owned() } else { regex::escape(token) };
    let mut class = "[".to_owned();
    if rest.starts_with('^') {
        class.push_str(take_token(rest));
    }
    let empty = class.len();
    while !rest.is_empty() {
        if let Some(end) = rest.strip_prefix("[:").and_then(|name| name.find(":]")) {
            let (named, after) = rest.split_at(end + "[::]".len());
            class.push_str(named);
            *rest = after;
            continue;
        }
        let token = take_token(rest);
        if token == "]" && class.len() > empty {
            return class + token;
        }
        class.push_str(&literal(token));
        let is_set = matches!(token.as_bytes(), [b'\\', letter, ..] if b"dswpDSWP".contains(letter));
        if !is_set && rest.starts_with('-') && !rest.starts_with("-]") {
            class.push_str(take_token(rest));
            class.push_str(&literal(take_token(rest)));
        }
    }
    class
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_have_the_syntax_of_re2() {
        for (pattern, matching, other) in [
            (r"\Qa.b\E.*", "a.bc", "axbc"),
            (r"[\w-.]+1", "a-b.1", "a-b.12"),
            (r"a\w{1,249}", "ab", "a"),
            (r"\d-x", "1-x", "1x"),
            (r"\pL+\p{Lu}", "abC", "a1C"),
            (r"\141\x{62}", "ab", "141b"),
            (r"a{,2}|b{2}|c{", "a{,2}", "a"),
            (r"[a&&b]", "a", "c"),
            (r"[a-c~~b]", "b", "d"),
            (r"[+--]", ",", "."),
            (r"[[a]x", "[x", "bx"),
            (r"[^]a][[:digit:]-]", "b-", "]1"),
            (r"a\>", "a>", "a"),
        ] {
            let compiled = Pattern::ascii(pattern).unwrap();
            assert!(compiled.matches(matching) && !compiled.matches(other), "{pattern}");
        }
        assert!(Pattern::ascii("a)(b").is_err() && Pattern::ascii("a\\").is_err());
        assert!(Pattern::ascii("[a").is_err() && Pattern::ascii(r"\p{L").is_err());
    }
}
