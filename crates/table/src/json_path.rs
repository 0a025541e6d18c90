//! JSON paths that select at most one value, such as `$.items[0]["unit price"]`.
//!
//! A path selects the value's original text. Parsing the whole document would round large numbers and reorder members.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JsonPath(Vec<Step>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    Member(String),
    Element(usize),
}

impl JsonPath {
    /// The path of a top-level member.
    pub fn member(name: &str) -> Self {
        Self(vec![Step::Member(name.to_owned())])
    }

    pub fn parse(text: &str) -> Option<Self> {
        let mut rest = text.strip_prefix('$')?;
        let mut steps = Vec::new();
        while !rest.is_empty() {
            let (step, after) = parse_step(rest)?;
            steps.push(step);
            rest = after;
        }
        Some(Self(steps))
    }
}

fn parse_step(text: &str) -> Option<(Step, &str)> {
    if let Some(rest) = text.strip_prefix('.') {
        let (name, rest) = rest.split_at(rest.find(['.', '[']).unwrap_or(rest.len()));
        let is_plain = !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_-@$".contains(c));
        return is_plain.then(|| (Step::Member(name.to_owned()), rest));
    }
    let inside = text.strip_prefix('[')?;
    if let Some(quoted) = inside.strip_prefix('\'') {
        let (name, rest) = quoted.split_once("']").filter(|(name, _)| !name.contains(['\\', '\'']))?;
        Some((Step::Member(name.to_owned()), rest))
    } else if inside.starts_with('"') {
        let mut strings = serde_json::Deserializer::from_str(inside).into_iter();
        let name = strings.next()?.ok()?;
        Some((Step::Member(name), inside[strings.byte_offset()..].strip_prefix(']')?))
    } else {
        let (index, rest) = inside.split_once(']')?;
        Some((Step::Element(index.parse().ok()?), rest))
    }
}

/// A valid JSON value whose top level has been parsed.
#[derive(Debug)]
pub struct Document<'a> {
    text: &'a str,
    children: Children<'a>,
}

#[derive(Debug)]
enum Children<'a> {
    Members(BTreeMap<String, &'a RawValue>),
    Elements(Vec<&'a RawValue>),
    None,
}

impl<'a> Document<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        let text = text.trim_start_matches('\u{feff}').trim_ascii();
        let children = match text.bytes().next()? {
            b'{' => serde_json::from_str(text).map(Children::Members),
            b'[' => serde_json::from_str(text).map(Children::Elements),
            _ => serde_json::from_str::<&RawValue>(text).map(|_| Children::None),
        };
        Some(Self { text, children: children.ok()? })
    }

    /// The JSON text at `path`, if it exists.
    pub fn select(&self, path: &JsonPath) -> Option<&'a str> {
        let Some((first, rest)) = path.0.split_first() else { return Some(self.text) };
        rest.iter().try_fold(self.child(first)?, |text, step| Self::parse(text)?.child(step))
    }

    fn child(&self, step: &Step) -> Option<&'a str> {
        let child = match (&self.children, step) {
            (Children::Members(members), Step::Member(name)) => members.get(name),
            (Children::Elements(elements), Step::Element(index)) => elements.get(*index),
            _ => None,
        };
        child.map(|value| value.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_selects_the_original_text() {
        let text = r#"{"a":{"b":[1, {"z":1,"y":1.10}]},"x.y":2,"q\"]":3,"é":12345678901234567890123}"#;
        let document = Document::parse(text).unwrap();
        for (path, expected) in [
            ("$", Some(text)),
            ("$.a.b[1]", Some(r#"{"z":1,"y":1.10}"#)),
            ("$['x.y']", Some("2")),
            (r#"$["q\"]"]"#, Some("3")),
            ("$.é", Some("12345678901234567890123")),
            ("$.x.y", None),
            ("$.a[0]", None),
            ("$.a.b[2]", None),
        ] {
            assert_eq!(document.select(&JsonPath::parse(path).unwrap()), expected, "{path}");
        }
    }

    #[test]
    fn malformed_paths_and_wildcards_are_rejected() {
        for path in ["", "a", "$.", "$..a", "$.*", "$[*]", "$[-1]", "$[0", "$.a b", "$[\"a]", "$['a','b']"] {
            assert_eq!(JsonPath::parse(path), None, "{path}");
        }
    }
}
