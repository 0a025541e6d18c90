//! The gRPC methods for `duramenctl mirror`.

use duramen_api::{Code, Error, Result, TopicFilter};
use duramen_node::access::Guard;
use duramen_proto::v1;
use duramen_types::mirror::{CopiedBatches, MirrorOp, SourceMark};
use duramen_types::{DecodeError, HybridTime, Offset, Reader, StreamId, Writer};

use super::convert::{name, tenant};
use super::wire_error;

const MAX_OPERATION_BYTES: usize = 4 << 20;

pub(super) async fn describe_mirrors(
    guard: Guard,
    message: v1::DescribeMirrorsRequest,
) -> Result<v1::DescribeMirrorsResponse> {
    let list =
        guard.describe_mirrors(tenant(&message.tenant)?, message.as_of.map(HybridTime::from_micros)).await?;
    let mut out = Writer::new();
    out.list(&list.mirrors, |out, (name, status)| status.encode(out.text(name.as_str())));
    // Release 0.4.0 ignores what follows the list.
    if list.has_topic_sync_points {
        out.list(&list.mirrors, |out, (name, status)| status.cycles.encode(out.text(name.as_str())));
    }
    Ok(v1::DescribeMirrorsResponse {
        mirrors: out.into_bytes().into(),
        time: list.time.as_micros(),
        history_start: list.history_start.as_micros(),
    })
}

pub(super) async fn describe_mirror_archive(
    guard: Guard,
    message: v1::DescribeMirrorArchiveRequest,
) -> Result<v1::DescribeMirrorArchiveResponse> {
    let Some(archive) = guard.describe_mirror_archive(tenant(&message.tenant)?, message.flush).await? else {
        return Ok(v1::DescribeMirrorArchiveResponse::default());
    };
    let points = archive.recovery_points.into_iter();
    let points =
        points.map(|(name, time)| v1::MirrorRecoveryPoint { mirror: name.into(), time: time.as_micros() });
    Ok(v1::DescribeMirrorArchiveResponse {
        has_archive: true,
        recovery_points: points.collect(),
        error: archive.error.map(|error| wire_error(&guard.disclose(error))),
    })
}

pub(super) async fn describe_topic_copies(
    guard: Guard,
    message: v1::DescribeTopicCopiesRequest,
) -> Result<v1::DescribeTopicCopiesResponse> {
    let filter = match message.topic.as_str() {
        "" => TopicFilter::MirroredBy(name(message.mirror.parse())?),
        topic => TopicFilter::Named(name(topic.parse())?),
    };
    let topics = guard
        .describe_topic_copies(tenant(&message.tenant)?, filter, message.as_of.map(HybridTime::from_micros))
        .await?;
    let mut out = Writer::new();
    out.list(&topics, |out, (name, topic)| topic.encode(out.text(name.as_str())));
    Ok(v1::DescribeTopicCopiesResponse { topics: out.into_bytes().into() })
}

pub(super) async fn change_mirror(
    guard: Guard,
    message: v1::ChangeMirrorRequest,
) -> Result<v1::ChangeMirrorResponse> {
    let op = decode_operation(&message.operation)
        .map_err(|error| Error::new(Code::InvalidArgument, error.to_string()))?;
    Ok(v1::ChangeMirrorResponse { time: guard.change_mirror(op).await?.as_micros() })
}

fn decode_operation(bytes: &[u8]) -> std::result::Result<MirrorOp, DecodeError> {
    let mut reader = Reader::new("mirror operation", bytes);
    if bytes.len() > MAX_OPERATION_BYTES {
        return reader.invalid(format!("it exceeds {MAX_OPERATION_BYTES} bytes"));
    }
    let op = MirrorOp::decode(&mut reader)?;
    reader.finish().map(|()| op)
}

pub(super) async fn append_mirrored(
    guard: Guard,
    message: v1::AppendMirroredRequest,
) -> Result<v1::AppendMirroredResponse> {
    let parse = |partition: v1::MirroredBatches| {
        Ok(CopiedBatches {
            stream: name(partition.stream.parse())?,
            id: StreamId::new(partition.stream_id),
            offsets: Offset::new(partition.first_offset)..Offset::new(partition.next_offset),
            batches: partition.batches,
            mark: SourceMark { epoch: partition.source_epoch, checksum: partition.source_checksum },
        })
    };
    let partitions = message.partitions.into_iter().map(parse).collect::<Result<_>>()?;
    let generation = HybridTime::from_micros(message.generation);
    let results = guard
        .append_mirrored(tenant(&message.tenant)?, name(message.mirror.parse())?, generation, partitions)
        .await?;
    let outcome = |result: Result<()>| v1::MirroredOutcome {
        error: result.err().map(|error| wire_error(&guard.disclose(error))),
    };
    Ok(v1::AppendMirroredResponse { outcomes: results.into_iter().map(outcome).collect() })
}
