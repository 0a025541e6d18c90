//! The names of Kafka's topic settings that several crates use.

use std::collections::BTreeMap;

pub const CLEANUP_POLICY: &str = "cleanup.policy";
pub const DELETE_RETENTION_MS: &str = "delete.retention.ms";
pub const MAX_COMPACTION_LAG_MS: &str = "max.compaction.lag.ms";
pub const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
pub const MIN_COMPACTION_LAG_MS: &str = "min.compaction.lag.ms";
pub const RETENTION_BYTES: &str = "retention.bytes";
pub const RETENTION_MS: &str = "retention.ms";
pub const TIMESTAMP_TYPE: &str = "message.timestamp.type";

/// Whether `cleanup.policy`, or else its default, includes `policy`.
pub fn has_policy(settings: &BTreeMap<String, String>, policy: &str) -> bool {
    settings.get(CLEANUP_POLICY).map_or("delete", String::as_str).split(',').any(|own| own.trim() == policy)
}
