//! gRPC for clients: the service `duramen.v1.Log`, health and reflection. The contract is in the `.proto` files.

mod calls;
mod convert;
mod framing;
mod groups;
mod mirrors;
mod page;
mod read;
mod restores;
mod search;
mod service;
mod session;
mod topics;
mod transactions;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::routing::post;
use duramen_api::Error;
use duramen_node::access::Guard;
use duramen_proto::v1::log_server::{LogServer, SERVICE_NAME};
use duramen_proto::{FILE_DESCRIPTOR_SET, status_of, v1};
use duramen_types::batch::MAX_BATCH_BYTES;
use tonic::Status;
use tonic::service::Routes;
use tonic_health::ServingStatus;

use self::framing::Incoming;
use self::service::LogService;
use crate::edge::{Edge, retry_after};

/// The maximum size of a request message: the largest batch that any node accepts, plus room for the other fields.
///
/// A batch that only exceeds this node's configured limits is therefore rejected with a specific error. A message that exceeds this size
/// ends the call, and in a session that affects every append in flight.
const MAX_MESSAGE_BYTES: usize = MAX_BATCH_BYTES + (1 << 20);
/// How often a throttled call gets an empty message, if it has asked for such notices.
const THROTTLE_NOTICE_INTERVAL: Duration = Duration::from_secs(1);
/// The service name with which a health request asks about the whole server.
const WHOLE_SERVER: &str = "";

/// Every method that a client can call, sorted. These are the values of the endpoint label in metrics.
const CALLS: [&str; 49] = [
    "duramen.v1.Log/AbortTransaction",
    "duramen.v1.Log/AllocateProducer",
    "duramen.v1.Log/Append",
    "duramen.v1.Log/AppendMirrored",
    "duramen.v1.Log/AppendSession",
    "duramen.v1.Log/CancelStreamRestore",
    "duramen.v1.Log/ChangeMirror",
    "duramen.v1.Log/CommitCursor",
    "duramen.v1.Log/ConfigureStream",
    "duramen.v1.Log/ConfigureTopic",
    "duramen.v1.Log/CreateRestorePoint",
    "duramen.v1.Log/CreateStream",
    "duramen.v1.Log/CreateTenant",
    "duramen.v1.Log/CreateTopic",
    "duramen.v1.Log/DeleteCursor",
    "duramen.v1.Log/DeleteGroup",
    "duramen.v1.Log/DeleteRestorePoint",
    "duramen.v1.Log/DeleteStream",
    "duramen.v1.Log/DescribeCompaction",
    "duramen.v1.Log/DescribeGroup",
    "duramen.v1.Log/DescribeMirrorArchive",
    "duramen.v1.Log/DescribeMirrors",
    "duramen.v1.Log/DescribeStream",
    "duramen.v1.Log/DescribeTopic",
    "duramen.v1.Log/DescribeTopicCopies",
    "duramen.v1.Log/GetCursor",
    "duramen.v1.Log/GetStreamHistory",
    "duramen.v1.Log/GetStreamRestore",
    "duramen.v1.Log/GetTopicHistory",
    "duramen.v1.Log/ListCursors",
    "duramen.v1.Log/ListDeletedStreams",
    "duramen.v1.Log/ListGroups",
    "duramen.v1.Log/ListRestorePoints",
    "duramen.v1.Log/ListStreamRestores",
    "duramen.v1.Log/ListStreams",
    "duramen.v1.Log/ListTenants",
    "duramen.v1.Log/ListTransactions",
    "duramen.v1.Log/Read",
    "duramen.v1.Log/ResetGroup",
    "duramen.v1.Log/RestoreStream",
    "duramen.v1.Log/RestoreTenant",
    "duramen.v1.Log/RestoreTopic",
    "duramen.v1.Log/Search",
    "duramen.v1.Log/SetFencingToken",
    "duramen.v1.Log/TrimStream",
    "grpc.health.v1.Health/Check",
    "grpc.health.v1.Health/Watch",
    "grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];

/// The method that a request path names, if it exists.
pub(crate) fn known_call(path: &str) -> Option<&'static str> {
    let call = path.strip_prefix('/')?;
    CALLS.binary_search(&call).ok().and_then(|at| CALLS.get(at)).copied()
}

/// Converts an error to its protobuf form.
fn wire_error(error: &Error) -> v1::Error {
    let more = error.more();
    v1::Error {
        tail: error.tail.map(duramen_types::Offset::get),
        first_readable: error.first_readable.map(duramen_types::Offset::get),
        expected_sequence: error.expected_sequence,
        producer_epoch: more.producer_epoch.map(Into::into),
        fencing_token: more.fencing_token.map(Into::into),
        limit: more.limit,
        record: more.record,
        time: more.time.map(duramen_types::HybridTime::as_micros),
        first_offset: more.appended.as_ref().map(|appended| appended.start.get()),
        next_offset: more.appended.as_ref().map(|appended| appended.end.get()),
        retry_after_ms: retry_after(error).and_then(|wait| u32::try_from(wait.as_millis()).ok()),
        ..v1::Error::from_code(error.code, error.message.clone())
    }
}

/// Converts an error to a gRPC status, without the metadata that the node adds to its responses.
pub(crate) fn status(error: &Error) -> Status {
    status_of(&wire_error(error))
}

/// Counts a failed call and builds its status, with the error in the status details.
fn error_status(edge: &Edge, guard: &Guard, error: Error) -> Status {
    let error = guard.disclose(error);
    edge.metrics.failed(&error);
    let mut status = status(&error);
    service::stamp(edge, status.metadata_mut());
    tracing::debug!(code = error.code.as_str(), "a call failed");
    status
}

/// The gRPC router of the client port.
///
/// The health service reports `SERVING` immediately, and `NOT_SERVING` once shutdown has begun.
pub(crate) async fn router(edge: &Arc<Edge>) -> Result<Router, tonic_reflection::server::Error> {
    let service = Arc::new(LogService::new(Arc::clone(edge)));
    let log = LogServer::from_arc(Arc::clone(&service)).max_decoding_message_size(MAX_MESSAGE_BYTES);

    let (reporter, health) = tonic_health::server::health_reporter();
    reporter.set_serving::<LogServer<LogService>>().await;
    let stopping = edge.stopping.clone();
    tokio::spawn(async move {
        stopping.cancelled().await;
        reporter.set_not_serving::<LogServer<LogService>>().await;
        reporter.set_service_status(WHOLE_SERVER, ServingStatus::NotServing).await;
    });

    let described = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    // Some tools support only the older version of reflection.
    let reflection = described().build_v1()?;
    let older = described().build_v1alpha()?;
    let routes = Routes::new(log).add_service(health).add_service(reflection).add_service(older);
    Ok(routes.prepare().into_axum_router().merge(streaming(&service)))
}

/// The routes of the streaming methods. They are more specific than tonic's routes, so they take precedence.
fn streaming(service: &Arc<LogService>) -> Router {
    let reads = Arc::clone(service);
    let sessions = Arc::clone(service);
    let read = async move |request| {
        let result = match Incoming::request(request).await {
            Ok(request) => reads.read(request).await,
            Err(status) => Err(status),
        };
        framing::streaming_response(result, read::write)
    };
    let append = async move |request| {
        let result = match Incoming::requests(request) {
            Ok(request) => sessions.append_session(request).await,
            Err(status) => Err(status),
        };
        framing::streaming_response(result, |result, outgoing| outgoing.message(&result))
    };
    Router::new()
        .route(&format!("/{SERVICE_NAME}/Read"), post(read))
        .route(&format!("/{SERVICE_NAME}/AppendSession"), post(append))
}

#[cfg(test)]
mod tests;
