//! A request whose header is parsed and whose body is safe to decode.

use bytes::{Buf as _, Bytes};
use duramen_node::kafka::ErrorCode;
use duramen_types::kafka::layout::Walker;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::Decodable;

use super::Api;

/// The memory that one item of a request is assumed to take while the request is handled, including its part of the response.
const ITEM_BYTES: usize = 512;

/// Why a connection is closed. The protocol has no way to tell the client.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProtocolError {
    #[error("version {version} of the API {} is not supported", api_name(*key))]
    Unsupported { key: i16, version: i16 },
    #[error("the {0} request is malformed, or has more than 500,000 items")]
    Malformed(&'static str),
    #[error(
        "the size of a frame is {size} bytes, and the limit is {limit}; check log.batch_limit, and the client's security.protocol"
    )]
    FrameSize { size: i32, limit: usize },
    #[error(
        "the client stalled in the middle of a frame, or did not authenticate in time (listen.header_timeout)"
    )]
    TooSlow,
    #[error(
        "the client has left a response unread for too long; lower its fetch.max.bytes, or poll more often"
    )]
    UnreadResponse,
    #[error("other requests have used up the memory for large requests")]
    OverBudget,
    #[error("the client was not admitted: {0}")]
    NotAdmitted(#[from] duramen_api::Error),
    #[error("a batch with acks=0 was rejected with {0:?}")]
    Unacknowledged(ErrorCode),
    #[error("this node is cut off from its cluster, or the connection has too many failed producers")]
    Unusable,
    #[error("the client keeps sending requests for partitions or groups that other nodes lead")]
    Misdirected,
    #[error("cannot list all topics, because a shard is unavailable")]
    UnknownTopics,
    #[error("failed to encode the {api} response: {reason}")]
    Encode { api: &'static str, reason: String },
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) api: &'static Api,
    pub(super) version: i16,
    pub(super) correlation_id: i32,
    pub(super) client_id: String,
    pub(super) body: Bytes,
    items: usize,
}

impl Request {
    /// Parses a frame without its length. Trailing bytes are ignored, as Kafka does, because librdkafka sends some.
    pub(crate) fn parse(frame: &Bytes) -> Result<Self, ProtocolError> {
        let (start, mut rest) = frame.split_first_chunk().ok_or(ProtocolError::Malformed("truncated"))?;
        let (api, version) = Api::of(*start)?;
        let mut parse = || {
            let correlation_id = rest.try_get_i32().ok()?;
            let mut request =
                Self { api, version, correlation_id, client_id: String::new(), body: Bytes::new(), items: 0 };
            // The rest of a newer ApiVersions request has an unknown layout.
            if api.versions.contains(&version) {
                let length = usize::try_from(rest.try_get_i16().ok()?).unwrap_or_default();
                request.client_id = String::from_utf8_lossy(rest.split_off(..length)?).into_owned();
                let mut walker = Walker {
                    rest,
                    version,
                    is_flexible: api.key.request_header_version(version) >= 2,
                    items: 0,
                };
                walker.structure(&[])?;
                request.body = frame.slice_ref(walker.rest);
                walker.structure(api.layout)?;
                request.items = walker.items;
            }
            if (api.key, version) == (ApiKey::OffsetCommit, 1) {
                request.body = upgrade_offset_commit(&request.body)?.into();
                request.version = 2;
            }
            Some(request)
        };
        parse().ok_or(ProtocolError::Malformed(api.name))
    }

    /// The approximate memory that handling the request takes in addition to its frame.
    pub(crate) const fn decoded_size(&self) -> usize {
        self.items * ITEM_BYTES
    }

    pub(super) fn decode<T: Decodable>(&self) -> Result<T, ProtocolError> {
        T::decode(&mut self.body.clone(), self.version).map_err(|_| ProtocolError::Malformed(self.api.name))
    }
}

fn api_name(key: i16) -> String {
    ApiKey::try_from(key).map_or_else(|()| key.to_string(), |key| format!("{key:?}"))
}

/// Rewrites version 1 of OffsetCommit, which the codec lacks, as version 2. Their responses are the same.
///
/// Older releases of Sarama send version 1 without negotiating, and don't report that their commits fail.
fn upgrade_offset_commit(mut rest: &[u8]) -> Option<Vec<u8>> {
    fn copy<'a>(rest: &mut &'a [u8], out: &mut Vec<u8>, size: usize) -> Option<&'a [u8]> {
        rest.split_off(..size).inspect(|bytes| out.extend_from_slice(bytes))
    }
    fn copy_text(rest: &mut &[u8], out: &mut Vec<u8>) -> Option<()> {
        let length = usize::try_from(copy(rest, out, 2)?.get_i16()).unwrap_or_default();
        copy(rest, out, length).map(drop)
    }
    let rest = &mut rest;
    let mut out = Vec::new();
    // The group, the generation and the member are followed by a new field, the retention time.
    copy_text(rest, &mut out)?;
    copy(rest, &mut out, 4)?;
    copy_text(rest, &mut out)?;
    out.extend((-1_i64).to_be_bytes());
    for _topic in 0..copy(rest, &mut out, 4)?.get_i32() {
        copy_text(rest, &mut out)?;
        for _partition in 0..copy(rest, &mut out, 4)?.get_i32() {
            // The timestamp between the offset and the metadata is dropped.
            copy(rest, &mut out, 12)?;
            rest.split_off(..8)?;
            copy_text(rest, &mut out)?;
        }
    }
    Some(out)
}

/// Whether a frame without its length is a valid request. This is the entry point for fuzzing.
pub fn decodes(frame: &Bytes) -> bool {
    Request::parse(frame).is_ok_and(|mut request| (request.api.decodes)(&mut request.body, request.version))
}
