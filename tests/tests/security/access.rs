//! TLS, tokens, limits and the audit trail.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

mod certificate_files;
mod client_certificates;
mod clients;
mod cluster;
mod identities;
mod limits;
mod permissions;
mod restore;
mod scope;
mod secrets;
mod stream_restore;
mod tls;
mod tokens;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_client::{Client, ConnectOptions, Credentials};
use duramen_proto::v1::{self, log_client::LogClient};
use duramen_tests::{Deadline, NodeProcess, NodeSettings, Signal, Tool, agent};
use duramen_types::access::Secret;
use futures::{Stream, StreamExt as _};
use serde_json::Value;
use tempfile::TempDir;
use tonic::transport::Channel;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a node that requires tokens, with its archive in a directory.
fn start_with_tokens(change: impl FnOnce(NodeSettings) -> NodeSettings) -> Result<(TempDir, NodeProcess)> {
    let directory = tempfile::tempdir()?;
    let settings = NodeSettings::in_directory(&directory.path().join("data"))
        .archive_in_directory(&directory.path().join("archive"));
    Ok((directory, change(base_settings(settings)).start()?))
}

fn base_settings(settings: NodeSettings) -> NodeSettings {
    let all = [
        ("access.tokens", "require"),
        ("cluster.shards", "2"),
        ("wal.segment_size", "4MiB"),
        ("log.batch_limit", "1MiB"),
    ];
    all.into_iter().fold(settings, |settings, (key, value)| settings.set(key, value))
}

/// Runs `duramenctl` with the node's bootstrap token, and returns its trimmed output.
fn ctl(node: &NodeProcess, line: &str) -> Result<String> {
    Ok(Tool::ctl(node)?.line(line).succeed()?.trim().to_owned())
}

fn ctl_json(node: &NodeProcess, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&ctl(node, &format!("{line} --json"))?)?)
}

/// Runs `duramenctl` with `--json`, checks its exit code, and returns the error code that it prints.
fn error_code(ctl: Tool, exit_code: i32) -> Result<String> {
    let stderr = ctl.line("--json").fail(exit_code, &[])?;
    let failure: Value = serde_json::from_str(&stderr)?;
    Ok(failure["error"]["code"].as_str().with_context(|| format!("no error code: {stderr}"))?.to_owned())
}

fn send(token: &str, method: &str, url: &str, body: &str) -> Result<ureq::http::Response<String>> {
    // A forwarding header must never make a client count as local.
    let mut request =
        ureq::http::Request::builder().method(method).uri(url).header("x-forwarded-for", "127.0.0.1");
    if !token.is_empty() {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let response = if matches!(method, "GET" | "DELETE") {
        agent().run(request.body(())?)
    } else {
        agent().run(request.body(body)?)
    };
    let (head, mut body) = response?.into_parts();
    Ok(ureq::http::Response::from_parts(head, body.read_to_string()?))
}

/// Sends a request like `POST acme/streams/s/records BODY`, checks that the response has `status`, and returns its body.
fn expect_status(node: &NodeProcess, token: &str, request: &str, status: u16) -> Result<String> {
    let mut words = request.splitn(3, ' ');
    let [method, path, body] = [(); 3].map(|()| words.next().unwrap_or_default());
    let response = send(token, method, &format!("{}/v1/tenants/{path}", node.client_url()), body)?;
    ensure!(response.status() == status, "{method} {path}: not {status}: {response:?}");
    Ok(response.into_body())
}

fn eventually<T>(condition: impl Fn() -> Result<T>) -> Result<T> {
    Deadline::after(WAIT_TIMEOUT).wait(condition)
}

/// Waits until a metric series is above 0, and returns its value.
fn wait_for_metric(node: &NodeProcess, series: &str) -> Result<f64> {
    eventually(|| {
        node.admin_page("/stats")?[series]
            .as_f64()
            .filter(|value| *value > 0.0)
            .with_context(|| format!("no {series}"))
    })
}

/// Sends SIGHUP, and waits until the node has logged `text` once more.
fn reload(node: &mut NodeProcess, text: &str) -> Result<()> {
    let process = node.process();
    let before = process.output().matches(text).count();
    process.signal(Signal::HangUp)?;
    eventually(|| {
        process.output().matches(text).nth(before).map(drop).with_context(|| format!("no {text:?}"))
    })
}

fn connect(url: &str) -> Result<TcpStream> {
    let stream = TcpStream::connect(url.trim_start_matches("http://"))?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    Ok(stream)
}

/// Starts a tailing read over HTTP/1 and checks its status. `stream` is a path like `acme/streams/s`.
fn follow(node: &NodeProcess, token: &str, stream: &str) -> Result<TcpStream> {
    let mut connection = connect(&node.client_url())?;
    let mut status = [0; 12];
    write!(
        connection,
        "GET /v1/tenants/{stream}/records?follow=true HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {token}\r\n\r\n"
    )?;
    connection.read_exact(&mut status)?;
    ensure!(status.ends_with(b"200"), "{}", status.escape_ascii());
    Ok(connection)
}

fn wait_for_close(mut connection: TcpStream) -> Result<()> {
    let deadline = Deadline::after(WAIT_TIMEOUT);
    while connection.read(&mut [0; 1 << 16])? > 0 {
        ensure!(!deadline.has_passed(), "the connection is still open");
    }
    Ok(())
}

async fn client(urls: &str, token: &str) -> Result<Client> {
    let credentials = Credentials::default().with_token(Secret::parse(token)?);
    Ok(Client::connect_as(urls, &credentials, ConnectOptions::default()).await?)
}

fn with_token<T>(token: &str, message: T) -> Result<tonic::Request<T>> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse()?);
    Ok(request)
}

/// Returns a request that appends one record of `bytes` bytes.
fn append(tenant: &str, stream: &str, bytes: usize) -> Result<v1::AppendRequest> {
    let mut batch = duramen_types::batch::BatchBuilder::new(duramen_types::batch::Limits::default());
    batch.push_record(&crate::cluster::record("x".repeat(bytes)))?;
    let payload = v1::append_request::Payload::EncodedBatch(
        batch.finish(duramen_types::batch::Options::default())?.into_bytes(),
    );
    Ok(v1::AppendRequest {
        tenant: tenant.into(),
        stream: stream.into(),
        payload: Some(payload),
        ..Default::default()
    })
}

/// Opens an append session that sends `appends` and stays open. Yields `ok` or the error code for each append, and `ended` if the session
/// fails.
async fn session(
    log: &mut LogClient<Channel>,
    token: &str,
    appends: Vec<v1::AppendRequest>,
) -> Result<impl Stream<Item = String> + use<>> {
    let requests =
        appends.into_iter().map(|append| v1::AppendSessionRequest { request: 0, append: Some(append) });
    let responses = log
        .append_session(with_token(token, futures::stream::iter(requests).chain(futures::stream::pending()))?)
        .await?;
    Ok(responses.into_inner().map(|response| match response.map(|response| response.outcome) {
        Ok(Some(v1::append_session_response::Outcome::Error(error))) => error.code,
        Ok(_) => "ok".to_owned(),
        Err(_) => "ended".to_owned(),
    }))
}

async fn next(responses: &mut (impl Stream<Item = String> + Unpin)) -> Result<String> {
    tokio::time::timeout(WAIT_TIMEOUT, responses.next()).await?.context("the session has no more responses")
}
