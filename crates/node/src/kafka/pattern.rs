//! The regular expressions with which clients select topics and transactional ids. They have the syntax of RE2.

use regex::bytes::{Regex, RegexBuilder};

use super::{ErrorCode, KafkaResult};

const MAX_PATTERN_BYTES: usize = 4 << 10;
const MAX_COMPILED_BYTES: usize = 2 << 20;

/// It matches only whole names.
pub(crate) struct Pattern(Regex);

impl Pattern {
    /// For names that are ASCII. Its classes need much less memory.
    pub(crate) fn ascii(pattern: &str) -> KafkaResult<Self> {
        Self::compile(pattern, false)
    }

    pub(crate) fn unicode(pattern: &str) -> KafkaResult<Self> {
        Self::compile(pattern, true)
    }

    fn compile(pattern: &str, is_unicode: bool) -> KafkaResult<Self> {
        if pattern.len() > MAX_PATTERN_BYTES {
            return Err(ErrorCode::InvalidRegularExpression
                .with(format!("a pattern may have at most {MAX_PATTERN_BYTES} bytes")));
        }
        let pattern = &from_re2(pattern);
        let build = |pattern: &str| {
            RegexBuilder::new(pattern).unicode(is_unicode).size_limit(MAX_COMPILED_BYTES).build()
        };
        // The first attempt rejects parentheses that only the added ones would balance.
        let compiled = build(pattern).and_then(|_| build(&format!("^(?:{pattern})$")));
        compiled.map(Self).map_err(|error| ErrorCode::InvalidRegularExpression.with(error.to_string()))
    }

    pub(crate) fn matches(&self, name: &str) -> bool {
        self.0.is_match(name.as_bytes())
    }
}

/// Rewrites what only RE2 accepts: quoted text, and a hyphen after a class such as `\w`.
fn from_re2(mut rest: &str) -> String {
    let mut pattern = String::new();
    while let Some((before, after)) = rest.split_once('\\')
        && let Some(escaped) = after.chars().next()
    {
        pattern.push_str(before);
        rest = &after[escaped.len_utf8()..];
        if escaped == 'Q' {
            let (quoted, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
            pattern.push_str(&regex::escape(quoted));
            rest = after;
        } else {
            pattern.extend(['\\', escaped]);
            pattern.extend(("dswDSW".contains(escaped) && rest.starts_with('-')).then_some('\\'));
        }
    }
    pattern + rest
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
        ] {
            let compiled = Pattern::ascii(pattern).unwrap();
            assert!(compiled.matches(matching) && !compiled.matches(other), "{pattern}");
        }
        assert!(Pattern::ascii("a)(b").is_err() && Pattern::ascii("a\\").is_err());
    }
}
