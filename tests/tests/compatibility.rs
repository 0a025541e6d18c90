//! Stored data, binaries and Rust paths of earlier releases.

mod mixed_releases;
mod newer_archive;
mod released;
mod scripts;
