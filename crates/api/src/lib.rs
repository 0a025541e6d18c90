//! A node's requests, responses and errors. gRPC, HTTP, the admin port and applications that embed a node all use these types.

mod activity;
mod backups;
mod compaction;
mod encoder;
mod erasure;
mod error;
mod mirrors;
pub mod placement;
mod requests;
mod restores;
mod search;
pub mod status;
mod topics;

pub use activity::Activity;
#[doc(hidden)]
pub use backups::SecondArchive;
pub use backups::{ArchiveBranch, Encryption, Maintenance, Recovery};
pub use compaction::PartitionCompaction;
pub use encoder::{Encoder, NO_TIMESTAMP};
pub use erasure::{ClusterErasure, NodeErasure, OldFile};
pub use error::{Code, Error, More, Result, invalid_batch};
#[doc(hidden)]
pub use mirrors::{MirrorArchive, MirrorRecovery};
pub use mirrors::{MirrorList, TopicFilter};
pub use requests::{
    AppendPayload, AppendRequest, Appended, CursorInfo, ReadBatch, ReadFrom, ReadRequest, RestorePointInfo,
    StreamConfigPatch, StreamInfo, StreamPage, StreamRef, TenantInfo,
};
pub use restores::{
    CursorChange, RestorePlan, RestoreRequest, StreamEvent, StreamEvents, StreamRestore, TenantRestorePage,
    TenantRestoreRequest, Timeline, TopicRestorePlan,
};
pub use search::{
    Decoded, DecodedRecord, FoundRecord, NewestRecords, SearchPage, SearchQuery, SearchRequest, TopicPosition,
};
pub use topics::TopicDescription;
