//! The subcommands for Kafka transactions.

use clap::Subcommand;

use super::examples;

#[derive(Debug, Subcommand)]
pub enum TransactionCommand {
    /// List the open transactions, starting with the oldest.
    #[command(visible_alias = "ls", after_help = examples!["duramenctl transaction list"])]
    List,
    /// Abort an open transaction in all of its partitions, and fence its producer.
    ///
    /// Its records are never delivered. If Flink has checkpointed them already, it doesn't write them again.
    #[command(after_help = examples!["duramenctl transaction abort billing-7"])]
    Abort {
        /// Transactional id of the producer.
        id: String,
        /// Don't ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
}
