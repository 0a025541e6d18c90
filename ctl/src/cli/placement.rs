//! The subcommands of `cluster` that change the placement of shards.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, Subcommand};

use super::admin::NodeArg;
use super::examples;
use crate::connection::timeout;

#[derive(Debug, Clone, Subcommand)]
pub enum PlacementCommand {
    /// Set the replication factor, so that more nodes add capacity.
    ///
    /// Each shard then lives on only that many nodes, which are spread over the zones of the running nodes. The cluster needs an archive and
    /// feature level 3. It can change between 3 and 5 later, but can't return to having every shard on every node.
    #[command(after_help = examples!["duramenctl cluster set-replicas 3 --dry-run", "duramenctl cluster set-replicas 3"])]
    SetReplicas {
        /// Number of nodes that have each shard.
        #[arg(value_name = "FACTOR", value_parser = PossibleValuesParser::new(["3", "5"]).try_map(|text| text.parse::<u8>()))]
        replicas: u8,
        #[command(flatten)]
        plan: DryRun,
    },
    /// Move all shards away from a node, and wait until that is done.
    ///
    /// The node stays a member, and still forwards requests. If the command is interrupted, the drain continues.
    #[command(after_help = examples!["duramenctl cluster drain 7", "# Let the node have shards again", "duramenctl cluster drain 7 --cancel"])]
    Drain {
        #[command(flatten)]
        node: NodeArg,
        /// End the drain, or an unfinished removal.
        #[arg(long)]
        cancel: bool,
        /// Drain every node in this node's zone, and relax the zone limit if the other zones need that.
        #[arg(long, conflicts_with = "cancel")]
        whole_zone: bool,
        #[command(flatten)]
        plan: DryRun,
    },
    /// Start no shard moves for some time, such as during the maintenance of a node.
    ///
    /// No dead node is replaced meanwhile. Running moves finish.
    #[command(after_help = examples!["duramenctl cluster pause-moves --for 2h"])]
    PauseMoves {
        /// Length of the pause, up to 7 days.
        #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = timeout)]
        duration: Duration,
    },
    /// End a pause of the shard moves.
    #[command(after_help = examples!["duramenctl cluster resume-moves"])]
    ResumeMoves,
    /// Swap busy shards with idle ones, once.
    ///
    /// The cluster balances the number of shards by itself, but not their load. Run this under typical traffic.
    #[command(after_help = examples!["duramenctl cluster rebalance --by-load --dry-run"])]
    Rebalance {
        /// Balance the bytes that the nodes write, as measured for ten seconds.
        #[arg(long, required = true)]
        by_load: bool,
        #[command(flatten)]
        plan: DryRun,
    },
    /// Continue the shards that have lost their majority, at the risk of losing acknowledged writes.
    ///
    /// Use it only if the lost nodes can't be started again, and power them off first. Each affected shard continues from its best
    /// remaining replica, or from the archive. The other shards keep serving. If the command is interrupted, run it again.
    #[command(after_help = examples!["duramenctl cluster recover --lost 7,12 --dry-run", "duramenctl cluster recover --lost 7,12"])]
    Recover {
        /// Numbers of the nodes that can never return, separated by commas.
        #[arg(long, value_name = "NODES", required = true, value_delimiter = ',')]
        lost: Vec<u64>,
        /// Skip the confirmation.
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        plan: DryRun,
    },
}

#[derive(Debug, Clone, Copy, Args)]
pub struct DryRun {
    /// Make the checks and show the plan, without changing anything.
    #[arg(long)]
    pub dry_run: bool,
}
