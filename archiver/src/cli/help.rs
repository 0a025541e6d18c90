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
  2  invalid usage, or a confirmation was not given; nothing was changed
  6  the KMS is unavailable; try again later";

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
Run this command daily, unless a node hosts the runs (see `duramenctl archive status`). \
Each run advances the retention horizon (the earliest restorable time) by at most two days. A segment is \
deleted a week after a run first finds that no restore needs it, or merges it into a larger one. Without a \
window, every point in time is kept.

Examples:
  # Preview, without changing anything
  duramen-archiver expire --archive s3://bucket/prefix --window 30d
  # Turn expiry on, for a scheduled job
  duramen-archiver expire --archive s3://bucket/prefix --window 30d --delete
  # The daily run, which uses the stored window
  duramen-archiver expire --archive s3://bucket/prefix --delete
  # Turn merging on, for an archive from release 0.3.0 or with create-only nodes
  duramen-archiver expire --archive s3://bucket/prefix --merge --delete
  # Set a window, and leave the daily runs to the nodes
  duramen-archiver expire --archive s3://bucket/prefix --window 30d --hosted --delete
  # The daily run for a bucket with Object Lock
  duramen-archiver expire --archive s3://bucket/prefix --extend-locks --delete
  # Stop the nodes' runs during an incident
  duramen-archiver expire --archive s3://bucket/prefix --pause";

pub(super) const REBUILD: &str = "\
A base lists the merged segments of one shard. This command reads all segments of each shard whose base is missing or corrupt, and \
deletes nothing. Afterwards, run `duramen-restore verify --full`.

Examples:
  duramen-archiver rebuild --archive s3://bucket/prefix --dry-run
  duramen-archiver rebuild --archive s3://bucket/prefix";

pub(super) const REBUILD_IDENTITY: &str = "\
An existing archive.json is never replaced. Afterwards, run `duramen-restore verify --full`.

Examples:
  # An encrypted archive
  duramen-archiver rebuild-identity --archive s3://bucket/prefix --key file:recovery.json
  # A plain archive
  duramen-archiver rebuild-identity --archive s3://bucket/prefix --shards 8";

pub(super) const COPY: &str = "\
Each run copies what the destination lacks, so you can interrupt and repeat it.

With --follow, the destination is a second archive. It can be restored at any time without the source, and nothing that happens to the \
source destroys it. The URL option `profile` gives each side its own AWS profile.

Without --follow, this is a move. The destination can't be used until --finish has succeeded. Archiving pauses from --finish until the \
nodes are restarted with the new URL.

Examples:
  # Keep a second archive in another account
  duramen-archiver copy --follow --archive 's3://east/log?profile=east' --to s3://west/log --listen 127.0.0.1:7704
  # Before a planned switchover, with the nodes stopped
  duramen-archiver copy --follow --once --final --archive 's3://east/log?profile=east' --to s3://west/log
  # The first bucket is lost, and the running nodes shall use the copy
  duramen-archiver copy --detach --archive s3://west/log
  # Move: copy while the nodes run, and repeat until little is left
  duramen-archiver copy --archive s3://old/log --to s3://new/log --to-key file:/etc/duramen/archive.key
  # Switch over, and then restart the nodes with the new URL and key
  duramen-archiver copy --archive s3://old/log --to s3://new/log --to-key file:/etc/duramen/archive.key --finish
  # Before you delete the old archive
  duramen-archiver copy --archive s3://old/log --to s3://new/log --to-key file:/etc/duramen/archive.key --check";

pub(super) const KEY: &str = "\
A key opens the archive until you disable it in the KMS or destroy its file. After a leak, use `copy` to get a new archive key.

Examples:
  duramen-archiver key generate /etc/duramen/archive.key
  duramen-archiver key list --archive s3://bucket/prefix";

pub(super) const KEY_GENERATE: &str = "\
Only the file's owner can read it, and an existing file is never replaced. Keep it outside the data directory and the archive.

Examples:
  duramen-archiver key generate /etc/duramen/archive.key";

pub(super) const KEY_LIST: &str = "\
This needs no key. If one is given, the command fails unless that key opens the archive. The other keys are not tried.

Examples:
  duramen-archiver key list --archive s3://bucket/prefix";

pub(super) const KEY_ADD: &str = "\
To rotate, add the new key, restart the nodes with it, run a restore drill, and then retire the old key. No data is rewritten.

A key that was added before the nodes' key doesn't count as a spare. If you keep such a key, add it again.

Examples:
  duramen-archiver key add file:new.key --archive s3://bucket/prefix --key file:old.key";

pub(super) const KEY_RETIRE: &str = "\
This needs another key that works. It doesn't lock out anyone who has the retired key, and `key add` undoes it.

Examples:
  duramen-archiver key retire file:old.key --archive s3://bucket/prefix --key file:new.key
  # Every copy of the recovery file is lost
  duramen-archiver key retire recovery-file --archive s3://bucket/prefix --key file:new.key";

pub(super) const KEY_EXPORT: &str = "\
Anyone with the file and the bucket can read every record, so store it offline. It stays valid when keys are rotated.

Examples:
  duramen-archiver key export recovery.json --archive s3://bucket/prefix --key file:/etc/duramen/archive.key";

pub(super) const COMPLETIONS: &str = "\
Examples:
  duramen-archiver completions bash > ~/.local/share/bash-completion/completions/duramen-archiver
  duramen-archiver completions fish > ~/.config/fish/completions/duramen-archiver.fish";

pub(super) const VERSION: &str = "\
Examples:
  duramen-archiver version";

pub(super) const ERASE: &str = "\
Rewrites every segment that has records which were deleted, trimmed or compacted before the retention horizon. \
The first run a day later deletes the old segments. Check the nodes too, with `duramenctl cluster erasure`.

Examples:
  # Give up all restores to times before noon, and erase what was deleted by then
  duramen-archiver erase --archive s3://bucket/prefix --before 2027-01-04T12:00:00Z
  # A day later, unless the daily run has done it
  duramen-archiver erase --archive s3://bucket/prefix --yes
  # Check the result
  duramen-archiver erase --archive s3://bucket/prefix --check --before 2027-01-04T12:00:00Z --stream default/customers";
