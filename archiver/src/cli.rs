//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use duramen_text::when;
use duramen_types::{BranchName, Clock as _, HybridTime, SystemClock};

/// The exit code for a usage error. clap uses the same code.
pub const EXIT_USAGE: u8 = 2;

const EXIT_CODES: &str = "\
Exit codes:
  0  done
  1  failed; run it again: what was archived stays, and is not archived twice
  2  wrong usage; nothing was done";

/// Archives what a stopped node has left, and tidies an archive.
#[derive(Debug, Parser)]
#[command(
    name = "duramen-archiver",
    version = duramen_build_info::VERSION,
    after_help = EXIT_CODES,
    after_long_help = EXIT_CODES
)]
pub struct Cli {
    /// The archive: s3://bucket/prefix, gs://…, az://…, file:///directory. Options follow as a query, like
    /// `s3://bucket?endpoint=http://127.0.0.1:9000&path_style=true&allow_http=true`
    #[arg(
        long,
        env = "DURAMEN_ARCHIVE",
        value_name = "URL",
        global = true,
        default_value = "",
        hide_default_value = true
    )]
    pub archive: String,
    /// Print JSON, one document a line
    #[arg(long, global = true)]
    pub json: bool,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Archive everything in the data directory of a node that is not running, so that `--latest` restores all of it
    Run {
        /// The node's data directory
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// Also write a snapshot of every shard
        #[arg(long)]
        snapshot: bool,
    },
    /// List uploaded segments that no manifest names; the branch must not be in use while they are deleted
    Orphans {
        /// The branch to look at
        #[arg(long, value_name = "NAME", default_value = "main", env = "DURAMEN_BRANCH")]
        branch: BranchName,
        /// Delete them; without it nothing is changed
        #[arg(long)]
        delete: bool,
    },
    /// Delete segments that no restore within the window needs, a week after finding them; run it daily
    Expire(Expire),
    /// Print a completion script for a shell
    Completions {
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
}

#[derive(Debug, Args)]
pub struct Expire {
    /// How far back restores reach, such as 30d; the archive remembers it
    #[arg(long, value_name = "DURATION", value_parser = window)]
    pub window: Option<Duration>,
    /// Move the floor to this instant at once, instead of by at most two days: RFC 3339, or relative as -31d
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_timestamp)]
    pub floor: Option<HybridTime>,
    /// Go on without this segment, snapshot or branch file, which is gone for good; the archive remembers it
    #[arg(long, value_name = "KEY")]
    pub lost: Vec<String>,
    /// Move the floor and delete; without it nothing is changed
    #[arg(long)]
    pub delete: bool,
    /// Don't ask before the first floor, a shorter window, --floor or --lost
    #[arg(long, requires = "delete")]
    pub yes: bool,
}

fn window(text: &str) -> Result<Duration, String> {
    let is_sensible = |window: &Duration| (60..=36_500 * 24 * 3600).contains(&window.as_secs());
    let window = humantime::parse_duration(text).ok().filter(is_sensible);
    window.ok_or_else(|| "give a duration with its unit, from 1min to 36500d, such as 30d".to_owned())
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
}
