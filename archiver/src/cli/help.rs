//! The text that follows the options in the help of each command. clap wraps it, so each paragraph is one line.

pub(super) const MAIN: &str = "\
A running node uploads its own data, and doesn't need this tool.

Examples:
  # Show what a retention window of 30 days would delete
  duramen-archiver expire --archive s3://bucket/prefix --window 30d
  # Upload the unarchived records of a stopped node
  duramen-archiver run --archive s3://bucket/prefix --data /var/lib/duramen
  # Object store options go in the URL's query
  duramen-archiver orphans --archive 's3://bucket/prefix?endpoint=http://127.0.0.1:9000'

Exit codes:
  0  success
  1  failure; it is safe to run the command again, and nothing is archived twice
  2  invalid usage, or a confirmation was not given; nothing was changed";

pub(super) const RUN: &str = "\
Afterwards, a restore with --latest includes all the node's records. This command is only for a single node, not for a cluster member.

Examples:
  duramen-archiver run --archive s3://bucket/prefix --data /var/lib/duramen";

pub(super) const ORPHANS: &str = "\
An interrupted upload can leave an orphaned segment. Stop every node that writes to the branch before you use --delete.

Examples:
  duramen-archiver orphans --archive s3://bucket/prefix
  duramen-archiver orphans --archive s3://bucket/prefix --branch main --delete";

pub(super) const EXPIRE: &str = "\
Run this command daily. Each run advances the retention horizon (the earliest restorable time) by at most two days. A segment is \
deleted a week after a run first finds that no restore needs it.

Examples:
  # Preview, without changing anything
  duramen-archiver expire --archive s3://bucket/prefix --window 30d
  # Turn expiry on
  duramen-archiver expire --archive s3://bucket/prefix --window 30d --delete
  # The daily run, which uses the stored window
  duramen-archiver expire --archive s3://bucket/prefix --delete";

pub(super) const COMPLETIONS: &str = "\
Examples:
  duramen-archiver completions bash > ~/.local/share/bash-completion/completions/duramen-archiver
  duramen-archiver completions fish > ~/.config/fish/completions/duramen-archiver.fish";

pub(super) const VERSION: &str = "\
Examples:
  duramen-archiver version";
