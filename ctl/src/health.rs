//! The `health` command.

use std::time::Duration;

use reqwest::StatusCode;
use serde_json::Value;
use tokio::time::Instant;

use crate::admin::{ADMIN_TIMEOUT, Action, AdminResponse, HEALTH_PATH, call};
use crate::connection::Connection;
use crate::error::{CommandError, FAILED, USAGE};
use crate::output::{self, items, text, whole_seconds};

/// How often `health --wait` polls the node.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The minimum timeout of one request of `health --wait`, however little of the wait remains.
const MIN_POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// Prints the node's health and reports it in the exit code.
pub async fn check(to: &Connection, degraded_ok: bool) -> Result<(), CommandError> {
    Health::fetch(to, degraded_ok).await?.show(to.as_json)
}

/// Polls the node's health until the exit code would be 0 or `longest` has passed, then prints the last result.
pub async fn wait(to: &Connection, degraded_ok: bool, longest: Duration) -> Result<(), CommandError> {
    let until = Instant::now() + longest;
    loop {
        // Cap the timeout at the remaining time, so that a hanging request doesn't outlast the wait.
        let left = until.saturating_duration_since(Instant::now()).max(MIN_POLL_TIMEOUT);
        let timeout = to.timeout.unwrap_or(ADMIN_TIMEOUT).min(left);
        let quiet = Connection { timeout: Some(timeout), as_json: true, ..to.clone() };
        let health = Health::fetch(&quiet, degraded_ok).await;
        let is_final = health.as_ref().map_or_else(CommandError::is_usage, |health| health.exit == 0);
        if is_final || Instant::now() + POLL_INTERVAL >= until {
            return health?.show(to.as_json);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A node's health report and the corresponding exit code.
struct Health {
    response: AdminResponse,
    document: Value,
    exit: u8,
}

impl Health {
    async fn fetch(to: &Connection, degraded_ok: bool) -> Result<Self, CommandError> {
        let mut response = call(to, Action::Read, HEALTH_PATH, ADMIN_TIMEOUT).await;
        // Fall back to plain HTTP if TLS was only auto-detected: a health probe must not fail while the certificate file is being replaced.
        if response.is_err() && to.is_tls_detected {
            let plain = Connection { admin: to.admin.replacen("https", "http", 1), ..to.clone() };
            response = call(&plain, Action::Read, HEALTH_PATH, ADMIN_TIMEOUT).await;
        }
        let response = response.map_err(|failure| failure.with_exit(USAGE))?;
        // An unhealthy node responds with an error status, but the body still gives the reason.
        let Ok(document) = serde_json::from_str::<Value>(&response.body) else {
            return Err(response.to_error(HEALTH_PATH).with_exit(USAGE));
        };
        let exit = health_exit_code(response.status, &document, degraded_ok);
        Ok(Self { response, document, exit })
    }

    fn show(&self, as_json: bool) -> Result<(), CommandError> {
        if as_json {
            output::json(&self.document)?;
        } else if self.document["condition"].is_string() {
            print(&self.document)?;
        } else {
            return Err(self.response.to_error(HEALTH_PATH).with_exit(self.exit));
        }
        if self.exit == 0 { Ok(()) } else { Err(CommandError::exit_only(self.exit)) }
    }
}

fn print(health: &Value) -> Result<(), CommandError> {
    let condition = ("health", text(&health["condition"]));
    // A caller without the `observe` right gets only the overall condition.
    if items(&health["checks"]).next().is_none() {
        return output::fields(vec![
            condition,
            ("checks", "not shown; use a token with the observe right".to_owned()),
        ]);
    }
    let node = [("version", text(&health["version"])), ("uptime", whole_seconds(&health["uptime_seconds"]))];
    output::fields([condition].into_iter().chain(node).collect())?;
    output::line("")?;
    let rows = items(&health["checks"])
        .map(|check| ["name", "condition", "detail"].map(|name| text(&check[name])).into());
    output::table(&["check", "condition", "detail"], rows.collect())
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
}
