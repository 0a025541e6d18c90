//! A node without its network interfaces: the operations that gRPC, HTTP and embedding programs call.
//!
//! [`Node`] is a facade over components that each own their state. A module imports only those of its own row and of later rows,
//! which a test checks.
//!
//! | Modules | Job |
//! | --- | --- |
//! | `access`, `compat` | the released paths of items that have moved |
//! | `shutdown`, `startup`, `guard` | the node's life cycle, and authorisation of each request |
//! | `node` | the facade |
//! | `stream_restore`, `stream_history` | restores of single streams, and the events that show which time to restore |
//! | `mirror` | the stored state of mirrors, whose process contacts Kafka |
//! | `compaction` | the passes of key compaction |
//! | `health` | the health checks and the status page |
//! | `kafka` | consumer groups, and the other semantics of the Kafka protocol |
//! | `finalize`, `gauges`, `retention`, `cursors`, `reserved_streams`, `certificates` | jobs on top of the data path |
//! | `search`, `decoding`, `activity` | finding records during an incident |
//! | `topics` | streams with several partitions |
//! | `bulk_appends`, `append`, `read` | the data path |
//! | `access_control` | authentication, quotas and the audit trail |
//! | `catalog` | tenants, streams and producers |
//! | `cluster` | membership, leadership, self-checks and peer requests |
//! | `router` | calls to the shards that this node lacks |
//! | `corruption`, `pin`, `local`, `history`, `archiving`, `shard_map`, `query`, `tasks` | the resources that all components share |
//! | `environment`, `errors`, `failure`, `call`, `shell` | the machine that a node runs on, errors, and the call that a task serves |
//! | `placement`, `positions` | rules without I/O: where shards belong, and whether a consumer's position is still valid |

pub mod access;
mod access_control;
mod activity;
mod append;
pub mod archiving;
mod bulk_appends;
pub mod call;
mod catalog;
mod certificates;
mod cluster;
mod compaction;
mod compat;
mod corruption;
mod cursors;
mod decoding;
mod environment;
mod errors;
mod failure;
mod finalize;
mod gauges;
#[cfg(test)]
mod golden_requests;
mod guard;
mod health;
mod history;
pub mod kafka;
mod local;
mod mirror;
mod node;
mod pin;
mod placement;
mod positions;
mod query;
mod read;
mod reserved_streams;
mod retention;
mod router;
mod search;
mod shard_map;
pub mod shell;
mod shutdown;
mod startup;
mod stream_history;
mod stream_restore;
mod tasks;
mod topics;

#[doc(hidden)]
pub use compat::*;
#[doc(no_inline)]
pub use duramen_api::{self as api, Encoder, NO_TIMESTAMP, status};
#[doc(no_inline)]
pub use {duramen_config as config, duramen_telemetry as telemetry};

pub use self::append::PendingAppend;
pub use self::cluster::PlacementChange;
pub use self::cluster::{Position, has_had_peers};
pub use self::environment::{Environment, LogDriver};
pub use self::failure::Failure;
pub use self::node::Node;
pub use self::positions::ReadOrigin;
pub use self::read::{Extent, ReadSession, ViewRequest};
pub use self::startup::{StartError, StartupStatus};

#[cfg(test)]
mod golden {
    //! The golden files in `tests/golden`. Their tests are beside the formats.

    use duramen_golden::{Golden, golden};

    pub const GOLDEN: Golden = golden!();
}
