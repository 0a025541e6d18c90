//! The requests and responses of operations on streams, cursors, tenants and restore points.

use std::time::Duration;

use bytes::Bytes;
use duramen_types::{
    Acknowledgement, Compression, CursorName, FencingToken, HybridTime, Offset, Producer, RescuePolicy,
    ShardId, StreamConfig, StreamId, StreamName, TenantName, Term, TimestampPolicy,
};

/// A stream's tenant and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamRef {
    pub tenant: TenantName,
    pub name: StreamName,
}

impl std::fmt::Display for StreamRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.tenant, self.name)
    }
}

/// A stream's current state, with both its explicit configuration and the effective values.
#[derive(Debug, Clone)]
pub struct StreamInfo {
    pub stream: StreamRef,
    pub id: StreamId,
    pub shard: ShardId,
    /// The settings that were set explicitly.
    pub config: StreamConfig,
    /// The level for an append that doesn't specify one.
    pub acknowledgement: Acknowledgement,
    pub compression: Compression,
    pub timestamps: TimestampPolicy,
    pub created: HybridTime,
    pub last_append: HybridTime,
    /// The first readable offset.
    pub first: Offset,
    /// The tail: the offset that the next record gets.
    pub next: Offset,
    /// Bytes of all batches ever appended.
    pub appended_bytes: u64,
    pub fenced: bool,
    pub cursors: usize,
}

/// A change to a stream's configuration. The outer `None` keeps a field's value, and `Some(None)` resets it to the default.
#[derive(Debug, Clone, Default)]
pub struct StreamConfigPatch {
    pub acknowledgement: Option<Option<Acknowledgement>>,
    pub retention_age_seconds: Option<Option<u64>>,
    pub retention_bytes: Option<Option<u64>>,
    pub compression: Option<Option<Compression>>,
    pub timestamps: Option<Option<TimestampPolicy>>,
    pub rescue: Option<Option<RescuePolicy>>,
}

/// One page of streams, by name.
#[derive(Debug, Clone)]
pub struct StreamPage {
    pub streams: Vec<StreamInfo>,
    /// The value of `after` for the next page, or `None` on the last page.
    pub next: Option<StreamName>,
}

/// The records of one append.
#[derive(Debug, Clone)]
pub enum AppendPayload {
    /// An encoded record batch (Kafka v2): validated, never re-encoded.
    Encoded(Bytes),
    /// Plain records, encoded here.
    Records(Vec<duramen_types::batch::Record>),
    /// Plain records that were encoded as they arrived, by `Node::encoder`.
    Encoder(crate::Encoder),
}

impl AppendPayload {
    /// The approximate size of the batch.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Encoded(bytes) => bytes.len(),
            Self::Records(records) => records.iter().map(record_bytes).sum(),
            Self::Encoder(encoder) => encoder.bytes(),
        }
    }
}

/// The approximate size of a record in a batch.
pub(crate) fn record_bytes(record: &duramen_types::batch::Record) -> usize {
    let length = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
    let headers: usize = record.headers.iter().map(|(name, value)| 2 + name.len() + length(value)).sum();
    8 + length(&record.key) + length(&record.value) + headers
}

/// One append to one stream.
#[derive(Debug, Clone)]
pub struct AppendRequest {
    pub stream: StreamRef,
    pub payload: AppendPayload,
    /// The acknowledgement level. `None` uses the stream's default.
    pub acknowledgement: Option<Acknowledgement>,
    /// Append only if the tail is at this offset.
    pub match_offset: Option<Offset>,
    pub fencing_token: Option<FencingToken>,
    /// The producer of plain records. An encoded batch contains its producer, and a different one here is rejected.
    pub producer: Option<Producer>,
    /// The highest hybrid time that the session has seen.
    pub seen: HybridTime,
}

impl AppendRequest {
    /// An append without a condition, acknowledged as the stream's configuration says.
    pub fn new(stream: StreamRef, payload: AppendPayload) -> Self {
        let seen = HybridTime::ZERO;
        Self {
            stream,
            payload,
            acknowledgement: None,
            match_offset: None,
            fencing_token: None,
            producer: None,
            seen,
        }
    }
}

/// The acknowledgement of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    pub first: Offset,
    /// The offset after the batch's last record.
    pub next: Offset,
    pub time: HybridTime,
    pub term: Term,
    /// True if a `local` append was acknowledged before its commit. If the leader fails now, the records move to other offsets.
    pub provisional: bool,
    /// The batch had been appended before. The offsets are those of the first append.
    pub duplicate: bool,
}

/// Where a read begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadFrom {
    /// The first readable record.
    Earliest,
    Offset(Offset),
    /// The first record whose timestamp is at or after this one, milliseconds since 1970.
    Timestamp(i64),
    /// After the last record.
    Tail,
    Cursor(CursorName),
}

/// A read of one stream.
#[derive(Debug, Clone)]
pub struct ReadRequest {
    pub stream: StreamRef,
    pub from: ReadFrom,
    /// Ends the read after this many records.
    pub max_records: Option<u64>,
    /// Ends the read before the batch that would exceed this many bytes; at least one batch is served.
    pub max_bytes: Option<u64>,
    /// Waits for new records instead of ending at the tail.
    pub follow: bool,
    /// Reads the stream as it was at this point in time. It can't be combined with `follow`.
    pub as_of: Option<HybridTime>,
    pub seen: HybridTime,
}

/// A batch that a read returns, with its base offset filled in.
#[derive(Debug, Clone)]
pub struct ReadBatch {
    /// The encoded record batch.
    pub batch: Bytes,
    pub base: Offset,
    /// The number of offsets that the batch spans. It has fewer records if it is compacted.
    pub records: u32,
    /// Records of the batch below this offset were not asked for: skip them.
    pub from: Offset,
    /// Records of the batch at or above this offset were not asked for: skip them.
    pub end: Offset,
    /// The hybrid time of the append.
    pub time: HybridTime,
    /// The stream's tail when the batch was read.
    pub tail: Offset,
}

/// A named consumer position with its lag.
#[derive(Debug, Clone)]
pub struct CursorInfo {
    pub cursor: CursorName,
    pub offset: Offset,
    pub committed: HybridTime,
    /// Records between the cursor and the tail.
    pub lag_records: u64,
    /// Age of the oldest record that the cursor has yet to read; zero when it has read everything.
    pub lag: Duration,
}

#[derive(Debug, Clone)]
pub struct TenantInfo {
    pub tenant: TenantName,
    pub created: HybridTime,
}

#[derive(Debug, Clone)]
pub struct RestorePointInfo {
    pub name: duramen_types::RestorePointName,
    pub time: HybridTime,
    /// The point can be restored at least until this time, which equals `time` if it has expired. `None` if the archive is not known to
    /// expire.
    pub kept_until: Option<HybridTime>,
}
