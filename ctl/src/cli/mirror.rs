//! The subcommands for mirrors of Kafka clusters.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use duramen_mirror::{RestoreArgs, TopicPattern};
use duramen_types::mirror::ChangeKind;
use duramen_types::{Choice as _, StreamName};

use super::examples;

#[derive(Debug, Subcommand)]
pub enum MirrorCommand {
    /// Copy a Kafka cluster's records, group offsets, topic settings and ACLs until stopped.
    ///
    /// The file is a Kafka client's properties, for a mirror named `kafka`, or TOML with a `name` and filters. A second process of the same name waits as a standby.
    #[command(after_help = examples![
        "duramenctl mirror run client.properties",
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
    /// Restore topics into Kafka, with their settings and group offsets, and verify them.
    ///
    /// A named topic need not be mirrored. Repeat the command to continue an interrupted restore. The exit code is 1 if another producer
    /// has written to a topic meanwhile.
    #[command(after_help = examples![
        "duramenctl mirror restore client.properties orders",
        "duramenctl mirror restore new.properties '*' --acls --keep-offsets",
        "duramenctl mirror restore prod.toml orders --as-of -2h --as orders-old",
    ])]
    Restore(MirrorRestoreArgs),
}

#[derive(Debug, Args)]
pub struct AcceptArgs {
    /// Name or configuration file of the mirror.
    pub mirror: String,
    /// Topics whose changes to accept, as names or with the wildcards * and ?.
    #[arg(required = true)]
    pub topics: Vec<TopicPattern>,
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
    #[command(flatten)]
    pub restore: RestoreArgs,
    /// Point in time to restore, such as -2h or 2027-01-31T09:30:00Z [default: now].
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub as_of: Option<String>,
}

fn change_kind(text: &str) -> Result<ChangeKind, String> {
    let names = Vec::from_iter(ChangeKind::ALL.iter().map(|kind| kind.as_str()));
    ChangeKind::parse(text).ok_or_else(|| format!("expected one of {}", names.join(", ")))
}
