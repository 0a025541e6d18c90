//! The released items that the client crate defines itself. This file must also compile inside `duramenctl`.

use std::error::Error as StdError;
use std::fmt::Debug;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use duramen_client::types::access::Secret;
use duramen_client::types::batch::{self, Batch, Codec, Limits, Record};
use duramen_client::types::{
    Acknowledgement, Clock, Compression, CursorName, FencingToken, HybridTime, Offset, Producer, ProducerId,
    RescuePolicy, RestorePointName, ShardId, StreamConfig, StreamId, StreamName, TenantName, Term,
    TimestampPolicy,
};
use duramen_client::{
    AckFuture, AppendOptions, Appended, Appender, AppenderOptions, Client, ConfigChange, ConnectOptions,
    Credentials, CursorInfo, Error, ErrorCode, NodeError, Page, Past, ReadBatch, ReadFrom, ReadOptions,
    ReadRecord, Reader, RestorePoint, StreamInfo, TenantInfo, is_on_this_machine,
};

type Result<T> = std::result::Result<T, Error>;

// Connections and credentials.

implements!(Client: Debug + Clone);
implements!(ConnectOptions, Credentials: Debug + Clone + Default);
exhaustive_structs! {
    ConnectOptions { connect_timeout: Duration, request_timeout: Duration, retry_for: Duration, clock: Arc<dyn Clock> }
}
async_functions! {
    Client::connect: fn(url: &str) -> Result<Client>;
    Client::connect_with: fn(url: &str, options: ConnectOptions) -> Result<Client>;
    Client::connect_as: fn(url: &str, credentials: &Credentials, options: ConnectOptions) -> Result<Client>;
}
functions! {
    Client::with_tenant: fn(&Client, TenantName) -> Client;
    Client::endpoint: fn(&Client) -> &str;
    Client::seen: fn(&Client) -> HybridTime;
    Client::note_seen: fn(&Client, HybridTime);
    Credentials::from_environment: fn() -> Result<Credentials>;
    Credentials::from_files_or_environment: fn(Option<&Path>, Option<&Path>) -> Result<Credentials>;
    Credentials::with_token: fn(Credentials, Secret) -> Credentials;
    Credentials::with_token_file: fn(Credentials, &Path) -> Result<Credentials>;
    Credentials::trusting: fn(Credentials, &Path) -> Result<Credentials>;
    Credentials::token_for: fn(&'a Credentials, &str) -> Result<Option<&'a Secret>>;
    Credentials::tls: fn(&Credentials) -> Result<rustls::ClientConfig>;
    is_on_this_machine: fn(&str) -> bool;
}
const_functions! {
    Client::tenant: fn(&Client) -> &TenantName;
    Credentials::token: fn(&Credentials) -> Option<&Secret>;
}

// Errors.

implements!(Error: StdError + Clone + Eq + From<batch::Error>);
implements!(NodeError: Debug + Clone + Eq);
exhaustive_enums! {
    Error {
        Node(error: Box<NodeError>),
        Unreachable { endpoint: String, reason: String },
        UnknownOutcome { call: &'static str, reason: String },
        Lost { call: &'static str, reason: String },
        Invalid(message: String),
        Batch(error: batch::Error),
        Protocol { call: &'static str, reason: String, may_have_had_effect: bool },
        Closed,
    }
}
exhaustive_structs! {
    NodeError {
        code: Option<ErrorCode>,
        message: String,
        retryable: bool,
        may_have_had_effect: bool,
        tail: Option<Offset>,
        first_readable: Option<Offset>,
        limit: Option<u64>,
        record: Option<u32>,
        fencing_token: Option<String>,
        expected_sequence: Option<u32>,
        producer_epoch: Option<u32>,
        time: Option<HybridTime>,
        retry_after: Option<Duration>,
        first_offset: Option<Offset>,
    }
}
functions! {
    Error::code: fn(&Error) -> ErrorCode;
    Error::is_retryable: fn(&Error) -> bool;
    Error::may_have_had_effect: fn(&Error) -> bool;
    Error::node: fn(&Error) -> Option<&NodeError>;
    Error::tail: fn(&Error) -> Option<Offset>;
    Error::is_appended: fn(&Error) -> bool;
    Error::first_readable: fn(&Error) -> Option<Offset>;
}

// Appends.

implements!(AppendOptions, AppenderOptions: Debug + Clone + Default);
implements!(Appended: Debug + Clone + Eq);
implements!(Appender: Debug);
implements!(AckFuture: Debug + Future<Output = Result<Appended>>);
exhaustive_structs! {
    AppendOptions {
        limits: Limits,
        acknowledgement: Option<Acknowledgement>,
        match_offset: Option<Offset>,
        fencing_token: Option<FencingToken>,
        producer: Option<Producer>,
        compression: Codec,
    }
    AppenderOptions {
        acknowledgement: Option<Acknowledgement>,
        fencing_token: Option<FencingToken>,
        idempotent: bool,
        compression: Codec,
        batch_bytes: usize,
        batch_records: u32,
        linger: Duration,
        max_in_flight: usize,
        buffer_bytes: usize,
        limits: Limits,
    }
    Appended { offsets: Range<Offset>, time: HybridTime, provisional: bool, term: Term, duplicate: bool }
}
async_functions! {
    Client::append: fn(client: &Client, stream: &StreamName, records: &[Record], options: &AppendOptions) -> Result<Appended>;
    Client::append_batch: fn(client: &Client, stream: &StreamName, batch: Batch, options: &AppendOptions) -> Result<Appended>;
    Client::allocate_producer: fn(client: &Client) -> Result<ProducerId>;
    Appender::append: fn(appender: &Appender, record: &Record) -> Result<AckFuture>;
    Appender::append_batch: fn(appender: &Appender, records: &[Record]) -> Result<AckFuture>;
    Appender::flush: fn(appender: &Appender) -> ();
    Appender::close: fn(appender: Appender) -> ();
}
functions! {
    Client::appender: fn(&Client, &StreamName, AppenderOptions) -> Appender;
    Client::halting_appender: fn(&Client, &StreamName, AppenderOptions) -> Appender;
    Appender::trouble: fn(&Appender) -> Option<Error>;
}

// Reads.

implements!(ReadFrom: Debug + Clone + Eq + Default);
implements!(ReadOptions: Debug + Clone + Default);
implements!(ReadBatch, ReadRecord: Debug + Clone + Eq);
implements!(Reader: Debug);
exhaustive_enums! {
    ReadFrom { Earliest, Offset(offset: Offset), Timestamp(millis: i64), Tail, Cursor(cursor: CursorName) }
}
exhaustive_structs! {
    ReadOptions { from: ReadFrom, limit_records: Option<u64>, limit_bytes: Option<u64>, follow: bool, as_of: Option<HybridTime> }
    ReadRecord { offset: Offset, time: HybridTime, record: Record }
}
async_functions! {
    Reader::next_batch: fn(reader: &mut Reader) -> Result<Option<ReadBatch>>;
    Reader::next: fn(reader: &mut Reader) -> Result<Option<ReadRecord>>;
    Reader::start: fn(reader: &mut Reader) -> Result<Offset>;
}
functions! {
    Client::reader: fn(&Client, &StreamName, ReadOptions) -> Reader;
    Reader::position: fn(&Reader) -> Option<Offset>;
    ReadBatch::decode: fn(&ReadBatch) -> Result<batch::Records>;
    ReadBatch::records: fn(&ReadBatch) -> Result<Vec<ReadRecord>>;
}
const_functions! {
    Reader::tail: fn(&Reader) -> Offset;
    Reader::first_readable: fn(&Reader) -> Offset;
    ReadBatch::batch: fn(&ReadBatch) -> &Batch;
    ReadBatch::base: fn(&ReadBatch) -> Offset;
    ReadBatch::wanted: fn(&ReadBatch) -> &Range<Offset>;
    ReadBatch::time: fn(&ReadBatch) -> HybridTime;
}

fn _into_stream(reader: Reader) -> impl futures::Stream<Item = Result<ReadRecord>> + Send + 'static {
    Reader::into_stream(reader)
}

// Streams, cursors, tenants and restore points.

implements!(Page<u8>, StreamInfo, CursorInfo, TenantInfo, RestorePoint: Debug + Clone + Eq);
implements!(ConfigChange: Debug + Copy + Eq + Default);
exhaustive_structs! {
    Page<u8> { items: Vec<u8>, next: Option<String> }
    StreamInfo {
        tenant: String,
        name: String,
        id: StreamId,
        shard: ShardId,
        config: StreamConfig,
        effective_config: StreamConfig,
        created: HybridTime,
        last_append: HybridTime,
        first_readable: Offset,
        tail: Offset,
        appended_bytes: u64,
        fenced: bool,
        cursors: u64,
    }
    CursorInfo { name: String, offset: Offset, committed: HybridTime, lag_records: u64, lag: Duration }
    TenantInfo { name: String, created: HybridTime }
    RestorePoint { name: String, time: HybridTime }
    ConfigChange {
        acknowledgement: Option<Option<Acknowledgement>>,
        retention_age_seconds: Option<Option<u64>>,
        retention_bytes: Option<Option<u64>>,
        compression: Option<Option<Compression>>,
        timestamps: Option<Option<TimestampPolicy>>,
        rescue: Option<Option<RescuePolicy>>,
    }
}
functions! {
    ConfigChange::is_empty: fn(&ConfigChange) -> bool;
}
async_functions! {
    Client::create_stream: fn(client: &Client, stream: &StreamName, config: &StreamConfig) -> Result<StreamInfo>;
    Client::describe_stream: fn(client: &Client, stream: &StreamName) -> Result<StreamInfo>;
    Client::list_streams: fn(client: &Client, prefix: &str, size: u32, page: Option<&str>) -> Result<Page<StreamInfo>>;
    Client::configure_stream: fn(client: &Client, stream: &StreamName, change: ConfigChange) -> Result<StreamInfo>;
    Client::trim_stream: fn(client: &Client, stream: &StreamName, to: Offset) -> Result<(Offset, HybridTime)>;
    Client::delete_stream: fn(client: &Client, stream: &StreamName) -> Result<HybridTime>;
    Client::set_fencing_token:
        fn(client: &Client, stream: &StreamName, expected: Option<&FencingToken>, token: Option<&FencingToken>) -> Result<HybridTime>;

    Client::commit_cursor: fn(client: &Client, stream: &StreamName, cursor: &CursorName, offset: Offset) -> Result<CursorInfo>;
    Client::get_cursor: fn(client: &Client, stream: &StreamName, cursor: &CursorName) -> Result<CursorInfo>;
    Client::list_cursors: fn(client: &Client, stream: &StreamName, size: u32, page: Option<&str>) -> Result<Page<CursorInfo>>;
    Client::delete_cursor: fn(client: &Client, stream: &StreamName, cursor: &CursorName) -> Result<HybridTime>;

    Client::create_tenant: fn(client: &Client, tenant: &TenantName) -> Result<TenantInfo>;
    Client::list_tenants: fn(client: &Client, size: u32, page: Option<&str>) -> Result<Page<TenantInfo>>;

    Client::create_restore_point: fn(client: &Client, name: &RestorePointName) -> Result<RestorePoint>;
    Client::create_restore_point_with_expiry:
        fn(client: &Client, name: &RestorePointName) -> Result<(RestorePoint, Option<HybridTime>)>;
    Client::list_restore_points: fn(client: &Client, size: u32, page: Option<&str>) -> Result<Page<RestorePoint>>;
}

// Point-in-time queries.

implements!(Past<'static>: Debug + Copy);
const_functions! {
    Client::as_of: fn(&Client, HybridTime) -> Past<'_>;
}
async_functions! {
    Past::describe_stream: fn(past: &Past<'_>, stream: &StreamName) -> Result<StreamInfo>;
    Past::list_streams: fn(past: &Past<'_>, prefix: &str, size: u32, page: Option<&str>) -> Result<Page<StreamInfo>>;
    Past::get_cursor: fn(past: &Past<'_>, stream: &StreamName, cursor: &CursorName) -> Result<CursorInfo>;
    Past::list_cursors: fn(past: &Past<'_>, stream: &StreamName, size: u32, page: Option<&str>) -> Result<Page<CursorInfo>>;
}
