//! The command line.

mod help;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use duramen_text::when;
use duramen_types::{BranchName, Clock as _, HybridTime, StreamName, SystemClock, TenantName};

/// The exit code for a usage error. clap uses the same code.
pub const EXIT_USAGE: u8 = 2;
/// The exit code for a KMS that is unavailable. `duramen-restore` uses the same code.
pub const EXIT_TRY_AGAIN: u8 = 6;

/// Invalid usage that clap can't detect. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UsageError(pub String);

/// Maintain an archive: expire and merge segments, copy, move or encrypt it, manage its keys, and archive a stopped node
#[derive(Debug, Parser)]
#[command(name = "duramen-archiver", version = duramen_build_info::VERSION, after_help = help::MAIN)]
pub struct Cli {
    /// Archive location: s3://bucket/prefix, gs://…, az://…, file:///…, or a directory path that begins with /, ./ or ../
    #[arg(
        long,
        env = "DURAMEN_ARCHIVE",
        hide_env_values = true,
        value_name = "URL",
        global = true,
        default_value = "",
        hide_default_value = true
    )]
    pub archive: String,
    /// Key of an encrypted archive: file:PATH (a key file or the recovery file), aws-kms:ARN or command:PROGRAM
    #[arg(long = "key", global = true, value_name = "KEY")]
    #[arg(env = "DURAMEN_ARCHIVE__KEY", hide_env_values = true)]
    pub archive_key: Option<String>,
    /// Key id that the archive must have, or `none` for a plain archive
    #[arg(long, global = true, value_name = "ID")]
    #[arg(env = "DURAMEN_ARCHIVE__KEY_ID", hide_env_values = true)]
    pub key_id: Option<String>,
    /// Print JSON, one document per line
    #[arg(long, global = true)]
    pub json: bool,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Upload all unarchived records from the data directory of a stopped node
    #[command(after_help = help::RUN)]
    Run {
        /// Data directory of the stopped node
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// Also write a snapshot of every shard
        #[arg(long)]
        snapshot: bool,
    },
    /// List or delete uploaded segments that no manifest refers to
    #[command(after_help = help::ORPHANS)]
    Orphans {
        /// Branch to examine
        #[arg(
            long,
            value_name = "NAME",
            default_value = "main",
            env = "DURAMEN_BRANCH",
            hide_env_values = true
        )]
        branch: BranchName,
        /// Delete the orphaned segments instead of only listing them
        #[arg(long)]
        delete: bool,
    },
    /// Run the daily maintenance: expire old segments, merge small ones, and delete replaced objects
    #[command(after_help = help::EXPIRE)]
    Expire(Expire),
    /// Erase deleted records from the archive now, or check that they are gone
    #[command(after_help = help::ERASE)]
    Erase(Erase),
    /// Rebuild the lost bases of a merged archive from its segments
    #[command(after_help = help::REBUILD)]
    Rebuild {
        /// Continue although segments are missing or corrupt; reads of their records then fail
        #[arg(long)]
        accept_losses: bool,
        /// Show the bases that would be rebuilt, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Rebuild a lost archive.json from the recovery file, or from the objects of a plain archive
    #[command(after_help = help::REBUILD_IDENTITY)]
    RebuildIdentity {
        /// Value of cluster.shards; required for a plain archive that has never been restored or branched
        #[arg(long, value_name = "N")]
        shards: Option<u16>,
        /// Accept a count above the highest shard in the archive
        #[arg(long, requires = "shards")]
        allow_empty_shards: bool,
        /// Show the identity, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Keep a second archive up to date, or move a live archive; the destination is encrypted if it has a key
    #[command(after_help = help::COPY)]
    Copy(CopyArgs),
    /// Manage the keys of an encrypted archive
    #[command(subcommand, after_help = help::KEY)]
    Key(KeyCommand),
    /// Print a shell completion script
    #[command(after_help = help::COMPLETIONS)]
    Completions {
        /// Shell to generate the script for
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Print the version
    #[command(after_help = help::VERSION)]
    Version,
}

#[derive(Debug, Args)]
pub struct Expire {
    /// Retention window: how far back restores must reach, such as 30d [default: the window stored by the last run]
    #[arg(long, value_name = "DURATION", value_parser = window)]
    pub window: Option<Duration>,
    /// Time to move the retention horizon to immediately, without the two-day limit: RFC 3339, or relative such as -31d
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_timestamp)]
    pub floor: Option<HybridTime>,
    /// Key of a permanently lost segment, snapshot or branch file that this and later runs should ignore; repeatable
    #[arg(long, value_name = "KEY")]
    pub lost: Vec<String>,
    /// Enable merging for this and all later runs; release 0.3.0 can't use the archive afterwards
    #[arg(long)]
    pub merge: bool,
    /// Enable merging, and let a node start the daily runs from now on; a later `expire --delete` without this option ends that
    #[arg(long)]
    pub hosted: bool,
    /// Enable merging and erasure for this and all later runs: deleted records are gone at most 46 days after the window
    #[arg(long, conflicts_with_all = ["pause", "reset_clock"])]
    pub erase: bool,
    /// Disable erasure, so that only segments that are half deleted are rewritten
    #[arg(long, conflicts_with_all = ["erase", "pause", "reset_clock"])]
    pub no_erase: bool,
    /// Stop the runs that a node starts, including one in progress, and do nothing else
    #[arg(long, conflicts_with_all = ["window", "floor", "lost", "merge", "hosted", "delete"])]
    pub pause: bool,
    /// Count days from this machine's time again, after a node has run with a clock that was ahead, and do nothing else
    #[arg(long, conflicts_with_all = ["window", "floor", "lost", "merge", "hosted", "delete", "pause"])]
    pub reset_clock: bool,
    /// Also extend the Object Lock of the objects that would otherwise lose it, even if the other steps fail
    #[arg(long, conflicts_with_all = ["pause", "reset_clock"])]
    pub extend_locks: bool,
    /// Extend every lock, and not only those that are due; for objects that were hidden by delete markers
    #[arg(long, requires = "extend_locks")]
    pub all_locks: bool,
    /// Change the archive, instead of doing a dry run
    #[arg(long)]
    pub delete: bool,
    /// Skip the confirmation for a first or shorter window, for enabling merging or ending hosted runs, and for --floor and --lost
    #[arg(long, requires = "delete")]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct Erase {
    /// Time of the last deletion to erase: RFC 3339, or relative such as -1h. Without --check, earlier times can't be restored afterwards
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_timestamp)]
    pub before: Option<HybridTime>,
    /// Only check that no segment holds a record that was deleted by --before, and exit with 1 otherwise
    #[arg(long, requires = "before")]
    pub check: bool,
    /// Branch whose deletions are checked [default: the latest successor of DURAMEN_BRANCH or main]
    #[arg(long, value_name = "NAME", requires = "check")]
    pub branch: Option<BranchName>,
    /// Stream or topic that must have been deleted by --before, such as default/customers; repeatable
    #[arg(long, value_name = "TENANT/STREAM", requires = "check", value_parser = crate::erase::parse_topic)]
    pub stream: Vec<(TenantName, StreamName)>,
    /// Other branch whose own records may remain; repeatable
    #[arg(long, value_name = "NAME", requires = "check")]
    pub ignore_branch: Vec<BranchName>,
    /// Topic whose tombstones count as deletions, although it isn't compacted; repeatable
    #[arg(long, value_name = "TENANT/TOPIC", requires = "check", value_parser = crate::erase::parse_topic)]
    pub count_tombstones: Vec<(TenantName, StreamName)>,
    /// Topic whose tombstones don't count as deletions, such as default/orders; repeatable
    #[arg(long, value_name = "TENANT/TOPIC", requires = "check", value_parser = crate::erase::parse_topic)]
    pub ignore_tombstones: Vec<(TenantName, StreamName)>,
    /// Topic whose tombstones have reached every partition that had their key; repeatable
    #[arg(long, value_name = "TENANT/TOPIC", requires = "check", value_parser = crate::erase::parse_topic)]
    pub ignore_partitioning: Vec<(TenantName, StreamName)>,
    /// Show what would be rewritten and deleted, and change nothing
    #[arg(long, conflicts_with = "check")]
    pub dry_run: bool,
    /// Skip the confirmation
    #[arg(long, conflicts_with_all = ["check", "dry_run"])]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct CopyArgs {
    /// Destination: an empty prefix or directory, written like --archive
    #[arg(long, value_name = "URL", required_unless_present = "detach")]
    pub to: Option<String>,
    /// Key of the destination, unless its URL has one: file:PATH, aws-kms:ARN or command:PROGRAM
    #[arg(long, value_name = "KEY")]
    pub to_key: Option<String>,
    /// Allow a plain destination for an encrypted source
    #[arg(long, conflicts_with = "to_key")]
    pub decrypt: bool,
    /// Keep the destination seconds behind the source, as a second archive, until it is detached
    #[arg(long, group = "step")]
    pub follow: bool,
    /// Catch up and exit, with 1 if a branch has stalled
    #[arg(long, requires = "follow", conflicts_with_all = ["dry_run", "finish", "check", "abort", "detach"])]
    pub once: bool,
    /// Also fail if the source gets writes within 15 seconds, or if a failover would leave out archived records; for a switchover
    #[arg(long = "final", requires = "once")]
    #[arg(conflicts_with_all = ["listen", "dry_run", "finish", "check", "abort", "detach"])]
    pub is_final: bool,
    /// Address at which to serve /health, /live and /metrics, such as 127.0.0.1:7704
    #[arg(long, value_name = "ADDRESS", requires = "follow")]
    #[arg(conflicts_with_all = ["once", "dry_run", "finish", "check", "abort", "detach"])]
    pub listen: Option<SocketAddr>,
    /// Name under which to report to the source, whose nodes then show the copy's state
    #[arg(long, value_name = "NAME", requires = "follow", conflicts_with_all = ["dry_run", "finish", "check", "abort", "detach"])]
    pub report: Option<BranchName>,
    /// Make the second archive in --archive an ordinary one, for nodes whose first bucket is lost; this can't be undone
    #[arg(long, group = "step", conflicts_with_all = ["to", "to_key", "decrypt"])]
    pub detach: bool,
    /// Skip the confirmation for --detach
    #[arg(long, requires = "detach", conflicts_with_all = ["follow", "dry_run", "finish", "check", "abort", "to"])]
    pub yes: bool,
    /// Show how much is left to copy, and change nothing
    #[arg(long, group = "step")]
    pub dry_run: bool,
    /// Stop all writes to the source, copy the rest, and make the destination the archive
    #[arg(long, group = "step")]
    pub finish: bool,
    /// Finish despite the holds of commands that are no longer running
    #[arg(long, requires = "finish", conflicts_with_all = ["dry_run", "check", "abort", "follow", "detach"])]
    pub ignore_holds: bool,
    /// Check that the source is fenced and fully copied, before you delete it
    #[arg(long, group = "step")]
    pub check: bool,
    /// Undo an interrupted --finish, so that the source accepts writes again
    #[arg(long, group = "step")]
    pub abort: bool,
    /// Abort without contacting the destination; only safe if no node has archived to it
    #[arg(long, requires = "abort", conflicts_with_all = ["dry_run", "check", "finish", "follow", "detach"])]
    pub destination_lost: bool,
    /// Number of an unfinished abort to continue; only safe if its process has exited
    #[arg(long, value_name = "N", requires = "abort", conflicts_with_all = ["dry_run", "check", "finish", "follow", "detach"])]
    pub take_over: Option<u64>,
}

#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Write a new random key to a file
    #[command(after_help = help::KEY_GENERATE)]
    Generate {
        /// File to create, or - for standard output
        file: PathBuf,
    },
    /// Show the archive's key id, and the keys that open it
    #[command(after_help = help::KEY_LIST)]
    List,
    /// Let another key open the archive
    #[command(after_help = help::KEY_ADD)]
    Add {
        /// Key to add: file:PATH, aws-kms:ARN or command:PROGRAM
        #[arg(value_name = "NEW_KEY")]
        new: String,
    },
    /// Record that a key is destroyed or lost, so that it no longer counts as a spare
    #[command(after_help = help::KEY_RETIRE)]
    Retire {
        /// Key to retire: file:PATH, or a name that `key list` shows
        #[arg(value_name = "OLD_KEY")]
        old: String,
    },
    /// Write the recovery file, which opens the archive without any other key
    #[command(after_help = help::KEY_EXPORT)]
    Export {
        /// File to create, or - for standard output
        file: PathBuf,
    },
}

fn window(text: &str) -> Result<Duration, String> {
    let is_sensible = |window: &Duration| (60..=36_500 * 24 * 3600).contains(&window.as_secs());
    let window = humantime::parse_duration(text).ok().filter(is_sensible);
    window.ok_or_else(|| "expected a duration with a unit, from 1min to 36500d, such as 30d".to_owned())
}

fn parse_timestamp(text: &str) -> Result<HybridTime, when::Error> {
    when::parse(text, SystemClock::new().now())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_has_descriptions_and_valid_examples() {
        duramen_testing::check_help::<Cli>("duramen-archiver");
    }
}
