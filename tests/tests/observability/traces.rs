//! Traces of a node's requests and of its archiving, as an OTLP collector receives them.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use duramen_proto::v1::log_client::LogClient;
use duramen_proto::v1::{self, append_request::Payload};
use duramen_tests::{Deadline, NodeSettings, Tool, free_addresses, tool};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

const HTTP_TRACE_ID: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const CLIENT_SPAN_ID: &str = "00f067aa0ba902b7";
const GRPC_TRACE_ID: &str = "11111111111111111111111111111111";
const UNSAMPLED_TRACE_ID: &str = "22222222222222222222222222222222";

/// An OTLP collector that stores the requests it receives.
#[derive(Debug, Clone, Default)]
struct Collector(Arc<Mutex<Vec<ExportTraceServiceRequest>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.lock().push(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    async fn collect() -> Result<(Self, SocketAddr)> {
        let collector = Self::default();
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let server = Server::builder().add_service(TraceServiceServer::new(collector.clone()));
        tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
        Ok((collector, address))
    }

    fn spans(&self) -> Vec<Span> {
        let requests = self.0.lock();
        let resources = requests.iter().flat_map(|request| &request.resource_spans);
        resources.flat_map(|of| &of.scope_spans).flat_map(|of| &of.spans).cloned().collect()
    }

    fn resource(&self, key: &str) -> Option<Value> {
        let requests = self.0.lock();
        let resource = requests.first()?.resource_spans.first()?.resource.as_ref()?;
        resource.attributes.iter().find(|pair| pair.key == key)?.value.as_ref()?.value.clone()
    }
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn attribute(span: &Span, key: &str) -> Option<Value> {
    span.attributes.iter().find(|pair| pair.key == key)?.value.as_ref()?.value.clone()
}

fn text(value: &str) -> Option<Value> {
    Some(Value::StringValue(value.to_owned()))
}

/// Returns the span with this name in the trace. Fails unless there is exactly one.
fn single_span<'a>(spans: &'a [Span], trace: &str, name: &str) -> Result<&'a Span> {
    let mut found = spans.iter().filter(|s| s.name == name && hexadecimal(&s.trace_id) == trace);
    let first = found.next().with_context(|| {
        let all: Vec<_> = spans.iter().map(|s| (hexadecimal(&s.trace_id), &s.name)).collect();
        format!("no span {name} in trace {trace}: {all:?}")
    })?;
    ensure!(found.next().is_none(), "several spans {name} in trace {trace}");
    Ok(first)
}

/// Checks that the client's trace contains a request span, with an append span and a commit span nested in it.
fn check_append_spans(spans: &[Span], trace: &str, request_id: &str) -> Result<()> {
    let request = single_span(spans, trace, "request")?;
    ensure!(hexadecimal(&request.parent_span_id) == CLIENT_SPAN_ID, "{request:#?}");
    ensure!(attribute(request, "request_id") == text(request_id), "{request:#?}");
    let append = single_span(spans, trace, "append")?;
    ensure!(append.parent_span_id == request.span_id, "{append:#?}");
    ensure!(attribute(append, "stream") == text("s") && attribute(append, "tenant") == text("default"));
    ensure!(attribute(append, "records") == Some(Value::IntValue(1)), "{append:#?}");
    ensure!(attribute(append, "offset").is_some() && attribute(append, "index").is_some(), "{append:#?}");
    let commit = single_span(spans, trace, "commit")?;
    ensure!(commit.parent_span_id == append.span_id, "{commit:#?}");
    let within = append.start_time_unix_nano <= commit.start_time_unix_nano
        && commit.end_time_unix_nano <= append.end_time_unix_nano;
    ensure!(within && append.end_time_unix_nano > append.start_time_unix_nano, "{append:#?}{commit:#?}");
    Ok(())
}

fn post(url: &str, parent: &str, id: &str, body: &str) -> Result<()> {
    let response =
        ureq::post(url).header("traceparent", parent).header("x-request-id", id).send(body.as_bytes())?;
    ensure!(response.status() == 200, "{response:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_continue_client_traces_and_archiving_is_traced() -> Result<()> {
    let (collector, address) = Collector::collect().await?;
    let directory = tempfile::tempdir()?;
    let settings = NodeSettings::in_directory(&directory.path().join("data"))
        .archive_in_directory(&directory.path().join("archive"))
        .set("archive.segment_age", "1s")
        .set("telemetry.otlp_endpoint", &format!("http://{address}"));
    let node = tokio::task::spawn_blocking(move || {
        let node = settings.start()?;
        let url = format!("{}/v1/tenants/default/streams/s/records?ack=archived", node.client_url());
        post(&url, &format!("00-{HTTP_TRACE_ID}-{CLIENT_SPAN_ID}-01"), "by-http", "one")?;
        post(&url, &format!("00-{UNSAMPLED_TRACE_ID}-{CLIENT_SPAN_ID}-00"), "unsampled", "two")?;
        anyhow::Ok(node)
    })
    .await??;
    let mut log = LogClient::connect(node.client_url()).await?;
    let mut request = Request::new(v1::AppendRequest {
        tenant: "default".into(),
        stream: "s".into(),
        payload: Some(Payload::Records(v1::Records::from_iter([v1::Record {
            value: Some("three".into()),
            ..Default::default()
        }]))),
        ..Default::default()
    });
    let metadata = request.metadata_mut();
    metadata.insert("traceparent", format!("00-{GRPC_TRACE_ID}-{CLIENT_SPAN_ID}-01").parse()?);
    metadata.insert("x-request-id", "by-grpc".parse()?);
    log.append(request).await?;

    // A node flushes its remaining spans when it stops.
    let mut node = node;
    let stopped = tokio::task::spawn_blocking(move || node.terminate()).await??;
    ensure!(stopped.success(), "{stopped}");
    let spans = collector.spans();
    check_append_spans(&spans, HTTP_TRACE_ID, "by-http")?;
    let append = single_span(&spans, HTTP_TRACE_ID, "append")?;
    let archived = single_span(&spans, HTTP_TRACE_ID, "archived")?;
    ensure!(archived.parent_span_id == append.span_id, "it waited for the archive: {archived:#?}");
    check_append_spans(&spans, GRPC_TRACE_ID, "by-grpc")?;
    ensure!(
        !spans.iter().any(|span| hexadecimal(&span.trace_id) == UNSAMPLED_TRACE_ID),
        "the client said not to"
    );
    ensure!(collector.resource("service.name") == text("duramen"));
    ensure!(collector.resource("duramen.node") == Some(Value::IntValue(1)));

    let upload = spans.iter().find(|span| span.name == "upload").context("an upload is traced")?;
    let parents = |span: &Span| spans.iter().find(|other| other.span_id == span.parent_span_id);
    let cut = parents(upload).context("it is part of a cut")?;
    ensure!(cut.name == "cut" && attribute(cut, "segments").is_some(), "{cut:#?}");
    let root = parents(cut).context("which somebody asked for")?;
    ensure!(["round", "requested_cut"].contains(&root.name.as_str()), "{root:#?}");
    ensure!(root.parent_span_id.is_empty(), "which is no part of anything: {root:#?}");
    for name in ["build", "manifest", "close"] {
        ensure!(spans.iter().any(|span| span.name == name), "no span {name}");
    }
    Ok(())
}

#[test]
fn reads_and_kafka_requests_are_traced() -> Result<()> {
    let Some(kcat) = tool("kcat")? else { return Ok(()) };
    let runtime = tokio::runtime::Runtime::new()?;
    let (collector, address) = runtime.block_on(Collector::collect())?;
    let directory = tempfile::tempdir()?;
    let [kafka] = free_addresses()?;
    let mut node = NodeSettings::in_directory(directory.path())
        .set("listen.kafka", &kafka.to_string())
        .set("telemetry.otlp_endpoint", &format!("http://{address}"))
        .start()?;
    let kcat = Tool::at(&kcat).line(&format!("-b {kafka} -t s -X client.id=shop"));
    kcat.clone().line("-P").input("one\ntwo\n").succeed()?;
    kcat.line("-C -e").succeed()?;
    let url = format!("{}/v1/tenants/default/streams/s/records?from=1", node.client_url());
    ureq::get(url)
        .header("traceparent", format!("00-{HTTP_TRACE_ID}-{CLIENT_SPAN_ID}-01"))
        .call()?
        .body_mut()
        .read_to_string()?;
    node.terminate()?;

    let spans = collector.spans();
    let read = single_span(&spans, HTTP_TRACE_ID, "read")?;
    assert_eq!(read.parent_span_id, single_span(&spans, HTTP_TRACE_ID, "request")?.span_id);
    assert_eq!(single_span(&spans, HTTP_TRACE_ID, "open")?.parent_span_id, read.span_id);
    assert_eq!(
        ["stream", "offset", "end"].map(|key| attribute(read, key)),
        [text("s"), Some(Value::IntValue(1)), Some(Value::IntValue(2))]
    );
    for (api, child) in [("Produce", "append"), ("Fetch", "read"), ("Fetch", "wait")] {
        let has_child = |parent: &&Span| {
            spans.iter().any(|span| span.name == child && span.parent_span_id == parent.span_id)
        };
        let request = spans.iter().filter(has_child).find(|span| span.name == "kafka").context(child)?;
        assert_eq!(
            ["api", "client_id", "tenant"].map(|key| attribute(request, key)),
            [api, "shop", "default"].map(text)
        );
    }
    Ok(())
}

#[test]
fn read_trace_names_the_source_of_the_records() -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let directory = tempfile::tempdir()?;
    let path = |name| directory.path().join(name);
    let settings = |data| NodeSettings::in_directory(&path(data)).archive_in_directory(&path("archive"));
    let traced_read = |settings: NodeSettings, source| {
        let (collector, address) = runtime.block_on(Collector::collect())?;
        let mut node = settings.set("telemetry.otlp_endpoint", &format!("http://{address}")).start()?;
        ureq::get(format!("{}/v1/tenants/default/streams/s/records", node.client_url()))
            .header("traceparent", format!("00-{HTTP_TRACE_ID}-{CLIENT_SPAN_ID}-01"))
            .call()?
            .body_mut()
            .read_to_string()?;
        node.terminate()?;
        let spans = collector.spans();
        let read = single_span(&spans, HTTP_TRACE_ID, "read")?;
        assert_eq!(single_span(&spans, HTTP_TRACE_ID, source)?.parent_span_id, read.span_id);
        anyhow::Ok(())
    };
    let mut node = settings("original").start()?;
    assert_eq!(node.append("s", "ack=archived", "one")?.0, 200);
    node.terminate()?;

    traced_read(settings("original").variable("FAILPOINTS", ""), "wal")?;
    traced_read(settings("original").variable("FAILPOINTS", "shards.remote=return"), "remote")?;
    Tool::restore(&path("archive").to_string_lossy())?.line("branch --latest cold").succeed()?;
    traced_read(settings("restored").set("archive.branch", "cold").variable("FAILPOINTS", ""), "archive")
}

#[test]
fn unreachable_collector_does_not_affect_appends() -> Result<()> {
    let directory = tempfile::tempdir()?;
    // A port that nobody listens on.
    let unreachable = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let mut node = NodeSettings::in_directory(directory.path())
        .set("telemetry.otlp_endpoint", &format!("http://{unreachable}"))
        .start()?;
    let url = format!("{}/v1/tenants/default/streams/s/records", node.client_url());
    for _ in 0..10 {
        post(&url, &format!("00-{HTTP_TRACE_ID}-{CLIENT_SPAN_ID}-01"), "lost", "one")?;
    }
    ensure!(node.terminate()?.success(), "the node did not stop cleanly");
    node.process().wait_for_line(Deadline::after_secs(10), |line| line.contains("OTLP").then_some(()))?;
    Ok(())
}

#[test]
fn trace_context_is_ignored_without_a_collector() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut node = NodeSettings::in_directory(directory.path()).start()?;
    let url = format!("{}/v1/tenants/default/streams/s/records", node.client_url());
    for parent in [format!("00-{HTTP_TRACE_ID}-{CLIENT_SPAN_ID}-01"), "nonsense".to_owned()] {
        post(&url, &parent, "untraced", "one")?;
    }
    ensure!(node.terminate()?.success(), "the node did not stop cleanly");
    Ok(())
}
