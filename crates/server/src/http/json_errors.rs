//! Turns JSON errors into messages for API users: where the error is, what was found, and what to write instead.

use std::fmt::Write as _;

use serde::de::DeserializeOwned;
use serde_json::error::Category;
use serde_path_to_error::{Path, Segment};

use super::error::quote_truncated;

/// A JSON request body that has an example.
pub(crate) trait Example {
    /// A valid body, for error messages and for the OpenAPI document.
    const EXAMPLE: &'static str;
}

/// Parses an example for the OpenAPI document.
pub(super) fn example(text: &str) -> serde_json::Value {
    serde_json::from_str(text).expect("a test checks that every example parses")
}

impl<T: Example> Example for Option<T> {
    const EXAMPLE: &'static str = T::EXAMPLE;
}

/// Explains in one sentence why `text` is not a valid `T`. It parses the text again, this time tracking the path. `line` is the line number
/// if `text` is one line of the body.
pub(super) fn explain<T: DeserializeOwned + Example>(text: &[u8], line: Option<usize>) -> String {
    if text.trim_ascii().is_empty() {
        return format!("the body is empty; send JSON such as {}", T::EXAMPLE);
    }
    let mut deserializer = serde_json::Deserializer::from_slice(text);
    let read: Result<T, _> = serde_path_to_error::deserialize(&mut deserializer);
    let (place, error) = match read {
        Err(error) => (place(error.path()), error.into_inner()),
        Ok(_) => match deserializer.end() {
            Err(error) => (String::new(), error),
            // The caller saw an error, but the text is a valid `T`.
            Ok(()) => return "the body is invalid".to_owned(),
        },
    };
    let what = sentence(&place, &error, line);
    let before = match line {
        Some(line) if error.is_data() => format!("line {line}: "),
        _ => String::new(),
    };
    format!("{before}{what}. Example: {}", T::EXAMPLE)
}

/// Describes a JSON path with 1-based record numbers, as in `record 2: field value`. The result is empty for the root.
fn place(path: &Path) -> String {
    let mut place = String::new();
    let mut segments = path.iter().peekable();
    if let Some(Segment::Map { key }) = segments.peek()
        && key == "records"
    {
        segments.next();
        match segments.next() {
            Some(Segment::Seq { index }) => {
                let _ = write!(place, "record {}", index.saturating_add(1));
            }
            _ => return "records".to_owned(),
        }
    }
    let mut member = String::new();
    for segment in segments {
        let _ = match segment {
            Segment::Seq { index } => write!(member, "[{index}]"),
            Segment::Map { key } if member.is_empty() => write!(member, "{key}"),
            Segment::Map { key } => write!(member, ".{key}"),
            Segment::Enum { .. } | Segment::Unknown => Ok(()),
        };
    }
    if let Some((end, _)) = member.char_indices().nth(80) {
        member.truncate(end);
        member.push('…');
    }
    match (place.is_empty(), member.is_empty()) {
        (false, false) => format!("{place}: field {member}"),
        _ => place + &member,
    }
}

/// Describes the error at `path` and its fix. Serde's own messages use Rust terms that mean nothing to an API user.
fn sentence(path: &str, error: &serde_json::Error, line: Option<usize>) -> String {
    let message = error.to_string();
    let column = error.column();
    let message =
        message.strip_suffix(&format!(" at line {} column {column}", error.line())).unwrap_or(&message);
    let whole = if line.is_some() { "the record" } else { "the body" };
    let named = |place| match place {
        "" => whole,
        place => place,
    };
    let place = named(path);
    let line = line.unwrap_or(error.line());
    match error.classify() {
        Category::Eof => return format!("the JSON is incomplete: it ends at line {line}"),
        Category::Syntax | Category::Io => {
            let what = match message.strip_prefix("expected ") {
                Some("value") => "a value is missing".to_owned(),
                Some(missing) => format!("{missing} is missing"),
                None if message == "trailing characters" => "extra text follows the value".to_owned(),
                None => message.to_owned(),
            };
            return format!("invalid JSON at line {line}, column {column}: {what}");
        }
        Category::Data => {}
    }
    let quoted = |text: &str| text.split('`').nth(1).map(quote_truncated);
    if let Some((found, wanted)) =
        message.strip_prefix("invalid ").and_then(|rest| rest.split_once(", expected "))
    {
        let found = found.strip_prefix("type: ").or(found.strip_prefix("value: ")).unwrap_or(found);
        return format!("{place} is {}, but must be {}", self::found(found), describe_expected(wanted));
    }
    if let Some(rest) = message.strip_prefix("missing field ") {
        return format!("{place} has no {} field", quoted(rest).unwrap_or_default());
    }
    if let Some(rest) = message.strip_prefix("duplicate field ") {
        return format!("{place} has the field {} more than once", quoted(rest).unwrap_or_default());
    }
    if let Some((unknown, known)) = message.strip_prefix("unknown ").and_then(|rest| rest.split_once(", ")) {
        let name = quoted(unknown).unwrap_or_default();
        let known: Vec<&str> = known.split('`').skip(1).step_by(2).collect();
        let known = known.join(", ");
        return if unknown.starts_with("field") {
            // The path ends with the unknown field, but the message is about the object that contains it.
            let of = unknown.split('`').nth(1).and_then(|member| path.strip_suffix(member)).unwrap_or(path);
            let of = named(of.strip_suffix(": field ").unwrap_or(of.trim_end_matches('.')));
            format!("{of} has the unknown field {name} (allowed fields: {known})")
        } else {
            format!("{place} is {name}, but must be one of {known}")
        };
    }
    format!("{place}: {message}")
}

/// Rewords serde's description of the value that was found (`Unexpected`).
fn found(what: &str) -> String {
    let quoted = what.split_once('`').and_then(|(_, rest)| rest.rsplit_once('`')).map(|(inner, _)| inner);
    match what.split(' ').next().unwrap_or_default() {
        "map" => "an object".to_owned(),
        "sequence" => "a list".to_owned(),
        "null" => "null or missing".to_owned(),
        "boolean" => quoted.unwrap_or("a boolean").to_owned(),
        "integer" | "floating" => format!("the number {}", quoted.unwrap_or_default()),
        // Quoted as in JSON, and truncated if it is long.
        "string" => {
            let text = what.trim_start_matches("string ").trim_matches('"');
            format!("the string {}", quote_truncated(text))
        }
        _ => what.to_owned(),
    }
}

/// Rewords serde's description of the expected value (`Expected`). The descriptions of our own types are returned unchanged.
fn describe_expected(what: &str) -> &str {
    match what {
        "u8" | "u16" | "u32" | "u64" | "usize" => "a non-negative whole number",
        "i8" | "i16" | "i32" | "i64" | "isize" => "a whole number",
        "a boolean" => "true or false",
        "string or map" => "a string",
        what if what.starts_with("struct ") => "an object",
        what => what,
    }
}

#[cfg(test)]
mod tests {
    use super::super::cursors::PositionJson;
    use super::super::json::RecordIn;
    use super::super::restore_points::NewRestorePointJson;
    use super::super::streams::{ConfigJson, ConfigPatchJson, FenceJson, TrimJson};
    use super::super::tenants::NewTenantJson;
    use super::super::topics::{NewTopicJson, TopicPatchJson};
    use super::*;

    #[test]
    fn examples_deserialize() {
        fn read<T: DeserializeOwned + Example>() {
            let read: Result<T, _> = serde_json::from_str(T::EXAMPLE);
            assert!(read.is_ok(), "{}: {:?}", T::EXAMPLE, read.err());
        }
        read::<PositionJson>();
        read::<TrimJson>();
        read::<FenceJson>();
        read::<Option<ConfigJson>>();
        read::<ConfigPatchJson>();
        read::<NewTenantJson>();
        read::<NewTopicJson>();
        read::<TopicPatchJson>();
        read::<NewRestorePointJson>();
        read::<RecordIn>();
    }

    #[test]
    fn long_input_is_truncated_in_messages() {
        let long = "x".repeat(100_000);
        for text in [
            format!("{{\"offset\":\"{long}\"}}"),
            format!("{{\"{long}\":1}}"),
            format!("{{\"headers\":{{\"{long}\":1}}}}"),
        ] {
            for message in [
                explain::<PositionJson>(text.as_bytes(), None),
                explain::<RecordIn>(text.as_bytes(), Some(3)),
            ] {
                assert!(message.len() < 1000, "{} bytes: {}", message.len(), &message[..300]);
            }
        }
    }
}
