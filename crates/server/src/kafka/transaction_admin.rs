//! The requests of `kafka-transactions.sh`.

use std::collections::BTreeSet;

use duramen_node::kafka::{Client, ErrorCode, ProducerInfo, TopicPartition, TransactionInfo};
use duramen_types::HybridTime;
use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeProducersResponse, DescribeTransactionsRequest,
    DescribeTransactionsResponse, ListTransactionsRequest, ListTransactionsResponse, WriteTxnMarkersRequest,
    WriteTxnMarkersResponse, list_transactions_response,
};
use kafka_protocol::protocol::StrBytes;

use super::Context;
use super::records::signed;
use super::transactions::producer;

const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

const fn millis(micros: u64) -> i64 {
    (micros / 1000).cast_signed()
}

pub(super) async fn list(
    cx: &Context,
    client: &Client<'_>,
    request: ListTransactionsRequest,
    now: HybridTime,
) -> ListTransactionsResponse {
    let states = BTreeSet::from_iter(request.state_filters.iter().map(StrBytes::as_str));
    let producers = BTreeSet::from_iter(request.producer_id_filters.iter().map(|id| id.0.cast_unsigned()));
    let is_selected = |listed: &&TransactionInfo| {
        let age = listed.started.map(|started| millis(now.as_micros().saturating_sub(started)));
        (states.is_empty() || states.contains(listed.state))
            && (producers.is_empty() || producers.contains(&listed.producer_id))
            && (request.duration_filter < 0 || age >= Some(request.duration_filter))
    };
    let pattern = request.transactional_id_pattern.as_deref().unwrap_or_default();
    let result = client.coordinated_transactional_ids(pattern).await;
    let transactions = result.iter().flatten().filter(is_selected).map(|listed| {
        list_transactions_response::TransactionState::default()
            .with_transactional_id(StrBytes::from(listed.transactional_id.clone()).into())
            .with_producer_id(listed.producer_id.cast_signed().into())
            .with_transaction_state(listed.state.into())
    });
    ListTransactionsResponse::default()
        .with_error_code(cx.code(&result))
        .with_unknown_state_filters(
            request.state_filters.iter().filter(|state| !STATES.contains(&state.as_str())).cloned().collect(),
        )
        .with_transaction_states(transactions.collect())
}

pub(super) async fn describe(
    cx: &Context,
    client: &Client<'_>,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let result = client.transactional_ids().await;
    let transactions = BTreeSet::from_iter(request.transactional_ids).into_iter().map(|id| {
        let found = result.as_ref().map_err(Clone::clone).and_then(|all| {
            let position = all.binary_search_by_key(&id.as_str(), |listed| &listed.transactional_id);
            Ok(described(&all[position.map_err(|_| ErrorCode::TransactionalIdNotFound)?]))
        });
        found
            .unwrap_or_else(|error| TransactionState::default().with_error_code(cx.error(&error)))
            .with_transactional_id(id)
    });
    DescribeTransactionsResponse::default().with_transaction_states(transactions.collect())
}

fn described(listed: &TransactionInfo) -> TransactionState {
    let topics = listed.partitions.chunk_by(|one, next| one.topic == next.topic).map(|partitions| {
        TopicData::default()
            .with_topic(StrBytes::from(partitions[0].topic.clone()).into())
            .with_partitions(partitions.iter().map(|written| written.partition.cast_signed()).collect())
    });
    TransactionState::default()
        .with_transaction_state(listed.state.into())
        .with_transaction_timeout_ms(listed.timeout_ms.cast_signed())
        .with_transaction_start_time_ms(listed.started.map_or(-1, millis))
        .with_producer_id(listed.producer_id.cast_signed().into())
        .with_producer_epoch(listed.producer_epoch.cast_signed())
        .with_topics(topics.collect())
}

pub(super) async fn describe_producers(
    cx: &Context,
    client: &Client<'_>,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let mut topics = Vec::new();
    let mut seen = BTreeSet::new();
    for topic in &request.topics {
        let mut partitions = Vec::new();
        for &index in &topic.partition_indexes {
            let named = TopicPartition { topic: &topic.name, index };
            if seen.insert(named) {
                let result = client.describe_producers(named).await;
                partitions.push(
                    PartitionResponse::default()
                        .with_partition_index(index)
                        .with_error_code(cx.code(&result))
                        .with_error_message(cx.message(&result))
                        .with_active_producers(result.iter().flatten().map(producer_state).collect()),
                );
            }
        }
        topics.push(TopicResponse::default().with_name(topic.name.clone()).with_partitions(partitions));
    }
    DescribeProducersResponse::default().with_topics(topics)
}

fn producer_state(producer: &ProducerInfo) -> ProducerState {
    ProducerState::default()
        .with_producer_id(producer.id.get().cast_signed().into())
        .with_producer_epoch(producer.epoch.into())
        .with_last_sequence(producer.last_sequence)
        .with_last_timestamp(millis(producer.last_seen.as_micros()))
        .with_current_txn_start_offset(producer.transaction_start.map_or(-1, signed))
}

/// A marker in only some partitions would tear its transaction, so the coordinator aborts all of it instead.
pub(super) async fn write_markers(
    cx: &Context,
    client: &Client<'_>,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let mut markers = Vec::new();
    for marker in request.markers {
        let code = match marker.transaction_result {
            true => cx.error(&ErrorCode::InvalidRequest.with("only its producer can commit a transaction")),
            false => {
                cx.code(&client.abort_transaction(producer(marker.producer_id, marker.producer_epoch)).await)
            }
        };
        let partition = |index| {
            WritableTxnMarkerPartitionResult::default().with_partition_index(index).with_error_code(code)
        };
        let topics = marker.topics.into_iter().map(|topic| {
            let partitions = topic.partition_indexes.into_iter().map(partition).collect();
            WritableTxnMarkerTopicResult::default().with_name(topic.name).with_partitions(partitions)
        });
        markers.push(
            WritableTxnMarkerResult::default()
                .with_producer_id(marker.producer_id)
                .with_topics(topics.collect()),
        );
    }
    WriteTxnMarkersResponse::default().with_markers(markers)
}
