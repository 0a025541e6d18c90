//! The `duramen` binary as a library: its command line and demo, and what a program needs to embed a node.

#[macro_use(eprint, eprintln)]
extern crate duramen_text;

pub mod cli;
mod cloudwatch;
mod demo;
mod doctor;
mod mirror;
mod peer_check;
mod reload;
mod service_manager;

pub use duramen_node::{
    Encoder, Environment, Extent, Failure, LogDriver, NO_TIMESTAMP, Node, PendingAppend, ReadSession,
    StartError, StartupStatus, api, config, status,
};
pub use duramen_server::{listener as server, profile};

/// A node's logs, metrics and traces.
pub mod telemetry {
    // Shadows the telemetry library's constant, which doesn't have the commit of this checkout.
    pub use duramen_build_info::COMMIT;
    pub use duramen_telemetry::*;
}
