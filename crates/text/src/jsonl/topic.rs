//! The lines of an exported topic.

use std::collections::BTreeMap;

use duramen_types::{StreamConfig, StreamName, TenantName};
use serde::{Deserialize, Serialize};

use super::{Error, Line, Read, read, record_line};

/// The line that precedes the records of a topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicLine {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<TenantName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<StreamName>,
    pub topic: TopicDefinition,
}

/// The partition count and the settings with which an import recreates a topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicDefinition {
    pub partitions: u32,
    /// The Kafka settings as they were last given.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// The native configuration. It takes precedence over `settings`, because it may have changed later.
    pub config: Option<StreamConfig>,
}

/// A parsed line of an export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExportLine {
    Topic(TopicLine),
    /// A record, with its partition if the line names one.
    Record(Line, Option<u32>),
}

/// Like [`parse`](super::parse), but also accepts the lines of a topic.
pub fn parse_export(line: &[u8]) -> Result<ExportLine, Error> {
    let members: Read<'_> = read(line).map_err(|reason| Error { reason })?;
    if members.topic.is_some() {
        return read(line).map(ExportLine::Topic).map_err(|reason| Error { reason });
    }
    let partition = members.partition;
    Ok(ExportLine::Record(record_line(members)?, partition))
}
