//! The subcommands for clusters, nodes and the archive.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{PlacementCommand, examples};
use crate::connection::timeout;

#[derive(Debug, Clone, Subcommand)]
pub enum ClusterCommand {
    /// Show the state, role and lag of every node.
    #[command(alias = "info", after_help = examples![
        "duramenctl cluster status",
        "duramenctl cluster status --json | jq .healthy",
    ])]
    Status,
    /// Wait until the cluster is healthy.
    ///
    /// A cluster is healthy when every node is up, is a voter, and lags by less than 5 seconds, and no shard is moving. The exit code
    /// is 1 if that doesn't happen in time.
    #[command(after_help = examples![
        "# Wait between two steps of a rolling restart",
        "duramenctl cluster wait-healthy --wait 5m",
        "# Wait until a cluster has grown to five nodes",
        "duramenctl cluster wait-healthy --nodes 5 --wait 10m",
    ])]
    WaitHealthy {
        /// Maximum time to wait.
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = timeout)]
        wait: Duration,
        /// Exact number of nodes that the cluster must have. Without it, a new node that never joins may go unnoticed.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
        nodes: Option<u16>,
    },
    /// Wait until one node has caught up.
    ///
    /// The node that the command contacts must be a voter of its shards, and have the entries that each shard's leader last reported.
    /// A new node must also have replaced the former member at its address. Unlike `wait-healthy`, this succeeds while a minority of the
    /// nodes is down, so it suits a startup probe. The exit code is 1 if the node doesn't catch up in time.
    #[command(after_help = examples!["duramenctl cluster wait-caught-up --wait 5m"])]
    WaitCaughtUp {
        /// Maximum time to wait.
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = timeout)]
        wait: Duration,
    },
    /// Show the role and progress of every replica of every shard.
    #[command(after_help = examples!["duramenctl cluster replicas"])]
    Replicas,
    /// List records that were rescued or possibly lost after a leader failed.
    ///
    /// A leader can acknowledge an append at the `local` level before it is replicated. If the leader then fails, those records exist only
    /// on its disk. The node rescues them when it restarts. Until then, they are listed as possibly lost.
    #[command(after_help = examples![
        "duramenctl cluster rescued",
        "# Stop waiting for node 2, whose disk is lost",
        "duramenctl cluster rescued --give-up 2",
    ])]
    Rescued(RescuedArgs),
    /// Remove a node from the cluster permanently.
    ///
    /// The node can't rejoin, and its number is never reused. With a replication factor, the command first moves the node's shards to the
    /// other nodes, so leave the node running until it has finished.
    #[command(visible_alias = "rm", after_help = examples!["duramenctl cluster remove 3"])]
    Remove(NodeArg),
    #[command(flatten)]
    Placement(PlacementCommand),
    /// Finish an upgrade by activating the newest feature level.
    ///
    /// Until then, the cluster keeps the formats of its previous release, and you can roll back one node at a time. Finalizing can't be
    /// undone: afterwards, older releases can't open the data directories or the archive.
    ///
    /// Every node must be up and run the new release. Also upgrade the machines that run `duramen-restore` and `duramen-archiver` first. The
    /// command works on a single node too, causes no downtime, and is safe to repeat.
    #[command(alias = "finalise", after_help = examples![
        "# Check that every node is ready",
        "duramenctl cluster finalize --dry-run",
        "duramenctl cluster finalize",
    ])]
    Finalize {
        /// Make the checks and show the result, without changing anything.
        #[arg(long)]
        dry_run: bool,
    },
    /// Check that no node has records from before a time on its disk.
    ///
    /// It exits with 1 if a node may have such records, or doesn't respond. Check the archive first, with `duramen-archiver erase --check`.
    #[command(after_help = examples!["duramenctl cluster erasure --before 2027-01-04T12:00:00Z"])]
    Erasure {
        /// Time of the last deletion: RFC 3339, or a relative time such as -76d.
        #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
        before: String,
    },
}

#[derive(Debug, Clone, Copy, Args)]
pub struct RescuedArgs {
    /// Node to stop waiting for, because its disk is lost. Its entries stay in the list, but no longer raise an alert.
    #[arg(long, value_name = "NODE")]
    pub give_up: Option<u64>,
}

#[derive(Debug, Clone, Copy, Args)]
pub struct NodeArg {
    /// Number of the node, as shown by `duramenctl cluster status`.
    #[arg(value_name = "NODE")]
    pub number: u64,
}

#[derive(Debug, Clone, Copy, Subcommand)]
pub enum NodeCommand {
    /// Remove a node from the cluster permanently (the old name of `cluster remove`).
    #[command(hide = true)]
    Leave(NodeArg),
    /// Let a node with a truncated WAL vote again, at the risk of losing acknowledged writes.
    ///
    /// A node whose WAL tail was cut doesn't vote until it has heard from the other nodes. This command makes it stop waiting for the
    /// unreachable ones. The most recent acknowledged writes can be lost, so use it only if those nodes can't be started.
    /// A Kafka transaction may lose a part of its records. `duramen-restore salvage` keeps transactions whole.
    ///
    /// Send the command to the node for which `duramenctl cluster status` reports a cut WAL tail.
    #[command(after_help = examples!["duramenctl node accept-tail-loss --admin node2.example.com:7702"])]
    AcceptTailLoss,
}

#[derive(Debug, Clone, Subcommand)]
pub enum ArchiveCommand {
    /// Show the archive's recovery point, lag and errors.
    #[command(after_help = examples![
        "duramenctl archive status",
        "duramenctl archive status --json | jq .lag_seconds",
    ])]
    Status,
    /// Upload all committed records to the archive, and wait until that is done.
    #[command(after_help = examples!["duramenctl archive flush", "duramenctl archive flush --timeout 30m"])]
    Flush,
    /// Write a snapshot of each shard's state to the archive.
    ///
    /// A restore starts from a snapshot and replays the log after it, so a recent snapshot makes restores faster.
    #[command(after_help = examples!["duramenctl archive snapshot"])]
    Snapshot,
    /// Check that the object store supports every operation that archiving needs.
    #[command(after_help = examples!["duramenctl archive check"])]
    Check,
    /// Write the recovery file of an encrypted archive, from the archive key in a node's memory.
    ///
    /// This works after every key is lost, as long as the node has not been restarted. Anyone with the file and the bucket can read every
    /// record, so store it offline.
    ///
    /// If the node requires tokens, use a full administrator's token, over TLS or loopback. Otherwise, run the command on the node's machine
    /// with --data.
    #[command(after_help = examples![
        "duramenctl archive export-key recovery.json",
        "# On a node that doesn't require tokens, as root or as the node's user",
        "duramenctl archive export-key recovery.json --data /var/lib/duramen",
    ])]
    ExportKey {
        /// File to create, or - for standard output.
        file: PathBuf,
        /// Data directory of the node. The command creates a temporary file there, to prove that you administer the node.
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
    },
}
