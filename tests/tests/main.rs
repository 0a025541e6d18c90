//! The end-to-end tests, one program: it links once, and what waits for processes waits together.

mod api;
mod archive;
mod cli;
mod cluster;
mod compatibility;
mod docs;
mod embedded;
mod observability;
mod packaging;
mod process;
mod recovery;
mod security;
