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
/// A stream with Kafka producers exceeds [`MAX_PRODUCERS_PER_STREAM`] rather than evict a producer that was seen within this time.
pub const KAFKA_PRODUCER_GRACE: Duration = Duration::from_secs(15 * 60);
/// The number of producers in a shard's streams with Kafka producers, above which [`KAFKA_PRODUCER_GRACE`] no longer applies.
pub const MAX_KAFKA_PRODUCERS_PER_SHARD: usize = 500_000;
/// The maximum number of consumer groups in one shard.
pub const MAX_GROUPS_PER_SHARD: usize = 20_000;
/// The maximum total size of the members and topic lists of a shard's consumer groups.
pub const MAX_GROUP_BYTES_PER_SHARD: usize = 64 << 20;
/// The maximum total size of the commit metadata of a stream's cursors. A restore carries all of it in one entry.
pub const MAX_COMMIT_METADATA_BYTES_PER_STREAM: usize = 1 << 20;
/// How many leader epochs a stream remembers.
pub const MAX_EPOCHS_PER_STREAM: usize = 64;
/// The maximum number of transactional ids in one shard. Its leader forgets the oldest ones well before that.
pub const MAX_TRANSACTIONAL_IDS_PER_SHARD: usize = 200_000;
/// How many linked pairs of topics and groups a shard remembers.
pub(crate) const MAX_LINKS_PER_SHARD: usize = 100_000;
/// How long a transaction's ticket is valid, measured in entry time.
pub(crate) const TICKET_LIFETIME: Duration = Duration::from_secs(60);
/// The maximum number of mirrors in a tenant.
pub(crate) const MAX_MIRRORS_PER_TENANT: usize = 100;
/// The maximum length of each list in a mirror's status.
pub(crate) const MAX_MIRROR_ITEMS: usize = 50_000;
