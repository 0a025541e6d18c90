//! A node's shards: where they are, how the cluster keeps them available, and how they are archived.
//!
//! **This crate is internal.** Its items may change in any release, except for those that `duramen-node` re-exports.
//!
//! A module imports only those of its own row and of later rows, which a test checks.
//!
//! | Modules | Job |
//! | --- | --- |
//! | `catalog` | tenants, streams and producers |
//! | `cluster` | membership, leadership, self-checks and peer requests |
//! | `router` | calls to the shards that this node lacks |
//! | `corruption`, `pin`, `local`, `history`, `archiving`, `shard_map`, `query`, `tasks` | the resources that all components share |
//! | `environment`, `errors`, `failure`, `call`, `shell` | the machine that a node runs on, errors, and the call that a task serves |
//! | `placement`, `positions` | rules without I/O: where shards belong, and whether a consumer's position is still valid |

#![allow(rustdoc::private_intra_doc_links, reason = "an internal crate is read with its private items")]

pub mod archiving;
pub mod call;
pub mod catalog;
pub mod cluster;
pub mod corruption;
pub mod environment;
pub mod errors;
pub mod failure;
pub mod history;
pub mod local;
pub mod pin;
pub mod placement;
pub mod positions;
pub mod query;
pub mod router;
pub mod shard_map;
pub mod shell;
pub mod tasks;

#[cfg(test)]
mod golden {
    //! The golden files in `tests/golden`. Their tests are beside the formats.

    use duramen_golden::{Golden, golden};

    pub const GOLDEN: Golden = golden!();
}
