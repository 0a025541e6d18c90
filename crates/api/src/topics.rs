//! The description of a topic. `log.proto` documents the fields of the same names in `TopicInfo`.

use std::collections::BTreeMap;

use crate::StreamInfo;

/// A topic's partitions and explicit Kafka settings.
#[derive(Debug, Clone)]
pub struct TopicDescription {
    pub partitions: u32,
    pub settings: BTreeMap<String, String>,
    pub streams: Vec<StreamInfo>,
}
