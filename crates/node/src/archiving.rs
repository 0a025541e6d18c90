//! The node's archiver. It uploads the shards in the background, and serves reads of data that is no longer local.

pub use duramen_shards::archiving::{
    ArchiveTask, ClaimError, ColdReader, Entered, Folders, SHARDS_AT_ONCE, Settings, archived_ends, claim,
    open_history, open_restored, store_options,
};
