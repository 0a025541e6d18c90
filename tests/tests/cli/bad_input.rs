//! Common user mistakes, with one test each. Every error message must say what happened, where, and what to do.
//!
//! These tests use only public interfaces: `duramenctl`, HTTP, gRPC and the command lines of the other binaries. Unit tests cover more
//! cases: names in `crates/types`, record batches in `crates/types/src/batch`, configuration files in `crates/config`, and data directories
//! in `crates/wal/src/datadir`.

mod archives;
mod directories;
mod lines;
mod names;
mod not_found;
mod offsets;
mod records;
mod startup;
mod times;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use duramen_proto::v1::log_client::LogClient;
use duramen_proto::{error_of, v1};
use duramen_tests::{NodeProcess, NodeSettings, Tool};
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tonic::transport::Channel;

/// A node with a directory archive, and clients for all of its interfaces.
struct Fixture {
    node: NodeProcess,
    runtime: Runtime,
    log: LogClient<Channel>,
    /// Contains the node's `data` and `archive` directories.
    directory: TempDir,
}

impl Fixture {
    fn start() -> Result<Self> {
        Self::start_with(|settings| settings)
    }

    fn start_with(change: impl FnOnce(NodeSettings) -> NodeSettings) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let settings = NodeSettings::in_directory(&directory.path().join("data"))
            .archive_in_directory(&directory.path().join("archive"))
            .set("cluster.shards", "2");
        let node = change(settings).start()?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let log = runtime.block_on(LogClient::connect(node.client_url()))?;
        Ok(Self { node, runtime, log, directory })
    }

    fn ctl(&self, line: &str) -> Result<Tool> {
        Ok(Tool::ctl(&self.node)?.line(line))
    }

    fn archive_url(&self) -> String {
        format!("file://{}", self.directory.path().join("archive").display())
    }

    fn restore(&self, line: &str) -> Result<Tool> {
        Ok(Tool::restore(&self.archive_url())?.line(line))
    }

    /// Sends an HTTP request and returns the status and body. A path that does not begin with `/v1` is relative to the streams of the
    /// tenant `default`.
    fn http(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> Result<(u16, Value)> {
        let above = if path.starts_with("/v1") { "" } else { "/v1/tenants/default/streams" };
        let url = format!("{}{above}{path}", self.node.client_url());
        // The timeout is needed because an event stream that is wrongly accepted never ends.
        let agent = ureq::Agent::config_builder().http_status_as_error(false);
        let agent = agent.timeout_global(Some(Duration::from_secs(30))).build().new_agent();
        let request = tonic::codegen::http::Request::builder().method(method).uri(url);
        let request = request.header("content-type", "application/json").body(body.as_ref().to_vec())?;
        let mut response = agent.run(request)?;
        let status = response.status().as_u16();
        let text = response.body_mut().read_to_string()?;
        Ok((status, if text.is_empty() { Value::Null } else { serde_json::from_str(&text)? }))
    }

    /// Checks that an HTTP request is rejected with the standard error body, and returns the error.
    fn expect_http_error(
        &self,
        (method, path): (&str, &str),
        body: impl AsRef<[u8]>,
        (status, code): (u16, &str),
        parts: &[&str],
    ) -> Result<Value> {
        let (found, document) = self.http(method, path, body)?;
        let error = document.get("error").with_context(|| format!("{method} {path}: {found} {document}"))?;
        ensure!((found, error["code"].as_str()) == (status, Some(code)), "{method} {path}: {found} {error}");
        ensure!(error["retryable"].is_boolean() && error["may_have_had_effect"].is_boolean(), "{error}");
        let message = error["message"].as_str().unwrap_or_default();
        for part in parts {
            ensure!(message.contains(part), "{method} {path} does not say {part:?}: {message}");
        }
        Ok(error.clone())
    }

    /// Checks that a gRPC call is rejected, and returns the error details.
    fn expect_grpc_error<T: std::fmt::Debug>(
        &mut self,
        call: impl AsyncFnOnce(&mut LogClient<Channel>) -> Result<tonic::Response<T>, tonic::Status>,
        (status, code): (tonic::Code, &str),
        parts: &[&str],
    ) -> Result<v1::Error> {
        let response = self.runtime.block_on(call(&mut self.log));
        let rejection = response.err().context("the call succeeded")?;
        let error = error_of(&rejection).with_context(|| format!("no details: {rejection:?}"))?;
        ensure!(
            (rejection.code(), error.code.as_str()) == (status, code),
            "{:?} {error:?}",
            rejection.code()
        );
        for part in parts {
            ensure!(error.message.contains(part), "gRPC does not say {part:?}: {}", error.message);
        }
        Ok(error)
    }
}

/// Runs a command with `--json`, checks its exit code and error code, and returns the error object.
fn json_error(tool: Tool, exit: i32, code: &str) -> Result<Value> {
    let stderr = tool.args(["--json"]).fail(exit, &[])?;
    let error = serde_json::from_str::<Value>(&stderr).with_context(|| stderr.clone())?["error"].take();
    ensure!(error["code"] == code, "expected {code}: {error}");
    Ok(error)
}

/// Returns true if a JSON string contains each of `facts`.
fn mentions(text: &Value, facts: &[&str]) -> bool {
    text.as_str().is_some_and(|text| facts.iter().all(|fact| text.contains(fact)))
}

/// Builds a request that appends one record.
fn append(tenant: &str, stream: &str, value: impl Into<Vec<u8>>) -> v1::AppendRequest {
    let record = v1::Record { value: Some(value.into().into()), ..v1::Record::default() };
    v1::AppendRequest {
        tenant: tenant.to_owned(),
        stream: stream.to_owned(),
        payload: Some(v1::append_request::Payload::Records(v1::Records::from_iter([record]))),
        ..v1::AppendRequest::default()
    }
}

/// Builds a request that reads a stream from the given position.
fn read(stream: &str, from: v1::read_request::From) -> v1::ReadRequest {
    v1::ReadRequest { stream: stream.to_owned(), from: Some(from), ..v1::ReadRequest::default() }
}
