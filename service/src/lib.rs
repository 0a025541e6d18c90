//! The `duramen` program: a node's interfaces, its command line and its demo.

mod admin;
pub mod cli;
mod cloudwatch;
mod demo;
mod doctor;
mod edge;
mod grpc;
mod http;
pub mod profile;
mod reload;
pub mod server;
mod service_manager;

pub use duramen_node::{
    Encoder, Environment, Extent, Failure, LogDriver, NO_TIMESTAMP, Node, PendingAppend, ReadSession,
    StartError, StartupStatus, api, config, status,
};
use duramen_node::{access, archive, call, index, shard, shell, time, tls};

/// A node's logs, metrics and traces.
pub mod telemetry {
    // Takes the place of the node library's constant, which doesn't know the checkout's commit.
    pub use duramen_build_info::COMMIT;
    pub use duramen_node::telemetry::*;
}
