//! A node's configuration. It is read from `duramen.toml`, the environment (`DURAMEN_SECTION__KEY`) and flags, in increasing order of
//! precedence.
//!
//! Every setting is declared once, in `sections.rs`, with its type, default, range and documentation. The loader, the validation, `duramen
//! --validate` and `docs/reference/configuration.md` are all derived from those declarations.

mod address;
mod archive_key;
mod compat;
mod cron;
mod load;
mod memory;
mod patterns;
mod reference;
mod section;
mod sections;
pub mod tls;
mod validate;
mod value;
mod variables;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;

use bytesize::ByteSize;
pub use compat::CertificateOwner;
pub use cron::Cron;
use duramen_types::access::{redacted, redacted_archive, redacted_endpoint};
pub use load::{Layers, Loaded, Problem, Problems, Source};
pub use patterns::Patterns;
pub use reference::reference;
pub use sections::{
    Access, Archive, CloudWatch, Cluster, Compaction, DEFAULT_SHARDS, Kafka, Limits, Listen, LocalRetention,
    Log, Node, Peers, SchemaRegistry, Shutdown, Telemetry, Wal,
};
pub use value::{ClientCertificates, Fsync, LogFormat, Replicas, Tokens};
pub use variables::Unread;

use section::Setting;

macro_rules! config {
    ($($field:ident: $type:ident),+) => {
        /// All settings of a node. `Config::default()` is the configuration of a node that sets none of them.
        #[derive(Debug, Clone, Default, PartialEq)]
        pub struct Config {
            $(pub $field: $type,)+
        }

        impl Config {
            /// Mutable views of all settings, in declaration order.
            fn settings(&mut self) -> Vec<Setting<'_>> {
                let mut all = Vec::new();
                $(all.extend(self.$field.settings());)+
                all
            }
        }

        /// Each section's name and documentation.
        const SECTIONS: &[(&str, &str)] = &[$(($type::NAME, $type::ABOUT)),+];
    };
}

config! {
    node: Node,
    cluster: Cluster,
    listen: Listen,
    peers: Peers,
    access: Access,
    limits: Limits,
    wal: Wal,
    log: Log,
    kafka: Kafka,
    compaction: Compaction,
    schema_registry: SchemaRegistry,
    archive: Archive,
    local_retention: LocalRetention,
    telemetry: Telemetry,
    cloudwatch: CloudWatch,
    shutdown: Shutdown
}

impl Config {
    /// Each setting's key and its value as display text, with credentials redacted.
    pub fn values(&self) -> BTreeMap<&'static str, Option<String>> {
        let value = |setting: &Setting<'_>| (setting.key, setting.value.show().as_deref().map(redacted));
        self.without_credentials().settings().iter().map(value).collect()
    }

    fn without_credentials(&self) -> Self {
        let mut config = self.clone();
        for url in [&mut config.archive.endpoint, &mut config.telemetry.otlp_endpoint].into_iter().flatten() {
            *url = redacted_endpoint(url);
        }
        config.archive.url = config.archive.url.as_deref().map(redacted_archive);
        config
    }

    /// Rejects an append rate limit so low that a throttled session would time out and resend all of its appends.
    pub fn check_append_rate(&self, rate: ByteSize) -> Result<(), String> {
        let lowest = ByteSize(self.log.batch_limit.as_u64() / 5);
        if rate >= lowest {
            return Ok(());
        }
        Err(format!(
            "the append rate must be at least {lowest} per second, which is a fifth of log.batch_limit; \
             for a lower rate, reduce log.batch_limit first"
        ))
    }

    /// Whether the node joins a cluster or allows other nodes to join it.
    pub fn is_for_cluster(&self) -> bool {
        self.cluster.join.is_some() || self.listen.peers.is_some()
    }

    /// The address on which the node listens for peers, if it is part of a cluster.
    pub fn peers_address(&self) -> SocketAddr {
        let set = self.listen.peers.as_deref().and_then(|address| address.trim().parse().ok());
        set.unwrap_or_else(|| SocketAddr::from(([127, 0, 0, 1], 7701)))
    }
}

impl Loaded {
    /// The keys of the settings that have a different value in `other`, in declaration order.
    pub fn differences(&self, other: &Self) -> Vec<&'static str> {
        let mut one = self.config.clone();
        let mut other = other.config.clone();
        let pairs = one.settings().into_iter().zip(other.settings());
        let differing = pairs.filter(|(one, other)| one.value.toml() != other.value.toml());
        differing.map(|(setting, _)| setting.key).collect()
    }

    /// Renders the effective configuration as a `duramen.toml`, with the source of each value and the memory that the settings permit.
    pub fn show(&self) -> String {
        let mut config = self.config.without_credentials();
        let mut lines = Vec::new();
        for setting in config.settings() {
            let (section, name) = split(setting.key);
            let line = match setting.value.toml() {
                Some(value) => format!("{name} = {}", redacted(&value)),
                None => format!("# {name} is not set"),
            };
            lines.push((section, line, self.source(setting.key).to_string()));
        }
        let width = lines.iter().map(|(_, line, _)| line.chars().count()).max().unwrap_or(0);
        let mut text = String::new();
        let mut current = "";
        for (section, line, source) in lines {
            if section != current {
                let gap = if current.is_empty() { "" } else { "\n" };
                writeln!(text, "{gap}[{section}]").expect("writing to a String can't fail");
                current = section;
            }
            writeln!(text, "{line:width$}  # {source}").expect("writing to a String can't fail");
        }
        text.push('\n');
        text.push_str(&memory::memory(&self.config));
        text
    }
}

/// Splits a key into its section and name.
fn split(key: &str) -> (&str, &str) {
    key.split_once('.').unwrap_or((key, ""))
}

#[cfg(test)]
mod tests;
