//! The text that follows the options in the help of each command. clap wraps it, so each paragraph is one line.

pub(super) const MAIN: &str = "\
Use duramenctl to append, read and administer; duramen-restore to restore from the archive; and duramen-archiver to expire old archive data.

Examples:
  # See backup and recovery in action, without any setup
  duramen demo
  # Run a node that archives to a local directory
  duramen serve --data ./data --archive ./archive

Exit codes:
  0  success, including a graceful shutdown
  1  failure
  2  invalid configuration or command line; nothing was started
  3  doctor found a problem that must be fixed before a node can start";

pub(super) const SERVE: &str = "\
Flags override environment variables, which override the configuration file. The name in parentheses is the setting that a flag sets. \
All settings are described in docs/reference/configuration.md.

Examples:
  duramen serve --data ./data --archive ./archive
  duramen serve --data /var/lib/duramen --archive s3://bucket/prefix --set archive.segment_age=10s
  # Back up a Kafka cluster
  duramen serve --data ./data --archive s3://bucket/kafka --mirror client.properties
  # Check a configuration file without starting a node
  duramen serve --config /etc/duramen/duramen.toml --validate";

pub(super) const DEMO: &str = "\
The demo appends records, deletes a stream, recovers the stream, deletes the node's data directory, and rebuilds the node from the \
archive. It prints the equivalent shell commands for each step.

Examples:
  duramen demo
  # Undo the mistakes yourself, in the web console
  duramen demo --ui
  # Use your own records, and keep the files to experiment with
  duramen demo --input orders.jsonl --stream-field shop --keep ./demo";

pub(super) const DOCTOR: &str = "\
The check needs no archive, and doesn't change any data. The exit code is 3 if a problem must be fixed before a node can start.

With --peers, run it on all new machines at the same time, as the node's user. It takes the node's place on the peer port. Running nodes \
respond to it too.

Examples:
  duramen doctor --data /var/lib/duramen
  duramen doctor --peers --config /etc/duramen/duramen.toml";

pub(super) const COMPLETIONS: &str = "\
Examples:
  duramen completions bash > ~/.local/share/bash-completion/completions/duramen
  duramen completions fish > ~/.config/fish/completions/duramen.fish";

pub(super) const VERSION: &str = "\
Examples:
  duramen version";
