//! Typed questions about a shard's state, for code that doesn't run on that shard's replica.
//!
//! A query's response borrows nothing. [`States`] evaluates it on the local replica, or on an excerpt from a node that has the shard. So a
//! query about a stream may read only what [`Selection::Stream`] covers. The queries that only one module asks are defined in that module.
//!
//! An operation that must run on the shard's replica, such as an append or a leader's job, uses [`Shard::local_state`] instead.
//!
//! [`States`]: crate::cluster::States
//! [`Selection::Stream`]: duramen_state::Selection::Stream
//! [`Shard::local_state`]: duramen_replication::shard::Shard::local_state

pub mod compaction;
pub mod meta;
pub mod stream;
pub mod topic;

use duramen_api::StreamRef;
use duramen_state::ShardState;

/// A question about a whole shard.
pub trait ShardQuery {
    type Response: 'static;

    fn evaluate(&self, state: &ShardState) -> Self::Response;
}

/// A question about a stream's name, which also selects the shard. The stream need not exist.
pub trait StreamQuery {
    type Response: 'static;

    fn evaluate(&self, state: &ShardState, stream: &StreamRef) -> Self::Response;
}
