//! Command-line arguments.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, FromArgMatches, Parser, Subcommand, ValueEnum};
use duramen_archive::{Checksum, StoreOptions};
use duramen_restore::MAX_PARALLELISM;
use duramen_types::{BranchName, NodeId, RestorePointName};

use super::branch::{BranchArgs, BranchCommand};
use super::cluster::ClusterArgs;
use super::drill::DrillArgs;
use super::export::ExportArgs;
use super::help;
use super::kafka::KafkaArgs;
use super::salvage::SalvageArgs;

/// Restore, branch, verify and export a Duramen log from its archive
#[derive(Debug, Parser)]
#[command(name = "duramen-restore", version = duramen_build_info::VERSION, after_help = help::MAIN)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub common: CommonArgs,
    #[command(subcommand)]
    pub command: Command,
}

impl Cli {
    /// Parses a command line. `branch list` with a restore target creates a branch of that name, as scripts for release 0.2.0 expect.
    pub(crate) fn from_words(mut words: Vec<OsString>) -> Result<Self, clap::Error> {
        Self::try_parse_from(&words).or_else(|error| {
            let is_list = |pair: &[OsString]| pair[0] == "branch" && (pair[1] == "list" || pair[1] == "ls");
            match words.windows(2).position(is_list) {
                Some(at) if error.use_stderr() => {
                    // After `--`, the word is a name and not a subcommand.
                    let name = words.remove(at + 1);
                    Self::try_parse_from(words.into_iter().chain(["--".into(), name])).map_err(|_| error)
                }
                _ => Err(error),
            }
        })
    }
}

/// Help headings, which are listed after the command's own options.
const ARCHIVE_HEADING: &str = "Archive";
const TARGET_HEADING: &str = "Restore target";
/// The display order of options that several commands share, which puts them last.
const SHARED_OPTION_ORDER: usize = 900;

/// The options that all commands share: the archive's location and the output format.
#[derive(Debug, Args)]
pub(crate) struct CommonArgs {
    /// Archive location: s3://bucket/prefix, gs://…, az://…, file:///…, or a directory path that begins with /, ./ or ../
    #[arg(
        long,
        global = true,
        help_heading = ARCHIVE_HEADING,
        value_name = "URL",
        env = "DURAMEN_ARCHIVE",
        hide_env_values = true
    )]
    pub archive: Option<String>,
    /// Key of an encrypted archive: file:PATH (a key file or the recovery file), aws-kms:ARN or command:PROGRAM
    #[arg(long = "key", global = true, help_heading = ARCHIVE_HEADING, value_name = "KEY")]
    #[arg(env = "DURAMEN_ARCHIVE__KEY", hide_env_values = true)]
    pub archive_key: Option<String>,
    /// Key id that the archive must have, or `none` for a plain archive
    #[arg(long, global = true, help_heading = ARCHIVE_HEADING, value_name = "ID")]
    #[arg(env = "DURAMEN_ARCHIVE__KEY_ID", hide_env_values = true)]
    pub key_id: Option<String>,
    /// URL of the S3-compatible server, such as MinIO (not a Duramen node)
    #[arg(long, global = true, help_heading = ARCHIVE_HEADING, value_name = "URL")]
    pub endpoint: Option<String>,
    /// Path-style S3 addressing, with the bucket in the path instead of the host name [default: true with an endpoint]
    #[arg(long, global = true, help_heading = ARCHIVE_HEADING, value_name = "BOOL")]
    pub path_style: Option<bool>,
    /// Region of the S3 bucket
    #[arg(long, global = true, help_heading = ARCHIVE_HEADING)]
    pub region: Option<String>,
    /// Allow plain HTTP to an S3 server on another machine
    #[arg(long, global = true, help_heading = ARCHIVE_HEADING)]
    pub allow_http: bool,
    /// Send unsigned S3 requests, for a public bucket
    #[arg(long, global = true, help_heading = ARCHIVE_HEADING)]
    pub anonymous: bool,
    /// Checksum that S3 verifies on upload [default: sha256]
    #[arg(long, global = true, help_heading = ARCHIVE_HEADING, value_enum)]
    pub checksum: Option<ChecksumArg>,
    /// Timeout of each object store request, plus one second per MiB transferred [default: 30]
    #[arg(long, global = true, help_heading = ARCHIVE_HEADING, value_name = "SECONDS")]
    pub request_timeout: Option<u64>,
    /// Maximum attempts per request [default: 6; cluster, branch, hydrate, verify, drill, export, kafka, repair and salvage retry for 10 minutes]
    #[arg(long, global = true, help_heading = ARCHIVE_HEADING, value_name = "N")]
    pub attempts: Option<u32>,
    /// Allow a target before the retention horizon; the restore works only if the expired segments still exist or were put back
    #[arg(long, global = true, help_heading = ARCHIVE_HEADING)]
    pub ignore_floor: bool,
    /// Print results and errors as JSON
    #[arg(long, global = true, display_order = SHARED_OPTION_ORDER)]
    pub json: bool,
}

impl CommonArgs {
    /// The options with which a suggested command reaches the same archive, each after a space. Variables apply again by themselves.
    pub(crate) fn archive_options(&self) -> String {
        let unless_from = |variable, value: &Option<String>| {
            value.clone().filter(|value| std::env::var(variable).ok().as_ref() != Some(value))
        };
        let checksum = self.checksum.and_then(|checksum| checksum.to_possible_value());
        let options = [
            ("archive", unless_from("DURAMEN_ARCHIVE", &self.archive)),
            ("key", unless_from("DURAMEN_ARCHIVE__KEY", &self.archive_key)),
            ("key-id", unless_from("DURAMEN_ARCHIVE__KEY_ID", &self.key_id)),
            ("endpoint", self.endpoint.clone()),
            ("path-style", self.path_style.map(|is_on| is_on.to_string())),
            ("region", self.region.clone()),
            ("checksum", checksum.map(|checksum| checksum.get_name().to_owned())),
        ];
        let mut text = String::new();
        for (name, value) in options {
            match value {
                // Such a URL may contain a password.
                Some(url) if url.contains("://") && url.contains('@') => text += &format!(" --{name} URL"),
                Some(value) => text += &format!(" --{name} {}", duramen_text::shell::quoted(&value)),
                None => {}
            }
        }
        if self.allow_http {
            text += " --allow-http";
        }
        text
    }
}

/// The branch that a command operates on, and where its name came from.
#[derive(Debug)]
pub(crate) struct BranchArg {
    pub branch: BranchName,
    pub source: BranchSource,
}

/// Where the branch name came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BranchSource {
    /// `--branch`: use exactly this branch.
    Flag,
    /// `DURAMEN_BRANCH`: start at this branch and follow its successors.
    Environment,
    /// Neither was given: start at `main`.
    Default,
}

#[derive(Debug, Args)]
struct BranchValue {
    /// Source branch [default: the latest successor of DURAMEN_BRANCH or main]
    #[arg(
        long,
        value_name = "NAME",
        default_value = "main",
        env = "DURAMEN_BRANCH",
        hide_env_values = true,
        hide_default_value = true
    )]
    branch: BranchName,
}

impl Args for BranchArg {
    fn augment_args(command: clap::Command) -> clap::Command {
        BranchValue::augment_args(command)
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        BranchValue::augment_args_for_update(command)
    }
}

impl FromArgMatches for BranchArg {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let source = match matches.value_source("branch") {
            Some(ValueSource::CommandLine) => BranchSource::Flag,
            Some(ValueSource::EnvVariable) => BranchSource::Environment,
            _ => BranchSource::Default,
        };
        Ok(Self { branch: BranchValue::from_arg_matches(matches)?.branch, source })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum ChecksumArg {
    Sha256,
    Crc64nvme,
    None,
}

/// How long a long-running command waits for an unreachable store. It may run unattended, and a failure means starting over.
const LONG_COMMAND_STORE_WAIT: Duration = Duration::from_secs(600);

impl CommonArgs {
    /// The store options for `command`.
    pub(crate) fn store_options(&self, command: &Command) -> StoreOptions {
        let defaults = StoreOptions::default();
        StoreOptions {
            endpoint: self.endpoint.clone(),
            path_style: self.path_style,
            region: self.region.clone(),
            allow_http: self.allow_http,
            anonymous: self.anonymous,
            key: self.archive_key.clone(),
            key_id: self.key_id.clone(),
            checksum: match self.checksum {
                Some(ChecksumArg::Sha256) => Checksum::Sha256,
                Some(ChecksumArg::Crc64nvme) => Checksum::Crc64nvme,
                Some(ChecksumArg::None) => Checksum::None,
                None => defaults.checksum,
            },
            request_timeout: self.request_timeout.map_or(defaults.request_timeout, Duration::from_secs),
            attempts: self.attempts.unwrap_or(defaults.attempts),
            patience: match self.attempts {
                None if command.is_long_running() => LONG_COMMAND_STORE_WAIT,
                _ => defaults.patience,
            },
            ..defaults
        }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List branches, with their restorable time ranges and named restore points
    #[command(visible_alias = "ls", after_help = help::LIST)]
    List {
        #[command(flatten)]
        verbosity: Verbosity,
    },
    /// Show what a restore would include, and check that the objects it needs exist
    #[command(after_help = help::PLAN)]
    Plan {
        #[command(flatten)]
        on: BranchArg,
        #[command(flatten)]
        target: TargetArgs,
        #[command(flatten)]
        verbosity: Verbosity,
    },
    Cluster(ClusterArgs),
    Branch(BranchArgs),
    /// Restore into a data directory, by creating a branch and downloading its history
    #[command(after_help = help::HYDRATE)]
    Hydrate {
        #[command(flatten)]
        on: BranchArg,
        /// Data directory to restore into: new, empty, or containing an interrupted restore
        #[arg(long, value_name = "DIR")]
        to: PathBuf,
        #[command(flatten)]
        target: TargetArgs,
        /// ID (node.id) of the node that will use the directory
        #[arg(long, value_name = "NUMBER", default_value = "1")]
        node_id: NodeId,
        /// Name of the new branch [default: the source branch's name and the restore time]
        #[arg(long, value_name = "NAME")]
        new_branch: Option<BranchName>,
        /// Create a `copy-` branch, which later restores never select as a successor; for inspection
        #[arg(long, conflicts_with = "new_branch")]
        copy: bool,
        /// Record that the new node takes over the old one's clients, so that `export` never mistakes it for a test [env: DURAMEN_HYDRATE_REPLACE=true]
        #[arg(long, conflicts_with = "copy")]
        replace: bool,
        /// Number of concurrent downloads, 1 to 16
        #[arg(long, value_name = "N", value_parser = parallelism())]
        parallelism: Option<usize>,
        /// Print the plan without writing anything
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        verbosity: Verbosity,
    },
    /// Check archive integrity and store the report
    #[command(after_help = help::VERIFY)]
    Verify {
        #[command(flatten)]
        on: BranchArg,
        /// Check only the structure and the history chain (the default)
        #[arg(long, conflicts_with = "full")]
        quick: bool,
        /// Read and check every byte of every object
        #[arg(long)]
        full: bool,
        /// Skip objects that the last clean verification covered
        #[arg(long)]
        since: bool,
        /// Number of shards to verify concurrently, 1 to 16 [default: 2]
        #[arg(long, value_name = "N", value_parser = parallelism())]
        parallelism: Option<usize>,
        /// Don't store the report in the archive
        #[arg(long)]
        dry_run: bool,
    },
    Drill(DrillArgs),
    Export(ExportArgs),
    Kafka(Box<KafkaArgs>),
    /// Print an archive object as JSON
    #[command(after_help = help::SHOW)]
    Show {
        /// Key of the object, relative to the archive's prefix
        key: String,
    },
    /// Check that the object store supports the operations that an archive needs
    #[command(after_help = help::CHECK)]
    Check,
    /// Manage holds, which protect objects from expiry while they are being read
    #[command(after_help = help::HOLD)]
    Hold {
        #[command(subcommand)]
        command: HoldCommand,
    },
    /// Repair a corrupt data directory from the archive and the intact parts of its WAL
    #[command(after_help = help::REPAIR)]
    Repair {
        /// Data directory of the stopped node
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// Print the report without changing anything
        #[arg(long)]
        dry_run: bool,
        /// Repair even if the lost entries may include a part of a Kafka transaction
        #[arg(long)]
        split_transactions: bool,
    },
    /// Rebuild a cluster that has lost its majority, from the archive and the surviving data directories
    #[command(after_help = help::SALVAGE)]
    Salvage(SalvageArgs),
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

/// Whether `name`, as the argument of `branch`, reads like a request to list the branches.
pub(crate) fn is_list_word(name: &BranchName) -> bool {
    matches!(name.as_str(), "list" | "ls")
}

impl Command {
    /// Turns `branch --json list` into `list`. After an option, clap takes the word for the name of a branch.
    pub(crate) fn resolve_branch_list(self) -> Self {
        match self {
            Self::Branch(BranchArgs { command: None, create })
                if create.name.as_ref().is_some_and(is_list_word) && !create.target.is_given() =>
            {
                Self::List { verbosity: create.verbosity }
            }
            command => command,
        }
    }

    /// Whether a failure partway through would waste a lot of work.
    const fn is_long_running(&self) -> bool {
        matches!(
            self,
            Self::Branch(BranchArgs { command: None | Some(BranchCommand::Create(_)), .. })
                | Self::Cluster(_)
                | Self::Drill(_)
                | Self::Hydrate { .. }
                | Self::Verify { .. }
                | Self::Export(_)
                | Self::Kafka(_)
                | Self::Repair { .. }
                | Self::Salvage(_)
        )
    }
}

/// The level of detail in text output.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct Verbosity {
    /// Show details for each shard
    #[arg(long, short, display_order = SHARED_OPTION_ORDER)]
    pub verbose: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum HoldCommand {
    /// List all holds
    #[command(visible_alias = "ls", after_help = help::HOLD_LIST)]
    List,
    /// Release a hold
    #[command(after_help = help::HOLD_RELEASE)]
    Release {
        /// ID of the hold, as shown by `hold list`
        id: String,
    },
}

/// The parser for `--parallelism`.
pub(crate) fn parallelism() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=MAX_PARALLELISM as u64)
}

/// The restore target. At most one of the options may be given.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub(crate) struct TargetArgs {
    /// Point in time, inclusive: RFC 3339 with a time zone, relative such as -15m, or microseconds since 1970
    #[arg(long, alias = "timestamp", visible_alias = "as-of", help_heading = TARGET_HEADING, value_name = "TIME", allow_hyphen_values = true)]
    pub target_time: Option<String>,
    /// Exact position: `shard:index` for every shard, separated by commas, or the output of `plan --json`; @FILE reads it from a file
    #[arg(long, help_heading = TARGET_HEADING, value_name = "POSITION")]
    pub target_position: Option<String>,
    /// Named restore point
    #[arg(long, visible_alias = "restore-point", help_heading = TARGET_HEADING, value_name = "NAME")]
    pub target_name: Option<RestorePointName>,
    /// Recovery point: the latest time up to which the archive is known to be complete on every shard
    #[arg(long, help_heading = TARGET_HEADING)]
    pub latest: bool,
    /// End of each shard's archive; may include more than --latest, but is not causally consistent across shards
    #[arg(long, help_heading = TARGET_HEADING)]
    pub latest_per_shard: bool,
}

impl TargetArgs {
    const fn is_given(&self) -> bool {
        let Self { target_time, target_position, target_name, latest, latest_per_shard } = self;
        target_time.is_some()
            || target_position.is_some()
            || target_name.is_some()
            || *latest
            || *latest_per_shard
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    fn parse(line: &str) -> Command {
        let words = std::iter::once("duramen-restore").chain(line.split(' '));
        Cli::from_words(words.map(Into::into).collect()).unwrap().command.resolve_branch_list()
    }

    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn branch_list_lists_only_without_a_target() {
        for line in ["branch list", "branch ls", "branch list --json --verbose"] {
            let Command::Branch(BranchArgs { command, .. }) = parse(line) else { panic!("{line}") };
            assert!(matches!(command, Some(BranchCommand::List { .. })), "{line}");
        }
        for line in ["list", "ls", "branch --json list", "branch list --branch main"] {
            assert!(matches!(parse(line), Command::List { .. }), "{line}");
        }
        for line in [
            "branch",
            "branch lists",
            "branch list --latest",
            "branch ls --latest-per-shard",
            "branch list --target-time -15m",
            "branch list --target-name point",
            "branch list --target-position 0:1",
        ] {
            assert!(matches!(parse(line), Command::Branch(BranchArgs { command: None, .. })), "{line}");
        }
    }

    #[test]
    fn every_command_has_descriptions_and_valid_examples() {
        duramen_testing::check_help::<Cli>("duramen-restore");
    }
}
