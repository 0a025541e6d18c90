//! A node's network interfaces.
//!
//! [`listener`] accepts connections on the client port and the admin port. Each request passes `edge`, which authenticates it, and then
//! goes to `grpc`, `http` or `admin`. These reach the node only through the request's `Guard`.
//!
//! A connection to a Kafka port is authenticated once, and `kafka` translates its requests.

mod admin;
mod browser;
mod console;
mod edge;
mod grpc;
mod http;
mod kafka;
pub mod listener;
pub mod profile;
mod request;
mod warnings;

pub use http::openapi;
