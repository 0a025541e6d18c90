//! Produce, Fetch, and the requests that look up offsets.

use std::time::Duration;

use duramen_node::kafka::{
    Acks, Client, ErrorCode, FetchLimits, FetchPosition, FetchSession, Isolation, KafkaError, OffsetQuery,
    Quirk, Quirks, TopicPartition,
};
use duramen_types::Offset;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{
    FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse, ProduceRequest, ProduceResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::context::{Results, throttle_time_ms};
use super::fetch_response::FetchEncoder;
use super::transactions::protocol;
use super::{Context, Pending, ProtocolError, Response};

pub(super) const fn isolation(is_committed: bool) -> Isolation {
    if is_committed { Isolation::ReadCommitted } else { Isolation::ReadUncommitted }
}

pub(super) const fn signed(offset: Offset) -> i64 {
    offset.get().cast_signed()
}

fn size(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or_default()
}

pub(super) async fn produce(cx: Context, client: &Client<'_>, request: ProduceRequest) -> Pending {
    let mut batches = Vec::new();
    let mut topics = Vec::new();
    for topic in &request.topic_data {
        let partitions = topic.partition_data.iter();
        batches.extend(partitions.clone().map(|data| {
            (
                TopicPartition { topic: &topic.name, index: data.index },
                data.records.clone().unwrap_or_default(),
            )
        }));
        // The name is copied, because it would keep the whole frame in memory.
        let response =
            TopicProduceResponse::default().with_name(StrBytes::from(topic.name.to_string()).into());
        topics.push(
            response.with_partition_responses(
                partitions
                    .map(|data| {
                        PartitionProduceResponse::default().with_index(data.index).with_base_offset(-1)
                    })
                    .collect(),
            ),
        );
    }
    let transaction = request
        .transactional_id
        .as_ref()
        .filter(|id| !id.is_empty())
        .map(|id| (id.as_str(), protocol(&cx, 12)));
    let admitted = match request.acks {
        -1 => client.produce_in(transaction, Acks::All, batches).await,
        0 | 1 => client.produce_in(transaction, Acks::Leader, batches).await,
        _ => Err(ErrorCode::InvalidRequiredAcks.into()),
    };
    let is_silent = request.acks == 0;
    let throttle_time_ms = throttle_time_ms(client);
    Box::pin(async move {
        let mut results = Results::new(async { Ok(admitted?.await) }.await);
        for partition in topics.iter_mut().flat_map(|topic| &mut topic.partition_responses) {
            let result = results.take();
            partition.error_code = cx.code(&result);
            partition.error_message = cx.message(&result);
            match result {
                Ok(produced) => {
                    partition.base_offset = signed(produced.base);
                    partition.log_start_offset = signed(produced.first);
                    partition.log_append_time_ms = produced.arrival.unwrap_or(-1);
                }
                // Closing the connection is the only way to make such a producer refresh its metadata.
                Err(error) if is_silent => return Err(ProtocolError::Unacknowledged(error.code)),
                Err(_) => {}
            }
        }
        if is_silent {
            return Ok(cx.finish(Vec::new()));
        }
        cx.respond(&ProduceResponse::default().with_responses(topics).with_throttle_time_ms(throttle_time_ms))
    })
}

fn session_of(request: &FetchRequest) -> FetchSession<'_> {
    match request.session_epoch {
        0 => FetchSession::Begin,
        epoch @ 1.. if request.session_id != 0 => {
            let forgotten = request
                .forgotten_topics_data
                .iter()
                .flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic.as_str(), *index)));
            FetchSession::Continue { id: request.session_id, epoch, forgotten: forgotten.collect() }
        }
        _ => FetchSession::None,
    }
}

pub(super) async fn fetch(
    cx: &Context,
    client: &Client<'_>,
    request: FetchRequest,
) -> Result<Response, ProtocolError> {
    let mut positions = Vec::new();
    for topic in &request.topics {
        positions.extend(topic.partitions.iter().map(|wanted| {
            // Some older clients send 0 if they don't track epochs.
            let is_untracked = cx.version < 12 && wanted.current_leader_epoch == 0;
            let position = FetchPosition {
                offset: wanted.fetch_offset,
                leader_epoch: if is_untracked { -1 } else { wanted.current_leader_epoch },
                max_bytes: size(wanted.partition_max_bytes),
            };
            (
                TopicPartition { topic: &topic.topic, index: wanted.partition },
                (position, wanted.last_fetched_epoch),
            )
        }));
    }
    let max_wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or_default());
    let limits =
        FetchLimits { max_wait, min_bytes: size(request.min_bytes), max_bytes: size(request.max_bytes) };
    let isolation = isolation(request.isolation_level != 0);
    client.set_waits_at_gaps(Quirks::of_fetch(cx.version, isolation).has(Quirk::WaitAtGaps));
    let session = session_of(&request);
    let mut fetched = client.fetch_for_rack(&request.rack_id, isolation, &session, positions, limits).await;
    if let (FetchSession::Continue { .. }, Err(error)) = (&session, &fetched) {
        // The client then sends a full request, whose partitions get any other error.
        let code = if error.code == ErrorCode::InvalidFetchSessionEpoch {
            error.code
        } else {
            ErrorCode::FetchSessionIdNotFound
        };
        return cx.respond(&FetchResponse::default().with_error_code(cx.error(&code.into())));
    }
    let reservations = (fetched.iter_mut())
        .flat_map(|fetched| {
            [fetched.reservation.take(), fetched.bulk_reservation.take(), fetched.cold_reservation.take()]
        })
        .flatten()
        .filter(|reservation| reservation.num_permits() > 0)
        .collect();
    let is_cold = fetched.as_ref().is_ok_and(|fetched| fetched.cold_bytes > 0);
    let (session_id, changed) =
        fetched.as_mut().map_or((0, None), |fetched| (fetched.session_id, fetched.changed.take()));
    let mut results = Results::new(fetched.map(|fetched| fetched.partitions));
    let topics: Vec<(&str, Vec<i32>)> = match &changed {
        Some(changed) => (changed.chunk_by(|(topic, _), (next, _)| topic == next))
            .map(|partitions| (&*partitions[0].0, partitions.iter().map(|(_, index)| *index).collect()))
            .collect(),
        None => (request.topics.iter())
            .map(|topic| {
                (topic.topic.as_str(), topic.partitions.iter().map(|wanted| wanted.partition).collect())
            })
            .collect(),
    };
    let mut encoder = FetchEncoder::new(cx.version, throttle_time_ms(client), session_id, topics.len());
    for (topic, partitions) in topics {
        encoder.topic(topic, partitions.len());
        for index in partitions {
            let result =
                results.take().map_err(|error| cx.error(&error.retried_as(ErrorCode::NotLeaderOrFollower)));
            encoder.partition(index, result);
        }
        encoder.end_structure();
    }
    Ok(Response { reservations, is_cold, ..cx.frame(encoder.finish())? })
}

/// Converts the timestamp of a ListOffsets request. The other negative timestamps are queries of later protocol versions.
fn offset_query(timestamp: i64) -> Result<OffsetQuery, KafkaError> {
    match timestamp {
        0.. => Ok(OffsetQuery::Timestamp(timestamp)),
        -1 => Ok(OffsetQuery::Latest),
        -2 => Ok(OffsetQuery::Earliest),
        -3 => Ok(OffsetQuery::MaxTimestamp),
        _ => Err(ErrorCode::UnsupportedVersion.into()),
    }
}

pub(super) async fn list_offsets(
    cx: &Context,
    client: &Client<'_>,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let mut queries = Vec::new();
    for topic in &request.topics {
        queries.extend(topic.partitions.iter().filter_map(|wanted| {
            Some((
                TopicPartition { topic: &topic.name, index: wanted.partition_index },
                (wanted.current_leader_epoch, offset_query(wanted.timestamp).ok()?),
            ))
        }));
    }
    let mut results =
        Results::new(client.list_offsets_in(isolation(request.isolation_level != 0), queries).await);
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|wanted| {
            let result = offset_query(wanted.timestamp).and_then(|_| results.take());
            let response = ListOffsetsPartitionResponse::default()
                .with_partition_index(wanted.partition_index)
                .with_error_code(cx.code(&result));
            let Ok(Some(found)) = result else { return response };
            response
                .with_offset(signed(found.offset))
                .with_timestamp(found.timestamp.unwrap_or(-1))
                .with_leader_epoch(if cx.version >= 4 { found.leader_epoch } else { -1 })
        });
        ListOffsetsTopicResponse::default().with_partitions(partitions.collect()).with_name(topic.name)
    });
    ListOffsetsResponse::default().with_topics(topics.collect())
}

pub(super) async fn offset_for_leader_epoch(
    cx: &Context,
    client: &Client<'_>,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut queries = Vec::new();
    for topic in &request.topics {
        queries.extend(topic.partitions.iter().map(|wanted| {
            (
                TopicPartition { topic: &topic.topic, index: wanted.partition },
                (wanted.current_leader_epoch, OffsetQuery::EndOfEpoch(wanted.leader_epoch)),
            )
        }));
    }
    let mut results = Results::new(client.list_offsets(queries).await);
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|wanted| {
            let result = results.take();
            let response =
                EpochEndOffset::default().with_partition(wanted.partition).with_error_code(cx.code(&result));
            let Ok(Some(found)) = result else { return response };
            response.with_leader_epoch(found.leader_epoch).with_end_offset(signed(found.offset))
        });
        OffsetForLeaderTopicResult::default().with_partitions(partitions.collect()).with_topic(topic.topic)
    });
    OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
}
