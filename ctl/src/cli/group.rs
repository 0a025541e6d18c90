//! The subcommands for consumer groups.

use clap::{Args, Subcommand};
use duramen_client::ResetTarget;
use duramen_types::{CursorName, HybridTime, StreamName};

use super::{examples, point_in_time};

#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// List the groups with their states and total lag.
    #[command(visible_alias = "ls", after_help = examples![
        "duramenctl group list",
        "# See who has consumed the records of the last 15 minutes",
        "duramenctl group list --topic orders --since -15m",
    ])]
    List {
        /// Topic whose groups to list. The lag then counts only this topic.
        #[arg(long, value_parser = StreamName::parse)]
        topic: Option<StreamName>,
        /// Log time from which to count the records that each group has consumed, according to its committed offsets.
        #[arg(long, value_name = "TIME", value_parser = point_in_time, allow_hyphen_values = true, requires = "topic")]
        since: Option<HybridTime>,
    },
    /// Show a group's members, assignments, offsets and lag.
    #[command(visible_alias = "info", after_help = examples!["duramenctl group describe billing"])]
    Describe {
        /// Id of the group.
        #[arg(value_parser = CursorName::parse)]
        group: CursorName,
    },
    /// Move the offsets of a group that has no members.
    ///
    /// A time is RFC 3339, relative such as -15m, or in microseconds since 1970.
    #[command(alias = "seek", after_help = examples![
        "# Plan a return to the offsets that the group had an hour ago",
        "duramenctl group reset billing --as-of -1h --dry-run",
        "# Read one topic again from its start",
        "duramenctl group reset billing --to-start --topic orders",
    ])]
    Reset(ResetArgs),
    /// Delete a group that has no members, and its offsets. `group reset --as-of` brings them back.
    #[command(visible_alias = "rm", after_help = examples!["duramenctl group delete billing"])]
    Delete {
        /// Id of the group.
        #[arg(value_parser = CursorName::parse)]
        group: CursorName,
    },
}

#[derive(Debug, Args)]
pub struct ResetArgs {
    /// Id of the group.
    #[arg(value_parser = CursorName::parse)]
    pub group: CursorName,
    #[command(flatten)]
    pub to: TargetArgs,
    /// Topics to reset, separated by commas [default: all of the group's].
    #[arg(long, value_delimiter = ',', value_parser = StreamName::parse)]
    pub topic: Vec<StreamName>,
    /// Partitions of one topic to reset, separated by commas [default: all].
    #[arg(short, long, value_name = "N", value_delimiter = ',')]
    pub partition: Vec<u32>,
    /// Only print the plan.
    #[arg(long)]
    pub dry_run: bool,
    /// Don't ask for confirmation.
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct TargetArgs {
    /// First readable record.
    #[arg(long, alias = "to-earliest")]
    to_start: bool,
    /// End of each partition, which skips all unread records.
    #[arg(long, alias = "to-latest")]
    to_end: bool,
    /// First record that was appended at this log time or later.
    #[arg(long, value_name = "TIME", value_parser = point_in_time, allow_hyphen_values = true)]
    to_time: Option<HybridTime>,
    /// First record with this timestamp or a later one, as in Kafka's tools.
    #[arg(long, alias = "to-datetime", value_name = "TIME", value_parser = point_in_time, allow_hyphen_values = true)]
    to_timestamp: Option<HybridTime>,
    /// Offsets that the group had at this time.
    #[arg(long, value_name = "TIME", value_parser = point_in_time, allow_hyphen_values = true)]
    as_of: Option<HybridTime>,
}

impl TargetArgs {
    pub const fn target(&self) -> ResetTarget {
        match *self {
            Self { as_of: Some(time), .. } => ResetTarget::AsOf(time),
            Self { to_time: Some(time), .. } => ResetTarget::Time(time),
            Self { to_timestamp: Some(time), .. } => ResetTarget::Timestamp(time),
            Self { to_end: true, .. } => ResetTarget::End,
            _ => ResetTarget::Start,
        }
    }
}
