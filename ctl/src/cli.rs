//! The definition of the command line.

mod config;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use duramen_client::when::Unit;
use duramen_types::{Acknowledgement, CursorName, Offset, RestorePointName, StreamName, TenantName};

use self::config::one_of;
pub use self::config::{ChangeArgs, ConfigArgs};
use crate::access::{AuditArgs, LimitArgs, TokenCommand};
use crate::connection::{AdminArg, BeforeArgs, COMMON_OPTIONS_HEADING, EndpointArg, TenantArg, timeout};

const EXIT_CODES: &str = "Exit codes:
  0  done (health: ok)
  1  failed; what was asked for was not done (health: degraded)
  2  wrong usage; nothing was done (health: unhealthy or unreachable)
  3  unknown outcome: it may or may not have been done";

/// The command-line client of a Duramen node.
#[derive(Debug, Parser)]
#[command(name = "duramenctl", version = duramen_build_info::VERSION, after_help = EXIT_CODES, after_long_help = EXIT_CODES)]
pub struct Cli {
    #[command(flatten)]
    pub before: BeforeArgs,
    /// Print JSON: one document, or one a line where there are many.
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING)]
    pub json: bool,
    /// A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN].
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// A PEM file with the authority of the node's certificate, for https:// [env: DURAMEN_CA] [default: the machine's].
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create, list, change, trim and delete streams.
    Stream {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(flatten)]
        tenant: TenantArg,
        #[command(subcommand)]
        command: StreamCommand,
    },
    /// Append records: one a line, or with --import what `export` and `read --json` write.
    Append {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(flatten)]
        tenant: TenantArg,
        #[command(flatten)]
        args: AppendArgs,
    },
    /// Read records.
    Read {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(flatten)]
        tenant: TenantArg,
        #[command(flatten)]
        args: ReadArgs,
    },
    /// Read and set consumers' positions.
    Cursor {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(flatten)]
        tenant: TenantArg,
        #[command(subcommand)]
        command: CursorCommand,
    },
    /// Create, list and limit tenants.
    Tenant {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(subcommand)]
        command: TenantCommand,
    },
    /// Create, list and revoke access tokens.
    Token {
        #[command(flatten)]
        admin: AdminArg,
        #[command(subcommand)]
        command: TokenCommand,
    },
    /// Show who did what; of all tenants, unless --tenant names one.
    Audit {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(flatten)]
        tenant: TenantArg,
        #[command(flatten)]
        args: AuditArgs,
    },
    /// Name instants that a restore can go back to.
    RestorePoint {
        #[command(flatten)]
        endpoint: EndpointArg,
        #[command(subcommand)]
        command: RestorePointCommand,
    },
    /// Show what the node is doing.
    Status {
        #[command(flatten)]
        admin: AdminArg,
    },
    /// Print the node's metrics.
    Metrics {
        #[command(flatten)]
        admin: AdminArg,
    },
    /// Check the node: exit code 0 is ok, 1 degraded, 2 unhealthy or unreachable.
    Health {
        #[command(flatten)]
        admin: AdminArg,
        /// Exit with 0 for degraded too: for a supervisor that restarts what fails, where a restart heals nothing.
        #[arg(long)]
        degraded_ok: bool,
        /// Ask again until the exit code is 0, for so long at most: for scripts that start a node.
        #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "60s", value_parser = timeout)]
        wait: Option<Duration>,
    },
    /// See the nodes of a cluster, and wait until all is well.
    Cluster {
        #[command(flatten)]
        admin: AdminArg,
        #[command(subcommand)]
        command: ClusterCommand,
    },
    /// Show how far each replica of each shard is.
    Replicas {
        #[command(flatten)]
        admin: AdminArg,
    },
    /// List what became of `local` appends whose leader failed: rescued, or possibly lost.
    Rescued {
        #[command(flatten)]
        admin: AdminArg,
        /// Stop waiting for this node, whose disk is gone. Its reports stay in the list, and raise no alert any more.
        #[arg(long, value_name = "NODE")]
        give_up: Option<u64>,
    },
    /// Change which nodes a cluster has.
    Node {
        #[command(flatten)]
        admin: AdminArg,
        #[command(subcommand)]
        command: NodeCommand,
    },
    /// Look after the archive.
    Archive {
        #[command(flatten)]
        admin: AdminArg,
        #[command(subcommand)]
        command: ArchiveCommand,
    },
    /// Have the node write a snapshot of its state machine to the archive.
    Snapshot {
        #[command(flatten)]
        admin: AdminArg,
    },
    /// Write the node's health, status, metrics and settings to one JSON file. It has no secrets, but names tenants, streams and hosts.
    Diagnostics {
        #[command(flatten)]
        admin: AdminArg,
        /// The file to write; `-` is standard output.
        file: PathBuf,
    },
    /// Write a profile of the node as folded stacks, for speedscope or flamegraph.pl.
    Profile {
        #[command(flatten)]
        admin: AdminArg,
        /// Where processor time goes, or where the memory was allocated that stays.
        #[arg(value_parser = ["cpu", "heap"])]
        kind: String,
        /// The file to write; `-` is standard output.
        file: PathBuf,
        /// How long to watch.
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
        seconds: u64,
    },
    /// Print a completion script for a shell.
    Completions {
        #[arg(value_enum)]
        shell: clap_complete::Shell,
        /// Takes the place of the one that all commands have, and does nothing.
        #[arg(id = "json", long = "json", hide = true)]
        _json: bool,
    },
}

#[derive(Debug, Subcommand)]
pub enum StreamCommand {
    /// Create a stream.
    Create {
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// List streams by name.
    List {
        /// Only names that begin with this.
        #[arg(default_value = "")]
        prefix: String,
        #[command(flatten)]
        past: AsOfArg,
    },
    /// Describe a stream.
    Describe {
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
        #[command(flatten)]
        past: AsOfArg,
    },
    /// Change a stream's configuration; what is not given stays as it is.
    Set {
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Make an offset the first readable one.
    Trim {
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
        /// The first offset to keep.
        to: Offset,
    },
    /// Delete a stream; its past stays readable with `read --as-of`.
    Delete {
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
    },
}

#[derive(Debug, Args)]
pub struct AppendArgs {
    /// The stream (with --stream-field or --all: the file).
    #[arg(value_name = "STREAM")]
    pub first: Option<String>,
    /// The file to read; `-` or nothing is standard input.
    #[arg(value_name = "FILE")]
    pub second: Option<PathBuf>,
    /// Take each line as JSON, and send it to the stream that this field names; streams are created on the way.
    #[arg(long, value_name = "NAME", conflicts_with = "import")]
    pub stream_field: Option<String>,
    /// Take each line as JSON, and this field as the record's key.
    #[arg(long, value_name = "NAME", conflicts_with = "import")]
    pub key_field: Option<String>,
    /// Take each line as JSON, and this field as the record's timestamp: RFC 3339, or milliseconds since 1970.
    #[arg(long, value_name = "NAME", conflicts_with = "import")]
    pub timestamp_field: Option<String>,
    /// What a timestamp counts since 1970 that is a number, such as s for 1509575121.648.
    #[arg(long, value_enum, value_name = "UNIT", requires = "timestamp_field")]
    pub timestamp_unit: Option<TimestampUnit>,
    /// Keep the carriage returns before the ends of plain lines. They are left out if the first line has one, as in files from
    /// Windows.
    #[arg(long)]
    pub keep_cr: bool,
    /// Take each line as a whole record with key, headers and timestamp, as `read --json` and `duramen-restore export`
    /// write it, compressed with gzip or not.
    #[arg(long)]
    pub import: bool,
    /// Import into the tenant and stream that each line names, as `duramen-restore export --all` writes it; both are
    /// created on the way.
    #[arg(long, requires = "import", conflicts_with = "stream_field")]
    pub all: bool,
    /// Import the records of a system stream such as `orders~rescued`, which nobody may append to, into `orders.rescued`.
    #[arg(long, requires = "all")]
    pub rename_rescued: bool,
    /// What each answer waits for; the stream's default if not given.
    #[arg(long, value_parser = one_of::<Acknowledgement>())]
    pub ack: Option<Acknowledgement>,
    /// Append without an idempotent producer, so that a cluster answers `local` before the commit. Lines are then not sent again
    /// after an unknown outcome, and lines behind one that fails may be appended.
    #[arg(long)]
    pub plain: bool,
    /// At most this many records in one batch.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub batch_records: u32,
}

/// A unit of time.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum TimestampUnit {
    /// Seconds.
    S,
    /// Milliseconds.
    Ms,
    /// Microseconds.
    Us,
    /// Nanoseconds.
    Ns,
}

impl From<TimestampUnit> for Unit {
    fn from(unit: TimestampUnit) -> Self {
        match unit {
            TimestampUnit::S => Self::Seconds,
            TimestampUnit::Ms => Self::Milliseconds,
            TimestampUnit::Us => Self::Microseconds,
            TimestampUnit::Ns => Self::Nanoseconds,
        }
    }
}

#[derive(Debug, Args)]
pub struct ReadArgs {
    #[arg(value_parser = StreamName::parse)]
    pub stream: StreamName,
    /// Where to begin: an offset, `earliest`, `tail`, a record time (RFC 3339, or relative as -15m), or `cursor:NAME`.
    #[arg(long, value_name = "WHERE", default_value = "earliest", allow_hyphen_values = true)]
    pub from: String,
    /// End after this many records.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// At the tail, wait for more.
    #[arg(long, conflicts_with = "as_of")]
    pub follow: bool,
    /// Read the stream as it was at this instant: RFC 3339, relative as -15m, or microseconds since 1970.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub as_of: Option<String>,
}

/// An instant of the past.
#[derive(Debug, Args)]
pub struct AsOfArg {
    /// Show what was at this instant, deleted since or not: RFC 3339, relative as -15m, or microseconds since 1970.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub as_of: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum CursorCommand {
    /// List a stream's cursors with their lag.
    List {
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
        #[command(flatten)]
        past: AsOfArg,
    },
    /// Show a cursor with its lag.
    Get {
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
        #[arg(value_parser = CursorName::parse)]
        cursor: CursorName,
        #[command(flatten)]
        past: AsOfArg,
    },
    /// Set a cursor to the next offset to read.
    Commit {
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
        #[arg(value_parser = CursorName::parse)]
        cursor: CursorName,
        offset: Offset,
    },
    /// Delete a cursor.
    Delete {
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
        #[arg(value_parser = CursorName::parse)]
        cursor: CursorName,
    },
}

#[derive(Debug, Subcommand)]
pub enum TenantCommand {
    /// Create a tenant.
    Create {
        #[arg(value_parser = TenantName::parse)]
        name: TenantName,
    },
    /// List the tenants.
    List,
    /// Show a tenant's limits, or change them: at once, also with a full disk or without a majority.
    ///
    /// Each takes a number, `none` for no limit, or `default` for the node's own. In an emergency, `--calls 0` shuts the tenant out.
    Limit {
        #[command(flatten)]
        admin: AdminArg,
        #[command(flatten)]
        args: Box<LimitArgs>,
    },
}

#[derive(Debug, Subcommand)]
pub enum RestorePointCommand {
    /// Name the present instant.
    Create {
        #[arg(value_parser = RestorePointName::parse)]
        name: RestorePointName,
    },
    /// List the named instants.
    List,
}

#[derive(Debug, Clone, Copy, Subcommand)]
pub enum ClusterCommand {
    /// Show the nodes: who is up, who leads, who is behind.
    Status,
    /// Wait until every node is up, votes, and lags by less than 5 s; exit code 1 if that takes too long.
    WaitHealthy {
        /// How long to wait at most.
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = timeout)]
        wait: Duration,
    },
}

#[derive(Debug, Clone, Copy, Subcommand)]
pub enum NodeCommand {
    /// Take a node off the cluster that doesn't come back. Its number is never used again.
    Leave {
        /// Its number, as `cluster status` shows it.
        number: u64,
    },
    /// Let a node whose WAL tail was cut vote again without the nodes that are unreachable. This can lose the last acknowledged writes.
    ///
    /// Send it to the node for which `cluster status` reports a cut WAL tail, and only if the missing nodes can't be started.
    #[command(after_help = "Example:\n  duramenctl node accept-tail-loss --admin 10.0.0.2:7702")]
    AcceptTailLoss,
}

#[derive(Debug, Clone, Copy, Subcommand)]
pub enum ArchiveCommand {
    /// Show how far the archive is.
    Status,
    /// Archive everything that is committed now.
    Flush,
    /// Prove that the archive's store does what is needed of it.
    Check,
}

impl StreamCommand {
    pub const fn is_change(&self) -> bool {
        !matches!(self, Self::List { .. } | Self::Describe { .. })
    }
}

impl CursorCommand {
    pub const fn is_change(&self) -> bool {
        !matches!(self, Self::List { .. } | Self::Get { .. })
    }
}

impl RestorePointCommand {
    pub const fn is_change(&self) -> bool {
        !matches!(self, Self::List)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;
    use duramen_client::ConfigChange;
    use duramen_types::RescuePolicy;

    #[test]
    fn command_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    fn set(args: &[&str]) -> Result<ConfigChange, clap::Error> {
        let args = ["duramenctl", "stream", "set", "orders"].iter().chain(args);
        match Cli::try_parse_from(args)?.command {
            Command::Stream { command: StreamCommand::Set { change, .. }, .. } => Ok(change.change()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn stream_set_distinguishes_default_from_unchanged() {
        let change =
            set(&["--ack", "default", "--retention-age", "1h", "--retention-bytes", "none"]).unwrap();
        assert_eq!(
            change,
            ConfigChange {
                acknowledgement: Some(None),
                retention_age_seconds: Some(Some(3600)),
                retention_bytes: Some(None),
                compression: None,
                timestamps: None,
                rescue: None,
            }
        );
        let rescue = |choice| set(&["--rescue", choice]).map(|change| change.rescue);
        assert_eq!(rescue("append").unwrap(), Some(Some(RescuePolicy::Append)));
        assert_eq!(rescue("default").unwrap(), Some(None));
        assert!(set(&[]).is_err(), "nothing to change is wrong usage");
        let message = set(&["--ack", "all"]).unwrap_err().to_string();
        for choice in ["local", "quorum", "archived", "default"] {
            assert!(message.contains(choice), "{message}");
        }
        assert!(set(&["--retention-age", "0s"]).is_err());
        assert!(set(&["--retention-bytes", "10GiB"]).is_ok());
    }

    #[test]
    fn invalid_stream_name_is_rejected_by_the_parser() {
        for stream in ["a/b", "a~b", "", "..", "a b"] {
            let error = Cli::try_parse_from(["duramenctl", "stream", "describe", stream]).unwrap_err();
            assert!(error.to_string().contains("name"), "{error}");
        }
    }

    #[test]
    fn health_wait_defaults_to_one_minute() {
        for (args, seconds) in [(&["--wait"][..], 60), (&["--wait", "10s"], 10), (&["--wait=10s"], 10)] {
            let args = ["duramenctl", "health"].iter().chain(args);
            let Command::Health { wait, .. } = Cli::try_parse_from(args).unwrap().command else {
                panic!("not of health")
            };
            assert_eq!(wait, Some(Duration::from_secs(seconds)));
        }
    }

    #[test]
    fn relative_time_is_not_parsed_as_a_flag() {
        let cli = Cli::try_parse_from(["duramenctl", "read", "orders", "--from", "-15m", "--as-of", "-1h"])
            .unwrap();
        let Command::Read { args, .. } = cli.command else { panic!("not a read") };
        assert_eq!((args.from.as_str(), args.as_of.as_deref()), ("-15m", Some("-1h")));
    }
}
