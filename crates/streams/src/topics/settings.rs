//! Kafka's topic settings. All of them are stored, and those that a stream has too are mapped to its configuration.

use std::collections::BTreeMap;
use std::str::FromStr;

use duramen_api::StreamRef;
use duramen_types::kafka::TopicConfig;
use duramen_types::kafka::settings::{
    CLEANUP_POLICY, MAX_MESSAGE_BYTES, RETENTION_BYTES, RETENTION_MS, TIMESTAMP_TYPE,
};
use duramen_types::{FeatureLevel, StreamConfig, TimestampPolicy};

use self::Rule::{Boolean, Choice, Choices, Int, List, Long, Ratio, Text};
use super::{ErrorCode, KafkaResult};

const CREATE_TIME: &str = "CreateTime";
const LOG_APPEND_TIME: &str = "LogAppendTime";
/// Every partition has a copy of the settings.
const MAX_VALUE_BYTES: usize = 1024;

/// The settings that change a topic's behaviour. The others are only stored and reported.
const EFFECTIVE: [&str; 13] = [
    CLEANUP_POLICY,
    TopicConfig::COMPACTION,
    TopicConfig::WAS_COMPACTED,
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "segment.bytes",
    "segment.ms",
    MAX_MESSAGE_BYTES,
    TIMESTAMP_TYPE,
    RETENTION_BYTES,
    RETENTION_MS,
];

/// Each setting's name, valid values and default. A setting that Kafka 4 has removed has no default, and is reported only if it is set.
const DEFINITIONS: &[(&str, Rule, Option<&str>)] = &[
    ("cleanup.policy", Choices(&["compact", "delete"]), Some("delete")),
    ("compression.gzip.level", Int(-1), Some("-1")),
    ("compression.lz4.level", Int(1), Some("9")),
    (
        "compression.type",
        Choice(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        Some("producer"),
    ),
    ("compression.zstd.level", Int(-131_072), Some("3")),
    ("delete.retention.ms", Long(0), Some("86400000")),
    ("file.delete.delay.ms", Long(0), Some("60000")),
    ("flush.messages", Long(1), Some("9223372036854775807")),
    ("flush.ms", Long(0), Some("9223372036854775807")),
    ("follower.replication.throttled.replicas", List, Some("")),
    ("index.interval.bytes", Int(0), Some("4096")),
    ("leader.replication.throttled.replicas", List, Some("")),
    ("local.retention.bytes", Long(-2), Some("-2")),
    ("local.retention.ms", Long(-2), Some("-2")),
    ("max.compaction.lag.ms", Long(1), Some("9223372036854775807")),
    ("max.message.bytes", Int(0), None),
    ("message.downconversion.enable", Boolean, None),
    ("message.format.version", Text, None),
    ("message.timestamp.after.max.ms", Long(0), Some("9223372036854775807")),
    ("message.timestamp.before.max.ms", Long(0), Some("9223372036854775807")),
    ("message.timestamp.difference.max.ms", Long(0), None),
    ("message.timestamp.type", Choice(&[CREATE_TIME, LOG_APPEND_TIME]), Some("CreateTime")),
    ("min.cleanable.dirty.ratio", Ratio, Some("0.5")),
    ("min.compaction.lag.ms", Long(0), Some("0")),
    ("min.insync.replicas", Int(1), Some("1")),
    ("preallocate", Boolean, Some("false")),
    ("remote.log.copy.disable", Boolean, Some("false")),
    ("remote.log.delete.on.disable", Boolean, Some("false")),
    ("remote.storage.enable", Boolean, Some("false")),
    ("retention.bytes", Long(i64::MIN), Some("-1")),
    ("retention.ms", Long(-1), Some("-1")),
    ("segment.bytes", Int(14), Some("1073741824")),
    ("segment.index.bytes", Int(4), Some("10485760")),
    ("segment.jitter.ms", Long(0), Some("0")),
    ("segment.ms", Long(1), Some("604800000")),
    ("unclean.leader.election.enable", Boolean, Some("false")),
];

#[derive(Debug, Clone, Copy)]
enum Rule {
    Boolean,
    /// A 32-bit integer with this minimum.
    Int(i32),
    /// A 64-bit integer with this minimum.
    Long(i64),
    Ratio,
    Text,
    List,
    Choice(&'static [&'static str]),
    Choices(&'static [&'static str]),
}

impl Rule {
    /// Describes the valid values, unless `value` is one of them.
    fn violation(self, value: &str) -> Option<String> {
        let (is_valid, expected) = match self {
            _ if value.len() > MAX_VALUE_BYTES => (false, format!("at most {MAX_VALUE_BYTES} bytes")),
            Boolean => (value.to_ascii_lowercase().parse::<bool>().is_ok(), "true or false".to_owned()),
            Int(min) => (
                value.parse().is_ok_and(|number: i32| number >= min),
                format!("a 32-bit integer of at least {min}"),
            ),
            Long(min) => (
                value.parse().is_ok_and(|number: i64| number >= min),
                format!("an integer of at least {}", min.max(-2)),
            ),
            Ratio => (
                value.parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio)),
                "a number from 0 to 1".to_owned(),
            ),
            Text | List => return None,
            Choice(all) => (all.contains(&value), format!("one of {}", all.join(", "))),
            Choices(all) => {
                (items(value).all(|item| all.contains(&item)), format!("a list of {}", all.join(" and ")))
            }
        };
        (!is_valid).then_some(expected)
    }

    const fn kind(self) -> SettingType {
        match self {
            Boolean => SettingType::Boolean,
            Int(_) => SettingType::Int,
            Long(_) => SettingType::Long,
            Ratio => SettingType::Double,
            Text | Choice(_) => SettingType::String,
            List | Choices(_) => SettingType::List,
        }
    }
}

/// The type of a setting, with its number in the Kafka protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SettingType {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

/// A setting with its effective value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    pub name: &'static str,
    pub value: String,
    pub kind: SettingType,
    pub is_default: bool,
}

impl Setting {
    /// Whether this is a topic setting that is only stored and reported.
    pub fn has_no_effect(&self) -> bool {
        DEFINITIONS.iter().any(|(name, ..)| *name == self.name) && !EFFECTIVE.contains(&self.name)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SettingChange {
    Set(String),
    Delete,
    /// Adds comma-separated items to a list.
    Append(String),
    /// Removes comma-separated items from a list.
    Subtract(String),
}

impl SettingChange {
    /// The change to the setting `name`, as the audit log shows it.
    #[doc(hidden)]
    pub fn describe(&self, name: &str) -> String {
        match self {
            Self::Set(value) => format!("{name}={value}"),
            Self::Append(items) => format!("{name}+={items}"),
            Self::Subtract(items) => format!("{name}-={items}"),
            Self::Delete => format!("{name}=null"),
        }
    }
}

type Values = BTreeMap<String, String>;

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Applies one change to a topic's explicit settings.
pub(super) fn change(values: &mut Values, name: &str, change: &SettingChange) -> KafkaResult<()> {
    let invalid = |message| Err(ErrorCode::InvalidConfig.with(message));
    let (rule, value) = match (DEFINITIONS.iter().find(|(known, ..)| *known == name), change) {
        // MirrorMaker deletes every setting that its source knows and has not set.
        (_, SettingChange::Delete) => {
            values.retain(|stored, _| stored != name || TopicConfig::is_internal(stored));
            return Ok(());
        }
        (None, SettingChange::Set(value)) if name == TopicConfig::COMPACTION => {
            (&Boolean, value.trim().to_ascii_lowercase())
        }
        (None, _) => return invalid(format!("{name:.100} is not a topic setting of Apache Kafka")),
        (Some((_, rule, _)), SettingChange::Set(value)) => (rule, value.trim().to_owned()),
        (
            Some((_, rule @ (List | Choices(_)), default)),
            SettingChange::Append(given) | SettingChange::Subtract(given),
        ) => {
            let mut list: Vec<_> =
                items(values.get(name).map(String::as_str).or(*default).unwrap_or_default()).collect();
            for item in items(given).take(MAX_VALUE_BYTES) {
                match change {
                    SettingChange::Subtract(_) => list.retain(|other| *other != item),
                    _ if list.contains(&item) => {}
                    _ => list.push(item),
                }
            }
            (rule, list.join(","))
        }
        (Some(_), _) => return invalid(format!("{name} is not a list, so it can only be set or deleted")),
    };
    if let Some(expected) = rule.violation(&value) {
        return invalid(format!("invalid value \"{value:.100}\" for {name}: expected {expected}"));
    }
    values.insert(name.to_owned(), value);
    Ok(())
}

/// Switches compaction on or off after the other changes. Only an explicit request, or a policy that newly includes `compact`, switches it
/// on. Clients repeat their settings when they start, and that must not compact a topic from before the upgrade.
pub(super) fn settle_compaction(
    topic: &mut TopicConfig,
    before: &TopicConfig,
    is_requested: bool,
    level: FeatureLevel,
) -> KafkaResult<()> {
    let flag = topic.settings.remove(TopicConfig::COMPACTION).is_some_and(|value| value == "true");
    let compact = || "compact".to_owned();
    let is_on = if is_requested && flag {
        level
            .require(FeatureLevel::COMPACTION)
            .map_err(|error| ErrorCode::InvalidConfig.with(error.to_string()))?;
        change(&mut topic.settings, CLEANUP_POLICY, &SettingChange::Append(compact()))?;
        true
    } else if is_requested {
        // A policy must not be empty, and `delete` must not be added.
        if before.is_compacted() && topic.is_compacted() && topic.allows_deletion() {
            change(&mut topic.settings, CLEANUP_POLICY, &SettingChange::Subtract(compact()))?;
        }
        false
    } else {
        topic.is_compacted() && (flag || (!before.is_compacted() && level >= FeatureLevel::COMPACTION))
    };
    if is_on {
        topic.settings.insert(TopicConfig::COMPACTION.to_owned(), "true".to_owned());
    }
    if before.is_compacted() && level >= FeatureLevel::COMPACTION {
        topic.remember_compaction();
    }
    let [min, max] =
        ["min.compaction.lag.ms", "max.compaction.lag.ms"].map(|name| number::<u64>(topic, name));
    if is_on && max < min {
        return Err(
            ErrorCode::InvalidConfig.with("max.compaction.lag.ms must be at least min.compaction.lag.ms")
        );
    }
    Ok(())
}

/// Keeps the valid settings of a mirrored topic, and returns its stream's configuration. Vendors add settings of their own.
pub fn adopt(topic: &mut TopicConfig, before: &TopicConfig) -> KafkaResult<StreamConfig> {
    let is_kept = |name: &str| [TopicConfig::MIRROR_SOURCE, TopicConfig::REPLICATION_FACTOR].contains(&name);
    topic.settings.retain(|name, value| {
        let rule = DEFINITIONS.iter().find(|(known, ..)| known == name).map(|(_, rule, _)| *rule);
        rule.or(is_kept(name).then_some(Text)).is_some_and(|rule| rule.violation(value).is_none())
    });
    for name in [TopicConfig::COMPACTION, TopicConfig::WAS_COMPACTED] {
        topic.settings.extend(before.settings.get(name).map(|value| (name.to_owned(), value.clone())));
    }
    settle_compaction(topic, before, false, FeatureLevel::MIRRORING)?;
    Ok(stream_config(&topic.settings, &StreamConfig::default()))
}

/// The value of a numeric setting that has a default.
pub fn number<T: FromStr + Default>(topic: &TopicConfig, name: &str) -> T {
    let default = || DEFINITIONS.iter().find(|(known, ..)| *known == name).and_then(|(.., default)| *default);
    let value =
        topic.settings.get(name).map(String::as_str).or_else(default).expect("the setting has a default");
    // Of the valid values, only "-0" doesn't parse as an unsigned number.
    value.parse().unwrap_or_default()
}

/// Logs the settings without an effect that a change has set. The Kafka protocol has no way to warn the client.
pub(super) fn warn_of_ignored(topic: &StreamRef, before: &Values, after: &Values) {
    let changed = after.iter().filter(|(name, value)| before.get(*name) != Some(*value));
    let settings: Vec<_> =
        changed.map(|(name, _)| name.as_str()).filter(|name| !EFFECTIVE.contains(name)).collect();
    if !settings.is_empty() {
        tracing::warn!(%topic, ?settings, "stored topic settings that have no effect");
    }
}

/// `config` with the retention and the timestamp policy that the settings select.
pub(super) fn stream_config(values: &Values, config: &StreamConfig) -> StreamConfig {
    let limit = |name| values.get(name).and_then(|value| value.parse::<u64>().ok());
    let mut config = config.clone();
    config.retention.age_seconds = limit(RETENTION_MS).map(|millis| millis.div_ceil(1000));
    config.retention.bytes = limit(RETENTION_BYTES);
    config.timestamps = values.get(TIMESTAMP_TYPE).map(|value| {
        if value == LOG_APPEND_TIME { TimestampPolicy::Arrival } else { TimestampPolicy::ClientPreferred }
    });
    config
}

/// A topic's explicit settings, including changes that were made through the native interfaces.
pub fn explicit(topic: &TopicConfig, config: &StreamConfig) -> Values {
    let mut values = topic.settings.clone();
    let implied = stream_config(&topic.settings, config);
    let number = |number: u64| number.min(i64::MAX.cast_unsigned()).to_string();
    let timestamps = config
        .timestamps
        .map(|policy| if policy == TimestampPolicy::Arrival { LOG_APPEND_TIME } else { CREATE_TIME });
    let age = config.retention.age_seconds;
    let bytes = config.retention.bytes;
    for (name, agrees, native) in [
        (
            RETENTION_MS,
            implied.retention.age_seconds == age,
            age.map(|seconds| number(seconds.saturating_mul(1000))),
        ),
        (RETENTION_BYTES, implied.retention.bytes == bytes, bytes.map(number)),
        (TIMESTAMP_TYPE, implied.timestamps == config.timestamps, timestamps.map(str::to_owned)),
    ] {
        if !agrees {
            values.remove(name);
            values.extend(native.map(|value| (name.to_owned(), value)));
        }
    }
    values
}

/// Whether the size limit was set as `retention.bytes`, which is a minimum. A native limit is a maximum, and is not a stored setting.
pub(crate) fn is_size_limit_a_minimum(topic: &TopicConfig, config: &StreamConfig) -> bool {
    let setting = topic.settings.get(RETENTION_BYTES).and_then(|value| value.parse().ok());
    setting.is_some() && setting == config.retention.bytes
}

/// All settings, with the defaults of those that are not in `values`.
pub(super) fn describe(values: &Values, batch_limit: usize) -> Vec<Setting> {
    let describe = |&(name, rule, default): &(&'static str, Rule, Option<&str>)| {
        let default = || {
            if name == MAX_MESSAGE_BYTES { Some(batch_limit.to_string()) } else { default.map(str::to_owned) }
        };
        Some(Setting {
            name,
            value: values.get(name).cloned().or_else(default)?,
            kind: rule.kind(),
            is_default: !values.contains_key(name),
        })
    };
    DEFINITIONS.iter().filter_map(describe).collect()
}

pub fn replication_factor(topic: &TopicConfig) -> Option<usize> {
    topic.settings.get(TopicConfig::REPLICATION_FACTOR)?.parse().ok()
}

pub fn max_message_bytes(topic: &TopicConfig) -> Option<usize> {
    topic.settings.get(MAX_MESSAGE_BYTES)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_read_back_until_a_native_change() {
        let mut topic = TopicConfig::default();
        for (name, value) in
            [(RETENTION_MS, "1500"), (RETENTION_BYTES, "-1"), (TIMESTAMP_TYPE, LOG_APPEND_TIME)]
        {
            change(&mut topic.settings, name, &SettingChange::Set(value.into())).unwrap();
        }
        let mut config = stream_config(&topic.settings, &StreamConfig::default());
        assert_eq!(
            (config.retention.age_seconds, config.retention.bytes, config.timestamps),
            (Some(2), None, Some(TimestampPolicy::Arrival))
        );
        assert_eq!(explicit(&topic, &config), topic.settings);
        config.retention.age_seconds = Some(60);
        config.timestamps = None;
        assert_eq!(
            explicit(&topic, &config),
            [(RETENTION_MS.into(), "60000".into()), (RETENTION_BYTES.into(), "-1".into())].into()
        );
    }

    #[test]
    fn changes_are_validated() {
        let mut values = Values::new();
        change(&mut values, "cleanup.policy", &SettingChange::Append("compact, delete".into())).unwrap();
        assert_eq!(values["cleanup.policy"], "delete,compact");
        change(&mut values, "cleanup.policy", &SettingChange::Subtract("delete".into())).unwrap();
        change(&mut values, "vendor.setting", &SettingChange::Delete).unwrap();
        for (name, value) in [
            ("vendor.setting", "1"),
            (RETENTION_MS, "-2"),
            (RETENTION_MS, "soon"),
            ("cleanup.policy", "Compact"),
        ] {
            assert_eq!(
                change(&mut values, name, &SettingChange::Set(value.into())).unwrap_err().code,
                ErrorCode::InvalidConfig,
                "{name}"
            );
        }
        assert_eq!(values, [("cleanup.policy".into(), "compact".into())].into());
    }
}
