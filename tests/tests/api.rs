//! Clients of the gRPC, HTTP and Kafka interfaces: reads, retention, export and import.

mod cold_read;
mod console;
mod export_import;
mod fuzz_targets;
mod kafka;
mod proxies;
mod retention;
mod topics;
