//! The text that follows the options in the help of each command. clap wraps it, so each paragraph is one line.

pub(super) const MAIN: &str = "\
This tool needs only the archive, not a running node. A restore never overwrites data: it creates a new branch.

A TIME is RFC 3339 with a time zone (2026-11-21T14:29:59Z), relative to now (-15m, -1h30m), or microseconds since 1970.

Examples:
  # Show what can be restored
  duramen-restore list --archive s3://bucket/prefix
  # Take the cluster back in time, with the archive in DURAMEN_ARCHIVE
  duramen-restore cluster --as-of -15m
  # Create a separate branch at that time instead
  duramen-restore branch before-the-incident --as-of -15m
  # Download a branch into a data directory
  duramen-restore hydrate --to /var/lib/duramen --latest
  # Restore the backup of a Kafka cluster into a new one
  duramen-restore kafka new.properties '*' --acls

Exit codes:
  0  success
  1  failure
  2  invalid usage, or the branch is ambiguous and --branch is needed; nothing was changed
  3  data is corrupt or missing; for cluster, repair and salvage, entries were lost or corruption remains
  4  the archive does not cover the target, or is not known to be complete up to the target
  5  the branch, stream, restore point, hold or archive does not exist
  6  the object store is unreachable or throttling; try again later";

pub(super) const LIST: &str = "\
Examples:
  duramen-restore list --archive s3://bucket/prefix
  # An archive in a local directory, with details for each shard
  duramen-restore list --archive ./archive --verbose
  # An archive on an S3-compatible server such as MinIO
  duramen-restore list --archive s3://bucket/prefix --endpoint http://127.0.0.1:9000";

pub(super) const PLAN: &str = "\
Examples:
  duramen-restore plan --target-time -15m
  # Save a plan, and later restore to exactly that position
  duramen-restore plan --latest --json > plan.json
  duramen-restore branch planned --target-position @plan.json";

pub(super) const CLUSTER: &str = "\
The command creates a branch that replaces the current one. Running nodes restart and move their files aside, and empty nodes join them. \
Nothing is deleted, and another restore undoes this one. With --branch, the target is on that branch, and its current successor is replaced, \
unless --replacing names another branch.

The exit code is 0 once every shard accepts appends. It is 1 after --wait, and the same command then resumes waiting. It is 3 if the old \
cluster wrote something too late that the restored one should have.

Examples:
  duramen-restore cluster --as-of 2027-01-04T14:29:59Z
  duramen-restore cluster --restore-point before-deploy --dry-run
  # Go back to a kept point in time
  duramen-restore cluster --branch year-end --latest --replacing main
  # After the loss of all disks, without a prompt
  duramen-restore cluster --latest --confirm main";

pub(super) const BRANCH: &str = "\
Without a subcommand, this command creates a branch, like `branch create`.

Examples:
  duramen-restore branch before-the-incident --target-time 2026-11-21T14:29:59Z
  duramen-restore branch list
  duramen-restore branch delete wrong-time";

pub(super) const BRANCH_CREATE: &str = "\
A node that starts on the new branch with an empty data directory reads older records from the archive.

Examples:
  duramen-restore branch create before-the-incident --target-time 2026-11-21T14:29:59Z
  duramen-restore branch create year-end --target-name year-end --keep
  duramen-restore branch create rollback --target-name before-deploy --dry-run";

pub(super) const BRANCH_LIST: &str = "\
Examples:
  duramen-restore branch list --archive s3://bucket/prefix";

pub(super) const BRANCH_DELETE: &str = "\
This command only marks the branch. Archive expiry later deletes the segments that no other branch needs: after a week if no cluster ever \
owned the branch, and otherwise after the retention window and a week. The name can't be used again.

Stop the branch's nodes first. The branch that restores use by default can't be deleted. Use the credentials of archive expiry.

Examples:
  duramen-restore branch delete wrong-time --dry-run
  # Delete a branch that a cluster has owned, without a prompt
  duramen-restore branch delete staging --confirm staging";

pub(super) const BRANCH_UNDELETE: &str = "\
The exit code is 4 if a segment that the branch needs has expired. Use the credentials of archive expiry.

Examples:
  duramen-restore branch undelete staging";

pub(super) const DRILL: &str = "\
A drill restores into a private subdirectory of --scratch, starts an isolated node on it, and compares every stream and cursor with the \
archive. It then stores its report in the archive and removes the scratch data. It creates no branch.

Without a target, drills alternate between the recovery point and a random earlier time. After a failure, the same target is tried again.

With --sample, the node founds a cluster restore that exists only in its memory, and the drill measures the time until every shard accepts \
appends. That works for an archive of any size. A sample neither clears a failed drill nor counts as a passed one.

The exit code is 3 if an object is corrupt or missing, or if the restored node differs from the archive.

Examples:
  duramen-restore drill --scratch /var/tmp
  # Measure the recovery time of a large archive
  duramen-restore drill --scratch /var/tmp --sample 1GiB
  # Check that the restore would fit the disk
  duramen-restore drill --scratch /mnt/spare --latest --dry-run";

pub(super) const HYDRATE: &str = "\
If the restore is interrupted, run the same command again to resume it.

Examples:
  # Rebuild a node that has lost its disk
  duramen-restore hydrate --to /var/lib/duramen --latest --replace
  # Restore to 15 minutes ago
  duramen-restore hydrate --to /var/lib/duramen --target-time -15m
  # Make a copy that doesn't affect later restores
  duramen-restore hydrate --to /var/tmp/copy --latest --copy";

pub(super) const VERIFY: &str = "\
The exit code is 3 if an object is corrupt or missing.

Examples:
  duramen-restore verify
  # Read every byte that was archived since the last clean full verification
  duramen-restore verify --full --since";

pub(super) const SHOW: &str = "\
Examples:
  duramen-restore show branches/main.json
  duramen-restore show main/shard-0001/manifest/00000000000000000000";

pub(super) const CHECK: &str = "\
The check writes one small object under checks/, and deletes it if the credentials allow that.

Examples:
  duramen-restore check --archive s3://bucket/prefix";

pub(super) const HOLD: &str = "\
A restore creates a hold when it starts, and releases the hold when it finishes. An abandoned hold expires automatically.

Examples:
  duramen-restore hold list";

pub(super) const HOLD_LIST: &str = "\
Examples:
  duramen-restore hold list --archive s3://bucket/prefix";

pub(super) const HOLD_RELEASE: &str = "\
Examples:
  duramen-restore hold release 3f2b8c1e-7a54-4d09-b6e3-5c1d9a0f4e72";

pub(super) const REPAIR: &str = "\
This command is only for a single node. In a cluster, replace the node instead. The corrupt WAL is moved aside, not deleted.

Examples:
  duramen-restore repair --data /var/lib/duramen --dry-run
  duramen-restore repair --data /var/lib/duramen";

pub(super) const SALVAGE: &str = "\
First power off the lost nodes, stop the survivors, and bring the survivors' data directories to one machine. The command doesn't \
change those directories or their branch. If it is interrupted, run it again.

Exit code 3 with a report means that some entries were lost to corruption, and that the rest was salvaged.

Examples:
  duramen-restore salvage --to /var/lib/duramen --from /mnt/node-2 --from /mnt/node-5 --dry-run
  duramen-restore salvage --to /var/lib/duramen --from /mnt/node-2 --from /mnt/node-5
  duramen-restore salvage --to /tmp/for-export --from /mnt/node-2 --copy";

pub(super) const COMPLETIONS: &str = "\
Examples:
  duramen-restore completions bash > ~/.local/share/bash-completion/completions/duramen-restore
  duramen-restore completions fish > ~/.config/fish/completions/duramen-restore.fish";

pub(super) const VERSION: &str = "\
Examples:
  duramen-restore version";
