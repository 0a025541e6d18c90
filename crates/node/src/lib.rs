//! A node without its interfaces: what these call, and what a node is configured by and tells of itself.

pub mod access;
pub mod api;
pub mod archive;
pub mod call;
pub mod config;
mod cron;
pub mod index;
mod node;
pub mod peers;
pub mod shard;
pub mod shell;
pub mod status;
pub mod telemetry;
pub mod time;
pub mod tls;

pub use node::{
    Encoder, Environment, Extent, Failure, LogDriver, NO_TIMESTAMP, Node, PendingAppend, Position,
    ReadSession, StartError, StartupStatus, has_had_peers,
};

#[cfg(test)]
mod golden {
    //! The golden files of what only a node reads (`tests/golden`); their tests are beside the formats.

    use duramen_golden::{Counting, Golden, golden};

    #[global_allocator]
    static ALLOCATOR: Counting = Counting;

    pub const GOLDEN: Golden = golden!();

    /// Makes a CRC-32 at the end true again.
    pub fn mend(bytes: &mut Vec<u8>) {
        bytes.truncate(bytes.len().saturating_sub(4));
        let crc = crc32fast::hash(bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
    }
}
