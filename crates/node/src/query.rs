//! Typed questions about a shard's state, for code that doesn't run on that shard's replica.
//!
//! A query is plain data, and its response borrows nothing, so both could be sent to a node that has the shard. [`ShardMap`] evaluates them.
//! A query sees the applied state without a read barrier. The queries that only one module asks are defined in that module.
//!
//! An operation that must run on the shard's replica, such as an append or a leader's job, uses [`Shard::local_state`] instead.
//!
//! [`ShardMap`]: crate::shard_map::ShardMap
//! [`Shard::local_state`]: duramen_replication::shard::Shard::local_state

pub(crate) mod compaction;
pub(crate) mod meta;
pub(crate) mod stream;
pub(crate) mod topic;

use duramen_api::StreamRef;
use duramen_state::ShardState;

/// A question about a whole shard.
pub(crate) trait ShardQuery {
    type Response: 'static;

    fn evaluate(&self, state: &ShardState) -> Self::Response;
}

/// A question about a stream's name, which also selects the shard. The stream need not exist.
pub(crate) trait StreamQuery {
    type Response: 'static;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response;
}
