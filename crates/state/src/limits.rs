//! Limits on the size of one shard's state. They are part of the state machine, so changing one requires a new format version.

use std::time::Duration;

/// The maximum number of live streams in one shard. Streams created by rescues may exceed it.
pub const MAX_STREAMS_PER_SHARD: usize = 1_000_000;
/// The maximum number of cursors per stream.
pub const MAX_CURSORS_PER_STREAM: usize = 10_000;
/// The maximum number of producers that a stream remembers. One more evicts the producers that have been idle longest.
pub const MAX_PRODUCERS_PER_STREAM: usize = 1_000;
/// How many producers are evicted when a stream exceeds [`MAX_PRODUCERS_PER_STREAM`].
pub const PRODUCERS_FORGOTTEN_AT_ONCE: usize = 100;
/// How many batches a stream remembers per producer to detect duplicates. Kafka remembers the same number.
pub const REMEMBERED_BATCHES: usize = 5;
/// How long an idle producer is remembered, measured in entry time.
pub const PRODUCER_EXPIRY: Duration = Duration::from_secs(7 * 24 * 3600);
/// The maximum number of tenants in a cluster.
pub const MAX_TENANTS: usize = 10_000;
/// The maximum number of named restore points in a cluster.
pub const MAX_RESTORE_POINTS: usize = 10_000;
/// How many settled or abandoned provisional windows a shard remembers.
pub const MAX_PAST_WINDOWS: usize = 100;
/// How many stream events a shard's journal holds.
pub const MAX_JOURNAL_EVENTS: usize = 1_000;
