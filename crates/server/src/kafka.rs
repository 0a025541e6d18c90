//! Translates between the Kafka wire protocol and the node's Kafka operations. `listener::kafka` moves the frames.

mod apis;
mod configs;
mod consumer_groups;
mod context;
mod fetch_response;
mod groups;
mod handshake;
mod log_dirs;
mod metadata;
mod offsets;
mod records;
mod request;
mod sasl;
#[cfg(test)]
mod tests;
mod topics;
mod transaction_admin;
mod transactions;

use duramen_node::kafka::{Quirk, Quirks, Session};
use futures::future::{BoxFuture, ready};
use kafka_protocol::messages::ApiKey;
use tracing::Instrument as _;

pub(crate) use self::apis::Api;
use self::context::Context;
pub(crate) use self::context::Response;
pub(crate) use self::handshake::Handshake;
pub use self::request::decodes;
pub(crate) use self::request::{ProtocolError, Request};
use crate::edge::Edge;

/// The response to a request that has been admitted. An error closes the connection.
pub(crate) type Pending = BoxFuture<'static, Result<Response, ProtocolError>>;

/// Handles a request of an authenticated connection. Only a Produce request returns before its response is ready.
pub(crate) async fn handle(
    session: &std::sync::Arc<Session>,
    edge: &Edge,
    request: Request,
) -> Result<Pending, ProtocolError> {
    let cx = Context::new(&request, edge, Some(session));
    let span = cx.span.clone();
    dispatch(cx, session, edge, request).instrument(span).await
}

async fn dispatch(
    cx: Context,
    session: &Session,
    edge: &Edge,
    request: Request,
) -> Result<Pending, ProtocolError> {
    let client = session.client(&request.client_id);
    if Quirks::of_client_id(&request.client_id).has(Quirk::RejectRevertedPositions) {
        client.mark_as_mirror();
    }
    // Each handler is boxed, so that an idle connection doesn't hold the memory of the largest one.
    macro_rules! respond {
        ($handler:path $(, $argument:expr)?) => {{
            let mut response = Box::pin($handler(&cx, &client, request.decode()? $(, $argument)?)).await;
            response.throttle_time_ms = context::throttle_time_ms(&client);
            cx.respond(&response)
        }};
    }
    if session.is_unusable() {
        return Err(ProtocolError::Unusable);
    }
    if session.is_misdirected() {
        return Err(ProtocolError::Misdirected);
    }
    let response = match request.api.key {
        ApiKey::Produce => return Ok(Box::pin(records::produce(cx, &client, request.decode()?)).await),
        ApiKey::Fetch => Box::pin(records::fetch(&cx, &client, request.decode()?)).await,
        ApiKey::ListOffsets => respond!(records::list_offsets),
        ApiKey::OffsetForLeaderEpoch => respond!(records::offset_for_leader_epoch),
        ApiKey::InitProducerId => respond!(transactions::init_producer_id),
        ApiKey::AddPartitionsToTxn => respond!(transactions::add_partitions),
        ApiKey::AddOffsetsToTxn => respond!(transactions::add_offsets),
        ApiKey::EndTxn => respond!(transactions::end),
        ApiKey::TxnOffsetCommit => respond!(transactions::commit_offsets),
        ApiKey::ListTransactions => respond!(transaction_admin::list, edge.wall_time()),
        ApiKey::DescribeTransactions => respond!(transaction_admin::describe),
        ApiKey::DescribeProducers => respond!(transaction_admin::describe_producers),
        ApiKey::WriteTxnMarkers => {
            cx.respond(&Box::pin(transaction_admin::write_markers(&cx, &client, request.decode()?)).await)
        }
        ApiKey::Metadata => cx.respond(&Box::pin(metadata::metadata(&cx, &client, request.decode()?)).await?),
        ApiKey::DescribeCluster => respond!(metadata::describe_cluster),
        ApiKey::FindCoordinator => respond!(metadata::find_coordinator),
        ApiKey::JoinGroup => respond!(groups::join),
        ApiKey::SyncGroup => respond!(groups::sync),
        ApiKey::Heartbeat => respond!(groups::heartbeat),
        ApiKey::ConsumerGroupHeartbeat => respond!(consumer_groups::heartbeat),
        ApiKey::ConsumerGroupDescribe => respond!(consumer_groups::describe),
        ApiKey::LeaveGroup => respond!(groups::leave),
        ApiKey::DescribeGroups => respond!(groups::describe),
        ApiKey::ListGroups => respond!(groups::list),
        ApiKey::DeleteGroups => respond!(groups::delete),
        ApiKey::OffsetCommit => respond!(offsets::commit),
        ApiKey::OffsetFetch => respond!(offsets::fetch),
        ApiKey::OffsetDelete => respond!(offsets::delete),
        ApiKey::CreateTopics => respond!(topics::create),
        ApiKey::DeleteTopics => respond!(topics::delete),
        ApiKey::CreatePartitions => respond!(topics::create_partitions),
        ApiKey::DeleteRecords => respond!(topics::delete_records),
        ApiKey::DescribeLogDirs => respond!(log_dirs::describe),
        ApiKey::DescribeConfigs => respond!(configs::describe, &edge.config),
        ApiKey::AlterConfigs => respond!(configs::alter),
        ApiKey::IncrementalAlterConfigs => respond!(configs::alter_incrementally),
        _ => handshake::respond_outside_sasl(&cx, &request),
    };
    Ok(Box::pin(ready(Ok(response?))))
}
