//! The protobuf messages that all calls share.

use std::fmt::Display;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{Code, Error, More, Result, StreamRef};
use duramen_types::{EntryId, FencingToken, HybridTime, Index, Offset, StreamName, TenantName, Term};

/// The operations. A released number never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    ReadState = 1,
    ReadPastState = 2,
    Commit = 3,
    Append = 4,
    WaitUntilArchived = 5,
    FindLeader = 6,
    GiveUpWindow = 7,
    CountStreams = 8,
    FetchBatches = 9,
    FindOffset = 10,
    WatchTails = 11,
    SumTails = 12,
    ReadLatestTopics = 13,
    ReadKnownTopics = 14,
    InspectReplicas = 15,
    TakeOver = 16,
    CommitOffsets = 17,
    IssueTicket = 18,
    CollectTransaction = 19,
    CommitSteps = 20,
    AskOutcomes = 21,
    AbortTransaction = 22,
    ReadPastStates = 23,
    ReconcileArchive = 24,
}

/// The replicas that may execute a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Executor {
    /// A voter that has a leader, or is electing one.
    ConnectedVoter,
    AnyVoter,
    /// Even a dormant one.
    AnyReplica,
}

impl Method {
    pub(super) const fn executor(self) -> Executor {
        match self {
            Self::ReadKnownTopics => Executor::AnyVoter,
            Self::InspectReplicas | Self::TakeOver | Self::ReconcileArchive => Executor::AnyReplica,
            _ => Executor::ConnectedVoter,
        }
    }

    /// Whether a call may be sent again after its response was lost.
    pub(super) const fn is_repeatable(self) -> bool {
        !matches!(self, Self::Commit | Self::CommitOffsets | Self::Append | Self::GiveUpWindow)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WireRequest {
    #[prost(uint32, tag = "1")]
    pub method: u32,
    #[prost(uint32, tag = "2")]
    pub shard: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub body: Bytes,
}

/// A message or an error.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WireResult {
    #[prost(bytes = "bytes", tag = "1")]
    body: Bytes,
    #[prost(message, optional, boxed, tag = "2")]
    error: Option<Box<WireError>>,
}

impl WireResult {
    pub fn new(result: Result<impl prost::Message>) -> Self {
        match result {
            Ok(message) => Self { body: message.encode_to_vec().into(), error: None },
            Err(error) => Self { body: Bytes::new(), error: Some(Box::new(error.into())) },
        }
    }

    pub fn open<T: prost::Message + Default>(self) -> Result<T> {
        match self.error {
            Some(error) => Err((*error).into()),
            None => T::decode(self.body).map_err(malformed),
        }
    }
}

/// Times are in microseconds.
#[derive(Clone, PartialEq, prost::Message)]
struct WireError {
    #[prost(string, tag = "1")]
    code: String,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(uint64, optional, tag = "3")]
    tail: Option<u64>,
    #[prost(uint64, optional, tag = "4")]
    first_readable: Option<u64>,
    #[prost(uint32, optional, tag = "5")]
    expected_sequence: Option<u32>,
    #[prost(uint32, optional, tag = "6")]
    producer_epoch: Option<u32>,
    #[prost(string, optional, tag = "7")]
    fencing_token: Option<String>,
    #[prost(uint64, optional, tag = "8")]
    limit: Option<u64>,
    #[prost(uint32, optional, tag = "9")]
    record: Option<u32>,
    #[prost(uint64, optional, tag = "10")]
    time: Option<u64>,
    #[prost(uint64, optional, tag = "11")]
    ahead: Option<u64>,
    #[prost(message, optional, tag = "12")]
    appended: Option<WireOffsets>,
    #[prost(uint64, optional, tag = "13")]
    retry_after: Option<u64>,
}

impl From<Error> for WireError {
    fn from(error: Error) -> Self {
        let More { producer_epoch, fencing_token, limit, record, time, ahead, appended, retry_after } =
            error.more();
        let Error { code, message, tail, first_readable, expected_sequence, more: _ } = error;
        let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        Self {
            code: code.as_str().to_owned(),
            message,
            tail: tail.map(Offset::get),
            first_readable: first_readable.map(Offset::get),
            expected_sequence,
            producer_epoch: producer_epoch.map(Into::into),
            fencing_token: fencing_token.map(Into::into),
            limit,
            record,
            time: time.map(HybridTime::as_micros),
            ahead: ahead.map(micros),
            appended: appended.map(Into::into),
            retry_after: retry_after.map(micros),
        }
    }
}

impl From<WireError> for Error {
    fn from(wire: WireError) -> Self {
        let more = More {
            producer_epoch: wire.producer_epoch.and_then(|epoch| epoch.try_into().ok()),
            fencing_token: wire.fencing_token.and_then(|token| FencingToken::parse(&token).ok()),
            limit: wire.limit,
            record: wire.record,
            time: wire.time.map(HybridTime::from_micros),
            ahead: wire.ahead.map(Duration::from_micros),
            appended: wire.appended.map(Into::into),
            retry_after: wire.retry_after.map(Duration::from_micros),
        };
        Self {
            // The code of a later release must not be taken for one that had no effect.
            code: wire.code.parse().unwrap_or(Code::Internal),
            message: wire.message,
            tail: wire.tail.map(Offset::new),
            first_readable: wire.first_readable.map(Offset::new),
            expected_sequence: wire.expected_sequence,
            more: Some(Box::new(more)),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct WireOffsets {
    #[prost(uint64, tag = "1")]
    start: u64,
    #[prost(uint64, tag = "2")]
    end: u64,
}

impl From<Range<Offset>> for WireOffsets {
    fn from(offsets: Range<Offset>) -> Self {
        Self { start: offsets.start.get(), end: offsets.end.get() }
    }
}

impl From<WireOffsets> for Range<Offset> {
    fn from(wire: WireOffsets) -> Self {
        Offset::new(wire.start)..Offset::new(wire.end)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct WireEntryId {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

impl From<EntryId> for WireEntryId {
    fn from(id: EntryId) -> Self {
        Self { index: id.index.get(), term: id.term.get() }
    }
}

impl From<WireEntryId> for EntryId {
    fn from(wire: WireEntryId) -> Self {
        Self { index: Index::new(wire.index), term: Term::new(wire.term) }
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct WireName {
    #[prost(string, tag = "1")]
    tenant: String,
    #[prost(string, tag = "2")]
    name: String,
}

impl From<&StreamRef> for WireName {
    fn from(stream: &StreamRef) -> Self {
        Self { tenant: stream.tenant.to_string(), name: stream.name.to_string() }
    }
}

impl WireName {
    pub fn parse(&self) -> Result<StreamRef> {
        Ok(StreamRef {
            tenant: TenantName::parse(&self.tenant).map_err(malformed)?,
            name: StreamName::parse(&self.name).map_err(malformed)?,
        })
    }
}

pub fn malformed(error: impl Display) -> Error {
    Error::new(Code::Internal, format!("cannot decode a call between nodes: {error}"))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn error_keeps_every_detail() {
        let mut error = Error::new(Code::Fenced, "why")
            .with_tail(Offset::ZERO)
            .with_first_readable(Offset::new(1))
            .with_more(More {
                producer_epoch: Some(2),
                fencing_token: FencingToken::parse("token").ok(),
                limit: Some(3),
                record: Some(4),
                time: Some(HybridTime::from_micros(5)),
                ahead: Some(Duration::from_micros(6)),
                appended: Some(Offset::new(7)..Offset::new(8)),
                retry_after: Some(Duration::from_micros(9)),
            });
        error.expected_sequence = Some(10);
        let bytes = WireResult::new(Err::<(), _>(error.clone())).encode_to_vec();
        let decoded = WireResult::decode(&bytes[..]).unwrap().open::<()>().unwrap_err();
        assert_eq!(format!("{decoded:?}"), format!("{error:?}"));
    }

    #[test]
    fn unknown_error_code_may_have_had_an_effect() {
        let error = Error::from(WireError { code: "newer".to_owned(), ..WireError::default() });
        assert!(error.code.may_have_had_effect());
    }
}
