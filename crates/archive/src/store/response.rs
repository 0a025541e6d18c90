//! Extracts a store's error response from the long error messages of `object_store`.

use std::borrow::Cow;

use aws_runtime::retries::classifiers::{THROTTLING_ERRORS, TRANSIENT_ERRORS};

/// How many characters of the body are shown if a response has neither a code nor a message.
const MAX_BODY_CHARS: usize = 200;

/// A store's error response. `object_store` keeps the fields in private types, so they are parsed from its message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ErrorResponse {
    pub status: Option<u16>,
    /// The error code from S3 or Azure, which is more specific than the status.
    pub code: Option<String>,
    /// A one-line, human-readable summary.
    pub summary: String,
}

/// The class of an error code, regardless of the HTTP status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorClass {
    /// The request failed in transit or on the server, or conflicted with another request. A retry may succeed.
    Transient,
    Throttled,
    /// The store does not accept the request's credentials or signature.
    Denied,
    Rejected,
}

impl ErrorResponse {
    /// Parses the text of an `object_store` error, including all its causes.
    pub(super) fn of(text: &str) -> Self {
        let (status, body) = match text.split_once("status code: ") {
            Some((_, rest)) => {
                // "403 Forbidden: <?xml …", or without a body.
                let (status, body) = rest.split_once(": ").unwrap_or((rest, ""));
                (Some(status.trim()), body)
            }
            None => match text.split_once("Server returned error response: ") {
                Some((_, body)) => (None, body),
                None => {
                    return Self { status: batch_item_status(text), code: None, summary: text.to_owned() };
                }
            },
        };
        let number = status.and_then(|status| status.get(..3)?.parse().ok());
        let code = element(body, "Code").filter(|code| !code.is_empty());
        let message = element(body, "Message").or_else(|| json_message(body));
        let first = match (&code, status) {
            (Some(code), Some(_)) => format!("{} {code}", number.unwrap_or(0)),
            (Some(code), None) => code.to_string(),
            (None, status) => status.unwrap_or("an error").to_owned(),
        };
        let rest = message.unwrap_or_else(|| match code {
            Some(_) => Cow::Borrowed(""),
            None => shortened(body),
        });
        let rest = rest.trim();
        let adds_detail = !rest.is_empty() && code.as_deref() != Some(rest);
        let summary = if adds_detail { format!("{first}: {rest}") } else { first };
        Self { status: number, code: code.map(Cow::into_owned), summary }
    }

    /// Returns the class of the error code, or `None` if the code adds nothing to the status.
    pub(super) fn class(&self) -> Option<ErrorClass> {
        ErrorClass::of(self.code.as_deref()?)
    }
}

impl ErrorClass {
    /// Classifies an error code of S3, Azure or AWS KMS.
    pub(super) fn of(code: &str) -> Option<Self> {
        Some(match code {
            code if TRANSIENT_ERRORS.contains(&code) => Self::Transient,
            code if THROTTLING_ERRORS.contains(&code) => Self::Throttled,
            "IncompleteBody"
            | "BadDigest"
            | "XAmzContentSHA256Mismatch"
            | "XAmzContentChecksumMismatch"
            | "OperationAborted"
            | "InternalError"
            | "InternalFailure"
            | "ServiceUnavailable"
            | "OperationTimedOut" => Self::Transient,
            "TooManyRequests" | "ServerBusy" => Self::Throttled,
            // S3 sends them with 400 or 403.
            code if crate::error::is_about_credentials(code) => Self::Denied,
            "RequestTimeTooSkewed" => Self::Denied,
            "InvalidObjectState" | "BlobArchived" => Self::Rejected,
            _ => return None,
        })
    }
}

/// Returns the status of a failed Azure delete. It is an item of a Blob Batch, whose own status is always 202.
fn batch_item_status(text: &str) -> Option<u16> {
    let (_, item) = text.split_once("Bulk delete request failed")?;
    let (_, status) = item.rsplit_once("(code: ")?;
    status.split_once(')')?.0.parse().ok()
}

/// Returns the text of the first XML element called `name`. S3 and Azure responses are small and contain each element once.
pub(super) fn element<'a>(body: &'a str, name: &str) -> Option<Cow<'a, str>> {
    let (_, rest) = body.split_once(&format!("<{name}>"))?;
    let (text, _) = rest.split_once(&format!("</{name}>"))?;
    // Azure adds lines with the request's id and time.
    let text = text.lines().next().unwrap_or_default().trim();
    if !text.contains('&') {
        return Some(Cow::Borrowed(text));
    }
    let pairs =
        [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&apos;", "'"), ("&#39;", "'"), ("&amp;", "&")];
    Some(Cow::Owned(pairs.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))))
}

/// Returns the error message from a response of Google's JSON API.
fn json_message(body: &str) -> Option<Cow<'_, str>> {
    let response: serde_json::Value = serde_json::from_str(body).ok()?;
    let message = response.pointer("/error/message").or_else(|| response.get("error_description"))?;
    message.as_str().map(|message| Cow::Owned(message.to_owned()))
}

fn shortened(body: &str) -> Cow<'_, str> {
    let mut words: String = body.split_whitespace().collect::<Vec<_>>().join(" ");
    if let Some((end, _)) = words.char_indices().nth(MAX_BODY_CHARS) {
        words.truncate(end);
        words.push('…');
    }
    Cow::Owned(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: &str, body: &str) -> ErrorResponse {
        ErrorResponse::of(&format!(
            "Generic S3 error: Error performing GET http://host/bucket/key in 1.2ms - Server returned non-2xx status code: \
             {status}: {body}"
        ))
    }

    #[test]
    fn response_is_summarised_in_one_line() {
        let xml = "<?xml version='1.0'?>\n<Error><Code>InvalidAccessKeyId</Code><Message>The key &quot;k&quot; does not \
                   exist</Message><Resource>/b/k</Resource><RequestId>18</RequestId></Error>";
        let of_s3 = response("403 Forbidden", xml);
        assert_eq!(of_s3.summary, "403 InvalidAccessKeyId: The key \"k\" does not exist");
        assert_eq!((of_s3.status, of_s3.class()), (Some(403), Some(ErrorClass::Denied)));
        let json = r#"{ "error": { "code": 403, "message": "no access to the bucket" } }"#;
        assert_eq!(response("403 Forbidden", json).summary, "403 Forbidden: no access to the bucket");
        assert_eq!(response("403 Forbidden", "").summary, "403 Forbidden", "a HEAD has no body");
        let page = response("502 Bad Gateway", &format!("<html>\n  <body>{}", "x".repeat(1000)));
        assert!(
            page.summary.starts_with("502 Bad Gateway: <html> <body>xxx") && page.summary.len() < 250,
            "{page:?}"
        );
        let without_status =
            ErrorResponse::of("Server returned error response: <Error><Code>SlowDown</Code></Error>");
        assert_eq!(
            (without_status.summary.as_str(), without_status.class()),
            ("SlowDown", Some(ErrorClass::Throttled))
        );
        let other = ErrorResponse::of("error sending request: Connection refused");
        assert_eq!(
            (other.summary.as_str(), other.status),
            ("error sending request: Connection refused", None)
        );
    }

    #[test]
    fn error_code_takes_precedence_over_status() {
        for (code, class) in [
            ("RequestTimeout", Some(ErrorClass::Transient)),
            ("BadDigest", Some(ErrorClass::Transient)),
            ("ThrottlingException", Some(ErrorClass::Throttled)),
            ("ExpiredToken", Some(ErrorClass::Denied)),
            ("BlobArchived", Some(ErrorClass::Rejected)),
            ("InvalidArgument", None),
        ] {
            let found = response("400 Bad Request", &format!("<Error><Code>{code}</Code></Error>"));
            assert_eq!(found.class(), class, "{code}");
        }
    }
}
