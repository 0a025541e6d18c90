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
    StartError, api, config, status, telemetry,
};
use duramen_node::{access, archive, call, index, shard, shell, time, tls};
