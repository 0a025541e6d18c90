//! The definition of the command line. The doc comments in this module and its submodules are the help text.

mod admin;
mod catalog;
mod config;
mod context;
mod group;
mod mirror;
mod placement;
mod records;
mod restore;
mod search;
#[cfg(feature = "table")]
mod table;
mod transaction;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};
use duramen_types::{Clock as _, HybridTime, SystemClock};

pub use self::admin::{ArchiveCommand, ClusterCommand, NodeCommand, RescuedArgs};
pub use self::catalog::{
    AsOfArg, CursorCommand, RestorePointCommand, StreamCommand, TenantCommand, TrimArgs,
};
pub use self::context::{AddContextArgs, ContextCommand};
pub use self::group::{GroupCommand, ResetArgs};
pub use self::mirror::{AcceptArgs, MirrorCommand, MirrorRestoreArgs, PromoteArgs};
pub use self::placement::PlacementCommand;
pub use self::records::{AppendArgs, ReadArgs, ReadFormat};
pub use self::restore::{RestoreArgs, StreamRestoreArgs, TenantRestoreArgs};
pub use self::search::SearchArgs;
#[cfg(feature = "table")]
pub use self::table::{CheckArgs, FollowArgs, QueryArgs, TableCommand};
pub use self::transaction::TransactionCommand;
use crate::access::{AuditArgs, TokenCommand};
use crate::connection::{AdminArg, BeforeArgs, COMMON_OPTIONS_HEADING, EndpointArg, TenantArg, timeout};
use crate::context::ContextName;

/// Builds the "Examples:" section of a command's help from its lines. A test parses every example.
macro_rules! examples {
    ($($line:literal),+ $(,)?) => {
        concat!("Examples:", $("\n  ", $line),+)
    };
}
pub(crate) use examples;

const AFTER_HELP: &str = concat!(
    examples![
        "# Append a record, and read it back",
        "echo 'order 1' | duramenctl append orders",
        "duramenctl read orders",
        "# Read a stream as it was 15 minutes ago",
        "duramenctl read orders --as-of -15m",
        "# Check the cluster of a saved context",
        "duramenctl --context prod cluster status",
    ],
    "

Exit codes:
  0  success (health: ok)
  1  failure: the requested change was not made (health: degraded)
  2  usage error: nothing was done (health: unhealthy or unreachable)
  3  unknown outcome: the change may or may not have been made"
);

/// The command-line client for Duramen, a replicated log with built-in backup and point-in-time recovery.
#[derive(Debug, Parser)]
#[command(name = "duramenctl", version = duramen_build_info::VERSION, after_help = AFTER_HELP)]
pub struct Cli {
    #[command(flatten)]
    pub before: BeforeArgs,
    /// Saved connection settings to use [env: DURAMEN_CONTEXT] [default: the current context].
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "NAME")]
    pub context: Option<ContextName>,
    /// JSON output: one document, or one document per line for lists.
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING)]
    json: bool,
    /// File that contains your access token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN].
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// PEM file with the CA certificates to trust for https:// [env: DURAMEN_CA] [default: the system's CAs].
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// PEM file with your client certificate [env: DURAMEN_CERT].
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// PEM file with its private key [env: DURAMEN_CERT_KEY] [default: the same file].
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "FILE")]
    pub cert_key: Option<PathBuf>,
    #[command(subcommand)]
    pub command: Command,
}

fn point_in_time(text: &str) -> Result<HybridTime, String> {
    duramen_client::when::parse(text, SystemClock::new().now()).map_err(|error| error.to_string())
}

impl Cli {
    /// Whether the output and the errors are JSON. `read --format json` is the same as `--json`.
    pub const fn as_json(&self) -> bool {
        self.json
            || matches!(
                self.command,
                Command::Read { args: ReadArgs { format: Some(ReadFormat::Json), .. }, .. }
                    | Command::Search { args: SearchArgs { format: Some(ReadFormat::Json), .. }, .. }
            )
    }
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create, list, configure, trim, delete and restore streams and topics.
    #[command(visible_alias = "topic", after_help = examples![
        "duramenctl stream create orders --retention-age 30d",
        "duramenctl stream ls",
        "duramenctl stream describe orders",
    ])]
    Stream {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(flatten)]
        tenant: TenantArg,
        #[command(subcommand)]
        command: StreamCommand,
    },
    /// Append records to a stream, one for each line of input.
    ///
    /// The input may be compressed with gzip or zstd. Retries never duplicate a record, unless you use --plain. If a line fails, the error
    /// lists the lines that were not appended.
    #[command(visible_alias = "produce", after_help = examples![
        "# Append one record",
        "echo 'order 1' | duramenctl append orders",
        "# Append a file, and wait until its records are in the archive",
        "duramenctl append orders orders.txt --ack archived",
        "# Route JSON lines by one field, and take their keys from another",
        "duramenctl append --stream-field region --key-field id events.jsonl",
        "# Send each record to the partition that a Java producer would choose",
        "duramenctl append orders orders.jsonl --key-field id --partitioner java",
        "# Copy a stream with its keys, headers and timestamps",
        "duramenctl read orders --json | duramenctl append orders-copy --import",
    ])]
    Append {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(flatten)]
        tenant: TenantArg,
        #[command(flatten)]
        args: AppendArgs,
    },
    /// Read records from a stream.
    #[command(visible_alias = "consume", after_help = examples![
        "# Print the first 5 records",
        "duramenctl read orders -n 5",
        "# Print the last 10 records, then wait for new ones",
        "duramenctl read orders --from -10 -f",
        "# Print only the values of the last 15 minutes",
        "duramenctl read orders --from -15m --format value",
        "# Read the stream as it was an hour ago, even if it is deleted now",
        "duramenctl read orders --as-of -1h",
        "# Print the records of all partitions in the order of their appends",
        "duramenctl read orders --all-partitions",
    ])]
    Read {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(flatten)]
        tenant: TenantArg,
        #[command(flatten)]
        args: ReadArgs,
    },
    /// Find records in all partitions of a topic, with the earliest match first.
    ///
    /// A record must meet all conditions. The search runs on the node. Ctrl-C stops it, and prints a token for --continue.
    #[command(after_help = examples![
        "# List every record of one key",
        "duramenctl search orders --key order-42",
        "# Find the first bad record of the last two hours",
        "duramenctl search orders --contains NaN --since -2h -n 1",
        "# Find the first value that a Schema Registry deserialiser would reject",
        "duramenctl search orders --undecodable -n 1",
        "# Search the topic as it was yesterday",
        "duramenctl search orders --header version=7 --as-of -1d",
    ])]
    Search {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(flatten)]
        tenant: TenantArg,
        #[command(flatten)]
        args: SearchArgs,
    },
    /// List, describe, reset and delete Kafka consumer groups.
    #[command(after_help = examples![
        "duramenctl group list",
        "duramenctl group reset billing --as-of -1h --dry-run",
    ])]
    Group {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(flatten)]
        tenant: TenantArg,
        #[command(subcommand)]
        command: GroupCommand,
    },
    /// List and abort open Kafka transactions.
    #[command(after_help = examples!["duramenctl transaction list"])]
    Transaction {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(flatten)]
        tenant: TenantArg,
        #[command(subcommand)]
        command: TransactionCommand,
    },
    /// Back up a Kafka cluster, restore its topics, or fail over from it.
    #[command(after_help = examples!["duramenctl mirror run prod.toml", "duramenctl mirror status"])]
    Mirror {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(flatten)]
        tenant: TenantArg,
        #[command(subcommand)]
        command: MirrorCommand,
    },
    /// Manage cursors, the committed offsets of consumers.
    #[command(after_help = examples![
        "duramenctl cursor commit orders billing 42",
        "duramenctl cursor ls orders",
    ])]
    Cursor {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(flatten)]
        tenant: TenantArg,
        #[command(subcommand)]
        command: CursorCommand,
    },
    /// Keep the latest value of each key of a stream in a SQLite file.
    ///
    /// A record sets its key, and a tombstone (a record without a value) deletes it. SQL clients query the view `latest`.
    #[cfg(feature = "table")]
    #[command(after_help = concat!(examples![
        "duramenctl table follow users.db --stream users",
        "duramenctl table get users.db ada",
    ], "\n\n", include_str!("cli/table_schema.txt")))]
    Table {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(flatten)]
        tenant: TenantArg,
        #[command(subcommand)]
        command: TableCommand,
    },
    /// Create, list and restore tenants, and set their limits.
    #[command(after_help = examples![
        "duramenctl tenant create acme",
        "duramenctl tenant limit acme --append-rate 10MiB",
    ])]
    Tenant {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(subcommand)]
        command: TenantCommand,
    },
    /// Create, list and revoke access tokens.
    #[command(after_help = examples![
        "duramenctl token create shop --tenant acme --allow read,append",
        "duramenctl token revoke shop",
    ])]
    Token {
        #[command(flatten)]
        admin: AdminArg,
        #[command(subcommand)]
        command: TokenCommand,
    },
    /// Show the audit trail of administrative actions.
    ///
    /// The output covers all tenants, unless you select one with --tenant. The tenant of a context is not used as a filter.
    #[command(after_help = examples![
        "# Find out who deleted a stream in the last week",
        "duramenctl audit --stream orders --act delete_stream --from -7d",
        "# Print new entries as JSON",
        "duramenctl audit --from latest -f --json",
    ])]
    Audit {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(flatten)]
        tenant: TenantArg,
        #[command(flatten)]
        args: AuditArgs,
    },
    /// Create, list and delete restore points, which are named points in time.
    #[command(after_help = examples![
        "duramenctl restore-point create before-migration",
        "duramenctl restore-point ls",
    ])]
    RestorePoint {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(subcommand)]
        command: RestorePointCommand,
    },
    /// Save connection settings under a name, and switch between them.
    ///
    /// A context holds the client and admin addresses of a cluster, and optionally a token file, a CA file and a tenant. Each setting comes
    /// from the first of these that has it: its own flag, the context named by --context, its environment variable, the context named by
    /// DURAMEN_CONTEXT or the current context, the default.
    ///
    /// If a flag or variable names a host that is not in the current context, the command warns and ignores that context, so its token is
    /// never sent to another host. If that leaves the tenant unclear, the command fails. Ports on localhost count as separate hosts.
    ///
    /// Contexts are stored in $XDG_CONFIG_HOME/duramen/contexts.toml, by default under ~/.config. The file never contains a token.
    #[command(alias = "ctx", after_help = examples![
        "duramenctl context add dev --endpoint localhost:7700 \\",
        "  --admin localhost:7702",
        "duramenctl context use dev",
        "# Use another context for one command",
        "duramenctl stream ls --context prod",
    ])]
    Context {
        #[command(subcommand)]
        command: ContextCommand,
    },
    /// Show a node's version, disk usage and shards.
    #[command(after_help = examples![
        "duramenctl status",
        "duramenctl status --admin https://node2.example.com:7702 --json",
    ])]
    Status {
        #[command(flatten)]
        admin: AdminArg,
    },
    /// Print a node's metrics in the Prometheus text format.
    #[command(after_help = examples!["duramenctl metrics | grep duramen_archive_lag"])]
    Metrics {
        #[command(flatten)]
        admin: AdminArg,
    },
    /// Check a node's health.
    ///
    /// The exit code is 0 if the node is ok, 1 if it is degraded, and 2 if it is unhealthy or unreachable.
    #[command(after_help = examples![
        "duramenctl health",
        "# Wait up to 30 seconds for a node that has just been started",
        "duramenctl health --wait 30s",
    ])]
    Health {
        #[command(flatten)]
        admin: AdminArg,
        /// Exit code 0 for a degraded node too. Use it in liveness probes, because a restart doesn't fix a degraded node.
        #[arg(long)]
        degraded_ok: bool,
        /// Maximum time to repeat the check until it passes (60s if you give no value).
        #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "60s", value_parser = timeout)]
        wait: Option<Duration>,
    },
    /// Inspect a cluster, remove nodes from it, and finalize upgrades.
    #[command(after_help = examples![
        "duramenctl cluster status",
        "duramenctl cluster wait-healthy --wait 5m",
    ])]
    Cluster {
        #[command(flatten)]
        admin: AdminArg,
        #[command(subcommand)]
        command: ClusterCommand,
    },
    /// Show the progress of every replica (the old name of `cluster replicas`).
    #[command(hide = true)]
    Replicas {
        #[command(flatten)]
        admin: AdminArg,
    },
    /// List rescued and possibly lost records (the old name of `cluster rescued`).
    #[command(hide = true)]
    Rescued {
        #[command(flatten)]
        admin: AdminArg,
        #[command(flatten)]
        args: RescuedArgs,
    },
    /// Run a recovery action on one node.
    #[command(after_help = examples!["duramenctl node accept-tail-loss --admin node2.example.com:7702"])]
    Node {
        #[command(flatten)]
        admin: AdminArg,
        #[command(subcommand)]
        command: NodeCommand,
    },
    /// Inspect, flush and check the archive.
    #[command(after_help = examples!["duramenctl archive status", "duramenctl archive flush"])]
    Archive {
        #[command(flatten)]
        admin: AdminArg,
        #[command(subcommand)]
        command: ArchiveCommand,
    },
    /// Write a snapshot of each shard to the archive (the old name of `archive snapshot`).
    #[command(hide = true)]
    Snapshot {
        #[command(flatten)]
        admin: AdminArg,
    },
    /// Save a node's health, status, metrics and settings for a bug report.
    ///
    /// The result is one JSON file. It contains no secrets or records, but it does contain the names of tenants, streams and hosts.
    #[command(after_help = examples!["duramenctl diagnostics node1.json"])]
    Diagnostics {
        #[command(flatten)]
        admin: AdminArg,
        /// File to write, or - for standard output.
        file: PathBuf,
    },
    /// Record a CPU or heap profile of a node.
    ///
    /// The profile is written as folded stacks, which speedscope and flamegraph.pl can display.
    #[command(after_help = examples!["duramenctl profile cpu cpu.folded --seconds 30"])]
    Profile {
        #[command(flatten)]
        admin: AdminArg,
        /// Type of profile: cpu for CPU time, or heap for allocations that are still live at the end.
        #[arg(value_parser = ["cpu", "heap"])]
        kind: String,
        /// File to write, or - for standard output.
        file: PathBuf,
        /// Duration of the profile, in seconds.
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
        seconds: u64,
    },
    /// Print a shell completion script.
    #[command(after_help = examples![
        "duramenctl completions bash > duramenctl.bash",
        "duramenctl completions zsh > _duramenctl",
    ])]
    Completions {
        /// Shell to generate the script for.
        #[arg(value_enum)]
        shell: clap_complete::Shell,
        /// Hides the global option, which has no effect here.
        #[arg(id = "json", long = "json", hide = true)]
        _json: bool,
    },
    /// Print the version of duramenctl.
    ///
    /// To see the version of a node, run `duramenctl status`.
    #[command(after_help = examples!["duramenctl version"])]
    Version,
}

#[cfg(test)]
mod tests;
