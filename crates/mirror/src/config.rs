//! A mirror's configuration file, which is either TOML or the properties of a Kafka client.

mod jaas;
mod key_store;
mod properties;
mod security;

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use duramen_client::text::{read_file_or_variable, to_text, variable_of};
use duramen_types::mirror::{MirrorName, TopicPatterns, acl_topic};
use serde::{Deserialize, Deserializer};
use wildmatch::WildMatch;

use self::properties::Properties;
pub(crate) use self::security::{Credentials, Login, Security, Tls, TokenSource, Trust};
use crate::restore::PROGRESS_GROUP_PREFIX;
use crate::{Error, Result, pattern};

/// The name of a mirror that has only a properties file.
const DEFAULT_NAME: &str = "kafka";

/// The brokers' own topics. One of them is mirrored only by a pattern that starts with such a prefix too.
const INTERNAL_PREFIXES: [&str; 3] = ["__", "_confluent", "_redpanda"];
/// The topics of ksqlDB and MSK Connect. They have internal prefixes, but belong to applications, so the pattern `*` implies them.
const APPLICATION_PATTERNS: [&str; 2] = ["_confluent-ksql-*", "__amazon_msk_connect_*"];
/// The topics that Kafka Streams purges as soon as it has read them. The last four are those of foreign-key joins.
const PURGED_PATTERNS: [&str; 5] = [
    "*-repartition",
    "*-subscription-registration-topic",
    "*-subscription-response-topic",
    "*-KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-*-topic",
    "*-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-*-topic",
];
const SYNC_INTERVALS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(60);

#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    name: Option<MirrorName>,
    /// The name that applies if the file can't have one.
    #[serde(skip)]
    default_name: Option<MirrorName>,
    topics: Patterns,
    exclude_topics: Patterns,
    groups: Patterns,
    exclude_groups: Patterns,
    auto_accept: Patterns,
    #[serde(deserialize_with = "duration")]
    pub(crate) sync_interval: Duration,
    pub(crate) kafka: KafkaConfig,
    #[serde(skip)]
    topic_patterns: OnceLock<TopicPatterns>,
}

impl Default for Config {
    fn default() -> Self {
        let only = |pattern| Patterns(vec![WildMatch::new(pattern)]);
        Self {
            name: None,
            default_name: None,
            topics: only("*"),
            exclude_topics: Patterns::default(),
            groups: only("*"),
            exclude_groups: Patterns::default(),
            auto_accept: Patterns(PURGED_PATTERNS.map(WildMatch::new).into()),
            sync_interval: Duration::from_secs(10),
            kafka: KafkaConfig::default(),
            topic_patterns: OnceLock::new(),
        }
    }
}

/// How to connect to the Kafka cluster. The files that it names are read again for each connection, so credentials can be rotated.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct KafkaConfig {
    pub(crate) bootstrap: Vec<String>,
    pub(crate) cluster_id: Option<String>,
    /// A Kafka client's properties file, which replaces all the following keys.
    pub(crate) properties_file: Option<PathBuf>,
    pub(crate) tls: bool,
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) cert_file: Option<PathBuf>,
    pub(crate) key_file: Option<PathBuf>,
    pub(crate) sasl: Option<Sasl>,
    pub(crate) username: Option<String>,
    pub(crate) password_file: Option<PathBuf>,
    pub(crate) token_file: Option<PathBuf>,
    pub(crate) token_url: Option<String>,
    pub(crate) scope: Option<String>,
    pub(crate) extensions: std::collections::BTreeMap<String, String>,
    pub(crate) region: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Sasl {
    #[serde(alias = "PLAIN")]
    Plain,
    #[serde(rename = "scram-sha-256", alias = "SCRAM-SHA-256")]
    ScramSha256,
    #[serde(rename = "scram-sha-512", alias = "SCRAM-SHA-512")]
    ScramSha512,
    #[serde(alias = "OAUTHBEARER")]
    Oauthbearer,
    MskIam,
}

#[derive(Debug, Default, Deserialize)]
#[serde(from = "Vec<String>")]
struct Patterns(Vec<WildMatch>);

impl From<Vec<String>> for Patterns {
    fn from(patterns: Vec<String>) -> Self {
        Self(patterns.iter().map(|pattern| WildMatch::new(pattern)).collect())
    }
}

impl Patterns {
    fn matches(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| pattern.matches(name))
    }

    fn unused(&self, names: &[&str]) -> Vec<String> {
        let unused = self.0.iter().filter(|pattern| !names.iter().any(|name| pattern.matches(name)));
        unused.map(ToString::to_string).collect()
    }

    fn texts(&self) -> Vec<String> {
        self.0.iter().map(ToString::to_string).collect()
    }
}

/// Whether Kafka Streams removes the topic's records as soon as it has read them.
pub(crate) fn is_purged_by_streams(name: &str) -> bool {
    PURGED_PATTERNS.iter().any(|pattern| WildMatch::new(pattern).matches(name))
}

fn is_properties_file(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("properties"))
}

fn is_address(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && !host.contains([',', '/']) && port.parse::<u16>().is_ok()
    })
}

fn is_internal(name: &str) -> bool {
    INTERNAL_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

pub(crate) fn selects_topic(patterns: &TopicPatterns, name: &str) -> bool {
    let matches = |pattern: &String| WildMatch::new(pattern).matches(name);
    let selects = |pattern: &String| (is_internal(pattern) || !is_internal(name)) && matches(pattern);
    patterns.included.iter().any(selects) && !patterns.excluded.iter().any(matches)
}

fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Duration, D::Error> {
    humantime::parse_duration(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

impl Config {
    /// Relative paths in the file start at its directory. A file whose name ends in `.properties` is that of a Kafka client, and stands for
    /// the defaults and the name `kafka`.
    pub fn read(file: &Path) -> Result<Self> {
        let invalid = |reason| Error::Config(format!("{}: {reason}", file.display()));
        let mut config = if is_properties_file(file) {
            let kafka = KafkaConfig { properties_file: Some(file.to_owned()), ..KafkaConfig::default() };
            Self { default_name: DEFAULT_NAME.parse().ok(), kafka, ..Self::default() }
        } else {
            Self::read_toml(file)?
        };
        if config.kafka.bootstrap.is_empty()
            && let Some(properties) = &config.kafka.properties_file
        {
            config.kafka.bootstrap = Properties::read(properties)?.bootstrap()?;
        }
        let mistakes = config.mistakes();
        if mistakes.is_empty() { Ok(config) } else { Err(invalid(mistakes.join("; "))) }
    }

    fn read_toml(file: &Path) -> Result<Self> {
        let text = read_text(file)?;
        // The parser's own message would quote the line, which may have a misplaced password.
        let mut config: Self = toml::from_str(&text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            let hint = if text.contains("bootstrap.servers") {
                "; the name of a Kafka client's file must end in .properties"
            } else {
                ""
            };
            Error::Config(format!(
                "{}: line {}: {}{hint}",
                file.display(),
                before.split('\n').count(),
                error.message()
            ))
        })?;
        let KafkaConfig { properties_file, ca_file, cert_file, key_file, password_file, token_file, .. } =
            &mut config.kafka;
        for path in
            [properties_file, ca_file, cert_file, key_file, password_file, token_file].into_iter().flatten()
        {
            if variable_of(path).is_none() {
                *path = file.parent().unwrap_or(file).join(&path);
            }
        }
        Ok(config)
    }

    /// Fails if a file with credentials or certificates is unusable.
    #[doc(hidden)]
    pub fn check_files(&self) -> Result {
        Security::load(&self.kafka).map(drop)
    }

    /// The time between two sync points.
    #[doc(hidden)]
    pub const fn sync_interval(&self) -> Duration {
        self.sync_interval
    }

    fn mistakes(&self) -> Vec<&'static str> {
        let kafka = &self.kafka;
        let is_oauth = kafka.sasl == Some(Sasl::Oauthbearer);
        let needs_password = kafka.token_url.is_some()
            || matches!(kafka.sasl, Some(Sasl::Plain | Sasl::ScramSha256 | Sasl::ScramSha512));
        let tokens = usize::from(kafka.token_file.is_some()) + usize::from(kafka.token_url.is_some());
        let topic_patterns =
            [&self.topics, &self.exclude_topics, &self.auto_accept].map(Patterns::texts).concat().concat();
        let rules = [
            (!self.topics.0.is_empty(), "topics must not be empty"),
            (pattern::is_valid(&topic_patterns), pattern::SYNTAX),
            (
                kafka.properties_file.is_none() || (!kafka.tls && kafka.sasl.is_none()),
                "kafka.properties_file replaces kafka.tls and kafka.sasl",
            ),
            (SYNC_INTERVALS.contains(&self.sync_interval), "sync_interval must be from 100ms to 1m"),
            (
                !kafka.bootstrap.is_empty() && kafka.bootstrap.iter().all(|address| is_address(address)),
                "kafka.bootstrap must be a list of HOST:PORT without a scheme, such as [\"kafka-1:9092\"]",
            ),
            (
                kafka.tls || (kafka.ca_file.is_none() && kafka.cert_file.is_none()),
                "kafka.ca_file and kafka.cert_file require kafka.tls = true",
            ),
            (
                kafka.cert_file.is_some() == kafka.key_file.is_some(),
                "kafka.cert_file and kafka.key_file require each other",
            ),
            (
                !needs_password || (kafka.username.is_some() && kafka.password_file.is_some()),
                "this kafka.sasl requires kafka.username and kafka.password_file",
            ),
            (
                needs_password || (kafka.username.is_none() && kafka.password_file.is_none()),
                "kafka.username and its password require a kafka.sasl that uses them",
            ),
            (
                tokens == usize::from(is_oauth),
                "kafka.sasl = \"oauthbearer\" goes with either token_file or token_url",
            ),
            (kafka.scope.is_none() || kafka.token_url.is_some(), "kafka.scope requires kafka.token_url"),
            (
                kafka.extensions.is_empty() || is_oauth,
                "kafka.extensions requires kafka.sasl = \"oauthbearer\"",
            ),
            (
                kafka.region.is_some() == (kafka.sasl == Some(Sasl::MskIam)),
                "kafka.sasl = \"msk-iam\" and kafka.region require each other",
            ),
        ];
        rules.into_iter().filter(|(holds, _)| !holds).map(|(_, mistake)| mistake).collect()
    }

    /// The mirror's name, or an error if the file has none. Only a restore needs no name.
    pub fn name(&self) -> Result<&MirrorName> {
        self.name.as_ref().or(self.default_name.as_ref()).ok_or_else(|| {
            Error::Config("the file needs a name before [kafka], such as name = \"prod\"".to_owned())
        })
    }

    /// The mirror that the file itself names.
    pub(crate) const fn named_mirror(&self) -> Option<&MirrorName> {
        self.name.as_ref()
    }

    pub(crate) fn includes_topic(&self, name: &str) -> bool {
        // A source that is a Duramen cluster may have a mirror of the same name.
        let is_acl_topic = is_internal(name) && self.name().is_ok_and(|own| acl_topic(own).as_str() == name);
        selects_topic(self.topic_patterns(), name) && !is_acl_topic
    }

    /// Whether the filters would select the topic, if it didn't have an internal prefix.
    pub(crate) fn omits_as_internal(&self, name: &str) -> bool {
        self.topics.matches(name) && !self.exclude_topics.matches(name) && !self.includes_topic(name)
    }

    /// The implied patterns are spelled out. So a mirror that release 0.4.0 has begun takes their topics for newly added ones.
    pub(crate) fn topic_patterns(&self) -> &TopicPatterns {
        self.topic_patterns.get_or_init(|| {
            let mut included = self.topics.texts();
            if included.iter().any(|pattern| pattern == "*") {
                included.extend(APPLICATION_PATTERNS.map(str::to_owned));
            }
            TopicPatterns { included, excluded: self.exclude_topics.texts() }
        })
    }

    /// The items of `topics` that match none of these names.
    pub(crate) fn unused_patterns(&self, names: &[&str]) -> Vec<String> {
        self.topics.unused(names)
    }

    pub(crate) fn excludes_group(&self, name: &str) -> bool {
        self.exclude_groups.matches(name)
    }

    /// The items of `groups` that match none of these names. The default also suits a cluster without groups.
    pub(crate) fn unused_group_patterns(&self, names: &[&str]) -> Vec<String> {
        self.groups.unused(names).into_iter().filter(|pattern| pattern != "*").collect()
    }

    pub(crate) fn includes_group(&self, name: &str) -> bool {
        self.groups.matches(name)
            && !self.exclude_groups.matches(name)
            && !name.starts_with(PROGRESS_GROUP_PREFIX)
    }

    pub(crate) fn accepts_changes_of(&self, topic: &str) -> bool {
        self.auto_accept.matches(topic)
    }

    pub(crate) fn digest_of_filters(&self) -> u64 {
        let TopicPatterns { included, excluded } = self.topic_patterns();
        let filters = [included, excluded, &self.groups.texts(), &self.exclude_groups.texts()]
            .map(|patterns| patterns.join("\n"));
        let hash = blake3::hash(filters.join("\0").as_bytes());
        u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }
}

pub(crate) fn read_bytes(file: &Path) -> Result<Vec<u8>> {
    read_file_or_variable(file).map_err(|error| unusable(file, error))
}

pub(crate) fn read_text(file: &Path) -> Result<String> {
    to_text(read_bytes(file)?).ok_or_else(|| unusable(file, "it is not text; save it as UTF-8"))
}

pub(crate) fn unusable(file: &Path, reason: impl std::fmt::Display) -> Error {
    Error::Config(format!("can't use {}: {reason}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn internal_prefixes_need_a_pattern_that_has_one() {
        for (topics, name, is_included, is_named) in [
            ("*", "orders", true, false),
            ("*", "__consumer_offsets", false, true),
            ("*", "_confluent-ksql-a_command_topic", true, false),
            ("*", "__amazon_msk_connect_offsets_a", true, false),
            ("*", "_confluent-ksql-scratch", false, false),
            ("*-changelog", "_confluent-ksql-a-changelog", false, true),
            ("_confluent-*", "_confluent-metrics", true, false),
            ("_*", "__transaction_state", false, true),
            ("orders", "__consumer_offsets", false, false),
        ] {
            let config: Config =
                toml::from_str(&format!("topics = [{topics:?}]\nexclude_topics = ['*scratch']")).unwrap();
            let found = (config.includes_topic(name), config.omits_as_internal(name));
            assert_eq!(found, (is_included, is_named), "{topics} {name}");
        }
    }

    #[test]
    fn stored_patterns_of_0_4_0_cover_no_application_topic() {
        let stored = TopicPatterns { included: vec!["*".to_owned()], excluded: Vec::new() };
        assert!(!selects_topic(&stored, "_confluent-ksql-a_command_topic"));
        assert_ne!(*Config::default().topic_patterns(), stored);
    }

    #[test]
    fn purged_topics_of_streams_are_accepted_by_default() {
        for (name, is_accepted) in [
            ("app-counts-repartition", true),
            ("app-join-subscription-registration-topic", true),
            ("app-join-subscription-response-topic", true),
            ("app-KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-0000000006-topic", true),
            ("app-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-0000000014-topic", true),
            ("app-KTABLE-FK-JOIN-SUBSCRIPTION-STATE-STORE-0000000008-changelog", false),
            ("orders-topic", false),
        ] {
            assert_eq!(Config::default().accepts_changes_of(name), is_accepted, "{name}");
        }
    }
}
