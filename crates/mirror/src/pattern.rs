//! The topics that a command's arguments select.

use std::fmt;
use std::str::FromStr;

use duramen_types::StreamName;
use wildmatch::WildMatch;

/// A topic's name, or a name with the wildcards `*` and `?`.
#[derive(Debug, Clone)]
pub enum TopicPattern {
    Name(StreamName),
    Wildcard(WildMatch),
}

impl TopicPattern {
    pub(crate) const fn name(&self) -> Option<&StreamName> {
        match self {
            Self::Name(name) => Some(name),
            Self::Wildcard(_) => None,
        }
    }

    pub(crate) fn matches(&self, topic: &StreamName) -> bool {
        match self {
            Self::Name(name) => name == topic,
            Self::Wildcard(pattern) => pattern.matches(topic.as_str()),
        }
    }
}

pub(crate) fn is_valid(pattern: &str) -> bool {
    pattern.chars().all(|c| c.is_ascii_alphanumeric() || "._-*?".contains(c))
}

pub(crate) const SYNTAX: &str =
    "a topic pattern is a name with the wildcards * and ?, and not a regular expression";

impl FromStr for TopicPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if !text.contains(['*', '?']) {
            StreamName::parse(text).map(Self::Name).map_err(|error| error.to_string())
        } else if is_valid(text) {
            Ok(Self::Wildcard(WildMatch::new(text)))
        } else {
            Err(SYNTAX.to_owned())
        }
    }
}

impl fmt::Display for TopicPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => name.fmt(f),
            Self::Wildcard(pattern) => pattern.fmt(f),
        }
    }
}
