//! The requests and responses of stream restores and stream histories. `log.proto` documents the fields of the same names.

use std::num::NonZeroU64;
use std::ops::Range;

use duramen_types::{
    CursorName, FencingToken, HybridTime, Offset, Partitioner, RestoreMode, RestoreState, StreamConfig,
    StreamEventKind, StreamId, StreamName, TenantName,
};

use crate::{Error, StreamRef};

/// A request to restore a stream.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RestoreRequest {
    pub stream: StreamRef,
    pub as_of: Option<HybridTime>,
    pub mode: Option<RestoreMode>,
    pub new_name: Option<StreamName>,
    pub from_offset: Option<Offset>,
    /// Bytes per second. `None` selects the default, and 0 means no limit. Any other value makes the restore copy the records.
    pub rate: Option<u64>,
    pub dry_run: bool,
    pub keep_new: bool,
    pub partitioner: Option<Partitioner>,
    pub restore_cursors: bool,
    pub linked: bool,
    pub split_transactions: bool,
}

impl RestoreRequest {
    /// A request to undelete a stream as it was just before its last deletion.
    pub const fn new(stream: StreamRef) -> Self {
        Self {
            stream,
            as_of: None,
            mode: None,
            new_name: None,
            from_offset: None,
            keep_new: false,
            partitioner: None,
            restore_cursors: false,
            linked: false,
            split_transactions: false,
            rate: None,
            dry_run: false,
        }
    }

    pub fn effective_mode(&self) -> RestoreMode {
        self.mode.unwrap_or(if self.new_name.is_some() { RestoreMode::Copy } else { RestoreMode::Undelete })
    }

    /// The stream that the restore creates or replaces.
    pub fn target(&self) -> StreamRef {
        let name = self.new_name.as_ref().unwrap_or(&self.stream.name).clone();
        StreamRef { tenant: self.stream.tenant.clone(), name }
    }
}

/// A request to undelete one page of a tenant's missing streams.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TenantRestoreRequest {
    pub tenant: TenantName,
    pub prefix: String,
    pub as_of: Option<HybridTime>,
    pub deleted_since: Option<HybridTime>,
    pub rate: Option<u64>,
    pub dry_run: bool,
    /// The `next` of the previous page.
    pub after: Option<StreamName>,
}

impl TenantRestoreRequest {
    /// A request to undelete every stream that was deleted within the recovery window.
    pub const fn new(tenant: TenantName) -> Self {
        Self {
            tenant,
            prefix: String::new(),
            as_of: None,
            deleted_since: None,
            rate: None,
            dry_run: false,
            after: None,
        }
    }
}

/// A restore of one stream.
#[derive(Debug, Clone)]
pub struct StreamRestore {
    pub stream: StreamRef,
    pub source: StreamName,
    pub id: Option<StreamId>,
    pub mode: RestoreMode,
    pub state: RestoreState,
    pub as_of: HybridTime,
    /// The readable offsets of the restored stream.
    pub offsets: Range<Offset>,
    pub position: Offset,
    /// The number of partitions that the restore covers. With more than one, only the lengths of the offset ranges are meaningful: they are
    /// the totals of all partitions.
    pub partitions: u32,
    pub bytes: u64,
    /// The offsets of the replaced stream that are discarded. Its length is the number of records, so gaps of reverts shorten it.
    pub discarded: Range<Offset>,
    pub rate: Option<NonZeroU64>,
    pub config: StreamConfig,
    pub started: Option<HybridTime>,
    pub ended: Option<HybridTime>,
    pub error: Option<String>,
    pub fencing_token: Option<FencingToken>,
}

/// A cursor that a restore creates, moves or removes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CursorChange {
    pub cursor: CursorName,
    pub before: Option<Offset>,
    pub after: Option<Offset>,
}

/// The effects of a restore.
#[derive(Debug, Clone)]
pub struct RestorePlan {
    pub restore: StreamRestore,
    pub rescued: Option<StreamRestore>,
    pub cursors: Vec<CursorChange>,
    pub warnings: Vec<String>,
}

/// The effects of a restore on every partition of a topic.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TopicRestorePlan {
    /// The plan for the whole topic, except that its cursors are only those of partition 0.
    pub plan: RestorePlan,
    /// Each change with the number of its partition.
    pub partition_cursors: Vec<(u32, CursorChange)>,
    pub kept_records: u64,
    /// How many of a single partition's restored offsets are in the gaps of earlier reverts. The totals of a topic omit them already.
    pub reverted_offsets: u64,
    /// No restored record is copied.
    pub instant: bool,
    /// The other topics and the groups that are rolled back too.
    pub linked_topics: Vec<String>,
    pub linked_groups: Vec<String>,
    pub partitioner: Option<Partitioner>,
}

impl From<RestorePlan> for TopicRestorePlan {
    fn from(plan: RestorePlan) -> Self {
        let partition_cursors = plan.cursors.iter().map(|change| (0, change.clone())).collect();
        Self {
            plan,
            partition_cursors,
            kept_records: 0,
            reverted_offsets: 0,
            instant: false,
            linked_topics: Vec::new(),
            linked_groups: Vec::new(),
            partitioner: None,
        }
    }
}

/// One page of a tenant restore.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct TenantRestorePage {
    pub restores: Vec<StreamRestore>,
    pub skipped: Vec<(StreamName, Error)>,
    pub next: Option<StreamName>,
    /// Sentences about the records and streams that may not come back.
    pub warnings: Vec<String>,
}

/// An event in a stream's history.
#[derive(Debug, Clone)]
pub struct StreamEvent {
    pub stream: StreamName,
    pub id: StreamId,
    pub kind: StreamEventKind,
    pub time: HybridTime,
    pub just_before: HybridTime,
    /// The readable offsets after the event, or before a deletion.
    pub offsets: Range<Offset>,
    pub trimmed_from: Option<Offset>,
    pub config: Option<StreamConfig>,
    pub restore: Option<StreamRestore>,
}

/// A page of events.
#[derive(Debug, Clone)]
pub struct StreamEvents {
    pub events: Vec<StreamEvent>,
    /// Earlier events are not listed. It is set only on the last page.
    pub complete_since: Option<HybridTime>,
    /// The token of the next page.
    pub next: Option<String>,
}

/// The recent trims, deletions and restores of a tenant's streams.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Timeline {
    /// The start of the recovery window.
    pub earliest: HybridTime,
    pub now: HybridTime,
    /// Newest first.
    pub events: Vec<StreamEvent>,
    /// Events up to this time may be missing. It is `None` if no event in the recovery window is missing.
    pub complete_since: Option<HybridTime>,
}
