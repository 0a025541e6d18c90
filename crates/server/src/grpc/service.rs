//! The `Log` service. It gives each call a span and a deadline, exchanges hybrid times with the client, and puts errors in the status
//! details.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::Result;
use duramen_node::access::Guard;
use duramen_proto::v1::log_server::Log;
use duramen_proto::{GAPS_HEADER, LEADS_HEADER, THROTTLE_NOTICES_HEADER, TIME_HEADER, WARNING_HEADER, v1};
use futures::future::BoxFuture;
use futures::{Stream, TryFutureExt as _};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Response, Status};
use tracing::Instrument as _;

use super::framing::Incoming;
use super::{calls, convert, error_status, read, session};
use crate::edge::{Edge, mutation_with_timeout, query_with_timeout};
use crate::request::{NumericHeaders, open_read, read_headers, read_origin, read_view, seen, span};

type CallResult<T> = std::result::Result<Response<T>, Status>;

/// Serves `duramen.v1.Log` from a node. The generated trait is implemented only for the unary methods.
pub(super) struct LogService {
    edge: Arc<Edge>,
}

/// Whether a call changes state. If a mutation exceeds its deadline, its outcome is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    Mutation,
    ReadOnly,
}

/// Writes the node's latest hybrid time into a response's headers or an error's trailers.
pub(super) fn stamp(edge: &Edge, metadata: &mut MetadataMap) {
    metadata.insert(TIME_HEADER, MetadataValue::from(edge.latest_time().as_micros()));
}

/// Parses the `grpc-timeout` header: up to eight digits and a unit. A malformed value means no deadline.
fn deadline(metadata: &MetadataMap) -> Option<Duration> {
    let text = metadata.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.len() > 8 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let number: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number.saturating_mul(3600)),
        "M" => Duration::from_secs(number.saturating_mul(60)),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

fn guard_of<M>(request: &Request<M>) -> Guard {
    request.extensions().get().cloned().expect("every request has been authenticated")
}

/// Runs a unary call.
async fn unary<M, T, F>(
    edge: Arc<Edge>,
    call: &'static str,
    effect: Effect,
    request: Request<M>,
    operation: impl FnOnce(Guard, M) -> F + Send,
) -> CallResult<T>
where
    M: Send,
    F: Future<Output = Result<T>> + Send,
{
    let guard = guard_of(&request);
    let span = span(guard.request_id(), call, request.metadata().as_ref());
    let (metadata, _, message) = request.into_parts();
    let limit = deadline(&metadata);
    let run = async {
        edge.observe_time(seen(metadata.as_ref())?).await?;
        operation(guard.clone(), message).await
    };
    async {
        let result = match effect {
            Effect::Mutation => mutation_with_timeout(limit, run).await,
            Effect::ReadOnly => query_with_timeout(limit, run).await,
        };
        let mut response = Response::new(result.map_err(|error| error_status(&edge, &guard, error))?);
        stamp(&edge, response.metadata_mut());
        Ok(response)
    }
    .instrument(span)
    .await
}

impl LogService {
    pub(super) const fn new(edge: Arc<Edge>) -> Self {
        Self { edge }
    }

    /// `AppendSession`, which [`framing`](super::framing) serves.
    pub(super) async fn append_session(
        &self,
        request: Request<Incoming<v1::AppendSessionRequest>>,
    ) -> CallResult<impl Stream<Item = std::result::Result<v1::AppendSessionResponse, Status>> + Send + use<>>
    {
        let guard = guard_of(&request);
        let span = span(guard.request_id(), "AppendSession", request.metadata().as_ref());
        let observed = match seen(request.metadata().as_ref()) {
            Ok(seen) => self.edge.observe_time(seen).await,
            Err(error) => Err(error),
        };
        let session = observed
            .and_then(|()| guard.session())
            .map_err(|error| error_status(&self.edge, &guard, error))?;
        let reservation = request.extensions().get().cloned().unwrap_or_default();
        let wants_notices = request.metadata().contains_key(THROTTLE_NOTICES_HEADER);
        let responses = span.in_scope(|| {
            session::responses(
                Arc::clone(&self.edge),
                guard,
                session,
                request.into_inner(),
                reservation,
                wants_notices,
            )
        });
        let mut response = Response::new(responses);
        stamp(&self.edge, response.metadata_mut());
        Ok(response)
    }

    /// `Read`, which [`framing`](super::framing) serves.
    pub(super) async fn read(
        &self,
        request: Request<v1::ReadRequest>,
    ) -> CallResult<impl Stream<Item = std::result::Result<v1::ReadResponse, Status>> + Send + use<>> {
        let edge = Arc::clone(&self.edge);
        let wants_notices = request.metadata().contains_key(THROTTLE_NOTICES_HEADER);
        let follow = request.get_ref().follow;
        let seen = seen(request.metadata().as_ref())
            .map_err(|error| error_status(&self.edge, &guard_of(&request), error))?;
        let previous = read_origin(request.metadata().as_ref());
        let view = read_view(request.metadata().as_ref(), None);
        let accepts_gaps = request.metadata().get(GAPS_HEADER).is_some_and(|value| value == "1");
        let opened =
            unary(Arc::clone(&self.edge), "Read", Effect::ReadOnly, request, |guard, message| async move {
                calls::traced_stream(&message.tenant, &message.stream)?;
                let (read, format) = convert::read(message, seen)?;
                let session = open_read(&guard, read, previous?, view?).await?;
                let headers = read_headers(&session);
                Ok((
                    read::messages(edge, guard, session, format, follow, wants_notices, accepts_gaps),
                    headers,
                ))
            });
        opened.await.map(with_numeric_headers)
    }
}

/// Returns a function that adds [`LEADS_HEADER`] to the response if this node leads the stream's shard.
fn add_leader_header<T>(
    edge: &Arc<Edge>,
    request: &v1::DescribeStreamRequest,
) -> impl FnOnce(Response<T>) -> Response<T> + use<T> {
    let edge = Arc::clone(edge);
    let stream = convert::stream_ref(&request.tenant, &request.stream);
    move |mut response| {
        if stream.is_ok_and(|stream| edge.leads(&stream)) {
            response.metadata_mut().insert(LEADS_HEADER, MetadataValue::from_static("true"));
        }
        response
    }
}

/// Returns a function that moves a result's warnings into [`WARNING_HEADER`].
fn add_warning_headers<M, T>(
    _: &Arc<Edge>,
    _: &M,
) -> impl FnOnce(Response<(T, Vec<String>)>) -> Response<T> + use<M, T> {
    |response| {
        let (mut metadata, (message, warnings), extensions) = response.into_parts();
        for warning in warnings {
            metadata.append(
                WARNING_HEADER,
                warning.parse().expect("the sentences and the names of streams are ASCII"),
            );
        }
        Response::from_parts(metadata, message, extensions)
    }
}

/// Returns a function that moves a result's numbers into the response headers.
fn add_numeric_headers<M, T>(
    _: &Arc<Edge>,
    _: &M,
) -> impl FnOnce(Response<(T, NumericHeaders)>) -> Response<T> + use<M, T> {
    with_numeric_headers
}

fn with_numeric_headers<T>(response: Response<(T, NumericHeaders)>) -> Response<T> {
    let (mut metadata, (message, headers), extensions) = response.into_parts();
    for (name, value) in headers {
        metadata.insert(name, MetadataValue::from(value));
    }
    Response::from_parts(metadata, message, extensions)
}

/// Implements the generated trait. Each entry gives the method's name, its function in `calls.rs`, its [`Effect`], and optionally a
/// function that adds response headers. A function after the request type parses a further argument from the request headers.
///
/// The methods are written in the expanded form of `async_trait`, and each future is built in a separate function. If the compiler sees a
/// method's lifetimes, it analyses the whole future again for each of them, which takes a tenth of the time to check this crate.
macro_rules! calls {
    ($($call:ident: $name:ident($request:ty $(, $header:ident)?) -> $result:ty, $effect:ident $(, $through:ident)?;)*) => {
        impl Log for LogService {
            $(fn $name<'a, 'f>(&'a self, request: Request<$request>) -> Pin<Box<dyn Future<Output = CallResult<$result>> + Send + 'f>>
            where
                'a: 'f,
                Self: 'f,
            {
                fn run(edge: Arc<Edge>, request: Request<$request>) -> BoxFuture<'static, CallResult<$result>> {
                    $(let $through = $through(&edge, request.get_ref());)?
                    $(let $header = $header(request.metadata().as_ref());)?
                    let operation = move |guard, message| calls::$name(guard, message $(, $header)?);
                    let result = unary(edge, stringify!($call), Effect::$effect, request, operation);
                    Box::pin(result$(.map_ok($through))?)
                }
                run(Arc::clone(&self.edge), request)
            })*
        }
    };
}

calls! {
    Append: append(v1::AppendRequest) -> v1::AppendAck, Mutation;
    CreateStream: create_stream(v1::CreateStreamRequest) -> v1::StreamInfo, Mutation;
    DescribeStream: describe_stream(v1::DescribeStreamRequest) -> v1::StreamInfo, ReadOnly, add_leader_header;
    ListStreams: list_streams(v1::ListStreamsRequest) -> v1::ListStreamsResponse, ReadOnly;
    ConfigureStream: configure_stream(v1::ConfigureStreamRequest) -> v1::StreamInfo, Mutation;
    TrimStream: trim_stream(v1::TrimStreamRequest) -> v1::TrimStreamResponse, Mutation;
    DeleteStream: delete_stream(v1::DeleteStreamRequest) -> v1::DeleteStreamResponse, Mutation;
    CommitCursor: commit_cursor(v1::CommitCursorRequest, read_origin) -> v1::CursorInfo, Mutation;
    GetCursor: get_cursor(v1::GetCursorRequest) -> v1::CursorInfo, ReadOnly;
    ListCursors: list_cursors(v1::ListCursorsRequest) -> v1::ListCursorsResponse, ReadOnly;
    DeleteCursor: delete_cursor(v1::DeleteCursorRequest) -> v1::DeleteCursorResponse, Mutation;
    SetFencingToken: set_fencing_token(v1::SetFencingTokenRequest) -> v1::SetFencingTokenResponse, Mutation;
    AllocateProducer: allocate_producer(v1::AllocateProducerRequest) -> v1::AllocateProducerResponse, Mutation;
    CreateTenant: create_tenant(v1::CreateTenantRequest) -> v1::TenantInfo, Mutation;
    ListTenants: list_tenants(v1::ListTenantsRequest) -> v1::ListTenantsResponse, ReadOnly;
    CreateRestorePoint: create_restore_point(v1::CreateRestorePointRequest) -> v1::RestorePoint, Mutation;
    ListRestorePoints: list_restore_points(v1::ListRestorePointsRequest) -> v1::ListRestorePointsResponse, ReadOnly;
    DeleteRestorePoint: delete_restore_point(v1::DeleteRestorePointRequest) -> v1::DeleteRestorePointResponse, Mutation;
    RestoreStream: restore_stream(v1::RestoreStreamRequest) -> v1::RestorePlan, Mutation;
    RestoreTopic: restore_topic(v1::RestoreTopicRequest) -> v1::TopicRestorePlan, Mutation;
    RestoreTenant: restore_tenant(v1::RestoreTenantRequest) -> v1::RestoreTenantResponse, Mutation, add_warning_headers;
    GetStreamRestore: get_stream_restore(v1::StreamRestoreRequest) -> v1::StreamRestore, ReadOnly, add_numeric_headers;
    CancelStreamRestore: cancel_stream_restore(v1::StreamRestoreRequest) -> v1::StreamRestore, Mutation, add_numeric_headers;
    ListStreamRestores: list_stream_restores(v1::ListStreamRestoresRequest) -> v1::ListStreamRestoresResponse, ReadOnly;
    GetStreamHistory: get_stream_history(v1::GetStreamHistoryRequest) -> v1::StreamEvents, ReadOnly;
    GetTopicHistory: get_topic_history(v1::GetStreamHistoryRequest) -> v1::TopicHistory, ReadOnly;
    ListDeletedStreams: list_deleted_streams(v1::ListDeletedStreamsRequest) -> v1::StreamEvents, ReadOnly, add_numeric_headers;
    Search: search(v1::SearchRequest) -> v1::SearchResponse, ReadOnly, add_numeric_headers;
    ListGroups: list_groups(v1::ListGroupsRequest) -> v1::ListGroupsResponse, ReadOnly;
    DescribeGroup: describe_group(v1::GroupRequest) -> v1::GroupDescription, ReadOnly;
    ResetGroup: reset_group(v1::ResetGroupRequest) -> v1::GroupReset, Mutation;
    DeleteGroup: delete_group(v1::GroupRequest) -> v1::DeleteGroupResponse, Mutation;
    ListTransactions: list_transactions(v1::ListTransactionsRequest) -> v1::ListTransactionsResponse, ReadOnly;
    AbortTransaction: abort_transaction(v1::AbortTransactionRequest) -> v1::TransactionInfo, Mutation;
    DescribeMirrors: describe_mirrors(v1::DescribeMirrorsRequest) -> v1::DescribeMirrorsResponse, ReadOnly;
    DescribeMirrorArchive: describe_mirror_archive(v1::DescribeMirrorArchiveRequest) -> v1::DescribeMirrorArchiveResponse, ReadOnly;
    DescribeTopicCopies: describe_topic_copies(v1::DescribeTopicCopiesRequest) -> v1::DescribeTopicCopiesResponse, ReadOnly;
    ChangeMirror: change_mirror(v1::ChangeMirrorRequest) -> v1::ChangeMirrorResponse, Mutation;
    AppendMirrored: append_mirrored(v1::AppendMirroredRequest) -> v1::AppendMirroredResponse, Mutation;
    CreateTopic: create_topic(v1::CreateTopicRequest) -> v1::TopicInfo, Mutation;
    DescribeTopic: describe_topic(v1::DescribeStreamRequest) -> v1::TopicInfo, ReadOnly;
    DescribeCompaction: describe_compaction(v1::DescribeStreamRequest) -> v1::CompactionInfo, ReadOnly;
    ConfigureTopic: configure_topic(v1::ConfigureTopicRequest) -> v1::TopicInfo, Mutation;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeout_parses_digits_and_a_unit() {
        let of = |text: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert("grpc-timeout", text.parse().unwrap());
            deadline(&metadata)
        };
        assert_eq!(of("5S"), Some(Duration::from_secs(5)));
        assert_eq!(of("1500m"), Some(Duration::from_millis(1500)));
        assert_eq!(of("2M"), Some(Duration::from_secs(120)));
        for none in ["", "S", "5", "5s", "123456789m", "-1S", "+5S"] {
            assert_eq!(of(none), None, "{none}");
        }
        assert_eq!(deadline(&MetadataMap::new()), None);
    }
}
