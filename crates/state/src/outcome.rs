//! The outcomes of applying an entry.

use duramen_types::{
    ChainValue, EntryId, FencingToken, HybridTime, Index, Offset, ProducerId, StreamConfig, StreamId,
};

/// The outcome of one applied entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The entry's effective hybrid time.
    pub time: HybridTime,
    /// The chain value after the entry.
    pub chain: ChainValue,
    /// One outcome per batch of the entry, in order.
    pub batches: Vec<BatchOutcome>,
    /// The result of the operation, if this is a control entry.
    pub control: Option<Result<ControlResult, Rejection>>,
}

/// The outcome of one batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchOutcome {
    /// The batch was appended, starting at offset `base`.
    Appended { base: Offset },
    /// The batch was rescued into a stream other than the one in its header, starting at offset `base`.
    Rescued { stream: StreamId, base: Offset },
    /// An idempotent producer sent the batch before. The original was appended at `time`, starting at offset `base`.
    ///
    /// For a rescue, this means that nothing was appended. The location of the original records is not remembered, so `base` is the tail of
    /// the stream in the batch header and `time` is the entry's time.
    Duplicate { base: Offset, time: HybridTime },
    /// The batch is in the Raft log but not in its stream.
    Rejected(Rejection),
}

impl BatchOutcome {
    /// Returns the stream that the batch was appended to and the offset of its first record there. `header` is the stream that the batch
    /// header names.
    pub const fn place(&self, header: StreamId) -> Option<(StreamId, Offset)> {
        match self {
            Self::Appended { base } => Some((header, *base)),
            Self::Rescued { stream, base } => Some((*stream, *base)),
            Self::Duplicate { .. } | Self::Rejected(_) => None,
        }
    }
}

/// The result of a successful control operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControlResult {
    Done,
    Created(StreamId),
    /// The new first readable offset.
    Trimmed(Offset),
    Producer(ProducerId),
    /// One result for each item of the operation.
    Each(Vec<Result<(), Rejection>>),
}

/// The reason why an operation had no effect. Rejections are deterministic and part of the history.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("stream {0} does not exist")]
    UnknownStream(StreamId),
    #[error("the stream already exists")]
    StreamExists(StreamId),
    #[error("the append expected the tail at offset {expected}, but the tail is at {tail}")]
    OffsetMismatch { expected: Offset, tail: Offset },
    #[error("the fencing token does not match the stream's current token")]
    Fenced { current: Option<FencingToken> },
    #[error("producer epoch {found} was fenced by epoch {current}")]
    ProducerFenced { found: u16, current: u16 },
    #[error("producer sequence {found} is out of order (expected {expected})")]
    OutOfOrderSequence { found: u32, expected: u32 },
    #[error("producer {0} is unknown to the stream; start again with sequence 0")]
    UnknownProducer(ProducerId),
    #[error("the stream's configuration was changed concurrently")]
    ConfigChanged(Box<StreamConfig>),
    #[error("offset {offset} is beyond the tail {tail}")]
    BeyondTail { offset: Offset, tail: Offset },
    #[error("the cursor does not exist")]
    UnknownCursor,
    #[error("the tenant already exists")]
    TenantExists,
    #[error("the restore point already exists")]
    RestorePointExists(HybridTime),
    #[error("the restore point does not exist")]
    UnknownRestorePoint,
    #[error("the limit of {limit} {what} has been reached")]
    TooMany { what: &'static str, limit: usize },
    #[error("the operation is only valid on the {0} shard")]
    WrongShard(&'static str),
    /// The restore with this id is about to replace the stream, or has just replaced it.
    #[error("the stream is being restored")]
    Restoring(StreamId),
    /// The request was admitted by a deposed coordinator, or its producer's transaction has begun or ended since.
    #[error("the coordinator or the transaction has changed since the request was admitted; try again")]
    StaleCoordinator,
    #[error("the restore is swapping its partitions in, and can no longer be cancelled")]
    RestoreDecided,
}

impl Rejection {
    /// A stream or a cursor belongs to a mirror, or no longer to the mirror's process that has sent the request.
    ///
    /// This enum is released and can't get a variant, so a reserved token stands for that.
    pub fn mirrored() -> Self {
        Self::Fenced { current: FencingToken::parse("duramen mirror").ok() }
    }
}

/// An entry doesn't continue this shard's log. This indicates corruption or a bug in the caller.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    #[error("entry {found} is out of order: the next index to apply is {expected}")]
    NotNext { expected: Index, found: EntryId },
    #[error("entry {found} has a lower term than its predecessor {previous}")]
    TermRegressed { previous: EntryId, found: EntryId },
    #[error("entry {found} has time {time}, which is not after its predecessor's time {previous}")]
    TimeRegressed { found: EntryId, time: HybridTime, previous: HybridTime },
}
