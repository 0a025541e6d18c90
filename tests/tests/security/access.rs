//! TLS, tokens, limits and the audit trail.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

mod cluster;
mod limits;
mod restore;
mod scope;
mod secrets;
mod tls;
mod tokens;
mod walk;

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

const PATIENCE: Duration = Duration::from_secs(60);

/// Starts a node that requires tokens, with its archive in a directory.
fn guarded(change: impl FnOnce(NodeSettings) -> NodeSettings) -> Result<(TempDir, NodeProcess)> {
    let directory = tempfile::tempdir()?;
    let settings = NodeSettings::in_directory(&directory.path().join("data"))
        .archive_in_directory(&directory.path().join("archive"));
    Ok((directory, change(small(settings)).start()?))
}

fn small(settings: NodeSettings) -> NodeSettings {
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

fn send(token: &str, method: &str, url: &str, body: &str) -> Result<ureq::http::Response<String>> {
    // A forwarding header must never make a client count as local.
    let mut request =
        ureq::http::Request::builder().method(method).uri(url).header("x-forwarded-for", "127.0.0.1");
    if !token.is_empty() {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let answer = if matches!(method, "GET" | "DELETE") {
        agent().run(request.body(())?)
    } else {
        agent().run(request.body(body)?)
    };
    let (head, mut body) = answer?.into_parts();
    Ok(ureq::http::Response::from_parts(head, body.read_to_string()?))
}

/// Sends a request like `POST acme/streams/s/records BODY`, checks that the response has `status`, and returns its body.
fn ask(node: &NodeProcess, token: &str, request: &str, status: u16) -> Result<String> {
    let mut words = request.splitn(3, ' ');
    let [method, path, body] = [(); 3].map(|()| words.next().unwrap_or_default());
    let answer = send(token, method, &format!("{}/v1/tenants/{path}", node.client_url()), body)?;
    ensure!(answer.status() == status, "{method} {path}: not {status}: {answer:?}");
    Ok(answer.into_body())
}

fn soon<T>(look: impl Fn() -> Result<T>) -> Result<T> {
    Deadline::after(PATIENCE).wait(look)
}

/// Waits until a metric series is above 0, and returns its value.
fn counted(node: &NodeProcess, series: &str) -> Result<f64> {
    soon(|| {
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
    soon(|| process.output().matches(text).nth(before).map(drop).with_context(|| format!("no {text:?}")))
}

fn connect(url: &str) -> Result<TcpStream> {
    let stream = TcpStream::connect(url.trim_start_matches("http://"))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    Ok(stream)
}

/// Starts a tailing read over HTTP/1 and checks its status. `stream` is a path like `acme/streams/s`.
fn follow(node: &NodeProcess, token: &str, stream: &str) -> Result<TcpStream> {
    let (mut connection, mut status) = (connect(&node.client_url())?, [0; 12]);
    write!(
        connection,
        "GET /v1/tenants/{stream}/records?follow=true HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {token}\r\n\r\n"
    )?;
    connection.read_exact(&mut status)?;
    ensure!(status.ends_with(b"200"), "{}", status.escape_ascii());
    Ok(connection)
}

fn ends(mut connection: TcpStream) -> Result<()> {
    let deadline = Deadline::after(PATIENCE);
    while connection.read(&mut [0; 1 << 16])? > 0 {
        ensure!(!deadline.has_passed(), "it goes on");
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
    let answers = log
        .append_session(with_token(token, futures::stream::iter(requests).chain(futures::stream::pending()))?)
        .await?;
    Ok(answers.into_inner().map(|answer| match answer.map(|answer| answer.outcome) {
        Ok(Some(v1::append_session_response::Outcome::Error(error))) => error.code,
        Ok(_) => "ok".to_owned(),
        Err(_) => "ended".to_owned(),
    }))
}

async fn next(answers: &mut (impl Stream<Item = String> + Unpin)) -> Result<String> {
    tokio::time::timeout(PATIENCE, answers.next()).await?.context("no answer is left")
}
