//! The end-to-end tests. They form one binary, so they are linked once and wait for their child processes in parallel.

mod api;
mod archive;
mod cli;
mod cluster;
mod compatibility;
mod docs;
mod embedded;
mod encryption;
mod observability;
mod packaging;
mod process;
mod recovery;
mod security;
mod tables;
