//! The subcommands for mirrors of Kafka clusters.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use duramen_types::mirror::ChangeKind;
use duramen_types::{Choice as _, StreamName};

use super::examples;

#[derive(Debug, Subcommand)]
pub enum MirrorCommand {
    /// Copy a Kafka cluster's records, group offsets and topic settings until stopped.
    ///
    /// The smallest configuration file has a `name`, and `bootstrap` under `[kafka]`. A second process of the same name waits as a standby.
    #[command(after_help = examples![
        "duramenctl mirror run prod.toml",
        "# List what it would copy",
        "duramenctl mirror run prod.toml --dry-run",
    ])]
    Run {
        /// Configuration file.
        file: PathBuf,
        /// Exit when the archive has the first sync point. The exit code is 1 if a change is pending, or if anything is skipped.
        #[arg(long)]
        once: bool,
        /// Check the permissions, list the selected topics and groups, and copy nothing.
        #[arg(long, conflicts_with = "once")]
        dry_run: bool,
    },
    /// Show the sync point, recovery point, pending changes and losses of mirrors.
    #[command(after_help = examples!["duramenctl mirror status", "duramenctl mirror status prod --as-of -2h"])]
    Status {
        /// Name or configuration file of a mirror [default: all mirrors].
        mirror: Option<String>,
        /// Point in time to show, such as -2h or 2027-01-31T09:30:00Z.
        #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
        as_of: Option<String>,
    },
    /// Compare a mirror's topics, settings, group offsets and records with Kafka.
    ///
    /// It first waits for the next sync point. The exit code is 1 if there is a difference.
    #[command(after_help = examples!["duramenctl mirror check prod.toml --full"])]
    Check {
        /// Configuration file.
        file: PathBuf,
        /// Compare every record, instead of three samples of each partition.
        #[arg(long)]
        full: bool,
    },
    /// Apply a topic's pending changes to its copy.
    ///
    /// For a frozen topic, this deletes the copy. The mirror then copies Kafka's topic of that name, if there is one.
    #[command(after_help = examples!["duramenctl mirror accept prod orders --dry-run"])]
    Accept(AcceptArgs),
    /// Let a mirror run again after a restore of the Duramen cluster, or after `promote --all`.
    #[command(after_help = examples!["duramenctl mirror resume prod"])]
    Resume {
        /// Name or configuration file of the mirror.
        mirror: String,
        /// Only show the mirror's state.
        #[arg(long)]
        dry_run: bool,
    },
    /// Make mirrored topics writable, and stop copying them.
    ///
    /// It waits until the topics have been idle on Kafka for three sync intervals, and the copy is exact.
    #[command(after_help = examples![
        "duramenctl mirror promote prod.toml orders payments",
        "# Kafka is lost",
        "duramenctl mirror promote prod.toml --all --force",
    ])]
    Promote(PromoteArgs),
    /// Restore a topic into Kafka, with its settings and group offsets.
    ///
    /// The topic need not be mirrored. Repeat the command to continue an interrupted restore.
    #[command(after_help = examples![
        "duramenctl mirror restore prod.toml orders",
        "duramenctl mirror restore prod.toml orders --as-of -2h --as orders-old",
    ])]
    Restore(MirrorRestoreArgs),
}

#[derive(Debug, Args)]
pub struct AcceptArgs {
    /// Name or configuration file of the mirror.
    pub mirror: String,
    /// Topics whose changes to accept.
    #[arg(required = true)]
    pub topics: Vec<StreamName>,
    /// Only kind of change to accept, such as loss, trim or settings [default: all].
    #[arg(long, value_name = "KIND", value_parser = change_kind)]
    pub only: Option<ChangeKind>,
    /// Show the changes, and apply nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Don't ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct PromoteArgs {
    /// Configuration file.
    pub file: PathBuf,
    /// Topics to promote.
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    pub topics: Vec<StreamName>,
    /// Promote every topic, and end the mirror.
    #[arg(long)]
    pub all: bool,
    /// Promote the copy as it is, without contacting Kafka. It may lack the records after its sync point.
    #[arg(long)]
    pub force: bool,
    /// Longest time to wait for an exact copy.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration, conflicts_with = "force")]
    pub wait: Duration,
    /// Show the topics, and promote nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Don't ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct MirrorRestoreArgs {
    /// Configuration file that names the Kafka cluster to write to.
    pub file: PathBuf,
    /// Topic in Duramen.
    pub topic: StreamName,
    /// Point in time to restore, such as -2h or 2027-01-31T09:30:00Z [default: now].
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub as_of: Option<String>,
    /// Name of the topic on Kafka [default: the same name].
    #[arg(long = "as", value_name = "NAME")]
    pub new_name: Option<StreamName>,
    /// Record timestamp at which each partition ends, for a mirror that was lagging. A number is in milliseconds.
    #[arg(long, value_name = "TIMESTAMP", value_parser = duramen_client::when::parse_millis)]
    pub before_timestamp: Option<i64>,
    /// Delete the records that the topic has on Kafka.
    #[arg(long)]
    pub truncate: bool,
    /// Leave the offsets of all groups unchanged.
    #[arg(long)]
    pub no_groups: bool,
    /// Restore even an incomplete copy, and let --truncate delete records that were never copied.
    #[arg(long)]
    pub force: bool,
    /// Number of replicas of a new topic [default: the original number].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..1000))]
    pub replication_factor: Option<u16>,
    /// Topic setting to change. An empty value omits the setting.
    #[arg(long = "set", value_name = "NAME=VALUE", value_parser = setting)]
    pub settings: Vec<(String, String)>,
    /// CSV file that gets the new offset of every record.
    #[arg(long, value_name = "FILE")]
    pub map: Option<PathBuf>,
    /// Show the plan, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Don't ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
}

fn change_kind(text: &str) -> Result<ChangeKind, String> {
    let names = Vec::from_iter(ChangeKind::ALL.iter().map(|kind| kind.as_str()));
    ChangeKind::parse(text).ok_or_else(|| format!("expected one of {}", names.join(", ")))
}

fn setting(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("expected NAME=VALUE")
}
