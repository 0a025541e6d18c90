//! The subcommands for streams, cursors, tenants and restore points.

use clap::{Args, Subcommand};
use duramen_types::{CursorName, HybridTime, Offset, RestorePointName, StreamName, TenantName};

use super::config::{ChangeArgs, ConfigArgs};
use super::{StreamRestoreArgs, TenantRestoreArgs, examples, point_in_time};
use crate::access::LimitArgs;
use crate::connection::AdminArg;

#[derive(Debug, Args)]
pub struct TrimArgs {
    /// Name of the stream.
    #[arg(value_parser = StreamName::parse)]
    pub stream: StreamName,
    /// First offset to keep.
    #[arg(required_unless_present = "before", conflicts_with = "before")]
    pub to: Option<Offset>,
    /// All partitions of the topic. This also needs the permission `read`. If it fails halfway, run it again.
    #[arg(long)]
    pub all_partitions: bool,
    /// Log time of the first records to keep: RFC 3339, a relative time such as -7d, or `now`.
    #[arg(long, value_name = "TIME", value_parser = point_in_time, allow_hyphen_values = true, requires = "all_partitions")]
    pub before: Option<HybridTime>,
    /// Show what would be deleted, and change nothing.
    #[arg(long, requires = "all_partitions")]
    pub dry_run: bool,
}

#[derive(Debug, Subcommand)]
pub enum StreamCommand {
    /// Create a stream, or a topic with partitions.
    ///
    /// Settings that you omit follow the cluster's defaults.
    #[command(alias = "add", after_help = examples![
        "duramenctl stream create orders",
        "duramenctl stream create clicks --ack local --retention-age 7d",
        "duramenctl stream create payments --partitions 6",
        "duramenctl stream create prices --setting cleanup.policy=compact",
    ])]
    Create {
        /// Name of the new stream, made of letters, digits, '.', '_' and '-'.
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// List streams.
    ///
    /// A topic has one row, with the sums of its partitions. With --json, each partition is listed as a stream of its own.
    #[command(visible_alias = "ls", after_help = examples![
        "duramenctl stream list",
        "# List the streams of tenant acme whose names start with \"orders.\"",
        "duramenctl stream list orders. -t acme",
        "# List the streams that existed an hour ago",
        "duramenctl stream list --as-of -1h",
        "# List the streams that can be undeleted",
        "duramenctl stream list --deleted",
    ])]
    List {
        /// Prefix of the names to list [default: all streams].
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
        /// List the streams that were deleted within the recovery window and not restored.
        #[arg(long, conflicts_with = "as_of")]
        deleted: bool,
        #[command(flatten)]
        past: AsOfArg,
    },
    /// Show a stream's offsets, size, partitions and settings.
    #[command(visible_alias = "info", after_help = examples![
        "duramenctl stream describe orders",
        "duramenctl stream describe orders --json | jq .tail",
    ])]
    Describe {
        /// Name of the stream.
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
        #[command(flatten)]
        past: AsOfArg,
    },
    /// Change a stream's settings.
    ///
    /// Settings that you omit stay unchanged. The value `default` resets a setting to the cluster's default, and `none` removes a retention
    /// limit. The settings of a topic apply to each of its partitions.
    #[command(after_help = examples![
        "duramenctl stream set orders --retention-age 90d",
        "duramenctl stream set orders --ack default --retention-bytes none",
        "duramenctl stream set payments --partitions 12",
    ])]
    Set {
        /// Name of the stream.
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Delete the records before an offset or a time.
    ///
    /// There is no confirmation prompt. Within the recovery window, `duramenctl stream restore --untrim` brings the records back.
    /// Without --all-partitions, this trims one partition: NAME is partition 0, and NAME~N is partition N.
    #[command(after_help = examples![
        "# Delete offsets 0 to 999",
        "duramenctl stream trim orders 1000",
        "# Delete all records of a topic that are older than a week",
        "duramenctl stream trim orders --all-partitions --before -7d",
    ])]
    Trim(TrimArgs),
    /// Delete a stream with its partitions, records and cursors.
    ///
    /// There is no confirmation prompt. Within the recovery window, `duramenctl stream restore` brings the stream back.
    #[command(visible_alias = "rm", after_help = examples![
        "duramenctl stream delete orders",
        "# Read the stream as it was 5 minutes ago, before it was deleted",
        "duramenctl read orders --as-of -5m",
    ])]
    Delete {
        /// Name of the stream.
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
    },
    /// Show when a stream was created, configured, trimmed, deleted and restored.
    ///
    /// The history covers the recovery window and every partition. It omits appends, and trims by the stream's retention.
    #[command(after_help = examples!["duramenctl stream history orders"])]
    History {
        /// Name of the stream.
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
    },
    /// Restore a stream to an earlier time, with its offsets, cursors and settings.
    ///
    /// Without a time, this undoes the stream's last deletion, or its last trim with --untrim. Appends are rejected until the restore
    /// has finished, which takes about a second at any size. With --as or --rate, and in a few other cases, it copies the records
    /// instead. The restore continues if you interrupt this command.
    #[command(alias = "undelete", after_help = examples![
        "# Undelete a stream",
        "duramenctl stream restore orders",
        "# Undelete a topic that running clients have created again",
        "duramenctl stream restore orders --keep-new",
        "# Discard the records of the last 15 minutes, while clients keep running",
        "duramenctl stream restore orders --as-of -15m --revert",
        "# Discard the same records, and reuse their offsets",
        "duramenctl stream restore orders --as-of -15m --replace",
        "# Roll back the offsets of its consumer groups too",
        "duramenctl stream restore orders --as-of -15m --replace --restore-cursors",
        "# Roll back a whole exactly-once application",
        "duramenctl stream restore totals --as-of -15m --replace --linked",
        "# Undo the last trim",
        "duramenctl stream restore orders --untrim",
        "# Copy yesterday's version, and leave the stream unchanged",
        "duramenctl stream restore orders --as-of -1d --as orders-yesterday",
    ])]
    Restore(Box<StreamRestoreArgs>),
}

#[derive(Debug, Args)]
pub struct AsOfArg {
    /// Point in time to show instead of the present: RFC 3339, a relative time such as -15m, or microseconds since 1970.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub as_of: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum CursorCommand {
    /// List a stream's cursors with their offsets and lag, in all partitions.
    #[command(visible_alias = "ls", after_help = examples!["duramenctl cursor list orders"])]
    List {
        /// Name of the stream.
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
        #[command(flatten)]
        past: AsOfArg,
    },
    /// Show a cursor's offset and lag.
    #[command(after_help = examples![
        "duramenctl cursor get orders billing",
        "# Show where the consumer was an hour ago",
        "duramenctl cursor get orders billing --as-of -1h",
    ])]
    Get {
        /// Name of the stream.
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
        /// Name of the cursor.
        #[arg(value_parser = CursorName::parse)]
        cursor: CursorName,
        #[command(flatten)]
        past: AsOfArg,
    },
    /// Set a cursor's offset, creating the cursor if necessary.
    #[command(after_help = examples![
        "# Mark offsets 0 to 41 as processed, then resume from there",
        "duramenctl cursor commit orders billing 42",
        "duramenctl read orders --from cursor:billing",
    ])]
    Commit {
        /// Name of the stream.
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
        /// Name of the cursor.
        #[arg(value_parser = CursorName::parse)]
        cursor: CursorName,
        /// Offset of the next record to read.
        offset: Offset,
    },
    /// Delete a cursor.
    #[command(visible_alias = "rm", after_help = examples!["duramenctl cursor delete orders billing"])]
    Delete {
        /// Name of the stream.
        #[arg(value_parser = StreamName::parse)]
        stream: StreamName,
        /// Name of the cursor.
        #[arg(value_parser = CursorName::parse)]
        cursor: CursorName,
    },
}

#[derive(Debug, Subcommand)]
pub enum TenantCommand {
    /// Create a tenant.
    #[command(after_help = examples!["duramenctl tenant create acme"])]
    Create {
        /// Name of the new tenant, made of lower-case letters, digits and '-'.
        #[arg(value_parser = TenantName::parse)]
        name: TenantName,
    },
    /// List tenants.
    #[command(visible_alias = "ls", after_help = examples!["duramenctl tenant list"])]
    List,
    /// Undelete a tenant's missing streams, with their offsets, cursors and settings.
    ///
    /// Without --as-of, each stream comes back as it was just before its deletion. Streams that exist are never changed. The exit code is 1
    /// if a stream was skipped, for example because a producer has created it again.
    #[command(after_help = examples![
        "# Undo the deletions of the last hour",
        "duramenctl tenant restore acme --deleted-since -1h",
        "# List the streams that existed yesterday and are missing now",
        "duramenctl tenant restore acme --as-of -1d --dry-run",
    ])]
    Restore(Box<TenantRestoreArgs>),
    /// Show or change a tenant's limits.
    ///
    /// Each limit takes a number, `none` for no limit, or `default` for the value in the node's configuration. A change takes effect
    /// immediately, even if the disk is full or the cluster has no majority. This command uses the admin port.
    #[command(after_help = examples![
        "# Show the limits",
        "duramenctl tenant limit acme",
        "# Change two of them",
        "duramenctl tenant limit acme --append-rate 10MiB --streams 1000",
        "# Block the tenant in an emergency",
        "duramenctl tenant limit acme --calls 0",
    ])]
    Limit {
        #[command(flatten)]
        admin: AdminArg,
        #[command(flatten)]
        args: Box<LimitArgs>,
    },
}

#[derive(Debug, Subcommand)]
pub enum RestorePointCommand {
    /// Create a restore point at the current time.
    ///
    /// To restore to it later, pass its name to `duramen-restore` with --target-name.
    #[command(after_help = examples!["duramenctl restore-point create before-migration"])]
    Create {
        /// Name of the new restore point.
        #[arg(value_parser = RestorePointName::parse)]
        name: RestorePointName,
    },
    /// List restore points.
    #[command(visible_alias = "ls", after_help = examples!["duramenctl restore-point list"])]
    List,
    /// Delete a restore point.
    ///
    /// That only removes the name. The point in time stays restorable, and no storage is freed.
    #[command(visible_alias = "rm", after_help = examples!["duramenctl restore-point delete before-migration"])]
    Delete {
        /// Name of the restore point.
        #[arg(value_parser = RestorePointName::parse)]
        name: RestorePointName,
    },
}

impl StreamCommand {
    pub const fn is_change(&self) -> bool {
        !matches!(self, Self::List { .. } | Self::Describe { .. } | Self::History { .. })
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
