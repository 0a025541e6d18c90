//! Access tokens, scopes and the redaction of secrets, shared by nodes and clients.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{StreamName, TenantName};

const TOKEN_PREFIX: &str = "duramen_";
const TOKEN_DIGITS: usize = 64;

/// The tenant of the two reserved streams. It need not exist, and users may have streams in it.
pub const RESERVED_TENANT: &str = "duramen";
/// The stream whose last record is the table of tokens and limits.
pub const ACCESS_STREAM: &str = "access~0";
/// The audit trail.
pub const AUDIT_STREAM: &str = "audit~0";

/// Returns whether the stream is reserved for the installation itself. Users can't modify such a stream.
pub fn is_reserved(tenant: &TenantName, stream: &StreamName) -> bool {
    tenant.as_str() == RESERVED_TENANT && [ACCESS_STREAM, AUDIT_STREAM].contains(&stream.as_str())
}

/// A token's secret: `duramen_` followed by 64 hexadecimal digits. It prints as `***`.
#[derive(Clone)]
pub struct Secret(String);

/// The text is not a valid token. The error never includes the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the token is malformed: expected \"duramen_\" followed by 64 hexadecimal digits")]
pub struct NotAToken;

impl Secret {
    pub fn from_random(bytes: [u8; 32]) -> Self {
        Self(format!("{TOKEN_PREFIX}{}", blake3::Hash::from(bytes)))
    }

    /// Parses a token, ignoring surrounding whitespace and a leading byte order mark.
    pub fn parse(text: &str) -> Result<Self, NotAToken> {
        let text = text.trim_start_matches('\u{feff}').trim();
        let fits =
            text.strip_prefix(TOKEN_PREFIX).is_some_and(|digits| blake3::Hash::from_hex(digits).is_ok());
        fits.then(|| Self(text.to_owned())).ok_or(NotAToken)
    }

    pub fn expose(&self) -> &str {
        &self.0
    }

    pub fn hash(&self) -> TokenHash {
        TokenHash(blake3::hash(self.0.as_bytes()).into())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// Redacts a message. Hides tokens that were typed in the wrong place, and the credentials and HTTP queries of URLs.
pub fn redacted(text: &str) -> String {
    let hidden = redact_urls(&redact_tokens(text));
    if !hidden.contains('%') {
        return hidden;
    }
    // A URL in the query of another URL may be fully or partly percent-encoded.
    let signs = [("%3A", ":"), ("%3a", ":"), ("%2F", "/"), ("%2f", "/"), ("%40", "@")];
    let decoded = signs.iter().fold(hidden.clone(), |text, (code, sign)| text.replace(code, sign));
    Some(redact_urls(&decoded)).filter(|again| *again != decoded).unwrap_or(hidden)
}

/// Redacts a server URL, however malformed it is. Everything before an `@` is treated as credentials.
pub fn redacted_endpoint(url: &str) -> String {
    let scheme =
        ["http://", "https://"].into_iter().find(|scheme| url.starts_with(scheme)).unwrap_or_default();
    let (shown, rest) =
        url.rsplit_once('@').map_or((String::new(), url), |(_, rest)| (format!("{scheme}***@"), rest));
    // That `@` may be part of the query.
    let (location, query) =
        rest.split_once(['?', '&']).map_or((rest, ""), |(location, _)| (location, "?***"));
    redact_tokens(&[&shown, location, query].concat())
}

/// Redacts an archive URL. Its parameters are hidden completely if they contain credentials or a nested query.
pub fn redacted_archive(url: &str) -> String {
    let url = redacted(url);
    let (location, query) = url.split_at(url.find('?').unwrap_or(url.len()));
    let is_secret = ["@", "%40", "?", "%3F", "%3f"]
        .iter()
        .any(|sign| query.get(1..).is_some_and(|query| query.contains(sign)));
    let query = if is_secret { "?***" } else { query };
    let login = location.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?)));
    match login {
        Some((scheme, (login, rest))) if login.split('/').next().is_some_and(|user| user.contains(':')) => {
            format!("{scheme}://***@{rest}{query}")
        }
        _ => [location, query].concat(),
    }
}

/// Hides the credentials of URLs, and the query of HTTP URLs, because some services take their key in the query.
fn redact_urls(mut text: &str) -> String {
    let mut done = String::with_capacity(text.len());
    while let Some((before, rest)) = next_host(text).map(|at| text.split_at(at)) {
        done.push_str(before);
        text = rest;
        if let Some(at) = end_of_credentials(until_next_host(text)) {
            done.push_str("***");
            text = &rest[at..];
        }
        let is_http =
            |scheme: &str| scheme.trim_end_matches(['s', 'S']).to_ascii_lowercase().ends_with("http");
        if let Some(at) = word(until_next_host(text)).find('?')
            && before.strip_suffix("://").is_some_and(is_http)
        {
            done.extend([&text[..at], "?***"]);
            text = &text[word(text).len()..];
        }
    }
    done + text
}

/// Returns the position at which the next host may start: after a scheme or after `endpoint=`.
fn next_host(text: &str) -> Option<usize> {
    let mut ends = text.match_indices(['/', '=']).map(|(at, _)| at + 1);
    ends.find(|end| text[..*end].ends_with("://") || text[..*end].ends_with("endpoint="))
}

/// Returns the text before the next host. Each URL is scanned separately, so the time stays linear in a text with many URLs.
fn until_next_host(text: &str) -> &str {
    next_host(text).map_or(text, |at| &text[..at])
}

fn word(text: &str) -> &str {
    text.split(|c: char| ends_url(c) || c.is_whitespace()).next().unwrap_or(text)
}

/// Finds the `@` that ends the credentials in the text after a URL's scheme. A password may contain spaces or slashes.
fn end_of_credentials(rest: &str) -> Option<usize> {
    let host = rest.split(|c| ends_url(c) || c == '/').next()?;
    host.rfind('@').or_else(|| {
        let url = word(rest).split('?').next()?;
        let (_, port) = url.split('/').next().filter(|host| !host.starts_with('['))?.split_once(':')?;
        if port.bytes().all(|byte| byte.is_ascii_digit()) { None } else { url.rfind('@') }
    })
}

/// Returns whether `c` can't be part of a URL, including a URL inside a JSON string.
fn ends_url(c: char) -> bool {
    c.is_control() || matches!(c, '"' | '\\')
}

fn redact_tokens(text: &str) -> String {
    let mut parts = text.split(TOKEN_PREFIX);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |done, part| {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_hexdigit());
        if part.len() - rest.len() >= TOKEN_DIGITS / 2 {
            done + "***" + rest
        } else {
            done + TOKEN_PREFIX + part
        }
    })
}

/// The BLAKE3 hash of a token's text. Nodes store only this hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TokenHash([u8; 32]);

impl TokenHash {
    /// The id of a client certificate's mapping, after `revoked` earlier mappings of that name. No secret has this hash.
    pub fn of_certificate(name: &str, revoked: u64) -> Self {
        Self(blake3::derive_key("duramen certificate mapping", format!("{revoked} {name}").as_bytes()))
    }
}

impl TryFrom<String> for TokenHash {
    type Error = &'static str;
    fn try_from(text: String) -> Result<Self, Self::Error> {
        blake3::Hash::from_hex(text)
            .map(|hash| Self(hash.into()))
            .or(Err("a token hash must have 64 hexadecimal digits"))
    }
}

impl From<TokenHash> for String {
    fn from(hash: TokenHash) -> Self {
        blake3::Hash::from(hash.0).to_string()
    }
}

/// A set of a tenant's streams: one name, or a prefix such as `orders.*`. Only the part of a name before its first `~` is matched.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Streams {
    One(String),
    Prefix(String),
}

impl Streams {
    pub fn parse(text: &str) -> Result<Self, String> {
        let is_name = |name| StreamName::parse(name).is_ok_and(|name| !name.is_system());
        match text.strip_suffix('*') {
            Some(prefix) if prefix.ends_with(['.', '-', '_']) && is_name(prefix) => {
                Ok(Self::Prefix(prefix.to_owned()))
            }
            None if is_name(text) => Ok(Self::One(text.to_owned())),
            _ => Err("expected a stream name, or a prefix that ends in \".*\", \"-*\" or \"_*\"".to_owned()),
        }
    }

    pub fn contains(&self, name: &StreamName) -> bool {
        match self {
            Self::One(one) => name.as_str().split('~').next() == Some(one),
            Self::Prefix(prefix) => name.as_str().starts_with(prefix),
        }
    }
}

impl TryFrom<String> for Streams {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}

impl From<Streams> for String {
    fn from(streams: Streams) -> Self {
        match streams {
            Streams::One(name) => name,
            Streams::Prefix(prefix) => prefix + "*",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_ignores_bom_and_newline_and_is_redacted() {
        let secret = Secret::from_random([7; 32]);
        let text = secret.expose();
        assert_eq!(Secret::parse(&format!("\u{feff}{text}\r\n")).unwrap().hash(), secret.hash());
        assert!(Secret::parse(&text[..71]).is_err());
        assert_eq!(redacted(&format!("duramen_added {text}: {secret:?}")), "duramen_added ***: ***");
    }

    #[test]
    fn redaction_hides_url_secrets_and_keeps_the_location() {
        for (input, shown) in [
            ("at https://me:p@ss@host:1/x?key=k and", "at https://***@host:1/x?*** and"),
            (r#"{"a":"\"http://h?key=k\"","b":"ä@b?"}"#, r#"{"a":"\"http://h?***\"","b":"ä@b?"}"#),
            (
                "s3://b/p@q?endpoint=http://me:pw@h&path_style=true",
                "s3://b/p@q?endpoint=http://***@h&path_style=true",
            ),
            ("https://me:two words@host?key=k and", "https://***@host?*** and"),
            ("HTTPS://h/?key=k", "HTTPS://h/?***"),
            ("s3://b/?endpoint=http%3A%2F%2Fme%3Apw%40h%3A1", "s3://b/?endpoint=http://***@h:1"),
            ("s3://b/?endpoint=http%3a//me%3apw%40h", "s3://b/?endpoint=http://***@h"),
            ("s3://b/?endpoint=me:pw@h&region=x", "s3://b/?endpoint=***@h&region=x"),
            ("s3://key:se/cr/et@b/p?region=x", "s3://***@b/p?region=x"),
            ("http://h:1/b/p%40q, http://[::1]/p@q", "http://h:1/b/p%40q, http://[::1]/p@q"),
            ("file:///a@b :// http://", "file:///a@b :// http://"),
        ] {
            assert_eq!(redacted(input), shown);
        }
        assert_eq!(redacted_endpoint("http://me:12/?\"@h:1/x?key=k"), "http://***@h:1/x?***");
        assert_eq!(redacted_endpoint("http://h/?user=a@b&key=k"), "http://***@b?***");
        assert_eq!(redacted_archive("s3://key:/pw@b/p?endpoint=http:/me:p&w@h"), "s3://***@b/p?***");
        for url in ["s3://b/p:q@r?endpoint=http://h:1&region=x", "file:///a:b@c", "memory:"] {
            assert_eq!(redacted_archive(url), url);
        }
    }

    #[test]
    fn stream_prefix_must_end_at_a_separator() {
        for wrong in ["acme*", "*", "", "a.*.b", "a~0", "a.*,b.*"] {
            assert!(Streams::parse(wrong).is_err(), "{wrong}");
        }
        let contains =
            |scope, name| Streams::parse(scope).unwrap().contains(&StreamName::parse(name).unwrap());
        assert!(contains("acme.*", "acme.a~3") && contains("acme", "acme~rescued"));
        assert!(!contains("acme.*", "acmecorp") && !contains("acme", "acme.a"));
    }
}
