//! gRPC for clients.

use std::time::Duration;

use bytes::Bytes;
use duramen_proto::v1::append_request::Payload;
use duramen_proto::v1::append_session_response::Outcome;
use duramen_proto::v1::log_client::LogClient;
use duramen_proto::v1::{self, read_request};
use duramen_proto::{ErrorCode, SEEN_HEADER, TIME_HEADER, error_of};
use duramen_types::Offset;
use duramen_types::batch::{self, Batch};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Streaming};

use super::{TIMEOUT, TestNode};

fn append(stream: &str, values: &[&str]) -> v1::AppendRequest {
    let record =
        |value: &&str| v1::Record { value: Some(Bytes::from(value.to_string())), ..v1::Record::default() };
    let records = values.iter().map(record).collect();
    v1::AppendRequest {
        stream: stream.to_owned(),
        payload: Some(Payload::Records(records)),
        ..v1::AppendRequest::default()
    }
}

async fn next<T>(stream: &mut Streaming<T>) -> Option<Result<T, tonic::Status>> {
    tokio::time::timeout(TIMEOUT, stream.next()).await.expect("a message in time")
}

#[tokio::test]
async fn session_responds_in_order_and_survives_a_failed_append() {
    let mut node = TestNode::start().await;
    let (sender, requests) = mpsc::channel(16);
    let mut responses = node.log.append_session(ReceiverStream::new(requests)).await.unwrap().into_inner();
    for number in 0..50_u64 {
        let mut request = append("s", &["a", "b"]);
        if number == 20 {
            request.match_offset = Some(7);
        }
        let message = v1::AppendSessionRequest { request: number, append: Some(request) };
        sender.send(message).await.unwrap();
    }
    drop(sender);
    let mut offset = 0;
    for number in 0..50_u64 {
        let response = next(&mut responses).await.unwrap().unwrap();
        assert_eq!(response.request, number);
        match response.outcome.unwrap() {
            Outcome::Ack(ack) => {
                assert_eq!((ack.first_offset, ack.next_offset), (offset, offset + 2));
                assert!(response.time >= ack.time);
                offset += 2;
            }
            Outcome::Error(error) => {
                assert_eq!((number, error.known_code()), (20, Some(ErrorCode::OffsetMismatch)));
                assert_eq!(error.tail, Some(40));
            }
        }
    }
    assert_eq!(offset, 98);
    assert!(next(&mut responses).await.is_none(), "a half-closed session ends");
    node.stop().await;
}

#[tokio::test]
async fn session_applies_backpressure_and_responds_to_every_append() {
    let mut node = TestNode::start_with(|config| config.listen.session_appends = 2).await;
    let requests = tokio_stream::iter(
        (0..300_u64).map(|request| v1::AppendSessionRequest { request, append: Some(append("s", &["x"])) }),
    );
    let mut responses = node.log.append_session(requests).await.unwrap().into_inner();
    for number in 0..300_u64 {
        assert_eq!(next(&mut responses).await.unwrap().unwrap().request, number);
    }
    node.stop().await;
}

#[tokio::test]
async fn stalled_session_does_not_hold_the_receive_budget() {
    let mut node = TestNode::start_with(|config| {
        config.listen.session_appends = 1;
        config.listen.header_timeout = Duration::from_secs(1);
        config.log.byte_budget = bytesize::ByteSize::mib(1);
    })
    .await;
    node.append("silent", &["first"]).await;
    let large = "x".repeat(900_000);
    let appends = |stream: &'static str| {
        let append = append(stream, &[&large]);
        let request = move |request| v1::AppendSessionRequest { request, append: Some(append.clone()) };
        tokio_stream::iter((0..20).map(request)).chain(tokio_stream::pending())
    };
    // With a flow-control window of zero, no response can be delivered.
    let silent = Endpoint::from_shared(node.url("")).unwrap().initial_stream_window_size(0);
    let mut silent = LogClient::new(silent.connect().await.unwrap());
    let _unread = silent.append_session(appends("silent")).await.unwrap();
    // A few responses are buffered, and then the session blocks on them.
    let tail = async || node.get(node.stream("silent")).await["tail"].as_u64().unwrap();
    let begun = async {
        while tail().await < 3 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, begun).await.expect("its appends are carried out");
    let mut responses = node.log.append_session(appends("other")).await.unwrap().into_inner();
    for number in 0..20 {
        let response = next(&mut responses).await.unwrap().unwrap();
        assert!(matches!(response.outcome, Some(Outcome::Ack(_))), "{number}: {response:?}");
    }
}

#[tokio::test]
async fn drain_ends_sessions_and_tailing_reads_with_unavailable() {
    let mut node = TestNode::start().await;
    node.log.append(append("s", &["a"])).await.unwrap();
    let (sender, requests) = mpsc::channel(1);
    let mut responses = node.log.append_session(ReceiverStream::new(requests)).await.unwrap().into_inner();
    let read = v1::ReadRequest { stream: "s".to_owned(), follow: true, ..v1::ReadRequest::default() };
    let mut follower = node.log.read(read).await.unwrap().into_inner();
    next(&mut follower).await.unwrap().unwrap();
    assert!(node.serving.drain(TIMEOUT).await, "neither call delays the drain");
    let status = next(&mut responses).await.unwrap().unwrap_err();
    assert_eq!(error_of(&status).unwrap().known_code(), Some(ErrorCode::Unavailable));
    let status = loop {
        match next(&mut follower).await.unwrap() {
            Ok(_) => {}
            Err(status) => break status,
        }
    };
    assert_eq!(status.code(), Code::Unavailable);
    drop(sender);
    node.node.shutdown(TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn read_sends_its_position_and_then_records_or_batches() {
    let mut node = TestNode::start().await;
    node.log.append(append("s", &["a", "b", "c"])).await.unwrap();
    let request = |format: v1::ReadFormat| v1::ReadRequest {
        stream: "s".to_owned(),
        from: Some(read_request::From::Offset(1)),
        limit_records: Some(1),
        format: format.into(),
        ..v1::ReadRequest::default()
    };
    let mut records = node.log.read(request(v1::ReadFormat::Records)).await.unwrap().into_inner();
    let first = next(&mut records).await.unwrap().unwrap();
    assert_eq!((first.next_offset, first.tail, first.records.len()), (1, 3, 0));
    let second = next(&mut records).await.unwrap().unwrap();
    assert_eq!(second.records.len(), 1);
    assert_eq!((second.records[0].offset, second.records[0].value.as_deref()), (1, Some(&b"b"[..])));
    assert_eq!(second.next_offset, 2);
    assert!(next(&mut records).await.is_none());

    let mut batches = node.log.read(request(v1::ReadFormat::Batches)).await.unwrap().into_inner();
    next(&mut batches).await.unwrap().unwrap();
    let message = next(&mut batches).await.unwrap().unwrap();
    assert_eq!(message.next_offset, 2);
    let (base, bytes) = batch::normalise(message.batches[0].data.clone()).unwrap();
    assert_eq!(base, Offset::ZERO);
    assert_eq!(Batch::from_trusted(bytes).unwrap().count(), 3, "whole batches, as stored");
    node.stop().await;
}

#[tokio::test]
async fn small_batches_are_coalesced_in_order_within_read_limits() {
    const BATCHES: u64 = 40;
    let mut node = TestNode::start().await;
    for _ in 0..BATCHES {
        node.log.append(append("s", &["a"])).await.unwrap();
    }
    // The number of messages with batches, and the bytes of each batch.
    let read = async |limit_records, limit_bytes| {
        let request = v1::ReadRequest {
            stream: "s".to_owned(),
            limit_records,
            limit_bytes,
            format: v1::ReadFormat::Batches.into(),
            ..v1::ReadRequest::default()
        };
        let mut responses = node.log.clone().read(request).await.unwrap().into_inner();
        let mut messages = 0;
        let mut bytes = Vec::new();
        next(&mut responses).await.unwrap().unwrap();
        while let Some(message) = next(&mut responses).await {
            let message = message.unwrap();
            messages += 1;
            for stored in &message.batches {
                let (base, _) = batch::normalise(stored.data.clone()).unwrap();
                assert_eq!(base.get(), bytes.len() as u64);
                bytes.push(stored.data.len() as u64);
            }
            assert_eq!(message.next_offset, bytes.len() as u64);
        }
        (messages, bytes)
    };
    let (messages, bytes) = read(None, None).await;
    assert_eq!(bytes.len() as u64, BATCHES);
    assert!(messages <= BATCHES / 4, "{BATCHES} batches came in {messages} messages");
    assert_eq!(read(Some(7), None).await.1.len(), 7);
    assert_eq!(read(None, Some(bytes[0] * 7 / 2)).await.1.len(), 3);
    node.stop().await;
}

#[tokio::test]
async fn tailing_read_receives_later_appends() {
    let mut node = TestNode::start().await;
    node.log.append(append("s", &["a"])).await.unwrap();
    let request = v1::ReadRequest {
        stream: "s".to_owned(),
        from: Some(read_request::From::Tail(v1::Tail {})),
        follow: true,
        format: v1::ReadFormat::Records.into(),
        ..v1::ReadRequest::default()
    };
    let mut follower = node.log.read(request).await.unwrap().into_inner();
    assert_eq!(next(&mut follower).await.unwrap().unwrap().next_offset, 1);
    node.log.append(append("s", &["b"])).await.unwrap();
    let message = next(&mut follower).await.unwrap().unwrap();
    assert_eq!(message.records[0].value.as_deref(), Some(&b"b"[..]));
    drop(follower);
    node.stop().await;
}

#[tokio::test]
async fn failed_call_carries_its_error_and_the_hybrid_time() {
    let mut node = TestNode::start().await;
    let describe =
        v1::DescribeStreamRequest { stream: "none".to_owned(), ..v1::DescribeStreamRequest::default() };
    let status = node.log.describe_stream(describe).await.unwrap_err();
    assert_eq!(status.code(), Code::NotFound);
    assert_eq!(error_of(&status).unwrap().known_code(), Some(ErrorCode::UnknownStream));
    assert!(status.metadata().contains_key(TIME_HEADER));

    let mut ahead = Request::new(append("s", &["a"]));
    ahead.metadata_mut().insert(SEEN_HEADER, "9000000000000000".parse().unwrap());
    let status = node.log.append(ahead).await.unwrap_err();
    assert_eq!(error_of(&status).unwrap().known_code(), Some(ErrorCode::FutureTime));

    let response = node.log.append(append("s", &["a"])).await.unwrap();
    let time: u64 = response.metadata().get(TIME_HEADER).unwrap().to_str().unwrap().parse().unwrap();
    assert!(time >= response.get_ref().time);
    node.stop().await;
}

#[tokio::test]
async fn stream_cursor_producer_and_tenant_calls_take_effect() {
    let mut node = TestNode::start().await;
    let named = |name: &str| v1::CreateStreamRequest {
        stream: name.to_owned(),
        ..v1::CreateStreamRequest::default()
    };
    for name in ["a", "b", "c"] {
        node.log.create_stream(named(name)).await.unwrap();
    }
    let status = node.log.create_stream(named("a")).await.unwrap_err();
    assert_eq!(status.code(), Code::AlreadyExists);
    let list = v1::ListStreamsRequest { page_size: 2, ..v1::ListStreamsRequest::default() };
    let page = node.log.list_streams(list.clone()).await.unwrap().into_inner();
    assert_eq!((page.streams.len(), page.next_page_token.is_empty()), (2, false));
    let rest = v1::ListStreamsRequest { page_token: page.next_page_token, ..list };
    let page = node.log.list_streams(rest).await.unwrap().into_inner();
    assert_eq!((page.streams[0].name.as_str(), page.next_page_token.as_str()), ("c", ""));

    node.log.append(append("a", &["x", "y"])).await.unwrap();
    let commit = v1::CommitCursorRequest {
        stream: "a".to_owned(),
        cursor: "me".to_owned(),
        offset: 1,
        ..v1::CommitCursorRequest::default()
    };
    assert_eq!(node.log.commit_cursor(commit).await.unwrap().into_inner().lag_records, 1);
    let list = v1::ListCursorsRequest { stream: "a".to_owned(), ..v1::ListCursorsRequest::default() };
    assert_eq!(node.log.list_cursors(list).await.unwrap().into_inner().cursors[0].cursor, "me");
    let trim = v1::TrimStreamRequest { stream: "a".to_owned(), to: 1, ..v1::TrimStreamRequest::default() };
    assert_eq!(node.log.trim_stream(trim).await.unwrap().into_inner().first_readable, 1);
    let patch = v1::StreamConfigPatch { retention_bytes: Some(5), ..v1::StreamConfigPatch::default() };
    let change = v1::ConfigureStreamRequest {
        stream: "a".to_owned(),
        patch: Some(patch),
        ..v1::ConfigureStreamRequest::default()
    };
    let changed = node.log.configure_stream(change).await.unwrap().into_inner();
    assert_eq!(changed.config.unwrap().retention_bytes, Some(5));
    let first = node.log.allocate_producer(v1::AllocateProducerRequest {}).await.unwrap().into_inner();
    let second = node.log.allocate_producer(v1::AllocateProducerRequest {}).await.unwrap().into_inner();
    assert_ne!(first, second);
    let tenants = node.log.list_tenants(v1::ListTenantsRequest::default()).await.unwrap().into_inner();
    assert_eq!(tenants.tenants[0].name, "default");
    node.stop().await;
}

#[tokio::test]
async fn system_streams_reject_client_creates_and_appends() {
    let mut node = TestNode::start().await;
    for name in ["a~rescued", "a~7"] {
        let create =
            v1::CreateStreamRequest { stream: name.to_owned(), ..v1::CreateStreamRequest::default() };
        let created = node.log.create_stream(create).await.unwrap_err();
        let appended = node.log.append(append(name, &["x"])).await.unwrap_err();
        for status in [created, appended] {
            assert_eq!(status.code(), Code::InvalidArgument, "{status}");
            assert!(status.message().contains(name) && status.message().contains("system"));
        }
        // The name itself is valid, because the system may create such a stream.
        let describe =
            v1::DescribeStreamRequest { stream: name.to_owned(), ..v1::DescribeStreamRequest::default() };
        let status = node.log.describe_stream(describe).await.unwrap_err();
        assert_eq!(error_of(&status).unwrap().known_code(), Some(ErrorCode::UnknownStream));
    }
    node.stop().await;
}

#[tokio::test]
async fn rescue_policy_can_be_set_and_reset() {
    let mut node = TestNode::start().await;
    let append = v1::RescuePolicy::Append;
    let config = v1::StreamConfig { rescue: append.into(), ..v1::StreamConfig::default() };
    let create = v1::CreateStreamRequest {
        stream: "a".to_owned(),
        config: Some(config),
        ..v1::CreateStreamRequest::default()
    };
    let created = node.log.create_stream(create).await.unwrap().into_inner();
    let policies = |info: v1::StreamInfo| [info.config, info.effective_config].map(|it| it.unwrap().rescue());
    assert_eq!(policies(created), [append, append]);
    let to_default = v1::StreamConfigPatch {
        rescue: Some(v1::RescuePolicy::Unspecified.into()),
        ..v1::StreamConfigPatch::default()
    };
    let change = v1::ConfigureStreamRequest {
        stream: "a".to_owned(),
        patch: Some(to_default),
        ..v1::ConfigureStreamRequest::default()
    };
    let changed = node.log.configure_stream(change).await.unwrap().into_inner();
    assert_eq!(policies(changed), [v1::RescuePolicy::Unspecified, v1::RescuePolicy::Separate]);
    node.stop().await;
}

#[tokio::test]
async fn health_and_reflection_are_served() {
    use tonic_health::pb::{
        HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
    };
    use tonic_reflection::pb::v1::ServerReflectionRequest;
    use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
    use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
    use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

    let node = TestNode::start().await;
    let channel = tonic::transport::Endpoint::from_shared(format!("http://{}", node.serving.clients()))
        .unwrap()
        .connect_timeout(Duration::from_secs(5))
        .connect()
        .await
        .unwrap();
    for service in ["", "duramen.v1.Log"] {
        let request = HealthCheckRequest { service: service.to_owned() };
        let health = HealthClient::new(channel.clone()).check(request).await.unwrap().into_inner();
        assert_eq!(health.status(), ServingStatus::Serving, "{service:?}");
    }
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut responses = ServerReflectionClient::new(channel.clone())
        .server_reflection_info(tokio_stream::once(request))
        .await
        .unwrap()
        .into_inner();
    let Some(MessageResponse::ListServicesResponse(list)) =
        next(&mut responses).await.unwrap().unwrap().message_response
    else {
        panic!("reflection lists services");
    };
    assert!(list.service.iter().any(|service| service.name == "duramen.v1.Log"), "{list:?}");

    use tonic_reflection::pb::v1alpha;
    let request = v1alpha::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(v1alpha::server_reflection_request::MessageRequest::FileContainingSymbol(
            "duramen.v1.Log".to_owned(),
        )),
    };
    let mut responses = v1alpha::server_reflection_client::ServerReflectionClient::new(channel)
        .server_reflection_info(tokio_stream::once(request))
        .await
        .unwrap()
        .into_inner();
    let response = next(&mut responses).await.unwrap().unwrap().message_response;
    use v1alpha::server_reflection_response::MessageResponse as Older;
    assert!(matches!(response, Some(Older::FileDescriptorResponse(_))), "{response:?}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_in_the_proto_files_is_served() {
    let node = TestNode::start().await;
    let channel =
        tonic::transport::Endpoint::from_shared(format!("http://{}", node.serving.clients())).unwrap();
    let mut client = tonic::client::Grpc::new(channel.connect().await.unwrap());
    let contract = prost_types::FileDescriptorSet::decode(duramen_proto::FILE_DESCRIPTOR_SET).unwrap();
    let services =
        contract.file.iter().flat_map(|file| file.service.iter().map(move |service| (file, service)));
    let mut methods = 0;
    for (file, service) in services {
        for method in &service.method {
            let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
            client.ready().await.unwrap();
            // An empty message is a valid encoding of every message type.
            let codec = tonic_prost::ProstCodec::<(), ()>::default();
            let response = client.unary(tonic::Request::new(()), path.parse().unwrap(), codec).await;
            let code = response.map_or_else(|status| status.code(), |_| tonic::Code::Ok);
            assert!(!matches!(code, tonic::Code::Unimplemented | tonic::Code::Internal), "{path}: {code:?}");
            methods += 1;
        }
    }
    assert!(methods > 15, "{methods}");
    node.stop().await;
}
