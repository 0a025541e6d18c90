//! Conversions between protobuf messages and the node's API types.

use bytes::Bytes;
use duramen_api::{
    AppendPayload, AppendRequest, Appended, Code, CursorInfo, Encoder, Error, NO_TIMESTAMP, ReadFrom,
    ReadRequest, RestorePointInfo, Result, StreamConfigPatch, StreamInfo, StreamRef, TenantInfo,
};
use duramen_proto::v1;
use duramen_types::batch::Record;
use duramen_types::{
    Acknowledgement, Compression, CursorName, FencingToken, HybridTime, Offset, Producer, ProducerId,
    RescuePolicy, RetentionPolicy, StreamConfig, StreamName, TenantName, TimestampPolicy,
};
use prost::Message as _;

use crate::request::producer_epoch;

/// The largest ratio of a record's protobuf size to its size in a batch. A record that consists of short headers comes closest.
const MAX_PROTOBUF_OVERHEAD: usize = 3;
/// The tenant that is used if the name is empty.
const DEFAULT_TENANT: &str = "default";

pub(super) fn invalid(message: impl Into<String>) -> Error {
    Error::new(Code::InvalidArgument, message)
}

pub(super) fn name<T>(parsed: std::result::Result<T, duramen_types::NameError>) -> Result<T> {
    parsed.map_err(|error| invalid(error.to_string()))
}

pub(super) fn tenant(text: &str) -> Result<TenantName> {
    name(TenantName::parse(if text.is_empty() { DEFAULT_TENANT } else { text }))
}

pub(super) fn stream_ref(tenant_name: &str, stream: &str) -> Result<StreamRef> {
    Ok(StreamRef { tenant: tenant(tenant_name)?, name: name(StreamName::parse(stream))? })
}

pub(super) fn token(text: Option<&String>) -> Result<Option<FencingToken>> {
    text.map(|text| name(FencingToken::parse(text))).transpose()
}

/// Converts a protobuf enum value. Returns `None` if it is unspecified.
pub(super) fn optional_enum<M: TryFrom<i32>, T>(number: i32, of: &str) -> Result<Option<T>>
where
    Option<T>: From<M>,
{
    M::try_from(number)
        .map(Into::into)
        .map_err(|_| invalid(format!("this node does not support {of} {number}")))
}

fn acknowledgement(number: i32) -> Result<Option<Acknowledgement>> {
    optional_enum::<v1::Acknowledgement, _>(number, "acknowledgement level")
}

fn compression(number: i32) -> Result<Option<Compression>> {
    optional_enum::<v1::Compression, _>(number, "archive compression")
}

fn timestamps(number: i32) -> Result<Option<TimestampPolicy>> {
    optional_enum::<v1::TimestampPolicy, _>(number, "timestamp policy")
}

fn rescue(number: i32) -> Result<Option<RescuePolicy>> {
    optional_enum::<v1::RescuePolicy, _>(number, "rescue policy")
}

pub(super) fn stream_config(config: v1::StreamConfig) -> Result<StreamConfig> {
    Ok(StreamConfig {
        acknowledgement: acknowledgement(config.acknowledgement)?,
        retention: RetentionPolicy {
            age_seconds: config.retention_age_seconds,
            bytes: config.retention_bytes,
        },
        compression: compression(config.compression)?,
        timestamps: timestamps(config.timestamps)?,
        rescue: rescue(config.rescue)?,
    })
}

pub(super) fn config_patch(patch: &v1::StreamConfigPatch) -> Result<StreamConfigPatch> {
    // 0 removes a limit.
    let limit = |limit: Option<u64>| limit.map(|limit| (limit != 0).then_some(limit));
    Ok(StreamConfigPatch {
        acknowledgement: patch.acknowledgement.map(acknowledgement).transpose()?,
        retention_age_seconds: limit(patch.retention_age_seconds),
        retention_bytes: limit(patch.retention_bytes),
        compression: patch.compression.map(compression).transpose()?,
        timestamps: patch.timestamps.map(timestamps).transpose()?,
        rescue: patch.rescue.map(rescue).transpose()?,
    })
}

pub(super) fn stream_info(info: &StreamInfo) -> v1::StreamInfo {
    let effective = StreamConfig {
        acknowledgement: Some(info.acknowledgement),
        retention: info.config.retention,
        compression: Some(info.compression),
        timestamps: Some(info.timestamps),
        rescue: Some(info.config.rescue_policy()),
    };
    v1::StreamInfo {
        tenant: info.stream.tenant.to_string(),
        name: info.stream.name.to_string(),
        id: info.id.get(),
        shard: info.shard.get().into(),
        config: Some((&info.config).into()),
        effective_config: Some((&effective).into()),
        created: info.created.as_micros(),
        last_append: info.last_append.as_micros(),
        first_readable: info.first.get(),
        tail: info.next.get(),
        appended_bytes: info.appended_bytes,
        fenced: info.fenced,
        cursors: u64::try_from(info.cursors).unwrap_or(u64::MAX),
    }
}

pub(super) fn cursor_info(info: &CursorInfo) -> v1::CursorInfo {
    v1::CursorInfo {
        cursor: info.cursor.to_string(),
        offset: info.offset.get(),
        committed: info.committed.as_micros(),
        lag_records: info.lag_records,
        lag_micros: u64::try_from(info.lag.as_micros()).unwrap_or(u64::MAX),
    }
}

pub(super) fn tenant_info(info: &TenantInfo) -> v1::TenantInfo {
    v1::TenantInfo { name: info.tenant.to_string(), created: info.created.as_micros() }
}

pub(super) fn restore_point(info: &RestorePointInfo) -> v1::RestorePoint {
    v1::RestorePoint {
        name: info.name.to_string(),
        time: info.time.as_micros(),
        kept_until: info.kept_until.map(|time| time.as_micros()),
    }
}

/// Decodes one protobuf record and adds it to the batch.
fn add(encoder: &mut Encoder, encoded: Bytes) -> Result<()> {
    encoder.check_size(encoded.len(), encoded.len() / MAX_PROTOBUF_OVERHEAD)?;
    let record = v1::Record::decode(encoded)
        .map_err(|error| invalid(format!("failed to decode a record as duramen.v1.Record: {error}")))?;
    encoder.push(Record {
        key: record.key,
        value: record.value,
        headers: record.headers.into_iter().map(|header| (header.name, header.value)).collect(),
        timestamp: record.timestamp.unwrap_or(NO_TIMESTAMP),
    })
}

fn producer(producer: v1::Producer) -> Result<Producer> {
    let epoch = producer_epoch(producer.epoch)?;
    Ok(Producer { id: ProducerId::new(producer.id), epoch, sequence: producer.sequence })
}

/// Converts an append request. `encoder` creates the batch encoder for a stream.
pub(super) fn append(
    request: v1::AppendRequest,
    encoder: impl FnOnce(StreamRef) -> Encoder,
) -> Result<AppendRequest> {
    use v1::append_request::Payload;
    let stream = stream_ref(&request.tenant, &request.stream)?;
    let payload = match request.payload {
        Some(Payload::Records(records)) => {
            let mut encoder = encoder(stream.clone());
            records.into_encoded().try_for_each(|record| add(&mut encoder, record))?;
            AppendPayload::Encoder(encoder)
        }
        Some(Payload::EncodedBatch(batch)) => AppendPayload::Encoded(batch),
        None => return Err(invalid("an append requires either `records` or `encoded_batch`")),
    };
    Ok(AppendRequest {
        stream,
        payload,
        acknowledgement: acknowledgement(request.acknowledgement)?,
        match_offset: request.match_offset.map(Offset::new),
        fencing_token: token(request.fencing_token.as_ref())?,
        producer: request.producer.map(producer).transpose()?,
        seen: HybridTime::from_micros(request.seen),
    })
}

pub(super) fn ack(appended: &Appended) -> v1::AppendAck {
    v1::AppendAck {
        first_offset: appended.first.get(),
        next_offset: appended.next.get(),
        time: appended.time.as_micros(),
        provisional: appended.provisional,
        term: appended.term.get(),
        duplicate: appended.duplicate,
    }
}

/// Converts a read request, and returns it with the format in which its records are sent.
pub(super) fn read(request: v1::ReadRequest, seen: HybridTime) -> Result<(ReadRequest, v1::ReadFormat)> {
    use v1::read_request::From;
    let format = v1::ReadFormat::try_from(request.format)
        .map_err(|_| invalid(format!("this node does not support read format {}", request.format)))?;
    if request.limit_records == Some(0) || request.limit_bytes == Some(0) {
        return Err(invalid("limit_records and limit_bytes must be at least 1"));
    }
    if request.follow && request.as_of.is_some() {
        return Err(invalid("follow can't be combined with as_of"));
    }
    let from = match request.from {
        None | Some(From::Earliest(_)) => ReadFrom::Earliest,
        Some(From::Offset(offset)) => ReadFrom::Offset(Offset::new(offset)),
        Some(From::Timestamp(millis)) => ReadFrom::Timestamp(millis),
        Some(From::Tail(_)) => ReadFrom::Tail,
        Some(From::Cursor(cursor)) => ReadFrom::Cursor(name(CursorName::parse(&cursor))?),
    };
    let read = ReadRequest {
        stream: stream_ref(&request.tenant, &request.stream)?,
        from,
        max_records: request.limit_records,
        max_bytes: request.limit_bytes,
        follow: request.follow,
        as_of: request.as_of.map(HybridTime::from_micros),
        seen,
    };
    Ok((read, format))
}
