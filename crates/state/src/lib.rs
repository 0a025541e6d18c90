//! The pure, deterministic state machine of a shard: entries in, offsets and outcomes out.
//!
//! The node uses it to apply the Raft log. The archiver and the restore tool use it to replay entries from their heads alone
//! ([`duramen_types::EntryHead`]), without reading any batch. The same entries in the same order produce the same state, the same outcomes
//! and the same bytes from [`ShardState::encode`] on every machine.
//!
//! It uses no clock, no randomness and no I/O. A rejected operation (a failed condition, an unknown stream) yields a [`Rejection`], which
//! is part of the history like any other outcome. An [`ApplyError`] means that the entries are not a valid log of the shard.

mod append;
mod catalog;
mod compaction;
mod disagreement;
mod downtime;
mod excerpt;
mod journal;
mod kafka;
mod layout;
mod limits;
mod lineage;
mod mirror;
mod needed_offsets;
mod outcome;
mod record_ages;
mod references;
mod rescue;
mod restore;
mod shard;
mod snapshot;
mod stream;
mod transactions;
mod unlisted_offsets;
mod window;

pub use compaction::{Compaction, Image};
pub use disagreement::{Disagreement, DisagreementKind, find_disagreements};
pub use downtime::Downtime;
pub use excerpt::Selection;
pub use journal::{Change, Event, Journal};
pub use kafka::{
    CommitMetadata, EpochHistory, Epochs, Groups, KafkaProducers, KafkaState, StoredGroup, Topics,
};
pub use layout::Layout;
pub use limits::{
    KAFKA_PRODUCER_GRACE, MAX_COMMIT_METADATA_BYTES_PER_STREAM, MAX_CURSORS_PER_STREAM,
    MAX_EPOCHS_PER_STREAM, MAX_GROUP_BYTES_PER_SHARD, MAX_GROUPS_PER_SHARD, MAX_JOURNAL_EVENTS,
    MAX_KAFKA_PRODUCERS_PER_SHARD, MAX_PAST_WINDOWS, MAX_PRODUCERS_PER_STREAM, MAX_RESTORE_POINTS,
    MAX_STREAMS_PER_SHARD, MAX_TENANTS, MAX_TRANSACTIONAL_IDS_PER_SHARD, PRODUCER_EXPIRY,
    PRODUCERS_FORGOTTEN_AT_ONCE, REMEMBERED_BATCHES,
};
#[doc(hidden)]
pub use lineage::{Cancellations, Lineage, Origin, Swap};
#[doc(hidden)]
pub use mirror::TopicCopies;
pub use mirror::{MirroredPartition, Mirrors};
pub use needed_offsets::NeededOffsets;
pub use outcome::{Applied, ApplyError, BatchOutcome, ControlResult, Rejection};
pub use references::{Reference, References};
pub use restore::{Restore, Restores};
pub use shard::ShardState;
pub use stream::{Cursor, ProducerState, RememberedBatch, Stream};
pub use transactions::{
    Decisions, LastDecision, LateCommits, Links, OpenTransaction, OpenTransactions, Participant, Settlement,
    Transactions, Verdict,
};
pub use unlisted_offsets::find_unlisted_offsets;
pub use window::{Rescued, Window, WindowState};

#[cfg(test)]
mod tests;
