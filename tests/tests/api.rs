//! Clients of the gRPC and HTTP interfaces: reads, retention, export and import.

mod cold_read;
mod export_import;
mod fuzz_targets;
mod proxies;
mod retention;
mod topics;
