//! Kafka transactions (`docs/internals/transactions.md`).
//!
//! | Module | Job |
//! | --- | --- |
//! | `rules` | the coordinator's state machine, without a clock or I/O |
//! | `coordinator` | runs it for the ids of the shards that this node leads |
//! | `participant` | commits steps in a shard, and reports its part of a transaction |
//! | `calls` | the messages between the two |
//! | `resolver` | asks for the outcomes of open transactions, so that none hangs |
//! | `lost_markers` | writes the markers again that `cluster recover` has lost |
//! | `housekeeping` | writes pages of aborted ranges, and forgets unused ids |
//! | `listing` | describes and aborts transactions for operators |

mod calls;
mod coordinator;
mod housekeeping;
pub mod listing;
pub mod lost_markers;
mod participant;
mod resolver;
mod rules;

use std::sync::Arc;
use std::time::Duration;

use duramen_replication::time::Age;
use duramen_streams::topics::lookup::Directory;
use duramen_types::transaction::ProducerEpoch;

pub use self::calls::{Writer, commit_steps};
use self::coordinator::TransactionCoordinator;
use self::participant::Participants;
use self::resolver::Resolver;
pub use self::rules::{Confirmations, Request};

/// The version of the transaction protocol. In version 2 (KIP-890), writes join a transaction by themselves, and each end raises the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Protocol {
    Version1,
    Version2,
}

/// The transactional producer that a client claims to be.
#[derive(Debug, Clone, Copy)]
pub struct ProducerRef<'a> {
    pub transactional_id: &'a str,
    pub producer: ProducerEpoch,
    pub protocol: Protocol,
}

/// Which records and offsets a consumer gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Isolation {
    ReadUncommitted,
    ReadCommitted,
}

#[derive(Debug)]
pub struct Transactions {
    directory: Arc<Directory>,
    pub coordinator: Arc<TransactionCoordinator>,
    participants: Arc<Participants>,
}

impl Transactions {
    pub(super) fn new(directory: Arc<Directory>, max_timeout: Duration) -> Self {
        Self {
            coordinator: Arc::new(TransactionCoordinator::new(directory.clone(), max_timeout)),
            participants: Arc::new(Participants::new(directory.clone())),
            directory,
        }
    }

    pub(super) fn register_calls(&self) {
        let handlers = &self.directory.cluster.router.handlers;
        handlers.register(&self.coordinator, TransactionCoordinator::serve_ticket);
        handlers.register(&self.coordinator, TransactionCoordinator::serve_outcomes);
        handlers.register(&self.coordinator, TransactionCoordinator::serve_abort);
        handlers.register(&self.participants, Participants::serve_collect);
        handlers.register(&self.participants, Participants::serve_steps);
    }

    /// Writes the markers that a crash or a restore has left missing, and aborts the transactions that have timed out meanwhile.
    /// A single node calls it before it serves clients, because a disk snapshot may lack a part of such a transaction.
    pub async fn recover(&self) {
        tokio::select! {
            biased;
            () = Resolver::new(&self.directory).run_once() => {}
            () = self.participants.run() => {}
        }
    }

    /// Runs the background jobs. It never returns.
    pub async fn run(&self, age: Age) {
        futures::join!(
            self.participants.run(),
            self.coordinator.send_markers(),
            Resolver::new(&self.directory).run(),
            housekeeping::write_pages(&self.directory),
            housekeeping::forget_ids(&self.directory, &self.coordinator, age),
        );
    }
}
