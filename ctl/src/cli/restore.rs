//! The arguments of `stream restore` and `tenant restore`.

use clap::Args;
use duramen_types::{Offset, Partitioner, RestorePointName, StreamName, TenantName};

use super::config::one_of;

/// The options that start a restore, which `--status` and `--cancel` reject.
const START_OPTIONS: [&str; 15] = [
    "as_of",
    "restore_point",
    "revert",
    "replace",
    "untrim",
    "keep_new",
    "partitioner",
    "restore_cursors",
    "linked",
    "split_transactions",
    "new_name",
    "from",
    "rate",
    "dry_run",
    "no_wait",
];

#[derive(Debug, Args)]
pub struct StreamRestoreArgs {
    /// Name of the stream.
    #[arg(value_parser = StreamName::parse, required_unless_present = "status")]
    pub stream: Option<StreamName>,
    /// Discard the later records and leave a gap, so that producers and consumers can keep running.
    #[arg(long, groups = ["mode", "rollback"], requires = "time")]
    #[arg(conflicts_with_all = ["restore_cursors", "partitioner", "from", "rate"])]
    pub revert: bool,
    /// Roll the stream back with its settings, and reuse the offsets of its later records.
    #[arg(long, groups = ["mode", "rollback"], requires = "time")]
    pub replace: bool,
    /// Also give cursors and consumer groups their offsets of that time.
    #[arg(long, requires = "replace", conflicts_with_all = ["keep_new", "untrim", "new_name"])]
    pub restore_cursors: bool,
    /// Also roll back the topics and groups that Kafka transactions have linked to this topic since that time.
    #[arg(long, requires = "rollback", conflicts_with_all = ["keep_new", "untrim", "new_name", "from"])]
    pub linked: bool,
    /// Roll back only this topic, although that takes back only a part of such transactions.
    #[arg(long, requires = "rollback", conflicts_with_all = ["keep_new", "untrim", "new_name", "linked"])]
    pub split_transactions: bool,
    /// Undelete a stream that clients have created again, and append its new records to the restored ones.
    #[arg(long, group = "mode")]
    pub keep_new: bool,
    /// Rule that assigns the new keyed records to partitions [default: inferred from the restored records].
    #[arg(long, value_name = "NAME", value_parser = one_of::<Partitioner>())]
    #[arg(requires = "keep_new", conflicts_with_all = ["replace", "untrim", "new_name"])]
    pub partitioner: Option<Partitioner>,
    /// Bring back trimmed records, and keep the later ones.
    #[arg(long, group = "mode")]
    pub untrim: bool,
    /// Name for a copy, which leaves the stream itself unchanged.
    #[arg(long = "as", value_name = "NEW", group = "mode", value_parser = StreamName::parse)]
    pub new_name: Option<StreamName>,
    /// First offset to restore [default: the first offset that was readable].
    #[arg(long, value_name = "OFFSET")]
    pub from: Option<Offset>,
    #[command(flatten)]
    pub common: RestoreArgs,
    /// Show the stream's latest restore, or all running restores if no stream is given.
    #[arg(long, conflicts_with_all = START_OPTIONS, conflicts_with = "cancel")]
    pub status: bool,
    /// Cancel the running restore, which leaves the stream as it was.
    #[arg(long, conflicts_with_all = START_OPTIONS)]
    pub cancel: bool,
}

#[derive(Debug, Args)]
pub struct TenantRestoreArgs {
    /// Name of the tenant.
    #[arg(value_parser = TenantName::parse)]
    pub name: TenantName,
    /// Prefix of the stream names to restore [default: all streams].
    #[arg(long, default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// Earliest deletion to undo [default: the start of the recovery window].
    #[arg(long, value_name = "TIME", group = "time", allow_hyphen_values = true)]
    pub deleted_since: Option<String>,
    #[command(flatten)]
    pub common: RestoreArgs,
}

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Point in time to restore: RFC 3339, a relative time such as -15m, or microseconds since 1970.
    #[arg(long, value_name = "TIME", group = "time", allow_hyphen_values = true)]
    pub as_of: Option<String>,
    /// Restore point to restore, instead of a time.
    #[arg(long, value_name = "NAME", group = "time", value_parser = RestorePointName::parse)]
    pub restore_point: Option<RestorePointName>,
    /// Maximum bytes to copy per second and stream, or `none`. Giving a limit turns an instant restore into a copy [default for copies: 100MiB].
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub rate: Option<u64>,
    /// Print the plan, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Don't ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
    /// Exit once the restore has begun.
    #[arg(long, conflicts_with = "dry_run")]
    pub no_wait: bool,
}

/// Parses a rate. As in the API, 0 means no limit.
fn rate(text: &str) -> Result<u64, String> {
    if text == "none" {
        return Ok(0);
    }
    // A bare number such as 50 probably means MiB, and would block the stream's writers for days.
    match text.trim_end_matches("/s").parse::<bytesize::ByteSize>()?.as_u64() {
        ..1024 => {
            Err("must be at least 1KiB; give a unit, as in 50MiB, or use `none` for no limit".to_owned())
        }
        bytes => Ok(bytes),
    }
}
