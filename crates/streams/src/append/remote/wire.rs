//! The encoding of appends between nodes.

use bytes::Bytes;
use duramen_api::{Appended, Result};
use duramen_shards::router::{Method, ShardCall, WireName, WireResult, malformed};
use duramen_types::batch::Batch;
use duramen_types::{Acknowledgement, Choice as _, FencingToken, HybridTime, Index, Offset, Term};

use crate::append::EncodedAppend;
use crate::append::pending::Committed;

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::append) struct AppendCall {
    #[prost(message, repeated, tag = "1")]
    pub(super) appends: Vec<WireAppend>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::append) struct AppendResults {
    /// A [`WireCommitted`] or an error for each append, in order.
    #[prost(message, repeated, tag = "1")]
    pub(super) results: Vec<WireResult>,
}

impl ShardCall for AppendCall {
    const METHOD: Method = Method::Append;
    type Response = AppendResults;
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WireAppend {
    #[prost(message, required, tag = "1")]
    stream: WireName,
    /// The sender has validated it.
    #[prost(bytes = "bytes", tag = "2")]
    batch: Bytes,
    #[prost(string, optional, tag = "3")]
    acknowledgement: Option<String>,
    #[prost(uint64, optional, tag = "4")]
    match_offset: Option<u64>,
    #[prost(string, optional, tag = "5")]
    fencing_token: Option<String>,
}

impl WireAppend {
    pub(super) fn new(append: &EncodedAppend) -> Self {
        Self {
            stream: (&append.stream).into(),
            batch: append.batch.clone().into_bytes(),
            acknowledgement: append.acknowledgement.map(|level| level.to_string()),
            match_offset: append.match_offset.map(Offset::get),
            fencing_token: append.fencing_token.clone().map(Into::into),
        }
    }

    pub(super) fn parse(self) -> Result<EncodedAppend> {
        Ok(EncodedAppend {
            stream: self.stream.parse()?,
            batch: Batch::from_trusted(self.batch).map_err(malformed)?,
            acknowledgement: self.acknowledgement.as_deref().map(parse_level).transpose()?,
            match_offset: self.match_offset.map(Offset::new),
            fencing_token: self
                .fencing_token
                .as_deref()
                .map(FencingToken::parse)
                .transpose()
                .map_err(malformed)?,
        })
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WireCommitted {
    #[prost(uint64, tag = "1")]
    first: u64,
    #[prost(uint64, tag = "2")]
    next: u64,
    #[prost(uint64, tag = "3")]
    time: u64,
    #[prost(uint64, tag = "4")]
    term: u64,
    #[prost(uint64, tag = "5")]
    index: u64,
    #[prost(bool, tag = "6")]
    provisional: bool,
    #[prost(bool, tag = "7")]
    duplicate: bool,
    #[prost(string, tag = "8")]
    acknowledgement: String,
}

impl WireCommitted {
    pub(super) fn new(Committed { appended, index, acknowledgement }: Committed) -> Self {
        Self {
            first: appended.first.get(),
            next: appended.next.get(),
            time: appended.time.as_micros(),
            term: appended.term.get(),
            index: index.get(),
            provisional: appended.provisional,
            duplicate: appended.duplicate,
            acknowledgement: acknowledgement.to_string(),
        }
    }

    pub(super) fn parse(self) -> Result<Committed> {
        let appended = Appended {
            first: Offset::new(self.first),
            next: Offset::new(self.next),
            time: HybridTime::from_micros(self.time),
            term: Term::new(self.term),
            provisional: self.provisional,
            duplicate: self.duplicate,
        };
        Ok(Committed {
            appended,
            index: Index::new(self.index),
            acknowledgement: parse_level(&self.acknowledgement)?,
        })
    }
}

fn parse_level(text: &str) -> Result<Acknowledgement> {
    Acknowledgement::parse(text).ok_or_else(|| malformed("unknown acknowledgement level"))
}
