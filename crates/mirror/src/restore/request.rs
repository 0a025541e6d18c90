//! What an operator has asked for.

use duramen_client::when;
use duramen_types::{HybridTime, StreamName, TenantName};
use wildmatch::WildMatch;

use super::RestoreOptions;
use super::progress::Mode;
use crate::{Error, Result, TopicPattern};

/// A longer description ends with a hash, because it must fit into the metadata of a group's offset.
const MAX_DESCRIPTION_BYTES: usize = 500;

#[derive(Debug)]
pub(super) struct Request {
    pub(super) topics: Vec<TopicPattern>,
    pub(super) excluded: Vec<TopicPattern>,
    pub(super) options: RestoreOptions,
    pub(super) mode: Mode,
    /// The pattern of `--groups-only`, which writes the offsets of the matching groups and no record.
    pub(super) only_groups: Option<WildMatch>,
    pub(super) groups_as_of: Option<HybridTime>,
    pub(super) restores_acls: bool,
}

impl Request {
    pub(super) fn new(topics: Vec<TopicPattern>, options: RestoreOptions) -> Self {
        Self {
            topics,
            excluded: Vec::new(),
            options,
            mode: Mode::Replace,
            only_groups: None,
            groups_as_of: None,
            restores_acls: false,
        }
    }

    /// The topic, if the request names exactly one.
    pub(super) fn single_topic(&self) -> Option<&StreamName> {
        match self.topics.as_slice() {
            [only] => only.name(),
            _ => None,
        }
    }

    pub(super) fn check(&self) -> Result {
        if self.single_topic().is_none() && (self.options.new_name.is_some() || self.options.truncate) {
            return Err(Error::rejected(
                "--as and --truncate take one named topic",
                "restore each topic separately",
            ));
        }
        let names = self.topics.iter().filter_map(TopicPattern::name);
        match names.map(|name| self.target_of(name)).find(|name| name.is_system()) {
            Some(name) => Err(Error::rejected(
                format!("{name} is not a valid name for a Kafka topic"),
                "name a whole topic, or use --as",
            )),
            None => Ok(()),
        }
    }

    pub(super) fn selects(&self, source: &StreamName) -> bool {
        let matches = |pattern: &TopicPattern| pattern.matches(source);
        self.topics.iter().any(matches) && !self.excluded.iter().any(matches)
    }

    pub(super) fn selects_everything(&self) -> bool {
        self.topics.iter().any(|pattern| pattern.to_string() == "*")
    }

    /// The name on Kafka.
    pub(super) fn target_of<'a>(&'a self, source: &'a StreamName) -> &'a StreamName {
        self.options.new_name.as_ref().unwrap_or(source)
    }

    /// The arguments that decide which records are restored. For one topic, this is the text that release 0.4.0 has stored.
    pub(super) fn describe(&self, tenant: &TenantName) -> String {
        let mut words = Vec::from_iter(self.topics.iter().map(|topic| format!("{tenant}/{topic}")));
        words.extend(self.excluded.iter().map(|pattern| format!("--exclude {pattern}")));
        words.extend(self.options.as_of.iter().map(|(_, text)| format!("--as-of {text}")));
        if let Some(millis) = self.options.before_timestamp {
            words.push(format!("--before-timestamp {}", when::format_millis(millis)));
        }
        match self.mode {
            Mode::Replace => {}
            Mode::KeepOffsets => words.push("--keep-offsets".to_owned()),
            Mode::Append => words.push("--append".to_owned()),
        }
        let text = words.join(" ");
        if text.len() <= MAX_DESCRIPTION_BYTES {
            return text;
        }
        format!("{text:.MAX_DESCRIPTION_BYTES$}... ({:.16})", blake3::hash(text.as_bytes()).to_hex().as_str())
    }
}
