//! The released module `types`.
//!
//! Enums and structs that programs pass to the client or receive from it are checked exhaustively. Those that only nodes use, such as
//! log entries, may gain variants and fields.

use std::borrow::Borrow;
use std::error::Error as StdError;
use std::fmt::{Debug, Display};
use std::hash::Hash as StdHash;
use std::iter::FusedIterator;
use std::num::ParseIntError;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use duramen_client::types::access::{self, NotAToken, Secret, Streams, TokenHash};
use duramen_client::types::batch::{
    self, Batch, BatchBuilder, Codec, Error as BatchError, Headers, Iter, Limits, Options, Place, Record,
    RecordRef, Records, TimestampType,
};
use duramen_client::types::{
    self, Acknowledgement, AppendItem, ArchiveId, BatchHeader, BranchName, ChainValue, Choice, Clock,
    ClusterId, Compression, ControlOp, CursorName, DecodeError, Entry, EntryBody, EntryHead, EntryId,
    FencingToken, Hash, HybridTime, Index, ManifestNumber, NameError, NodeId, Offset, Producer, ProducerId,
    Reader, RescueOrigin, RescuePolicy, RestorePointName, RetentionPolicy, SegmentId, ShardId, StreamConfig,
    StreamId, StreamName, SystemClock, TenantName, Term, TimestampPolicy, TokenName, WindowOp, WindowScope,
    Writer,
};

// Numbers, UUIDs and names.

macro_rules! numbers {
    ($($name:ident($inner:ty)),+) => {$(
        implements!($name: Debug + Display + Copy + Ord + StdHash + Default + FromStr<Err = ParseIntError>);
        constants! {
            $name::ZERO: $name;
            $name::MAX: $name;
        }
        const_functions! {
            $name::new: fn($inner) -> $name;
            $name::get: fn($name) -> $inner;
            $name::plus: fn($name, $inner) -> $name;
            $name::next: fn($name) -> $name;
            $name::previous: fn($name) -> Option<$name>;
            $name::since: fn($name, $name) -> $inner;
        }
    )+};
}
numbers!(ShardId(u16), Index(u64), Term(u64), Offset(u64), StreamId(u64), ProducerId(u64));
numbers!(NodeId(u64), ManifestNumber(u64));
constants! {
    ShardId::META: ShardId;
}

macro_rules! uuids {
    ($($name:ident),+) => {$(
        implements!($name: Debug + Display + Copy + Ord + StdHash + FromStr<Err: StdError>);
        const_functions! {
            $name::from_random: fn([u8; 16]) -> $name;
            $name::from_bytes: fn([u8; 16]) -> $name;
            $name::as_bytes: fn(&$name) -> &[u8; 16];
        }
    )+};
}
uuids!(ArchiveId, ClusterId, SegmentId);

macro_rules! names {
    ($($name:ident),+) => {$(
        implements!($name: Debug + Display + Clone + Ord + StdHash + Borrow<str> + FromStr<Err = NameError>);
        implements!($name: TryFrom<String, Error = NameError>);
        implements!(String: From<$name>);
        functions! {
            $name::parse: fn(&str) -> Result<$name, NameError>;
            $name::as_str: fn(&$name) -> &str;
        }
    )+};
}
names!(TenantName, BranchName, StreamName, RestorePointName, TokenName, CursorName, FencingToken);
implements!(BranchName: Default);
implements!(NameError: StdError + Clone + Eq);
functions! {
    StreamName::is_system: fn(&StreamName) -> bool;
    StreamName::rescued: fn(&StreamName) -> Option<StreamName>;
    types::shard_of: fn(&TenantName, &StreamName, u16) -> ShardId;
}

// Time.

implements!(HybridTime: Debug + Display + Copy + Ord + StdHash + Default);
implements!(SystemClock: Clock + Copy + Default);
constants! {
    HybridTime::ZERO: HybridTime;
    HybridTime::MAX: HybridTime;
}
const_functions! {
    HybridTime::from_micros: fn(u64) -> HybridTime;
    HybridTime::as_micros: fn(HybridTime) -> u64;
    HybridTime::next: fn(HybridTime) -> HybridTime;
    HybridTime::since: fn(HybridTime, HybridTime) -> Duration;
}
functions! {
    HybridTime::before: fn(HybridTime, Duration) -> HybridTime;
    HybridTime::after: fn(HybridTime, Duration) -> HybridTime;
    HybridTime::stamp: fn(HybridTime, HybridTime, HybridTime) -> HybridTime;
    SystemClock::new: fn() -> SystemClock;
}

/// A program's own implementation of the public traits, which breaks if they gain a required item or a supertrait.
#[derive(Debug, Clone, Copy)]
struct Custom;

impl Clock for Custom {
    fn now(&self) -> HybridTime {
        HybridTime::ZERO
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }
}

impl Choice for Custom {
    const ALL: &'static [Self] = &[Self];

    fn as_str(self) -> &'static str {
        "custom"
    }

    fn about(self) -> &'static str {
        "A custom choice."
    }
}

constants! {
    Custom::ALL: &[Custom];
}
functions! {
    Custom::parse: fn(&str) -> Option<Custom>;
}

// Stream configuration.

implements!(Acknowledgement, Compression, RescuePolicy, TimestampPolicy: Choice + Debug + Display + Ord + StdHash);
implements!(RetentionPolicy: Debug + Copy + Eq + StdHash + Default);
implements!(StreamConfig: Debug + Clone + Eq + StdHash + Default);
exhaustive_enums! {
    Acknowledgement { Local, Quorum, Archived }
    Compression { Zstd, None }
    RescuePolicy { Separate, Append }
    TimestampPolicy { ClientPreferred, Arrival }
}
exhaustive_structs! {
    RetentionPolicy { age_seconds: Option<u64>, bytes: Option<u64> }
    StreamConfig {
        acknowledgement: Option<Acknowledgement>,
        retention: RetentionPolicy,
        compression: Option<Compression>,
        timestamps: Option<TimestampPolicy>,
        rescue: Option<RescuePolicy>,
    }
}
functions! {
    StreamConfig::rescue_policy: fn(&StreamConfig) -> RescuePolicy;
    StreamConfig::encode: fn(&StreamConfig, &mut Writer);
    StreamConfig::decode: fn(&mut Reader<'_>) -> Result<StreamConfig, DecodeError>;
}

// Records and batches.

implements!(Producer, TimestampType: Debug + Copy + Eq + StdHash);
implements!(Codec: Debug + Display + Copy + Eq + StdHash + Default);
implements!(Limits, Options, Place: Debug + Copy + Eq + Default);
implements!(Record: Debug + Clone + Eq + Default);
implements!(Batch: Debug + Clone + Eq);
implements!(BatchBuilder, Records: Debug + Clone);
implements!(BatchError: StdError + Clone + Eq);
implements!(RecordRef<'static>: Debug + Copy);
implements!(Headers<'static>: Debug + Copy + Default + Iterator<Item = (&'static str, Option<&'static [u8]>)>);
implements!(Iter<'static>: Debug + Clone + FusedIterator<Item = Result<RecordRef<'static>, BatchError>>);
implements!(&'static Records: IntoIterator<IntoIter = Iter<'static>>);
constants! {
    batch::MAX_BATCH_BYTES: usize;
    batch::MAX_UNCOMPRESSED_BYTES: usize;
}
exhaustive_structs! {
    Producer { id: ProducerId, epoch: u16, sequence: u32 }
    Record { key: Option<Bytes>, value: Option<Bytes>, headers: Vec<(String, Option<Bytes>)>, timestamp: i64 }
    Limits { max_batch_bytes: usize, max_record_bytes: usize, max_records: u32, max_uncompressed_bytes: usize }
    Options { compression: Codec, producer: Option<Producer>, arrival: Option<i64> }
}
// `RecordRef` has private fields, so programs can neither construct it nor match it exhaustively.
extensible_structs! {
    RecordRef<'a> { offset: Offset, timestamp: i64, key: Option<&'a [u8]>, value: Option<&'a [u8]> }
}
exhaustive_enums! {
    Codec { None, Gzip, Snappy, Lz4, Zstd }
    TimestampType { Create, Arrival }
    BatchError {
        BatchTooLarge { size: usize, limit: usize },
        RecordTooLarge { index: u32, size: usize, limit: usize },
        TooManyRecords { count: u32, limit: u32 },
        UncompressedTooLarge { limit: usize },
        Empty,
        Truncated { needed: usize, found: usize },
        Length { stated: i32, found: usize },
        Magic { found: i8 },
        NotNormalised { base_offset: i64, leader_epoch: i32 },
        BaseOffset { found: i64 },
        Checksum { stored: u32, computed: u32 },
        Attributes { bits: u16, reason: &'static str },
        Count { count: i32, last_offset_delta: i32 },
        Producer { id: i64, epoch: i16, sequence: i32 },
        MaxTimestamp { stated: i64, computed: i64 },
        Record { index: u32, reason: &'static str },
        Trailing { extra: usize },
        Decompress { codec: Codec, reason: String },
        Compress { codec: Codec, reason: String },
    }
}
functions! {
    batch::validate: fn(Bytes, &Limits) -> Result<Batch, BatchError>;
    batch::normalise: fn(Bytes) -> Result<(Offset, Bytes), BatchError>;
    Batch::from_trusted: fn(Bytes) -> Result<Batch, BatchError>;
    Batch::into_bytes: fn(Batch) -> Bytes;
    Batch::records: fn(&Batch, Offset) -> Result<Records, BatchError>;
    Batch::hash: fn(&Batch) -> Hash;
    Batch::with_base_offset: fn(&Batch, Offset) -> Bytes;
    Batch::stamp_arrival: fn(Batch, i64) -> Batch;
    BatchBuilder::new: fn(Limits) -> BatchBuilder;
    BatchBuilder::push:
        fn(&mut BatchBuilder, i64, Option<&[u8]>, Option<&[u8]>, Headers<'a>) -> Result<(), BatchError>;
    BatchBuilder::push_record: fn(&mut BatchBuilder, &Record) -> Result<(), BatchError>;
    BatchBuilder::size_with: fn(&BatchBuilder, &Record) -> usize;
    BatchBuilder::finish: fn(BatchBuilder, Options) -> Result<Batch, BatchError>;
    Records::iter: fn(&Records) -> Iter<'_>;
    Records::iter_from: fn(&Records, Place) -> Iter<'_>;
    RecordRef::to_record: fn(&RecordRef<'a>) -> Record;
}
const_functions! {
    Batch::count: fn(&Batch) -> u32;
    Batch::base_timestamp: fn(&Batch) -> i64;
    Batch::max_timestamp: fn(&Batch) -> i64;
    Batch::compression: fn(&Batch) -> Codec;
    Batch::timestamp_type: fn(&Batch) -> TimestampType;
    Batch::producer: fn(&Batch) -> Option<Producer>;
    Batch::bytes: fn(&Batch) -> &Bytes;
    BatchBuilder::count: fn(&BatchBuilder) -> u32;
    BatchBuilder::is_empty: fn(&BatchBuilder) -> bool;
    BatchBuilder::size: fn(&BatchBuilder) -> usize;
    Records::size: fn(&Records) -> usize;
    RecordRef::headers: fn(&RecordRef<'a>) -> Headers<'a>;
    RecordRef::encoded_len: fn(&RecordRef<'a>) -> usize;
    Headers::count_left: fn(&Headers<'a>) -> u32;
    Iter::place: fn(&Iter<'a>) -> Place;
}

// Access control.

implements!(Secret: Debug + Clone);
implements!(NotAToken: StdError + Copy + Eq);
implements!(TokenHash: Debug + Copy + Ord + StdHash + TryFrom<String, Error = &'static str>);
implements!(Streams: Debug + Clone + Eq + TryFrom<String, Error = String>);
implements!(String: From<TokenHash> + From<Streams>);
constants! {
    NotAToken: NotAToken;
    access::RESERVED_TENANT: &str;
    access::ACCESS_STREAM: &str;
    access::AUDIT_STREAM: &str;
}
extensible_enums! {
    Streams { One(name: String), Prefix(prefix: String) }
}
functions! {
    access::is_reserved: fn(&TenantName, &StreamName) -> bool;
    access::redacted: fn(&str) -> String;
    access::redacted_endpoint: fn(&str) -> String;
    access::redacted_archive: fn(&str) -> String;
    Secret::from_random: fn([u8; 32]) -> Secret;
    Secret::parse: fn(&str) -> Result<Secret, NotAToken>;
    Secret::expose: fn(&Secret) -> &str;
    Secret::hash: fn(&Secret) -> TokenHash;
    Streams::parse: fn(&str) -> Result<Streams, String>;
    Streams::contains: fn(&Streams, &StreamName) -> bool;
}

// Log entries and the hash chain.

implements!(Hash, ChainValue: Debug + Display + Copy + Ord + StdHash + FromStr<Err = DecodeError>);
implements!(EntryId: Debug + Display + Copy + Ord + StdHash);
implements!(RescueOrigin: Debug + Copy + Eq + StdHash);
implements!(WindowOp, WindowScope: Debug + Copy + Eq);
implements!(BatchHeader, ControlOp, Entry, EntryBody, EntryHead: Debug + Clone + Eq);
implements!(AppendItem: Debug + Clone);
extensible_structs! {
    AppendItem { header: BatchHeader, batch: Bytes }
    BatchHeader {
        stream: StreamId,
        records: u32,
        bytes: u32,
        base_timestamp: i64,
        max_timestamp: i64,
        hash: Hash,
        producer: Option<Producer>,
        match_offset: Option<Offset>,
        fencing_token: Option<FencingToken>,
    }
    EntryHead { time: HybridTime, body: EntryBody }
    EntryId { index: Index, term: Term }
    RescueOrigin { term: Term, index: Index }
    WindowScope { cluster: ClusterId, node: NodeId, bytes: u64, age: Duration }
}
extensible_enums! {
    EntryBody {
        Blank,
        Membership(encoded: Bytes),
        Append(batches: Vec<BatchHeader>),
        Control(op: ControlOp),
        Rescue { origin: RescueOrigin, batches: Vec<BatchHeader> },
        Tick,
        Archived { manifest: ManifestNumber, end: Index },
    }
    ControlOp {
        CreateStream { tenant: TenantName, name: StreamName, config: StreamConfig },
        ConfigureStream { stream: StreamId, expected: StreamConfig, config: StreamConfig },
        TrimStream { stream: StreamId, to: Offset },
        DeleteStream { stream: StreamId },
        CommitCursor { stream: StreamId, cursor: CursorName, offset: Offset },
        DeleteCursor { stream: StreamId, cursor: CursorName },
        SetFencingToken { stream: StreamId, expected: Option<FencingToken>, token: Option<FencingToken> },
        AllocateProducer,
        CreateTenant { tenant: TenantName },
        CreateRestorePoint { name: RestorePointName, time: HybridTime },
        DeleteRestorePoint { name: RestorePointName },
        Window(op: WindowOp),
    }
    WindowOp { Open(scope: WindowScope), Close, Settle(term: Term), GiveUp(term: Term) }
}
functions! {
    types::genesis: fn(ShardId) -> ChainValue;
    types::leaf: fn(EntryId, HybridTime, &[u8]) -> Hash;
    Hash::extend: fn(&Hash, &Hash) -> ChainValue;
    BatchHeader::of: fn(StreamId, &Batch) -> BatchHeader;
    EntryBody::batches: fn(&EntryBody) -> &[BatchHeader];
    EntryHead::encode: fn(&EntryHead) -> Vec<u8>;
    EntryHead::decode: fn(&[u8]) -> Result<EntryHead, DecodeError>;
    EntryHead::effective_time: fn(&EntryHead, HybridTime) -> HybridTime;
    Entry::new: fn(EntryHead) -> Entry;
    Entry::append: fn(HybridTime, Vec<AppendItem>) -> Entry;
    Entry::with_batches: fn(EntryHead, &[Bytes]) -> Entry;
    Entry::decode: fn(Bytes) -> Result<Entry, DecodeError>;
    Entry::from_parts: fn(&[u8], &[u8]) -> Result<Entry, DecodeError>;
    Entry::head: fn(&Entry) -> &EntryHead;
    Entry::body: fn(&Entry) -> &EntryBody;
    Entry::head_bytes: fn(&Entry) -> Bytes;
    Entry::batch: fn(&Entry, usize) -> Option<Bytes>;
    Entry::leaf: fn(&Entry, EntryId, HybridTime) -> Hash;
    WindowScope::encode: fn(&WindowScope, &mut Writer);
    WindowScope::decode: fn(&mut Reader<'_>) -> Result<WindowScope, DecodeError>;
}
const_functions! {
    Hash::from_bytes: fn([u8; 32]) -> Hash;
    Hash::as_bytes: fn(&Hash) -> &[u8; 32];
    BatchHeader::is_plain: fn(&BatchHeader) -> bool;
    EntryBody::is_user: fn(&EntryBody) -> bool;
    EntryBody::is_timed: fn(&EntryBody) -> bool;
    Entry::payload: fn(&Entry) -> &Bytes;
    ControlOp::name: fn(&ControlOp) -> &'static str;
}

fn _entry_batches(entry: &Entry) -> impl Iterator<Item = (&BatchHeader, Bytes)> + Send {
    Entry::batches(entry)
}

// Binary encoding and formatting.

implements!(DecodeError: StdError + Clone + Eq);
implements!(Reader<'static>: Debug + Clone);
implements!(Writer: Debug + Default);
extensible_enums! {
    DecodeError {
        Truncated { what: &'static str, at: usize, needed: usize },
        Trailing { what: &'static str, extra: usize },
        Invalid { what: &'static str, reason: String },
        Checksum { what: &'static str, stored: u32, computed: u32 },
        Version { what: &'static str, found: u32, supported: u32 },
        TooLarge { what: &'static str, size: u64, limit: u64 },
    }
}
// A generic function is checked with one choice of its type parameters, or with two if it converts an argument.
functions! {
    types::counted: fn(u64, &str) -> String;
    types::counted: fn(&'a str, &str) -> String;
    DecodeError::invalid: fn(&'static str, String) -> DecodeError;
    DecodeError::invalid: fn(&'static str, &'a str) -> DecodeError;

    Reader::take: fn(&mut Reader<'a>, usize) -> Result<&'a [u8], DecodeError>;
    Reader::array: fn(&mut Reader<'a>) -> Result<[u8; 3], DecodeError>;
    Reader::u8: fn(&mut Reader<'a>) -> Result<u8, DecodeError>;
    Reader::u16: fn(&mut Reader<'a>) -> Result<u16, DecodeError>;
    Reader::u32: fn(&mut Reader<'a>) -> Result<u32, DecodeError>;
    Reader::u64: fn(&mut Reader<'a>) -> Result<u64, DecodeError>;
    Reader::i64: fn(&mut Reader<'a>) -> Result<i64, DecodeError>;
    Reader::bool: fn(&mut Reader<'a>) -> Result<bool, DecodeError>;
    Reader::short_bytes: fn(&mut Reader<'a>) -> Result<&'a [u8], DecodeError>;
    Reader::short_text: fn(&mut Reader<'a>) -> Result<&'a str, DecodeError>;
    Reader::long_bytes: fn(&mut Reader<'a>) -> Result<&'a [u8], DecodeError>;
    Reader::option: fn(&mut Reader<'a>, fn(&mut Reader<'a>) -> Result<u8, DecodeError>) -> Result<Option<u8>, DecodeError>;
    Reader::count: fn(&mut Reader<'a>, usize) -> Result<usize, DecodeError>;
    Reader::invalid: fn(&Reader<'a>, String) -> Result<u8, DecodeError>;
    Reader::invalid: fn(&Reader<'a>, &'a str) -> Result<u8, DecodeError>;
    Reader::finish: fn(Reader<'a>) -> Result<(), DecodeError>;

    Writer::new: fn() -> Writer;
    Writer::with_capacity: fn(usize) -> Writer;
    Writer::put: fn(&'a mut Writer, &[u8]) -> &'a mut Writer;
    Writer::u8: fn(&mut Writer, u8) -> &mut Writer;
    Writer::u16: fn(&mut Writer, u16) -> &mut Writer;
    Writer::u32: fn(&mut Writer, u32) -> &mut Writer;
    Writer::u64: fn(&mut Writer, u64) -> &mut Writer;
    Writer::i64: fn(&mut Writer, i64) -> &mut Writer;
    Writer::bool: fn(&mut Writer, bool) -> &mut Writer;
    Writer::short_bytes: fn(&'a mut Writer, &[u8]) -> &'a mut Writer;
    Writer::long_bytes: fn(&'a mut Writer, &[u8]) -> &'a mut Writer;
    Writer::count: fn(&mut Writer, usize) -> &mut Writer;
    Writer::option: fn(&'a mut Writer, Option<&u8>, fn(&mut Writer, &u8)) -> &'a mut Writer;
    Writer::into_bytes: fn(Writer) -> Vec<u8>;
}
const_functions! {
    Reader::new: fn(&'static str, &'a [u8]) -> Reader<'a>;
    Reader::position: fn(&Reader<'a>) -> usize;
    Reader::remaining: fn(&Reader<'a>) -> usize;
    Writer::len: fn(&Writer) -> usize;
    Writer::is_empty: fn(&Writer) -> bool;
}
