//! Which topic settings are copied, and which changes wait for an operator. There is no I/O here.

use std::collections::BTreeMap;

use duramen_types::kafka::TopicConfig;
pub(crate) use duramen_types::kafka::settings::{
    CLEANUP_POLICY, DELETE_RETENTION_MS, MAX_MESSAGE_BYTES, RETENTION_BYTES, RETENTION_MS, TIMESTAMP_TYPE,
    has_policy,
};
use duramen_types::kafka::settings::{MAX_COMPACTION_LAG_MS, MIN_COMPACTION_LAG_MS};
use uuid::Uuid;

pub(crate) type Settings = BTreeMap<String, String>;
/// New values for some settings. `None` returns one to the brokers' default.
pub(crate) type Changes = BTreeMap<String, Option<String>>;

pub(crate) const UNLIMITED_RETENTION: &str = "-1";
/// Stands for "unlimited" in the settings that don't allow -1.
pub(crate) const MAX_DURATION_MS: &str = "9223372036854775807";
/// The `retention.bytes` of a topic that a restore of release 0.4.0 is writing. It tells a mirror that the settings are temporary.
const RESTORING_MARK: &str = "9000000000000000053";

/// These decide which records a topic has, so they are copied even if the value is the broker's.
const ALWAYS_COPIED: [&str; 11] = [
    CLEANUP_POLICY,
    DELETE_RETENTION_MS,
    MAX_COMPACTION_LAG_MS,
    MAX_MESSAGE_BYTES,
    "min.cleanable.dirty.ratio",
    MIN_COMPACTION_LAG_MS,
    RETENTION_BYTES,
    RETENTION_MS,
    "segment.bytes",
    "segment.ms",
    TIMESTAMP_TYPE,
];

/// The lists of throttled replicas name brokers, and exist only during a reassignment.
pub(crate) fn is_copied(name: &str, is_set_on_topic: bool) -> bool {
    ALWAYS_COPIED.contains(&name)
        || (is_set_on_topic && !name.ends_with(".throttled.replicas") && !TopicConfig::is_internal(name))
}

/// A broker's value as Apache Kafka would spell it. Redpanda keeps tombstones for ever if their retention is -1.
pub(crate) fn standard_value<'a>(name: &str, value: &'a str) -> &'a str {
    if name == DELETE_RETENTION_MS && value == UNLIMITED_RETENTION { MAX_DURATION_MS } else { value }
}

/// The settings of a copy that Kafka has too.
pub(crate) fn of_kafka(topic: &TopicConfig) -> Settings {
    let mut settings = topic.settings.clone();
    settings.retain(|name, _| !TopicConfig::is_internal(name));
    settings
}

pub(crate) fn source_id(topic: &TopicConfig) -> Uuid {
    topic.mirror_source().and_then(|id| id.parse().ok()).unwrap_or_default()
}

/// The value of a limit such as `retention.ms`, or `None` if there is no limit.
pub(crate) fn limit(settings: &Settings, name: &str) -> Option<u64> {
    settings.get(name)?.parse().ok()
}

pub(crate) fn is_being_restored(settings: &Settings) -> bool {
    settings.get(RETENTION_BYTES).is_some_and(|value| value == RESTORING_MARK)
}

/// The values that the copy uses instead of the source's new ones. With them, it keeps every record that either side would keep.
pub(crate) fn substitutes(ours: &Settings, theirs: &Settings) -> Settings {
    let mut substitutes = Settings::new();
    let mut keep = |name: &str, value: &str| _ = substitutes.insert(name.to_owned(), value.to_owned());
    let starts_compaction = has_policy(theirs, "compact") && !has_policy(ours, "compact");
    if starts_compaction {
        keep(CLEANUP_POLICY, "delete");
    } else if has_policy(theirs, "compact") {
        // Each setting has a lower bound in the copy. A maximum below the minimum would be invalid.
        for (name, bound) in [
            (DELETE_RETENTION_MS, DELETE_RETENTION_MS),
            (MIN_COMPACTION_LAG_MS, MIN_COMPACTION_LAG_MS),
            (MAX_COMPACTION_LAG_MS, MIN_COMPACTION_LAG_MS),
        ] {
            if limit(theirs, name) < limit(ours, bound) {
                keep(name, &ours[bound]);
            }
        }
    }
    if starts_compaction || has_policy(theirs, "delete") {
        for name in [RETENTION_MS, RETENTION_BYTES] {
            let [old, new] =
                [ours, theirs].map(|side| if has_policy(side, "delete") { limit(side, name) } else { None });
            let longest = old.zip(new).map(|(old, new)| old.max(new));
            if longest != limit(theirs, name) {
                keep(name, longest.map(|value| value.to_string()).as_deref().unwrap_or(UNLIMITED_RETENTION));
            }
        }
    }
    substitutes.retain(|name, _| theirs.contains_key(name));
    substitutes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlimited_tombstone_retention_gets_a_valid_value() {
        assert_eq!(standard_value(DELETE_RETENTION_MS, "-1").parse(), Ok(i64::MAX));
        assert_eq!(
            [standard_value(DELETE_RETENTION_MS, "0"), standard_value(RETENTION_MS, "-1")],
            ["0", "-1"]
        );
    }

    #[test]
    fn copy_keeps_what_either_side_would_keep() {
        let parse = |text: &str| {
            let names = [CLEANUP_POLICY, RETENTION_MS, MIN_COMPACTION_LAG_MS].map(str::to_owned);
            Settings::from_iter(names.into_iter().zip(text.split(' ').map(str::to_owned)))
        };
        for case in [
            ["delete 9", "delete 5", "delete 9"],
            ["delete -1", "delete 5", "delete -1"],
            ["delete 5", "delete 9", "delete 9"],
            ["delete 5", "delete -1", "delete -1"],
            ["compact 5", "delete 5", "delete -1"],
            ["delete 5", "compact 5", "delete -1"],
            ["delete 5", "compact,delete 5", "delete 5"],
            ["compact 5", "compact,delete 5", "compact,delete -1"],
            ["compact,delete 9", "compact 5", "compact 5"],
            ["compact 5 70", "compact 5 0", "compact 5 70"],
        ] {
            let [ours, theirs, expected] = case.map(parse);
            // The next refresh starts from the result.
            for ours in [&ours, &expected] {
                let found = Settings::from_iter(theirs.clone().into_iter().chain(substitutes(ours, &theirs)));
                assert_eq!(found, expected, "{case:?}");
            }
        }
    }
}
