//! The options that set a stream's configuration.

use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use duramen_client::{ConfigChange, NewTopic, TopicChange};
use duramen_types::kafka::{MAX_PARTITIONS, TopicConfig};
use duramen_types::{
    Acknowledgement, Choice, Compression, RescuePolicy, RetentionPolicy, StreamConfig, TimestampPolicy,
};

/// The settings of a new stream. An omitted setting follows the cluster's default.
#[derive(Debug, Args)]
pub struct ConfigArgs {
    /// Default acknowledgement level of appends.
    #[arg(long, value_name = "LEVEL", value_parser = one_of::<Acknowledgement>())]
    ack: Option<Acknowledgement>,
    /// Maximum age of records, such as 30d [default: no limit].
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    retention_age: Option<u64>,
    /// Maximum size of the stream, such as 10GiB [default: no limit].
    #[arg(long, value_name = "SIZE", value_parser = size)]
    retention_bytes: Option<u64>,
    /// Compression of archived blocks.
    #[arg(long, value_parser = one_of::<Compression>())]
    compression: Option<Compression>,
    /// Source of record timestamps.
    #[arg(long, value_parser = one_of::<TimestampPolicy>())]
    timestamps: Option<TimestampPolicy>,
    /// Destination of rescued records: those that were acknowledged at the `local` level and then displaced by a leader change [default:
    /// separate].
    #[arg(long, value_parser = one_of::<RescuePolicy>())]
    rescue: Option<RescuePolicy>,
    /// Key compaction, which keeps the latest record of each key.
    #[arg(long)]
    compact: bool,
    /// Number of partitions. Partition 0 is the stream itself, and partition N is the stream NAME~N [default: 1].
    #[arg(long, value_name = "N", value_parser = partition_count())]
    partitions: Option<u32>,
    /// Kafka topic setting, such as cleanup.policy=compact. It takes precedence over the other options, and can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = setting)]
    setting: Vec<(String, String)>,
}

impl ConfigArgs {
    /// `None` if an ordinary stream is enough, which any node can create.
    pub fn topic(&self) -> Option<NewTopic> {
        let mut topic = NewTopic::default();
        topic.partitions = self.partitions.or(Some(1));
        topic.settings = self.setting.iter().cloned().collect();
        if self.compact {
            topic.settings.insert(TopicConfig::COMPACTION.to_owned(), true.to_string());
        }
        topic.config = self.config();
        (topic.partitions != Some(1) || !topic.settings.is_empty()).then_some(topic)
    }

    pub fn config(&self) -> StreamConfig {
        StreamConfig {
            acknowledgement: self.ack,
            retention: RetentionPolicy { age_seconds: self.retention_age, bytes: self.retention_bytes },
            compression: self.compression,
            timestamps: self.timestamps,
            rescue: self.rescue,
        }
    }
}

/// Changes to a stream's settings. `default` resets a setting to the cluster's default, and `none` removes a limit.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct ChangeArgs {
    /// Default acknowledgement level of appends: local, quorum, archived or default.
    #[arg(long, value_name = "LEVEL", value_parser = or_default::<Acknowledgement>)]
    ack: Option<Change<Acknowledgement>>,
    /// Maximum age of records, such as 30d, or none for no limit.
    #[arg(long, value_name = "DURATION", value_parser = |text: &str| or_none(text, seconds))]
    retention_age: Option<Change<u64>>,
    /// Maximum size of the stream, such as 10GiB, or none for no limit.
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| or_none(text, size))]
    retention_bytes: Option<Change<u64>>,
    /// Compression of archived blocks: zstd, none or default.
    #[arg(long, value_parser = or_default::<Compression>)]
    compression: Option<Change<Compression>>,
    /// Source of record timestamps: client-preferred, arrival or default.
    #[arg(long, value_parser = or_default::<TimestampPolicy>)]
    timestamps: Option<Change<TimestampPolicy>>,
    /// Destination of rescued records: separate, append or default.
    #[arg(long, value_parser = or_default::<RescuePolicy>)]
    rescue: Option<Change<RescuePolicy>>,
    /// Key compaction, which keeps the latest record of each key. It adds `compact` to cleanup.policy.
    #[arg(long)]
    compact: bool,
    /// No further key compaction. To bring removed records back, follow it with `stream restore --untrim --as-of TIME`.
    #[arg(long, conflicts_with = "compact")]
    no_compact: bool,
    /// New number of partitions, which can only be raised. Kafka producers then send most keys to a different partition.
    #[arg(long, value_name = "N", value_parser = partition_count())]
    partitions: Option<u32>,
    /// Kafka topic setting, such as cleanup.policy=compact or cleanup.policy=default. It can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = setting)]
    setting: Vec<(String, String)>,
}

impl ChangeArgs {
    /// `None` if neither the partition count nor a Kafka setting changes.
    pub fn topic_change(&self) -> Option<TopicChange> {
        let mut change = TopicChange::default();
        change.partitions = self.partitions;
        change.settings = self
            .setting
            .iter()
            .cloned()
            .map(|(name, value)| (name, (value != "default").then_some(value)))
            .collect();
        if self.compact || self.no_compact {
            change.settings.insert(TopicConfig::COMPACTION.to_owned(), Some(self.compact.to_string()));
        }
        (change != TopicChange::default()).then_some(change)
    }

    pub fn change(&self) -> ConfigChange {
        ConfigChange {
            acknowledgement: self.ack.map(|change| change.0),
            retention_age_seconds: self.retention_age.map(|change| change.0),
            retention_bytes: self.retention_bytes.map(|change| change.0),
            compression: self.compression.map(|change| change.0),
            timestamps: self.timestamps.map(|change| change.0),
            rescue: self.rescue.map(|change| change.0),
        }
    }
}

/// A new value for a setting. `None` restores the default or removes the limit.
#[derive(Debug, Clone, Copy)]
struct Change<T>(Option<T>);

/// Returns a parser that accepts the names of the values of `T`.
pub(super) fn one_of<T: Choice>() -> impl TypedValueParser<Value = T> {
    let names = T::ALL
        .iter()
        .map(|value| PossibleValue::new(value.as_str()).help(value.about().trim_end_matches('.')));
    PossibleValuesParser::new(names).map(|name| T::parse(&name).expect("the parser accepts only these names"))
}

fn or_default<T: Choice>(text: &str) -> Result<Change<T>, String> {
    if text == "default" {
        return Ok(Change(None));
    }
    T::parse(text).map(|value| Change(Some(value))).ok_or_else(|| {
        let names: Vec<_> = T::ALL.iter().map(|value| value.as_str()).collect();
        format!("expected one of {} or default", names.join(", "))
    })
}

fn or_none(text: &str, parse: fn(&str) -> Result<u64, String>) -> Result<Change<u64>, String> {
    if text == "none" { Ok(Change(None)) } else { parse(text).map(|value| Change(Some(value))) }
}

fn partition_count() -> impl TypedValueParser<Value = u32> {
    clap::value_parser!(u32).range(1..=i64::from(MAX_PARTITIONS))
}

fn setting(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, such as cleanup.policy=compact")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn seconds(text: &str) -> Result<u64, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    match duration.as_secs() {
        0 => Err("must be at least 1s".to_owned()),
        seconds => Ok(seconds),
    }
}

fn size(text: &str) -> Result<u64, String> {
    match text.parse::<bytesize::ByteSize>()?.as_u64() {
        0 => Err("must be at least 1 byte".to_owned()),
        bytes => Ok(bytes),
    }
}
