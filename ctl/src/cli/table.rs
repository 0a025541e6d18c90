//! The arguments of `table`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use duramen_types::StreamName;

use super::examples;
use crate::connection::timeout;

#[derive(Debug, Subcommand)]
pub enum TableCommand {
    /// Create a table file or continue it, and keep it current.
    ///
    /// Once it has connected, the command retries through outages and a full disk until you stop it. It exits with code 1 if a restore
    /// makes the table stale, unless it has --listen. It is safe to kill it, or to run it twice on one file.
    #[command(after_help = examples![
        "duramenctl table follow users.db --stream users --schema users.toml",
        "# Apply the new records, and exit",
        "duramenctl table follow users.db --once",
        "# Run as a service, with metrics and a health check",
        "duramenctl table follow users.db --stream users --listen 127.0.0.1:7703",
        "# Build the table as it was an hour ago",
        "duramenctl table follow before.db --stream users --as-of -1h",
    ])]
    Follow(FollowArgs),
    /// Print the latest value of a key.
    ///
    /// The exit code is 1 if the table doesn't have the key.
    #[command(after_help = examples![
        "duramenctl table get users.db ada",
        "duramenctl table get users.db ada --offline --json",
    ])]
    Get {
        #[command(flatten)]
        query: QueryArgs,
        /// Key to look up.
        #[arg(allow_negative_numbers = true)]
        key: OsString,
    },
    /// Print keys and their latest values, in key order.
    #[command(after_help = examples!["duramenctl table scan users.db --prefix eu/ -n 10"])]
    Scan {
        #[command(flatten)]
        query: QueryArgs,
        /// Start of the keys to print [default: all keys].
        #[arg(long, allow_negative_numbers = true)]
        prefix: Option<OsString>,
        /// Maximum number of rows to print.
        #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        limit: Option<u64>,
    },
    /// Show a table's position, lag, row count and unusable records.
    ///
    /// The exit code is 1 if the table is stale, or if it can't be compared with the stream.
    #[command(after_help = examples!["duramenctl table status users.db --json"])]
    Status {
        /// Table file.
        file: PathBuf,
        /// Offline mode, which neither measures the lag nor checks for a restore.
        #[arg(long)]
        offline: bool,
    },
    /// Build a table again, after a restore or with a new schema.
    ///
    /// The new rows replace the old ones in one transaction, so the file needs space for both. Readers and followers continue meanwhile. To
    /// resume an interrupted rebuild, run the command again.
    #[command(after_help = examples![
        "duramenctl table rebuild users.db",
        "duramenctl table rebuild users.db --schema users-2.toml",
    ])]
    Rebuild {
        /// Table file.
        file: PathBuf,
        /// TOML file with the new schema [default: that of an interrupted rebuild, or else the table's].
        #[arg(long, value_name = "FILE")]
        schema: Option<PathBuf>,
    },
    /// Copy a table file safely, even while a follower writes it.
    #[command(after_help = examples!["duramenctl table snapshot users.db users-copy.db"])]
    Snapshot {
        /// Table file.
        file: PathBuf,
        /// New file, which `table follow` can continue.
        out: PathBuf,
    },
    /// Check whether a new schema keeps existing queries working.
    ///
    /// The exit code is 1 if the new schema removes or retypes a column, or if a sampled record doesn't fit it.
    #[command(after_help = examples![
        "duramenctl table check users.toml users-2.toml",
        "duramenctl table check users.db users-2.toml --sample 1000",
    ])]
    Check(CheckArgs),
}

#[derive(Debug, Args)]
pub struct FollowArgs {
    /// Table file, on a local disk.
    pub file: PathBuf,
    /// Stream or topic to follow. It is required for a new file.
    #[arg(long, visible_alias = "topic", value_name = "NAME", value_parser = StreamName::parse)]
    pub stream: Option<StreamName>,
    /// TOML file that declares typed columns and the expiry header.
    #[arg(long, value_name = "FILE")]
    pub schema: Option<PathBuf>,
    /// Point in time at which to build the table, once: RFC 3339, a relative time such as -15m, or microseconds since 1970.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, requires = "stream")]
    pub as_of: Option<String>,
    /// One-shot mode, which exits as soon as the table has caught up.
    #[arg(long)]
    pub once: bool,
    /// Address for /metrics, /health and /live, such as 127.0.0.1:7703. The follower then reports errors there, and keeps retrying.
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["once", "as_of"])]
    pub listen: Option<SocketAddr>,
    /// Largest lag with which the table is healthy.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = timeout, requires = "listen")]
    pub max_lag: Duration,
}

#[derive(Debug, Args)]
pub struct QueryArgs {
    /// Table file.
    pub file: PathBuf,
    /// Offline mode, which reads the file as it is. By default, the command first applies any new records.
    #[arg(long)]
    pub offline: bool,
    /// Base64 encoding of the key or prefix, for binary keys.
    #[arg(long)]
    pub base64: bool,
}

#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Current schema file, or a table file.
    pub old: PathBuf,
    /// New schema file.
    pub new: PathBuf,
    /// Number of recent records to test against the new schema.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub sample: Option<u64>,
    /// Stream or topic to sample [default: that of the table file].
    #[arg(long, visible_alias = "topic", value_name = "NAME", value_parser = StreamName::parse, requires = "sample")]
    pub stream: Option<StreamName>,
}
