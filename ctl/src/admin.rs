//! Requests to a node's admin port (JSON over HTTP), and the commands that print the responses.

use std::time::Duration;

use reqwest::{Method, StatusCode};
use serde_json::Value;
use tokio::time::Instant;

use crate::cli::ArchiveCommand;
use crate::connection::Connection;
use crate::error::{CommandError, FAILED, USAGE, tls_advice};
use crate::output;
use crate::wait::AwaitedResponse;

/// The default timeout of admin requests.
pub const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The default timeout of slow actions. Archiving, checking a store and writing a snapshot all wait for the object store.
pub const ADMIN_ACTION_TIMEOUT: Duration = Duration::from_secs(300);

/// How often `health --wait` polls the node.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The minimum timeout of one request of `health --wait`, however little of the wait remains.
const MIN_POLL_TIMEOUT: Duration = Duration::from_secs(1);

const ARCHIVE_CHECK_PATH: &str = "/admin/archive/check";

pub struct AdminResponse {
    status: StatusCode,
    pub body: String,
}

/// Fetches the JSON document at `path` and prints it.
pub async fn show(to: &Connection, path: &str, as_json: bool) -> Result<(), CommandError> {
    print(&call(to, Method::GET, path, ADMIN_TIMEOUT).await?.document(path)?, as_json)
}

/// Sends a POST request to `path` and prints the response.
pub async fn run_action(to: &Connection, path: &str, as_json: bool) -> Result<(), CommandError> {
    print(&call(to, Method::POST, path, ADMIN_ACTION_TIMEOUT).await?.document(path)?, as_json)
}

/// Asks the node to write snapshots and prints them, or a notice if there was nothing new to write.
pub async fn snapshot(to: &Connection, as_json: bool) -> Result<(), CommandError> {
    const PATH: &str = "/admin/snapshot";
    let written = call(to, Method::POST, PATH, ADMIN_ACTION_TIMEOUT).await?.document(PATH)?;
    match written["snapshots"].as_array() {
        Some(none) if none.is_empty() && !as_json => {
            output::line("nothing to do: nothing was archived since each shard's newest snapshot")
        }
        _ => print(&written, as_json),
    }
}

pub async fn archive(to: &Connection, command: ArchiveCommand, as_json: bool) -> Result<(), CommandError> {
    match command {
        ArchiveCommand::Status => show(to, "/admin/archive/status", as_json).await,
        ArchiveCommand::Flush => run_action(to, "/admin/archive/flush", as_json).await,
        ArchiveCommand::Check => check(to, as_json).await,
    }
}

/// Probes the archive's object store and prints the results. Fails if a probe failed or was skipped.
async fn check(to: &Connection, as_json: bool) -> Result<(), CommandError> {
    let report = call(to, Method::POST, ARCHIVE_CHECK_PATH, ADMIN_ACTION_TIMEOUT)
        .await?
        .document(ARCHIVE_CHECK_PATH)?;
    let probes = report.get("probes").and_then(Value::as_array).cloned().unwrap_or_default();
    let outcomes: Vec<(String, String)> = probes.iter().map(|probe| outcome(&probe["outcome"])).collect();
    if as_json {
        output::json(&report)?;
    } else {
        let row = |(probe, (outcome, detail)): (&Value, &(String, String))| {
            let seconds = probe["duration_seconds"].as_f64().unwrap_or_default();
            let name = probe["name"].as_str().unwrap_or_default();
            vec![output::visible(name), outcome.clone(), format!("{seconds:.3}"), output::visible(detail)]
        };
        let headings = ["probe", "outcome", "seconds", "detail"];
        output::table(&headings, probes.iter().zip(&outcomes).map(row).collect())?;
    }
    if outcomes.iter().any(|(outcome, _)| outcome == "failed" || outcome == "skipped") {
        let what = format!("the store at {} did not pass", report["url"].as_str().unwrap_or_default());
        return Err(CommandError::failed(
            "archive",
            what,
            "fix the failed checks above; archiving needs all of them to pass",
        ));
    }
    Ok(())
}

/// Splits a probe's outcome into a one-word status and a detail message, which may be empty.
fn outcome(outcome: &Value) -> (String, String) {
    match outcome {
        Value::Object(members) => members
            .iter()
            .next()
            .map(|(word, detail)| (word.clone(), detail.as_str().unwrap_or_default().to_owned()))
            .unwrap_or_default(),
        other => (other.as_str().unwrap_or_default().to_owned(), String::new()),
    }
}

/// Prints the metrics unchanged or, with `as_json`, as one JSON line per sample.
pub async fn metrics(to: &Connection, as_json: bool) -> Result<(), CommandError> {
    let text = call(to, Method::GET, "/metrics", ADMIN_TIMEOUT).await?.text("/metrics")?;
    if !as_json {
        return output::line(text.trim_end());
    }
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        if let Some((series, value)) = line.rsplit_once(' ') {
            let number = value.parse::<f64>().map_or_else(|_| value.into(), Value::from);
            output::json(&output::object([("series", series.into()), ("value", number)]))?;
        }
    }
    Ok(())
}

/// Prints the node's health and reports it in the exit code.
pub async fn health(to: &Connection, degraded_ok: bool, as_json: bool) -> Result<(), CommandError> {
    fetch_health(to, degraded_ok).await.and_then(|health| health.show(as_json))
}

/// Polls the node's health until the exit code would be 0 or `longest` has passed, then prints the last result.
pub async fn wait_for_health(
    to: &Connection,
    degraded_ok: bool,
    longest: Duration,
    as_json: bool,
) -> Result<(), CommandError> {
    let until = Instant::now() + longest;
    loop {
        // Cap the timeout at the remaining time, so that a hanging request doesn't outlast the wait.
        let left = until.saturating_duration_since(Instant::now()).max(MIN_POLL_TIMEOUT);
        let timeout = to.timeout.unwrap_or(ADMIN_TIMEOUT).min(left);
        let to = Connection { timeout: Some(timeout), as_json: true, ..to.clone() };
        let health = fetch_health(&to, degraded_ok).await;
        if matches!(health, Ok(Health { exit: 0, .. })) || Instant::now() + POLL_INTERVAL >= until {
            return health.and_then(|health| health.show(as_json));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A node's health report and the corresponding exit code.
struct Health {
    document: Value,
    exit: u8,
}

async fn fetch_health(to: &Connection, degraded_ok: bool) -> Result<Health, CommandError> {
    let unhealthy = |failure: CommandError| failure.with_exit(USAGE);
    let mut response = call(to, Method::GET, "/health", ADMIN_TIMEOUT).await;
    // Fall back to plain HTTP if TLS was only auto-detected: a health probe must not fail while the certificate file is being replaced.
    if response.is_err() && to.is_tls_detected {
        let plain = Connection { admin: to.admin.replacen("https", "http", 1), ..to.clone() };
        response = call(&plain, Method::GET, "/health", ADMIN_TIMEOUT).await;
    }
    let response = response.map_err(unhealthy)?;
    // An unhealthy node may respond with an error status, but the body still gives the reason.
    let Ok(document) = serde_json::from_str::<Value>(&response.body) else {
        return Err(unhealthy(response.to_error("/health")));
    };
    let exit = health_exit_code(response.status, &document, degraded_ok);
    Ok(Health { document, exit })
}

impl Health {
    fn show(&self, as_json: bool) -> Result<(), CommandError> {
        print(&self.document, as_json)?;
        if self.exit == 0 { Ok(()) } else { Err(CommandError::exit_only(self.exit)) }
    }
}

/// Returns 0 for ok, 1 for degraded (0 with `degraded_ok`) and 2 for anything else.
fn health_exit_code(status: StatusCode, document: &Value, degraded_ok: bool) -> u8 {
    match document.get("condition").and_then(Value::as_str) {
        Some("ok") if status.is_success() => 0,
        Some("degraded") if degraded_ok => 0,
        Some("degraded") => FAILED,
        _ => USAGE,
    }
}

fn print(document: &Value, as_json: bool) -> Result<(), CommandError> {
    if as_json { output::json(document) } else { output::document(document) }
}

pub async fn call(
    to: &Connection,
    method: Method,
    path: &str,
    default: Duration,
) -> Result<AdminResponse, CommandError> {
    send(to, method, path, None, default).await
}

/// Sends a POST request with a JSON body and returns the JSON response.
pub async fn post(to: &Connection, path: &str, body: &Value) -> Result<Value, CommandError> {
    send(to, Method::POST, path, Some(body), ADMIN_ACTION_TIMEOUT).await?.document(path)
}

async fn send(
    to: &Connection,
    method: Method,
    path: &str,
    body: Option<&Value>,
    default: Duration,
) -> Result<AdminResponse, CommandError> {
    let admin = &to.admin;
    let url = format!("{}{path}", admin.trim_end_matches('/'));
    let failed = |error: reqwest::Error| {
        let mut reason = error.to_string();
        let mut source = std::error::Error::source(&error);
        while let Some(cause) = source {
            reason = cause.to_string();
            source = cause.source();
        }
        let what = format!("the node's admin interface at {admin} cannot be asked for {path}: {reason}");
        CommandError::failed(
            "unreachable",
            what,
            tls_advice(&reason)
                .unwrap_or("start the node, or name its admin address with --admin or DURAMEN_ADMIN"),
        )
    };
    // An archive check is a POST, but it changes nothing that the user relies on, so its outcome is never reported as unknown.
    let is_action = method == Method::POST;
    let is_change = is_action && path != ARCHIVE_CHECK_PATH;
    let response = async {
        // reqwest needs a default crypto provider. An error only means that one is already installed.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let client = reqwest::Client::builder().no_proxy();
        let client = if url.starts_with("https://") {
            client.tls_backend_preconfigured(to.credentials.tls()?)
        } else {
            client.tls_certs_only([])
        };
        let mut request = client.build().map_err(failed)?.request(method, &url);
        if let Some(token) = to.credentials.token_for(&url)? {
            request = request.bearer_auth(token.expose());
        }
        if let Some(body) = body {
            request = request.json(body);
        }
        // Once the connection is established, the node may have received the request.
        let interrupted = |error: reqwest::Error| {
            let may_have_had_effect = is_change && !error.is_connect() && !error.is_builder();
            if may_have_had_effect { failed(error).with_unknown_outcome() } else { failed(error) }
        };
        let response = request.send().await.map_err(interrupted)?;
        let status = response.status();
        let body = response.text().await.map_err(interrupted)?;
        Ok(AdminResponse { status, body })
    };
    let why = match path.split('/').nth(2) {
        _ if !is_action => "the node is busy, or can't be reached",
        Some("profile") => "the profile is being taken",
        Some("tokens" | "tenants") => "it waits for other nodes, or for the archive",
        Some("nodes" | "accept-tail-loss") => "it waits for the other nodes",
        _ => "it waits for the archive",
    };
    let what = || format!("the answer to {path} of the admin interface at {admin}");
    let awaited = AwaitedResponse { what: &what, why: &|| why.to_owned(), is_change };
    to.waiter(default).wait(awaited, response).await?
}

impl AdminResponse {
    pub fn text(self, path: &str) -> Result<String, CommandError> {
        if self.status.is_success() { Ok(self.body) } else { Err(self.to_error(path)) }
    }

    pub fn document(&self, path: &str) -> Result<Value, CommandError> {
        match serde_json::from_str(&self.body) {
            Ok(document) if self.status.is_success() => Ok(document),
            _ => Err(self.to_error(path)),
        }
    }

    fn to_error(&self, path: &str) -> CommandError {
        let document: Value = serde_json::from_str(&self.body).unwrap_or_default();
        let message = ["/message", "/error/message", "/error"]
            .into_iter()
            .find_map(|pointer| document.pointer(pointer)?.as_str())
            .map_or_else(|| self.body.chars().take(200).collect(), str::to_owned);
        let what =
            format!("the node answers {path} with {}: {}", self.status, output::visible(message.trim()));
        let failure = CommandError::failed("admin", what, "see the message, and the node's log");
        let code = document.pointer("/error/code").and_then(Value::as_str).and_then(|code| code.parse().ok());
        match code {
            Some(code) => {
                let flag = |name: &str| document.pointer(name).and_then(Value::as_bool).unwrap_or_default();
                failure.with_node_error(code, flag("/error/retryable"), flag("/error/may_have_had_effect"))
            }
            None => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn health_condition_maps_to_exit_code() {
        let cases = [
            (200, json!({ "condition": "ok" }), 0),
            (200, json!({ "condition": "degraded" }), 1),
            (503, json!({ "condition": "degraded" }), 1),
            (503, json!({ "condition": "unhealthy" }), 2),
            (503, json!({ "condition": "ok" }), 2),
            (200, json!({}), 2),
            (200, json!(null), 2),
        ];
        for (status, document, expected) in cases {
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(health_exit_code(status, &document, false), expected, "{status} {document}");
            let degraded_is_ok = if expected == FAILED { 0 } else { expected };
            assert_eq!(health_exit_code(status, &document, true), degraded_is_ok, "{status} {document}");
        }
    }

    #[test]
    fn probe_outcome_splits_into_status_and_detail() {
        assert_eq!(outcome(&json!("passed")), ("passed".to_owned(), String::new()));
        assert_eq!(outcome(&json!({ "failed": "denied" })), ("failed".to_owned(), "denied".to_owned()));
    }

    #[test]
    fn error_response_keeps_node_code_and_message() {
        let response = AdminResponse {
            status: StatusCode::CONFLICT,
            body: json!({ "error": {
                "code": "unavailable", "message": "no archive is configured",
                "retryable": true, "may_have_had_effect": false,
            } })
            .to_string(),
        };
        let failure = response.document("/admin/archive/status").unwrap_err();
        assert_eq!(failure.exit, FAILED);
        let error = failure.document();
        assert_eq!(error["code"], "unavailable");
        assert!(error["message"].as_str().unwrap().contains("no archive is configured"), "{error}");
    }
}
