//! The value of `telemetry.cursors`: glob patterns that select cursors.

use duramen_types::{CursorName, StreamName, TenantName};

/// Comma-separated cursor patterns of the form `tenant/stream/cursor`, in which `*` matches any characters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Patterns(Vec<[String; 3]>);

impl Patterns {
    /// Parses the patterns. The error names the first invalid one.
    pub fn parse(text: &str) -> Result<Self, String> {
        let patterns = text.split(',').map(str::trim).map(|pattern| {
            let mut parts = pattern.splitn(3, '/').map(str::to_owned);
            match (parts.next(), parts.next(), parts.next()) {
                (Some(tenant), Some(stream), Some(cursor)) => Ok([tenant, stream, cursor]),
                _ => Err(format!(
                    "{pattern:?} is not a tenant/stream/cursor pattern, such as \"*/orders/*\" or \"acme/*/billing-*\""
                )),
            }
        });
        patterns.collect::<Result<_, _>>().map(Self)
    }

    /// A predicate for the names of a stream's cursors, or `None` if no cursor of that stream can match.
    pub fn for_stream<'a>(
        &'a self,
        tenant: &TenantName,
        stream: &StreamName,
    ) -> Option<impl Fn(&CursorName) -> bool + use<'a>> {
        let matching = self.0.iter().filter(|[of_tenant, of_stream, _]| {
            glob_matches(of_tenant, tenant.as_str()) && glob_matches(of_stream, stream.as_str())
        });
        let patterns: Vec<&str> = matching.map(|[_, _, cursor]| cursor.as_str()).collect();
        (!patterns.is_empty()).then_some(move |cursor: &CursorName| {
            patterns.iter().any(|pattern| glob_matches(pattern, cursor.as_str()))
        })
    }
}

/// Whether `text` matches `pattern`, in which `*` matches any characters.
fn glob_matches(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(mut text) = text.strip_prefix(first) else { return false };
    let mut parts = rest.split('*').peekable();
    while let Some(part) = parts.next() {
        if parts.peek().is_none() {
            return text.ends_with(part);
        }
        let Some(at) = text.find(part) else { return false };
        text = text.split_at(at.saturating_add(part.len())).1;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn star_matches_any_characters() {
        for (pattern, text) in [
            ("*", ""),
            ("*", "a"),
            ("a", "a"),
            ("a*", "ab"),
            ("*b", "ab"),
            ("a*c*e", "abcde"),
            ("*a*", "bab"),
            ("a*a", "aa"),
        ] {
            assert!(glob_matches(pattern, text), "{pattern} {text}");
        }
        for (pattern, text) in
            [("", "a"), ("a", "ab"), ("a*", "ba"), ("*b", "ba"), ("a*c*e", "aec"), ("a*a", "a")]
        {
            assert!(!glob_matches(pattern, text), "{pattern} {text}");
        }
        assert!(Patterns::parse("orders").is_err() && Patterns::parse("*/*/*, ").is_err());
    }
}
